//! Limits a node to the images that its Pods name, as it is limited to their Secrets.

use std::collections::BTreeSet;

use api_values::status::ApiError;
use async_trait::async_trait;
use compute_api::{Architecture, CallingNode};

use crate::grants::Grants;
use crate::store::full_name;

/// Lists the images that a node needs. See [`ImageService::restricted_to`](crate::ImageService::restricted_to).
#[async_trait]
pub trait PodImages: Send + Sync + 'static {
    /// The image references in the specs of the Pods that are bound to `node`.
    ///
    /// # Errors
    /// Becomes the response to the node's request.
    async fn on_node(&self, node: &CallingNode) -> Result<Vec<String>, ApiError>;

    /// The architecture for which `node` needs images. The default is the host's.
    ///
    /// # Errors
    /// Becomes the response to the node's request.
    async fn architecture(&self, _node: &CallingNode) -> Result<Architecture, ApiError> {
        Ok(Architecture::NATIVE)
    }
}

/// Whether the full name `name` is one of `pod_images`, or the `name@digest` that one of them resolved to when the
/// cluster last pulled it. Blocks.
pub(crate) fn is_used(name: &str, pod_images: &[String], grants: &Grants) -> bool {
    let used: BTreeSet<_> = pod_images.iter().filter_map(|reference| full_name(reference).ok()).collect();
    used.contains(name) || used.iter().any(|used| grants.get(used).as_deref() == Some(name))
}
