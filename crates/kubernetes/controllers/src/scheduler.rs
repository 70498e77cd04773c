//! The scheduler: assigns Pods to nodes.
//!
//! One scheduler serves all tenant clusters, and its queue key is a cluster's name. A reconcile takes a snapshot of the
//! cluster and binds its pending Pods in order of priority and age. A Pod with `WaitForFirstConsumer` claims reserves
//! capacity on its node, and is bound only after its claims are bound. Any change that can affect placement requeues
//! the cluster.

mod bound;
mod controller;
mod preempt;
mod prepare;

pub(crate) use controller::Options;
pub(crate) use controller::spawn;

#[cfg(test)]
mod tests;
