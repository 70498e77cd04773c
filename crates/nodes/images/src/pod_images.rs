//! Limits a node to the images that its Pods name, as it is limited to their Secrets.

use std::collections::BTreeSet;

use api_values::status::ApiError;
use async_trait::async_trait;
use compute_api::{Architecture, CallingNode};
use image_registry::PullScope;

use crate::kept::KeptImages;
use crate::store::full_name;

/// Lists the images that a node needs. See [`ImageService::restricted_to`](crate::ImageService::restricted_to).
#[async_trait]
pub trait PodImages: Send + Sync + 'static {
    /// The image references in the specs of the Pods that are bound to `node`.
    ///
    /// # Errors
    /// Becomes the response to the node's request.
    async fn on_node(&self, node: &CallingNode) -> Result<Vec<String>, ApiError>;

    /// The architecture for which `node` needs images.
    ///
    /// # Errors
    /// Becomes the response to the node's request.
    async fn architecture(&self, node: &CallingNode) -> Result<Architecture, ApiError>;

    /// The images of its account's registry that the cluster of `node` can pull.
    ///
    /// # Errors
    /// Becomes the response to the node's request.
    async fn pull_scope(&self, node: &CallingNode) -> Result<PullScope, ApiError>;
}

/// Returns the full names of the `pod_images` that the full name `name` can stand for: itself, those that resolved to it
/// when the cluster last pulled them, and those for which a sleep has kept it. Blocks.
pub(crate) fn names_for(name: &str, pod_images: &[String], kept: &KeptImages) -> BTreeSet<String> {
    let grants = kept.grants();
    let entries = kept.entries().unwrap_or_default();
    let kept_names: BTreeSet<_> =
        entries.into_iter().filter(|entry| entry.id == name).map(|entry| entry.name).collect();
    let mut used: BTreeSet<_> = pod_images.iter().filter_map(|reference| full_name(reference).ok()).collect();
    used.retain(|used| used == name || kept_names.contains(used) || grants.get(used).as_deref() == Some(name));
    used
}
