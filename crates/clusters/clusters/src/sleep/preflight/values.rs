//! Compares the values with which containers have started to those that their ConfigMaps and Secrets have now, and
//! keeps copies of these objects for the wake.

use super::owners::Owner;
use super::refusal::{Cause, Refusal, Refusals};
use crate::sleep::ValueKeeper;
use crate::sleep::images::revision_of;
use controller_runtime::{ApiKind, BoxError, Client};
use futures_util::future::join_all;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret};
use node_api::start_values::{self, Digests, Input, Kind, Object, RELOAD_ON_WAKE_ANNOTATION, ROOT_CA};
use scheduling::meta::{annotation, name};
use scheduling::pods::is_daemon;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

const CONCURRENT_REQUESTS: usize = 16;
const MAX_OBJECTS: usize = 1024;
const MAX_TOTAL_MIB: usize = 16;

/// The objects that the checked Pods refer to, by namespace. Each is read once.
#[derive(Default)]
pub(super) struct Values {
    objects: BTreeMap<(String, Object), Content>,
    total_bytes: usize,
}

struct Content {
    /// The fields `data` and `binaryData`. An absent object has neither, which has the same effect on a container.
    data: Value,
    /// The revisions of the Pods that refer to it.
    revisions: BTreeSet<String>,
}

/// The objects that a Pod uses.
struct Usage {
    inputs: Vec<Input>,
    in_volumes: Vec<Object>,
    /// An input without a digest is not compared.
    digests: Digests,
}

impl Values {
    /// Adds a refusal for each of the `owners` that has a Pod whose replacement would start with other values.
    pub(super) async fn check(
        &mut self,
        tenant: &Client,
        keeper: &dyn ValueKeeper,
        owners: &[Owner],
        refusals: &mut Refusals,
    ) -> Result<(), BoxError> {
        let mut pods: Vec<(&Owner, &Pod)> = Vec::new();
        for owner in owners {
            for pod in &owner.pods {
                if annotation(&pod.metadata, RELOAD_ON_WAKE_ANNOTATION) != Some("true") {
                    pods.push((owner, pod.as_ref()));
                }
            }
        }
        for batch in pods.chunks(CONCURRENT_REQUESTS) {
            let mut requests = Vec::new();
            for (_, pod) in batch {
                requests.push(ask_node(tenant.cluster_name(), keeper, pod));
            }
            for (index, answer) in join_all(requests).await.into_iter().enumerate() {
                let (owner, pod) = batch[index];
                let Some(Usage { inputs, in_volumes, digests }) = answer? else { continue };
                for object in &in_volumes {
                    self.read(tenant, &owner.namespace, object).await?.revisions.extend(revision_of(pod));
                }
                for input in &inputs {
                    let content = self.read(tenant, &owner.namespace, &input.object).await?;
                    content.revisions.extend(revision_of(pod));
                    if digests.get(&input.id()).is_some_and(|digest| *digest != input.digest(&content.data)) {
                        let message = format!("{} has changed since Pod {} read it", input.object, name(&pod.metadata));
                        refusals.entry(owner.workload.clone()).or_insert(Refusal::new(Cause::Values, &message));
                    }
                }
            }
        }
        Ok(())
    }

    /// Makes the replacements of the checked Pods start with the objects as [`Self::check`] has read them.
    pub(super) async fn keep(self, cluster: &str, keeper: &dyn ValueKeeper) -> Result<(), BoxError> {
        for ((namespace, object), content) in self.objects {
            let result = keeper.keep(cluster, &object.path(&namespace), &content.data, content.revisions).await;
            result.map_err(|error| {
                format!("Cannot keep a copy of {object} in namespace {namespace} for the wake: {error}")
            })?;
        }
        Ok(())
    }

    async fn read(&mut self, tenant: &Client, namespace: &str, object: &Object) -> Result<&mut Content, BoxError> {
        let key = (namespace.to_owned(), object.clone());
        if !self.objects.contains_key(&key) {
            let kind = match object.kind {
                Kind::ConfigMap => ApiKind::of::<ConfigMap>(),
                Kind::Secret => ApiKind::of::<Secret>(),
            };
            let mut stored = tenant.dynamic(kind).get(namespace, &object.name).await?.unwrap_or_default();
            let mut data = json!({});
            for field in ["data", "binaryData"] {
                if let Some(entries) = stored.get_mut(field) {
                    data[field] = entries.take();
                }
            }
            self.total_bytes += data.to_string().len();
            if self.objects.len() == MAX_OBJECTS || self.total_bytes > MAX_TOTAL_MIB << 20 {
                let message = format!(
                    "they refer to more than {MAX_OBJECTS} ConfigMaps and Secrets, or to more than {MAX_TOTAL_MIB} MiB. \
                     Add the annotation {RELOAD_ON_WAKE_ANNOTATION}: \"true\" to some Pod templates"
                );
                return Err(message.into());
            }
            self.objects.insert(key.clone(), Content { data, revisions: BTreeSet::new() });
        }
        Ok(self.objects.get_mut(&key).expect("the object has been read"))
    }
}

/// Returns `None` if the Pod's node cannot tell with which values it has started. Its objects are then not kept.
async fn ask_node(cluster: &str, keeper: &dyn ValueKeeper, pod: &Pod) -> Result<Option<Usage>, BoxError> {
    let spec = serde_json::to_value(&pod.spec)?;
    let inputs = start_values::inputs(&spec);
    let mut in_volumes = start_values::objects_in_volumes(&spec);
    in_volumes.retain(|object| object.kind != Kind::ConfigMap || object.name != ROOT_CA);
    // A DaemonSet never prevents sleep.
    if inputs.is_empty() || is_daemon(pod) {
        return Ok(Some(Usage { inputs, in_volumes, digests: Digests::new() }));
    }
    let digests = keeper.read_digests(cluster, pod).await?;
    Ok(digests.map(|digests| Usage { inputs, in_volumes, digests }))
}
