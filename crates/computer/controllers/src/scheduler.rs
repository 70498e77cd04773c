//! The scheduler: assigns Pods to nodes.
//!
//! The queue key is a logical cluster. A reconcile takes a snapshot of the cluster and binds its pending Pods in order
//! of priority and age. A Pod with `WaitForFirstConsumer` claims reserves its node, and is bound after its claims. Any
//! change that can affect placement requeues the cluster.

mod controller;
mod deprecated;
mod prepare;

pub use controller::{Options, spawn};
#[allow(deprecated)]
pub use deprecated::presumed;
pub use scheduling::{Resources, Snapshot, Unschedulable, decide, requests, requests_with_defaults, tolerates};

#[cfg(test)]
mod tests;
