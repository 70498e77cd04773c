//! Deletes lower-priority Pods to make room for unschedulable Pods.

use controller_runtime::{Client, ClientError, DeleteOptions, EventRecorder, ObjectKey, Patch, Store};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use scheduling::Snapshot;
use scheduling::meta::{name, namespace, uid};
use scheduling::pods::equivalence_key;
use scheduling::preemption::{Preemption, has_candidates, preempt};
use serde_json::json;
use std::collections::HashSet;
use std::sync::Arc;

/// Limits the CPU time of one scheduling cycle. Further Pods are considered after these have been bound.
const MAX_ATTEMPTS: usize = 32;

/// The preemptions of one scheduling cycle in one cluster.
#[derive(Default)]
pub(super) struct Preemptions {
    budgets: Vec<Arc<PodDisruptionBudget>>,
    planned: Vec<(Arc<Pod>, Preemption)>,
    /// The scheduling constraints of the Pods that preemption cannot help.
    failed: HashSet<String>,
}

impl Preemptions {
    pub(super) fn new(budgets: Vec<Arc<PodDisruptionBudget>>) -> Self {
        Self { budgets, ..Self::default() }
    }

    /// Looks for victims for an unschedulable Pod. The caller passes Pods in descending order of priority.
    pub(super) fn plan(&mut self, snapshot: &mut Snapshot, pod: &Arc<Pod>) {
        if self.planned.len() + self.failed.len() >= MAX_ATTEMPTS || !has_candidates(snapshot, pod) {
            return;
        }
        let constraints = equivalence_key(pod);
        if !self.failed.contains(&constraints) {
            match preempt(snapshot, pod, &self.budgets) {
                Some(preemption) => self.planned.push((pod.clone(), preemption)),
                None => _ = self.failed.insert(constraints),
            }
        }
    }

    /// Sets each preemptor's `nominatedNodeName`, and deletes its victims with their grace periods.
    pub(super) async fn execute(
        self,
        client: &Client,
        pods: &Store<Pod>,
        recorder: &EventRecorder,
    ) -> Result<(), ClientError> {
        for (preemptor, Preemption { node, victims, .. }) in self.planned {
            if victims.is_empty() || !patch_status(client, &preemptor, json!({"nominatedNodeName": node})).await? {
                continue;
            }
            for victim in victims {
                delete_victim(client, pods, &victim).await?;
                let message = format!("Preempted by pod {} on node {node}", uid(&preemptor.metadata));
                recorder.normal(client.cluster_name(), &*victim, "Preempted", message);
            }
        }
        Ok(())
    }
}

async fn delete_victim(client: &Client, pods: &Store<Pod>, victim: &Pod) -> Result<(), ClientError> {
    let condition = json!({
        "type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler",
        "message": "default-scheduler: preempting to accommodate a higher priority pod",
        "lastTransitionTime": Time(jiff::Timestamp::now()),
    });
    let (key, uid) = (ObjectKey::of(client.cluster_name().clone(), &victim.metadata), uid(&victim.metadata));
    if patch_status(client, victim, json!({"conditions": [condition]})).await?
        && let Err(error) = client.delete::<Pod>(&key.namespace, &key.name, &DeleteOptions::of_uid(uid)).await
        && !error.is_not_found()
    {
        return Err(error);
    }
    // Otherwise the next cycle could select additional victims.
    pods.assume_deleting(&key, uid);
    Ok(())
}

/// Returns `false` if the Pod no longer exists.
async fn patch_status(client: &Client, pod: &Pod, status: serde_json::Value) -> Result<bool, ClientError> {
    let patch = Patch::Strategic(json!({"metadata": {"uid": uid(&pod.metadata)}, "status": status}));
    match client.patch_status::<Pod>(namespace(&pod.metadata), name(&pod.metadata), &patch).await {
        Ok(_) => Ok(true),
        Err(error) if error.is_not_found() => Ok(false),
        Err(error) => Err(error),
    }
}
