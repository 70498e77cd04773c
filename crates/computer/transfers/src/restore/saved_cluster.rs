//! Collects the entries of one cluster from a backup in a temporary store, and reads them as those of a live cluster.

use api::Cluster;
use apimachinery::status::ApiError;
use apiserver::registry::{ClusterContent, Registry, decode_stored};
use bytes::Bytes;
use k8s_openapi::api::core::v1::PersistentVolume;
use server_base::vault_errors::redacted_api_error;
use std::sync::Arc;
use store::keys::{Fork, KeyKind};
use store::{Entry, Memory, Op, Store, Txn};
use vault::clusters::ClusterVaults;

/// The limit of a cluster's entries. It leaves room for a full vault beside the 1 GiB of objects that a copy may have.
const MAX_BYTES: usize = 1152 << 20;

/// The entries of one cluster, in memory.
pub(super) struct SavedCluster {
    store: Arc<Memory>,
    logical_cluster: String,
    /// The key of the Cluster object.
    object_key: String,
    bytes: usize,
}

impl SavedCluster {
    pub(super) fn new(workspace: &str, name: &str, logical_cluster: &str) -> Self {
        // The entries have passed the limits of the server's store.
        let options =
            store::memory::Options { max_entry_bytes: MAX_BYTES, max_txn_bytes: MAX_BYTES, ..Default::default() };
        let object_key = format!("r/{}/clusters/{workspace}/_/{name}", api::GROUP);
        Self {
            store: Arc::new(Memory::new(options)),
            logical_cluster: logical_cluster.to_owned(),
            object_key,
            bytes: 0,
        }
    }

    /// Stores the entry if it belongs to the cluster.
    pub(super) async fn add(&mut self, entry: &Entry) -> Result<(), ApiError> {
        if entry.key != self.object_key && !is_copied(&entry.key, &self.logical_cluster) {
            return Ok(());
        }
        self.bytes += entry.key.len() + entry.value.len();
        if self.bytes > MAX_BYTES {
            let message =
                format!("the cluster's objects and secrets exceed {} MiB, the limit of a restore", MAX_BYTES >> 20);
            return Err(ApiError::new(413, "RequestEntityTooLarge", message));
        }
        // An entry shares its buffer with those of other clusters, which must not stay in memory.
        let put = Op::Put { key: Bytes::copy_from_slice(&entry.key), value: Bytes::copy_from_slice(&entry.value) };
        self.store.commit(Txn { conditions: Vec::new(), ops: vec![put] }).await.map(drop).map_err(ApiError::internal)
    }

    /// Returns the Cluster object.
    pub(super) async fn object(&self) -> Result<Cluster, ApiError> {
        let entry = self.store.get(self.object_key.as_bytes(), None).await.map_err(ApiError::internal)?;
        let object = entry.map(|entry| decode_stored(&entry.value)).transpose()?.flatten();
        let object = object.ok_or_else(|| ApiError::internal("the backup lacks a Cluster that its index lists"))?;
        serde_json::from_value(object).map_err(ApiError::internal)
    }

    /// Returns the objects that a copy of the cluster gets.
    pub(super) async fn content(&self, registry: &Registry) -> Result<ClusterContent, ApiError> {
        registry.read_cluster_from(&*self.store, &self.logical_cluster).await
    }

    /// Returns the path and the history of each secret. A backup has them as entries of the embedded vault.
    pub(super) async fn secrets(self) -> Result<Vec<(String, vault::Secret)>, ApiError> {
        let vaults = ClusterVaults::new(Arc::new(vault::Embedded::new(self.store)));
        vaults.export(&self.logical_cluster).await.map_err(redacted_api_error)
    }
}

/// Whether a copy of a logical cluster reads this key: an object other than an Event, a kind that forks copy, the
/// cluster's record, or the marker of a restore that was replacing those.
fn is_copied(key: &[u8], logical_cluster: &str) -> bool {
    if let Some(kind) = KeyKind::of(key) {
        let is_read = kind.declaration().fork == Fork::Copied
            || matches!(kind, KeyKind::LogicalCluster | KeyKind::ReplacingMarker);
        return is_read && kind.cluster_of(key) == Some(logical_cluster);
    }
    let Ok(key) = str::from_utf8(key) else { return false };
    match key.splitn(5, '/').collect::<Vec<_>>()[..] {
        ["r", "core", "events", ..] => false,
        ["r", _, _, cluster, _] => cluster == logical_cluster,
        _ => false,
    }
}

/// A volume of this server that a claim is bound to.
pub(super) struct BoundVolume {
    pub(super) handle: String,
    /// `<namespace>/<name>`.
    pub(super) claim: String,
}

/// Lists the volumes whose images a complete backup has. The image of a released volume may already be deleted.
pub(super) fn bound_volumes(content: &ClusterContent) -> Result<Vec<BoundVolume>, ApiError> {
    let bound_volume = |json: &[u8]| {
        let PersistentVolume { spec, status, .. } = serde_json::from_slice(json).ok()?;
        let spec = spec.filter(|_| status.and_then(|status| status.phase).as_deref() == Some("Bound"))?;
        let (csi, claim) = (spec.csi.filter(|csi| csi.driver == node_api::volume::DRIVER)?, spec.claim_ref?);
        Some(BoundVolume { handle: csi.volume_handle, claim: format!("{}/{}", claim.namespace?, claim.name?) })
    };
    let mut volumes = Vec::new();
    for object in content.export() {
        let (path, json) = object?;
        if path.starts_with("core/persistentvolumes/") {
            volumes.extend(bound_volume(&json));
        }
    }
    Ok(volumes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_keys_of_the_cluster_are_loaded() {
        for key in [
            "lc/app",
            "replacing/app",
            "r/core/secrets/app/default/a",
            "vault/clusters/app/a",
            "vault/clusters/app/a/b/c",
        ] {
            assert!(is_copied(key.as_bytes(), "app"), "{key}");
        }
        for key in [
            "lc/app-2",
            "r/core/secrets/other/app/app",
            "r/core/events/app/default/a",
            "vault/clusters/app-2/app",
            "vault/sessions/app/a",
            "hibernation/app",
            "tenancy/lc/app/nodes",
        ] {
            assert!(!is_copied(key.as_bytes(), "app"), "{key}");
        }
    }
}
