//! A service's state directory: access control, and migration between generations.

pub mod access;
pub mod migration;
