//! Persistent volumes that belong to a cluster and outlive its nodes.
//!
//! A volume is a sparse ext4 image in the state directory. The controller provisions, expands and deletes images. A node
//! requests the volumes of its Pods from the node service, which attaches them through a
//! [`DiskAttacher`](compute_api::DiskAttacher). The host never mounts or parses an image that a guest has written.

mod accounts;
mod attachments;
mod controller;
mod disk_pressure;
mod files;
mod objects;
mod plan;
mod service;

pub use accounts::used_bytes;
pub use service::{Options, start};
