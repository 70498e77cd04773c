//! Makes the claims of a StatefulSet's Pods, and has them go with whom they are to go.

use super::claims;
use crate::meta::name;
use crate::pod_control::set_owners;
use controller_runtime::{Client, ClientError, EventRecorder, ObjectKey, Store};
use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};

/// The effects on claims.
pub(super) struct ClaimControl {
    pub(super) claims: Store<PersistentVolumeClaim>,
    pub(super) recorder: EventRecorder,
}

impl ClaimControl {
    /// Creates those claims of an ordinal's Pod that are lacking. `false` when one is still going: the
    /// Pod has to wait for that.
    pub(super) async fn ensure(
        &self,
        client: &Client,
        key: &ObjectKey,
        (set, spec): (&StatefulSet, &StatefulSetSpec),
        (ordinal, pod): (i32, &Pod),
    ) -> Result<bool, ClientError> {
        let (of_pod, of_set) = (name(&pod.metadata), name(&set.metadata));
        for claim in claims::wanted(set, spec, ordinal) {
            let claim_name = name(&claim.metadata);
            if let Some(known) = self.claims.get(&key.sibling(claim_name)) {
                if known.metadata.deletion_timestamp.is_some() || claims::is_stale(spec, &known, pod) {
                    let why = format!("pvc {claim_name} is being deleted");
                    let message = format!("create Pod {of_pod} in StatefulSet {of_set} failed error: {why}");
                    self.recorder.warning(&key.cluster, set, "FailedCreate", message);
                    return Ok(false);
                }
                continue;
            }
            match client.create(&claim).await {
                Ok(created) => {
                    self.claims.observe(&key.cluster, &created);
                    let message = format!("create Claim {claim_name} Pod {of_pod} in StatefulSet {of_set} success");
                    self.recorder.normal(&key.cluster, set, "SuccessfulCreate", message);
                }
                // The watch will tell of it.
                Err(error) if error.is_already_exists() => {}
                Err(error) => {
                    if !error.is_gone() {
                        let what = format!("create Claim {claim_name} for Pod {of_pod} in StatefulSet {of_set}");
                        let message = format!("{what} failed error: {error}");
                        self.recorder.warning(&key.cluster, set, "FailedCreate", message);
                    }
                    return Err(error);
                }
            }
        }
        Ok(true)
    }

    /// Writes into the claims of a Pod with whom they go.
    pub(super) async fn retain(
        &self,
        client: &Client,
        key: &ObjectKey,
        (set, spec): (&StatefulSet, &StatefulSetSpec),
        (ordinal, pod): (i32, &Pod),
    ) -> Result<(), ClientError> {
        for claim in claims::wanted(set, spec, ordinal) {
            let Some(known) = self.claims.get(&key.sibling(name(&claim.metadata))) else { continue };
            if let Some(owners) = claims::owners(set, spec, pod, &known) {
                set_owners(client, &self.claims, &*known, &owners).await?;
            }
        }
        Ok(())
    }
}
