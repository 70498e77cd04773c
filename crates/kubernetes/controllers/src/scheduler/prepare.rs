//! Starts volume binding and provisioning for a Pod before the Pod is bound.

use crate::meta::annotation;
use crate::pod_control::patch_if_unchanged;
use crate::volumes::{SELECTED_NODE, bind_patch};
use controller_runtime::{Client, ClientError, Store};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use scheduling::Preparation;
use serde_json::json;

/// The caches of claims and volumes.
pub(super) struct VolumePreparer {
    pub(super) claims: Store<PersistentVolumeClaim>,
    pub(super) volumes: Store<PersistentVolume>,
}

impl VolumePreparer {
    /// Starts the operations for a Pod on `node`. The volume binder or a provisioner completes them.
    pub(super) async fn prepare(
        &self,
        client: &Client,
        node: &str,
        preparations: Vec<Preparation>,
    ) -> Result<(), ClientError> {
        for preparation in preparations {
            match preparation {
                Preparation::Bind(claim, volume) => {
                    if let Some(patch) = bind_patch(&volume, &claim) {
                        patch_if_unchanged(client, &self.volumes, &*volume, patch).await?;
                    }
                }
                Preparation::Provision(claim) => {
                    if annotation(&claim.metadata, SELECTED_NODE) != Some(node) {
                        let patch = json!({"metadata": {"annotations": {SELECTED_NODE: node}}});
                        patch_if_unchanged(client, &self.claims, &*claim, patch).await?;
                    }
                }
            }
        }
        Ok(())
    }
}
