//! Pods on this node: what each wants, what there is, and the worker that closes the gap.

pub(crate) mod claims;
pub(crate) mod context;
pub(crate) mod disk;
pub(crate) mod engine;
pub(crate) mod env;
mod ephemeral;
pub(crate) mod host_paths;
pub(crate) mod machinery;
pub(crate) mod manager;
pub(crate) mod model;
pub(crate) mod persistent;
pub(crate) mod plan;
mod probe;
mod resources;
mod sandbox;
mod shared;
mod start;
mod status;
mod stop;
mod tmpfs;
pub(crate) mod views;
mod volumes;
mod worker;

#[cfg(test)]
mod tests;
#[cfg(test)]
mod worker_tests;
