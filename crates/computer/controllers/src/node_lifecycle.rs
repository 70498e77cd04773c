//! Nodes that come and go: whether a node is alive, the taints that follow from its state, the
//! eviction of Pods that do not tolerate them, and the removal of Pods whose node is gone.

mod absent;
mod controller;
mod evict;
mod health;

pub use controller::{Options, spawn};
pub use evict::{Eviction, eviction};
pub use health::{Health, health};
pub(crate) use scheduling::taints::condition;
pub use scheduling::taints::{NOT_READY, UNREACHABLE, UNSCHEDULABLE, taints_by_state, taints_to_write};

#[cfg(test)]
mod tests;
