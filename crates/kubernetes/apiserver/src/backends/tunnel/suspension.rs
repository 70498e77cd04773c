//! Requests to nodes that are suspended, and the requests that suspend and resume them.

use super::{MAX_STATUS_BYTES, StreamGuard, TunnelHub};
use apimachinery::status::ApiError;
use async_trait::async_trait;
use http_body_util::{BodyExt, Limited};
use node_api::suspension::Frozen;
use std::sync::Arc;

/// The clusters whose Pods are frozen, because their nodes are suspended or are about to be.
#[async_trait]
pub trait SuspendedClusters: Send + Sync + 'static {
    /// Whether the Pods of a logical cluster are frozen.
    fn is_suspended(&self, cluster: &str) -> bool;

    /// Wakes a cluster, and waits until its Pods run or the wake has failed. The cluster stays awake until the returned
    /// value is dropped.
    async fn wake(&self, cluster: &str) -> Box<dyn Send + Sync>;

    /// Whether a logical cluster is asleep, in any mode.
    fn is_asleep(&self, cluster: &str) -> bool;

    /// Like [`Self::wake`], for a cluster whose Pods the sleep has stopped. Returns `None` at once if the cluster is
    /// awake, or if writes must not wake it.
    async fn wake_for_write(&self, cluster: &str) -> Option<Box<dyn Send + Sync>>;
}

impl TunnelHub {
    /// Makes logs, exec, attach, port forwarding, proxied requests and webhook calls wake a suspended cluster. Other
    /// requests to its nodes fail at once. This replaces any earlier value.
    pub fn set_suspended_clusters(&self, clusters: Arc<dyn SuspendedClusters>) {
        *self.suspended_clusters.write() = Some(clusters);
    }

    /// Wakes the cluster if it is suspended. If that fails, so do the requests that follow.
    pub(crate) async fn wake_if_suspended(&self, cluster: &str) -> Option<StreamGuard> {
        let clusters = self.suspended_clusters.read().clone()?;
        if clusters.is_suspended(cluster) { Some(clusters.wake(cluster).await) } else { None }
    }

    pub(crate) fn is_suspended(&self, cluster: &str) -> bool {
        self.suspended_clusters.read().as_ref().is_some_and(|clusters| clusters.is_suspended(cluster))
    }

    pub(crate) fn is_asleep(&self, cluster: &str) -> bool {
        self.suspended_clusters.read().as_ref().is_some_and(|clusters| clusters.is_asleep(cluster))
    }

    pub(crate) async fn wake_for_write(&self, cluster: &str) -> Option<StreamGuard> {
        let clusters = self.suspended_clusters.read().clone()?;
        clusters.wake_for_write(cluster).await
    }

    pub(crate) fn refuse_if_suspended(&self, cluster: &str) -> Result<(), ApiError> {
        if self.is_suspended(cluster) {
            let message =
                "the cluster's nodes are suspended; a wake resumes them, or says why not (CLI: `cluster wake`)";
            return Err(ApiError::unavailable(message));
        }
        Ok(())
    }

    /// Makes a node freeze its Pods and flush its disks, so that its VM can be suspended.
    pub async fn freeze(&self, cluster: &str, node: &str) -> Result<Frozen, ApiError> {
        let body = Limited::new(self.command(cluster, node, "freeze").await?.into_body(), MAX_STATUS_BYTES);
        let body =
            tokio::time::timeout(self.options.answer_timeout, body.collect()).await.map_err(ApiError::internal)?;
        serde_json::from_slice(&body.map_err(ApiError::internal)?.to_bytes()).map_err(ApiError::internal)
    }

    /// Returns once the Pods of a frozen or resumed node run.
    pub async fn thaw(&self, cluster: &str, node: &str) -> Result<(), ApiError> {
        self.command(cluster, node, "thaw").await.map(drop)
    }
}
