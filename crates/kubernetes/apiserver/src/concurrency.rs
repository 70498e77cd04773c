//! Primitives that share the server's capacity fairly between the clusters that it hosts, and between their users.

pub(crate) mod budget;
pub(crate) mod connections;
pub(crate) mod erased;
pub(crate) mod executor;
pub(crate) mod expiring;
pub(crate) mod limiter;
pub(crate) mod offload;
pub(crate) mod sessions;
pub(crate) mod shedding;
pub(crate) mod socket;
