//! The scheduler: which Pod goes on which node.
//!
//! One key is one logical cluster. A step takes a snapshot of the cluster's nodes and Pods, decides on
//! its waiting Pods in the order of their priority and age, and binds them. A Pod whose claims wait for
//! that gets its node promised, and is bound when its volumes are. Whatever may change a decision (a Pod,
//! a node, a volume, the labels of a namespace) brings the cluster back.

mod controller;
mod prepare;

pub use controller::{Options, spawn};
pub use scheduling::{Resources, Snapshot, Unschedulable, decide, presumed, requests, tolerates};

#[cfg(test)]
mod tests;
