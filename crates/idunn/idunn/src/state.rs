//! Manages a service's data directory: which process may write to it, its snapshots, and migration to a new data format.

pub mod access;
pub(crate) mod database;
pub mod migration;
mod mirror;
pub(crate) mod restore_point;
pub(crate) mod snapshots;

pub(crate) use mirror::Mirror;
