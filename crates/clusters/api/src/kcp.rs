//! The kinds that this server shares with the kcp project, by API group.

pub mod apis;
pub mod tenancy;
