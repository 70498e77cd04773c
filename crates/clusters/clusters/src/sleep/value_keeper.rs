//! The interface through which a sleep preserves the values of the ConfigMaps and Secrets that its Pods have read.

use async_trait::async_trait;
use compute_api::image_keeper::ImageKeeper;
use controller_runtime::BoxError;
use k8s_openapi::api::core::v1::Pod;
use node_api::start_values::Digests;
use std::sync::Arc;

/// Keep what the replacements of a sleeping cluster's Pods need to start as before.
#[derive(Clone, Default)]
pub struct Keepers {
    /// Keeps their images.
    pub images: Option<Arc<dyn ImageKeeper>>,
    /// Keeps the values of their ConfigMaps and Secrets.
    pub values: Option<Arc<dyn ValueKeeper>>,
}

/// Knows the [values](node_api::start_values) with which containers have started.
#[async_trait]
pub trait ValueKeeper: Send + Sync + 'static {
    /// Asks the node of a Pod. Returns `None` if it does not know, like an agent of an earlier release.
    ///
    /// # Errors
    /// If the node does not respond.
    async fn read_digests(&self, cluster: &str, pod: &Pod) -> Result<Option<Digests>, BoxError>;
}
