//! Lists the objects that recreate their Pods, and has the API server review the Pod that one of them would create.

use controller_runtime::{ApiKind, ApiResource, Client, ClientError, Informers};
use k8s_openapi::api::apps::v1::{DaemonSet, ReplicaSet, StatefulSet};
use k8s_openapi::api::core::v1::{Pod, ReplicationController};
use scheduling::meta::{controller_of, name, namespace, uid};
use scheduling::pods::{is_finished, is_terminating};
use serde_json::{Value, json};
use std::collections::HashMap;
use std::sync::Arc;

/// The direct owner of Pods, such as a ReplicaSet.
pub(super) struct Owner {
    kind: ApiKind,
    name: String,
    pub(super) namespace: String,
    /// For example, `Deployment default/web`.
    pub(super) workload: String,
    pub(super) is_stateful: bool,
    pub(super) desired_pods: usize,
    /// Those that are neither finished nor terminating.
    pub(super) pods: Vec<Arc<Pod>>,
}

pub(super) enum Review {
    /// Holds the Pod after all mutations.
    Admitted(Value),
    Rejected(String),
    /// The owner is being deleted, or a wake has not yet started a webhook for the Pod.
    Skipped,
}

pub(super) fn list(informers: &Informers, logical_cluster: &str, pods: &[Arc<Pod>]) -> Vec<Owner> {
    let mut lister = Lister { informers, logical_cluster, pods_by_owner: HashMap::new(), owners: Vec::new() };
    for pod in pods.iter().filter(|pod| !is_finished(pod) && !is_terminating(pod)) {
        if let Some(owner) = controller_of(&pod.metadata) {
            lister.pods_by_owner.entry(owner.uid.clone()).or_default().push(pod.clone());
        }
    }
    lister.add(|set: &ReplicaSet| set.spec.as_ref()?.replicas);
    lister.add(|set: &StatefulSet| set.spec.as_ref()?.replicas);
    lister.add(|controller: &ReplicationController| controller.spec.as_ref()?.replicas);
    lister.add(|set: &DaemonSet| set.status.as_ref().map(|status| status.desired_number_scheduled));
    lister.owners
}

struct Lister<'a> {
    informers: &'a Informers,
    logical_cluster: &'a str,
    pods_by_owner: HashMap<String, Vec<Arc<Pod>>>,
    owners: Vec<Owner>,
}

impl Lister<'_> {
    fn add<K: ApiResource>(&mut self, replicas: fn(&K) -> Option<i32>) {
        for object in self.informers.of::<K>().store().in_cluster(self.logical_cluster) {
            let metadata = object.metadata();
            if metadata.deletion_timestamp.is_some() {
                continue;
            }
            let namespace = namespace(metadata).to_owned();
            let workload = match controller_of(metadata) {
                Some(parent) if parent.kind == "Deployment" => format!("Deployment {namespace}/{:.253}", parent.name),
                _ => format!("{} {namespace}/{}", K::KIND, name(metadata)),
            };
            self.owners.push(Owner {
                kind: ApiKind::of::<K>(),
                name: name(metadata).to_owned(),
                namespace,
                workload,
                is_stateful: K::KIND == "StatefulSet",
                desired_pods: usize::try_from(replicas(&object).unwrap_or(1)).unwrap_or(0),
                pods: self.pods_by_owner.remove(uid(metadata)).unwrap_or_default(),
            });
        }
    }
}

impl Owner {
    /// A name for a Pod that does not exist yet. A generated name would change the message of each rejection.
    pub(super) fn next_pod_name(&self) -> String {
        format!("{:.240}-{}", self.name, self.pods.len())
    }

    /// Runs all of admission except the quotas on a new Pod, which may have the name of an existing one.
    pub(super) async fn review_pod(&self, tenant: &Client, pod_name: &str) -> Result<Review, ClientError> {
        // The caches do not hold large templates in a readable form.
        let Some(object) = tenant.dynamic(self.kind.clone()).get(&self.namespace, &self.name).await? else {
            return Ok(Review::Skipped);
        };
        let pod = self.build_pod(&object, pod_name);
        let path = format!("{}?dryRun=All&admissionOnly=true", ApiKind::of::<Pod>().path(&self.namespace));
        match tenant.post_json::<Value>(&path, &pod).await {
            Ok(pod) => Ok(Review::Admitted(pod)),
            Err(error) if error.is_gone() || error.is_deferred() => Ok(Review::Skipped),
            Err(ClientError::Api(error)) if matches!(error.code, 400 | 403 | 413 | 422) => {
                Ok(Review::Rejected(error.message))
            }
            Err(error) => Err(error),
        }
    }

    /// Starts from the template, because a running Pod has defaults that admission may no longer give.
    fn build_pod(&self, object: &Value, pod_name: &str) -> Value {
        let template = &object["spec"]["template"];
        let reference = json!({
            "apiVersion": object["apiVersion"], "kind": object["kind"], "name": self.name,
            "uid": object["metadata"]["uid"], "controller": true,
        });
        let mut metadata =
            json!({"name": pod_name, "generateName": format!("{}-", self.name), "ownerReferences": [reference]});
        for field in ["labels", "annotations", "finalizers"] {
            if let Some(value) = template["metadata"].get(field) {
                metadata[field] = value.clone();
            }
        }
        let mut spec = template["spec"].clone();
        if self.is_stateful {
            metadata["labels"]["statefulset.kubernetes.io/pod-name"] = json!(pod_name);
            metadata["labels"]["apps.kubernetes.io/pod-index"] = json!(pod_name.rsplit('-').next());
            spec["hostname"] = json!(pod_name);
            let mut volumes = spec["volumes"].as_array().cloned().unwrap_or_default();
            for claim in object["spec"]["volumeClaimTemplates"].as_array().into_iter().flatten() {
                let volume_name = claim["metadata"]["name"].as_str().unwrap_or_default();
                let claim_name = format!("{volume_name}-{pod_name}");
                volumes.retain(|volume| volume["name"] != volume_name);
                volumes.push(json!({"name": volume_name, "persistentVolumeClaim": {"claimName": claim_name}}));
            }
            spec["volumes"] = Value::Array(volumes);
        }
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
    }
}
