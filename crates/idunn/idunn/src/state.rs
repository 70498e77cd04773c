//! Manages a service's data directory: which process may write to it, and migration to a new data format.

pub mod access;
pub mod migration;
