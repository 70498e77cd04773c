//! Has the claims of a Pod bound, or volumes made for them, before the Pod itself is bound.

use crate::meta::annotation;
use crate::pod_control::change;
use crate::volumes::{SELECTED_NODE, bind};
use controller_runtime::{Client, ClientError, Store};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use scheduling::Preparation;
use serde_json::json;

/// What is known of claims and volumes, and written to them.
pub(super) struct Volumes {
    pub(super) claims: Store<PersistentVolumeClaim>,
    pub(super) volumes: Store<PersistentVolume>,
}

impl Volumes {
    /// Begins what the volumes of a Pod on `node` need. The binder, or who makes volumes, ends it.
    pub(super) async fn prepare(
        &self,
        client: &Client,
        node: &str,
        preparations: Vec<Preparation>,
    ) -> Result<(), ClientError> {
        for preparation in preparations {
            match preparation {
                Preparation::Bind(claim, volume) => {
                    if let Some(patch) = bind(&volume, &claim) {
                        change(client, &self.volumes, &*volume, patch).await?;
                    }
                }
                Preparation::Provision(claim) => {
                    if annotation(&claim.metadata, SELECTED_NODE) != Some(node) {
                        let patch = json!({"metadata": {"annotations": {SELECTED_NODE: node}}});
                        change(client, &self.claims, &*claim, patch).await?;
                    }
                }
            }
        }
        Ok(())
    }
}
