//! Handles the requests that node agents send to attach, detach and resize persistent volumes.
//!
//! A volume is a disk image on the host, named by its *handle* (`spec.csi.volumeHandle`). Attaching it adds it to the
//! calling node's VM as a writable disk.

use crate::Options;
use crate::controller::patch_claim_status;
use crate::files::ImageFiles;
use crate::objects::{self, RESIZE_PENDING, name, quantity};
use crate::plan::growth::Report;
use crate::snapshots::objects::is_snapshot_handle;
use crate::usage::PendingReports;
use api_values::status::ApiError;
use async_trait::async_trait;
use bytes::Bytes;
use compute_api::{CallingNode, DiskAccess, DiskAttacher, DiskError, NodeService};
use controller_runtime::{Client, EventRecorder, ListOptions, ObjectKey, Store, owning_account};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimVolumeSource, Pod};
use node_api::volume::{Attachment, Request};
use runtime::KeyedSemaphore;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use std::io::{self, ErrorKind};
use std::sync::Arc;

/// The number of calls of one account that may list its Pods at a time. The others wait.
pub(crate) const MAX_LOOKUPS_PER_ACCOUNT: usize = 2;

pub(crate) struct Attachments {
    pub client: Client,
    pub claims: Store<PersistentVolumeClaim>,
    pub volumes: Store<PersistentVolume>,
    pub attacher: Arc<dyn DiskAttacher>,
    pub events: EventRecorder,
    pub options: Options,
    /// By account.
    pub lookups: KeyedSemaphore<String>,
    pub reports: Arc<PendingReports>,
}

#[async_trait]
impl NodeService for Attachments {
    async fn call(&self, node: &CallingNode, body: Bytes) -> Result<Bytes, ApiError> {
        let request = serde_json::from_slice(&body).map_err(|error| ApiError::bad_request(error.to_string()))?;
        let files = ImageFiles::new(&self.options, &node.cluster);
        let (Request::Attach { handle } | Request::Detach { handle } | Request::ReportSize { handle, .. }) = &request;
        let path = files.path(handle).map_err(|error| ApiError::bad_request(error.to_string()))?;
        let to_api_error = |error| file_error(handle, &error);
        let response = match request {
            Request::Attach { .. } => {
                if is_snapshot_handle(handle) {
                    let message = "a snapshot cannot be attached; name its VolumeSnapshot as the dataSource of a claim";
                    return Err(ApiError::bad_request(message));
                }
                self.authorize(node, handle).await?;
                // A new image is marked as pending, which lets the provisioner discard it. Make it permanent before a
                // node can write to it.
                let committed = files.run_blocking(handle, ImageFiles::commit).await;
                if committed.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
                    self.options.records.report_missing_image(&node.cluster);
                }
                let bytes = committed.map_err(to_api_error)?;
                let address = self.attacher.attach(&node.machine, &path, DiskAccess::ReadWrite).await;
                json!(Attachment { address: address.map_err(disk_error)?, bytes })
            }
            Request::Detach { .. } => json!(self.attacher.detach(&node.machine, &path).await.map_err(disk_error)?),
            Request::ReportSize { bytes, usage, .. } => {
                let size = files.run_blocking(handle, ImageFiles::size_bytes).await.map_err(to_api_error)?;
                if bytes == size {
                    self.finish_resize(node, handle, bytes).await?;
                }
                // The report that precedes a detachment can arrive after the Pod is gone.
                if let Some(usage) = usage
                    && self.reports.admit(&node.cluster)
                    && self.authorize(node, handle).await.is_ok()
                {
                    self.reports.add(&node.cluster, handle, Report { bytes, usage });
                }
                json!(size)
            }
        };
        Ok(response.to_string().into())
    }
}

impl Attachments {
    /// The claims that are bound to a volume with this handle.
    fn claims_of(&self, cluster: &str, handle: &str) -> Vec<Arc<PersistentVolumeClaim>> {
        let volumes = self
            .volumes
            .in_cluster(cluster)
            .into_iter()
            .filter(|volume| objects::volume_handle(volume) == Some(handle));
        let claims = volumes.filter_map(|volume| {
            let claim = objects::claim_ref(&volume)?;
            let key = ObjectKey::new(cluster, claim.namespace.as_deref()?, claim.name.as_deref()?);
            self.claims.get(&key).filter(|claim| objects::are_bound(&volume, claim))
        });
        claims.collect()
    }

    /// Checks that a Pod on the calling node uses the volume. The same rule governs a node's access to Secrets.
    async fn authorize(&self, node: &CallingNode, handle: &str) -> Result<(), ApiError> {
        let client = self.client.cluster(node.cluster.as_str());
        let node_selector = ListOptions::fields(format!("spec.nodeName={}", node.name));
        let _permit = self.lookups.acquire(owning_account(&node.cluster).unwrap_or(&node.cluster).to_owned()).await;
        for claim in self.claims_of(&node.cluster, handle) {
            let namespace = claim.metadata.namespace.as_deref().unwrap_or_default();
            let mut is_used = false;
            let check = |pod: PartialPod| is_used |= pod.uses_claim(name(&claim.metadata));
            client
                .resource::<Pod>()
                .list_partial(namespace, &node_selector, check)
                .await
                .map_err(ApiError::internal)?;
            if is_used {
                return Ok(());
            }
        }
        Err(ApiError::forbidden("", "persistentvolumes", handle, "no Pod on this node uses the volume"))
    }

    /// Updates the capacity of the volume's claims and clears their resize condition, after the node has grown the file
    /// system to `bytes`.
    async fn finish_resize(&self, node: &CallingNode, handle: &str, bytes: u64) -> Result<(), ApiError> {
        let client = self.client.cluster(node.cluster.as_str());
        for claim in self.claims_of(&node.cluster, handle).iter().filter(|claim| objects::is_resize_pending(claim)) {
            let size = quantity(bytes);
            let status =
                json!({"capacity": {"storage": size}, "conditions": [{"type": RESIZE_PENDING, "$patch": "delete"}]});
            if patch_claim_status(&client, claim, status).await.map_err(ApiError::internal)? {
                let resized = if objects::is_block(claim) { "device" } else { "file system" };
                let message = format!("Node {} has grown the {resized} to {size}", node.name);
                self.events.normal(client.cluster_name(), &**claim, "FileSystemResizeSuccessful", message);
            }
        }
        Ok(())
    }
}

/// The fields of a Pod that name its claims. A whole Pod can take a hundred times the size of its JSON.
#[derive(Deserialize)]
struct PartialPod {
    metadata: PodName,
    spec: Option<PodVolumes>,
}

#[derive(Deserialize)]
struct PodName {
    name: String,
}

#[derive(Deserialize)]
struct PodVolumes {
    volumes: Option<Vec<PodVolume>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PodVolume {
    name: String,
    persistent_volume_claim: Option<PersistentVolumeClaimVolumeSource>,
    ephemeral: Option<IgnoredAny>,
}

impl PartialPod {
    fn uses_claim(&self, claim: &str) -> bool {
        let mut volumes = self.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        volumes.any(|volume| match &volume.persistent_volume_claim {
            Some(source) => source.claim_name == claim,
            None => volume.ephemeral.is_some() && format!("{}-{}", self.metadata.name, volume.name) == claim,
        })
    }
}

fn file_error(handle: &str, error: &io::Error) -> ApiError {
    if error.kind() == ErrorKind::NotFound {
        return ApiError::new(
            404,
            "NotFound",
            format!(
                "this cluster has no volume {handle:?}; check the volumeHandle, or ask the operator to check the \
                 server (CLI: `doctor`)"
            ),
        );
    }
    ApiError::unavailable(format!("the host cannot open volume {handle}: {error}"))
}

fn disk_error(error: DiskError) -> ApiError {
    if error == DiskError::InUse {
        let message = "Multi-Attach error: the volume is attached to another node until its Pods there have stopped";
        return ApiError::new(409, "Conflict", message);
    }
    ApiError::unavailable(error.to_string())
}
