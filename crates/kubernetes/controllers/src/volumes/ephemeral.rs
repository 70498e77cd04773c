//! Creates the claims for generic ephemeral volumes. Each claim is owned by its Pod.
//!
//! Source: the Kubernetes documentation of ephemeral volumes, "Generic ephemeral volumes".

use super::protection::{CLAIM_FINALIZER, claim_of};
use crate::context::Context;
use crate::meta::{controller_keys, controller_reference, is_controlled_by, uid};
use async_trait::async_trait;
use controller_runtime::{Action, BoxError, Client, Controller, EventRecorder, ObjectKey, Reconciler, Store};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Volume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use runtime::TaskSet;
use std::sync::Arc;

pub(super) fn start(context: &Context, tasks: &mut TaskSet) {
    let pods = context.informers.of::<Pod>();
    let claims = context.informers.of::<PersistentVolumeClaim>();
    let reconciler = EphemeralReconciler {
        client: context.client.clone(),
        pods: pods.store().clone(),
        claims: claims.store().clone(),
        recorder: context.recorder("ephemeral_volume", tasks),
    };
    Controller::new("ephemeral-volumes", context.options.controller)
        .watch(&pods, |change| match &change.after {
            Some(pod) if change.before.is_none() && ephemeral_volumes(pod).next().is_some() => vec![change.key.clone()],
            _ => Vec::new(),
        })
        // Recreate a claim that was deleted.
        .watch(&claims, |change| if change.after.is_none() { controller_keys(change, "Pod") } else { Vec::new() })
        .spawn(tasks, Arc::new(reconciler));
}

fn ephemeral_volumes(pod: &Pod) -> impl Iterator<Item = &Volume> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.filter(|volume| volume.ephemeral.is_some())
}

/// Builds the claim for an ephemeral volume.
pub(super) fn build_claim(pod: &Pod, volume: &Volume) -> Option<PersistentVolumeClaim> {
    let template = volume.ephemeral.as_ref()?.volume_claim_template.as_ref()?;
    let template_metadata = template.metadata.clone().unwrap_or_default();
    Some(PersistentVolumeClaim {
        metadata: ObjectMeta {
            name: claim_of(pod, volume),
            namespace: pod.metadata.namespace.clone(),
            labels: template_metadata.labels,
            annotations: template_metadata.annotations,
            finalizers: Some(vec![CLAIM_FINALIZER.to_owned()]),
            owner_references: Some(vec![controller_reference(pod)]),
            ..ObjectMeta::default()
        },
        spec: Some(template.spec.clone()),
        status: None,
    })
}

struct EphemeralReconciler {
    client: Client,
    pods: Store<Pod>,
    claims: Store<PersistentVolumeClaim>,
    recorder: EventRecorder,
}

#[async_trait]
impl Reconciler for EphemeralReconciler {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let Some(pod) = self.pods.get(key).filter(|pod| pod.metadata.deletion_timestamp.is_none()) else {
            return Ok(Action::Done);
        };
        let client = self.client.cluster(key.cluster.clone());
        for volume in ephemeral_volumes(&pod) {
            let Some(claim) = build_claim(&pod, volume) else { continue };
            let name = claim.metadata.name.as_deref().unwrap_or_default();
            let mut existing = self.claims.get(&key.sibling(name));
            if existing.is_none() {
                match client.create(&claim).await {
                    Ok(created) => {
                        self.claims.observe(&key.cluster, &created);
                        continue;
                    }
                    Err(error) if error.is_already_exists() => {
                        existing = client.get(&key.namespace, name).await?.map(Arc::new);
                    }
                    Err(error) if error.is_gone() => return Ok(Action::Done),
                    Err(error) => {
                        let message = format!("ephemeral volume {}: create PVC {name}: {error}", volume.name);
                        self.recorder.warning(&key.cluster, &*pod, "FailedBinding", message);
                        return Err(error.into());
                    }
                }
            }
            if existing.is_some_and(|existing| !is_controlled_by(&existing.metadata, uid(&pod.metadata))) {
                let cause =
                    format!("PVC {}/{name} was not created for pod {}/{}", key.namespace, key.namespace, key.name);
                let message = format!("ephemeral volume {}: {cause} (pod is not owner)", volume.name);
                self.recorder.warning(&key.cluster, &*pod, "FailedBinding", message);
            }
        }
        Ok(Action::Done)
    }
}
