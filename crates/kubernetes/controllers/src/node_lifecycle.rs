//! The node lifecycle controller: monitors heartbeats, taints unhealthy nodes, evicts Pods that do not tolerate the
//! taints, and deletes the Pods of deleted nodes.

mod absent;
mod controller;
mod evict;
mod health;
mod heartbeats;

pub use controller::{Options, spawn};
pub use evict::{Eviction, eviction};
pub use health::{Health, health};
pub(crate) use scheduling::taints::condition;
pub use scheduling::taints::{NOT_READY, UNREACHABLE, UNSCHEDULABLE, taints_by_state, taints_to_write};

#[cfg(test)]
mod tests;
