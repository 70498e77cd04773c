//! Container images on a node: file systems that the host attaches, and layers that the node unpacks itself.

mod attached;
mod direct;
mod layer;
mod manager;
mod model;
mod pull_error;
pub(crate) mod pull_secrets;
mod registry;
mod store;
mod volumes;

#[cfg(test)]
mod tests;

pub(crate) use manager::{ImageManager, KeptImage};
pub(crate) use model::PullPolicy;
pub use model::{ImageSummary, PreparedImage};
pub(crate) use oci::{DEFAULT_REGISTRY, Reference, RegistryAuth};
pub use oci::{Digest, Error, ImageOptions};
pub(crate) use pull_error::PullError;
pub use store::Images;
