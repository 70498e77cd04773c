//! Connects the sleep controller to the API server for the values with which containers start.

use apiserver::registry::Registry;
use apiserver::streams::TunnelHub;
use async_trait::async_trait;
use clusters::ValueKeeper;
use k8s_openapi::api::core::v1::Pod;
use node_api::start_values::Digests;
use runtime::BoxError;
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::Arc;

pub(crate) struct KeptValues {
    pub(crate) tunnels: Arc<TunnelHub>,
    pub(crate) registry: Registry,
}

#[async_trait]
impl ValueKeeper for KeptValues {
    async fn read_digests(&self, cluster: &str, pod: &Pod) -> Result<Option<Digests>, BoxError> {
        let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).unwrap_or_default();
        let metadata = &pod.metadata;
        let pod_path =
            [&metadata.namespace, &metadata.name, &metadata.uid].map(|part| part.as_deref().unwrap_or_default());
        Ok(self.tunnels.read_start_digests(cluster, node, &pod_path.join("/")).await?)
    }

    async fn keep(
        &self,
        cluster: &str,
        path: &str,
        content: &Value,
        revisions: BTreeSet<String>,
    ) -> Result<(), BoxError> {
        Ok(self.registry.keep_values(cluster, path, content, revisions).await?)
    }

    async fn find(&self, cluster: &str, path: &str, revision: &str) -> Result<Option<Value>, BoxError> {
        Ok(self.registry.find_kept_values(cluster, path, revision).await?)
    }

    async fn release(&self, cluster: &str, needed: &BTreeSet<String>) -> Result<bool, BoxError> {
        Ok(self.registry.release_kept_values(cluster, needed).await?)
    }
}
