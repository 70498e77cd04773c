//! How many Pods the controllers of others want together.

use crate::context::Context;
use crate::custom_resources::CustomKinds;
use crate::meta::{controller_of, uid};
use apimachinery::definition::ResourceDefinition;
use controller_runtime::{Client, ClientError, ObjectKey, Store};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::core::v1::{Pod, ReplicationController};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// How long the controllers of one budget's Pods may take together.
pub(super) const PATIENCE: Duration = Duration::from_secs(5);
/// Controllers of one budget's Pods that are asked at once.
const AT_ONCE: usize = 8;

/// Why it is not known how many Pods are wanted.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unknown {
    /// The kind of a controller is not served.
    #[error("no matches for kind {kind:?} in version {api_version:?}")]
    Kind { kind: String, api_version: String },
    /// The kind of a controller, by its plural, does not say it.
    #[error("{0} does not implement the scale subresource")]
    Scale(String),
    /// The API server could not say it.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The API server did not say it in time.
    #[error("context deadline exceeded")]
    Late,
}

/// Everyone who may control Pods.
pub(super) struct Owners {
    client: Client,
    definitions: Arc<[ResourceDefinition]>,
    custom: CustomKinds,
    deployments: Store<Deployment>,
    replica_sets: Store<ReplicaSet>,
    replication_controllers: Store<ReplicationController>,
    stateful_sets: Store<StatefulSet>,
}

/// Who decides how many Pods there are, by uid, and how many that are.
type Replicas = (String, i32);

fn replicas(of: &ObjectMeta, replicas: Option<i32>) -> Replicas {
    (uid(of).to_owned(), replicas.unwrap_or(1))
}

impl Owners {
    pub(super) fn new(context: &Context) -> Self {
        let informers = &context.informers;
        Self {
            client: context.client.clone(),
            definitions: context.options.definitions.clone(),
            custom: CustomKinds::new(informers),
            deployments: informers.of().store().clone(),
            replica_sets: informers.of().store().clone(),
            replication_controllers: informers.of().store().clone(),
            stateful_sets: informers.of().store().clone(),
        }
    }

    /// How many Pods the controllers of these want. A Pod without one does not count.
    pub(super) async fn wanted(&self, key: &ObjectKey, pods: &[Arc<Pod>]) -> Result<i32, Unknown> {
        let owners = pods.iter().filter_map(|pod| controller_of(&pod.metadata));
        let owners: BTreeMap<&str, &OwnerReference> = owners.map(|owner| (owner.uid.as_str(), owner)).collect();
        let asked: Vec<_> = owners.into_values().map(|owner| self.replicas(key, owner)).collect();
        let answers = stream::iter(asked).buffered(AT_ONCE).try_collect::<Vec<_>>();
        let answers = timeout(PATIENCE, answers).await.map_err(|_| Unknown::Late)??;
        // One that is gone wants none any more.
        let by_controller: BTreeMap<String, i32> = answers.into_iter().flatten().collect();
        Ok(by_controller.values().fold(0, |all, replicas| all.saturating_add(*replicas)))
    }

    async fn replicas(&self, key: &ObjectKey, owner: &OwnerReference) -> Result<Option<Replicas>, Unknown> {
        let at = key.sibling(&owner.name);
        Ok(match (owner.api_version.as_str(), owner.kind.as_str()) {
            ("apps/v1", "ReplicaSet") => self.replica_sets.get(&at).map(|set| {
                let above = controller_of(&set.metadata).filter(|above| above.kind == "Deployment");
                match above.and_then(|above| self.deployments.get(&key.sibling(&above.name))) {
                    Some(above) => replicas(&above.metadata, above.spec.as_ref().and_then(|spec| spec.replicas)),
                    None => replicas(&set.metadata, set.spec.as_ref().and_then(|spec| spec.replicas)),
                }
            }),
            ("v1", "ReplicationController") => {
                let set = self.replication_controllers.get(&at);
                set.map(|set| replicas(&set.metadata, set.spec.as_ref().and_then(|spec| spec.replicas)))
            }
            ("apps/v1", "StatefulSet") => {
                let set = self.stateful_sets.get(&at);
                set.map(|set| replicas(&set.metadata, set.spec.as_ref().and_then(|spec| spec.replicas)))
            }
            _ => self.scale(key, owner).await?,
        })
    }

    /// What the scale subresource of another controller says.
    async fn scale(&self, key: &ObjectKey, owner: &OwnerReference) -> Result<Option<Replicas>, Unknown> {
        let (group, _) = owner.api_version.rsplit_once('/').unwrap_or(("", &owner.api_version));
        let mut built_in = self.definitions.iter();
        if let Some(known) = built_in.find(|known| known.gvk.group == group && known.gvk.kind == owner.kind) {
            return Err(Unknown::Scale(known.group_resource().to_string()));
        }
        let Some(kind) = self.custom.named(&key.cluster, group, &owner.kind) else {
            return Err(Unknown::Kind { kind: owner.kind.clone(), api_version: owner.api_version.clone() });
        };
        if !self.custom.has_scale(&key.cluster, &kind) {
            return Err(Unknown::Scale(kind.qualified()));
        }
        let path = format!("{}/{}/scale", kind.path(&key.namespace), owner.name);
        let scale: Value = match self.client.cluster(key.cluster.clone()).get_json(&path).await {
            Err(error) if error.is_not_found() => return Ok(None),
            scale => scale?,
        };
        let wanted = scale["spec"]["replicas"].as_i64().and_then(|wanted| i32::try_from(wanted).ok()).unwrap_or(0);
        Ok((scale["metadata"]["uid"] == owner.uid.as_str()).then(|| (owner.uid.clone(), wanted)))
    }
}
