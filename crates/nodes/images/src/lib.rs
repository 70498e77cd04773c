//! The host's container images.
//!
//! The host pulls each image once, flattens its layers into an EROFS file system and attaches that file read-only to
//! the nodes that need it. [`Store`] holds the files, and [`ImageService`] answers the nodes.

mod account_registries;
mod allowance;
mod attachments;
mod grants;
mod http;
mod kept;
mod options;
mod overflow;
mod pod_images;
mod pull;
mod rootfs;
mod service;
mod store;

pub use account_registries::AccountRegistries;
pub use allowance::{AccountOf, SharedPulls};
pub use http::{InvalidProxy, parse_proxy};
pub use oci::Error;
pub use options::{CacheLimits, Options};
pub use overflow::{Overflow, StorageQuota};
pub use pod_images::PodImages;
pub use rootfs::flatten_layers;
pub use service::ImageService;
pub use service::keeper::OtherHosts;
pub use store::{Listed, Recovery, Source, Store, Unpinned, is_deployed_name, lookup_keys};
