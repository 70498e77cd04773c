//! Compares the values with which containers have started to those that their ConfigMaps and Secrets have now.

use super::owners::Owner;
use super::refusal::{Cause, Refusal, Refusals};
use crate::sleep::ValueKeeper;
use controller_runtime::{ApiKind, BoxError, Client};
use futures_util::future::join_all;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret};
use node_api::start_values::{self, Digests, Input, Kind, Object, RELOAD_ON_WAKE_ANNOTATION};
use scheduling::meta::{annotation, name};
use scheduling::pods::is_daemon;
use serde_json::{Value, json};
use std::collections::BTreeMap;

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
                let Some((inputs, digests)) = answer? else { continue };
                for input in &inputs {
                    let content = self.read(tenant, &owner.namespace, &input.object).await?;
                    if digests.get(&input.id()).is_some_and(|digest| *digest != input.digest(&content.data)) {
                        let message = format!("{} has changed since Pod {} read it", input.object, name(&pod.metadata));
                        refusals.entry(owner.workload.clone()).or_insert(Refusal::new(Cause::Values, &message));
                    }
                }
            }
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
            self.objects.insert(key.clone(), Content { data });
        }
        Ok(self.objects.get_mut(&key).expect("the object has been read"))
    }
}

/// Returns the inputs of a Pod and the digests to compare them with, or `None` if its node cannot tell.
async fn ask_node(
    cluster: &str,
    keeper: &dyn ValueKeeper,
    pod: &Pod,
) -> Result<Option<(Vec<Input>, Digests)>, BoxError> {
    let inputs = start_values::inputs(&serde_json::to_value(&pod.spec)?);
    // A DaemonSet never prevents sleep.
    if inputs.is_empty() || is_daemon(pod) {
        return Ok(Some((Vec::new(), Digests::new())));
    }
    let digests = keeper.read_digests(cluster, pod).await?;
    Ok(digests.map(|digests| (inputs, digests)))
}
