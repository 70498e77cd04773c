//! The node lifecycle controller: monitors heartbeats, taints unhealthy nodes, evicts Pods that do not tolerate the
//! taints, and deletes the Pods of deleted nodes.

mod absent;
mod controller;
mod evict;
mod health;
mod heartbeats;

pub(crate) use controller::Options;
pub(crate) use controller::spawn;
pub(crate) use scheduling::taints::condition;

#[cfg(test)]
mod tests;
