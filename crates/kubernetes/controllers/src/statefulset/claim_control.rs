//! Creates the claims of a StatefulSet's Pods and applies the retention policy.

use super::claims;
use crate::meta::name;
use crate::pod_control::set_owners;
use controller_runtime::{Client, ClientError, EventRecorder, ObjectKey, Store};
use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};

/// Writes PersistentVolumeClaims.
pub(super) struct ClaimControl {
    pub(super) claims: Store<PersistentVolumeClaim>,
    pub(super) recorder: EventRecorder,
}

impl ClaimControl {
    /// Creates a Pod's missing claims. Returns `false` if the Pod must wait for an old claim to be deleted.
    pub(super) async fn ensure(
        &self,
        client: &Client,
        key: &ObjectKey,
        (set, spec): (&StatefulSet, &StatefulSetSpec),
        (ordinal, pod): (i32, &Pod),
    ) -> Result<bool, ClientError> {
        let (pod_name, set_name) = (name(&pod.metadata), name(&set.metadata));
        for template in claims::templates(spec) {
            let claim_name = claims::claim_name(set, template, ordinal);
            if let Some(existing) = self.claims.get(&key.sibling(&claim_name)) {
                if existing.metadata.deletion_timestamp.is_some() || claims::is_stale(spec, &existing, pod) {
                    let cause = format!("pvc {claim_name} is being deleted");
                    let message = format!("create Pod {pod_name} in StatefulSet {set_name} failed error: {cause}");
                    self.recorder.warning(&key.cluster, set, "FailedCreate", message);
                    return Ok(false);
                }
                continue;
            }
            match client.create(&claims::build_claim(set, spec, template, ordinal)).await {
                Ok(created) => {
                    self.claims.observe(&key.cluster, &created);
                    let message = format!("create Claim {claim_name} Pod {pod_name} in StatefulSet {set_name} success");
                    self.recorder.normal(&key.cluster, set, "SuccessfulCreate", message);
                }
                // The informer will deliver the existing claim.
                Err(error) if error.is_already_exists() => {}
                Err(error) => {
                    if !error.is_gone() {
                        let operation =
                            format!("create Claim {claim_name} for Pod {pod_name} in StatefulSet {set_name}");
                        let message = format!("{operation} failed error: {error}");
                        self.recorder.warning(&key.cluster, set, "FailedCreate", message);
                    }
                    return Err(error);
                }
            }
        }
        Ok(true)
    }

    /// Updates the owner references of a Pod's claims to match the retention policy.
    pub(super) async fn sync_owners(
        &self,
        client: &Client,
        key: &ObjectKey,
        (set, spec): (&StatefulSet, &StatefulSetSpec),
        (ordinal, pod): (i32, &Pod),
    ) -> Result<(), ClientError> {
        for template in claims::templates(spec) {
            let Some(existing) = self.claims.get(&key.sibling(&claims::claim_name(set, template, ordinal))) else {
                continue;
            };
            if let Some(owners) = claims::updated_owners(set, spec, pod, &existing) {
                set_owners(client, &self.claims, &*existing, &owners).await?;
            }
        }
        Ok(())
    }
}
