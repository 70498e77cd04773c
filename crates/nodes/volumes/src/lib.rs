//! Persistent volumes that belong to a cluster and outlive its nodes.
//!
//! A volume is a sparse disk image in the state directory, and so is a [snapshot](snapshots). The controller provisions,
//! copies, expands and deletes images. A node requests the volumes of its Pods from the node service, which attaches them
//! through a [`DiskAttacher`](compute_api::DiskAttacher). The host never mounts or parses an image that a guest has
//! written.

mod accounts;
mod attachments;
mod controller;
mod copies;
mod disk_pressure;
mod files;
mod objects;
mod patches;
mod plan;
mod service;
pub mod snapshots;
mod stored_messages;
pub mod suspended_nodes;
mod transfer_charge;
mod usage;

pub use accounts::{account_bytes, charged_bytes, image_overflow_directory};
pub use copies::VolumeCopier;
pub use service::{Options, start};
pub use transfer_charge::TransferCharge;
