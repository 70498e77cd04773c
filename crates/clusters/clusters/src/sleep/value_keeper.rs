//! The interface through which a sleep preserves the values of the ConfigMaps and Secrets that its Pods have read.

use async_trait::async_trait;
use compute_api::image_keeper::ImageKeeper;
use controller_runtime::BoxError;
use k8s_openapi::api::core::v1::Pod;
use node_api::start_values::Digests;
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Keep what the replacements of a sleeping cluster's Pods need to start as before.
#[derive(Clone, Default)]
pub struct Keepers {
    /// Keeps their images.
    pub images: Option<Arc<dyn ImageKeeper>>,
    /// Keeps the values of their ConfigMaps and Secrets.
    pub values: Option<Arc<dyn ValueKeeper>>,
}

/// Knows the [values](node_api::start_values) with which containers have started, and keeps copies of their objects.
/// A `path` is an [`Object::path`](node_api::start_values::Object::path). Calls that change one cluster must not overlap.
#[async_trait]
pub trait ValueKeeper: Send + Sync + 'static {
    /// Asks the node of a Pod. Returns `None` if it does not know.
    async fn read_digests(&self, cluster: &str, pod: &Pod) -> Result<Option<Digests>, BoxError>;

    /// Makes new Pods of the `revisions` start with `content`, which has the object's `data` and `binaryData`.
    async fn keep(
        &self,
        cluster: &str,
        path: &str,
        content: &Value,
        revisions: BTreeSet<String>,
    ) -> Result<(), BoxError>;

    /// Returns the content that is kept for a revision.
    async fn find(&self, cluster: &str, path: &str, revision: &str) -> Result<Option<Value>, BoxError>;

    /// Releases the copies of all revisions except the `needed` ones. Returns whether a later call can release more.
    async fn release(&self, cluster: &str, needed: &BTreeSet<String>) -> Result<bool, BoxError>;
}
