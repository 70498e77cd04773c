//! Runs the node's Pods. A worker per Pod reconciles its containers with its spec.

mod admission;
mod apps;
pub(crate) mod claims;
mod confinement;
pub(crate) mod context;
pub(crate) mod disk;
pub(crate) mod engine;
pub(crate) mod env;
mod env_files;
mod ephemeral;
pub(crate) mod host_paths;
pub(crate) mod manager;
pub(crate) mod model;
mod mounts;
mod node_control;
pub(crate) mod node_engine;
pub(crate) mod persistent;
pub(crate) mod plan;
pub(crate) mod pressure;
mod probe;
mod resize;
mod resources;
mod sandbox;
mod seed;
mod shared;
mod start;
mod start_values;
mod status;
mod stop;
mod tmpfs;
mod variables;
pub(crate) mod views;
mod volumes;
mod worker;

#[cfg(test)]
mod admission_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod worker_tests;
