//! Looks up the desired replica counts of the controllers that own a set of Pods.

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

/// Timeout for all lookups of one budget.
pub(super) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_CONCURRENT_LOOKUPS: usize = 8;

/// The error of a scale lookup.
#[derive(Debug, thiserror::Error)]
pub(super) enum LookupError {
    /// The kind of a controller is not served.
    #[error("no matches for kind {kind:?} in version {api_version:?}")]
    UnknownKind { kind: String, api_version: String },
    /// The named resource has no scale subresource.
    #[error("{0} does not implement the scale subresource")]
    NoScale(String),
    /// The request failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The lookups timed out.
    #[error("context deadline exceeded")]
    Timeout,
}

/// Finds the scale of built-in and custom controllers.
pub(super) struct ScaleFinder {
    client: Client,
    definitions: Arc<[ResourceDefinition]>,
    custom_kinds: CustomKinds,
    deployments: Store<Deployment>,
    replica_sets: Store<ReplicaSet>,
    replication_controllers: Store<ReplicationController>,
    stateful_sets: Store<StatefulSet>,
}

/// A controller's uid and desired replica count.
type ControllerScale = (String, i32);

fn controller_scale(metadata: &ObjectMeta, replicas: Option<i32>) -> ControllerScale {
    (uid(metadata).to_owned(), replicas.unwrap_or(1))
}

impl ScaleFinder {
    pub(super) fn new(context: &Context) -> Self {
        let informers = &context.informers;
        Self {
            client: context.client.clone(),
            definitions: context.options.definitions.clone(),
            custom_kinds: CustomKinds::new(informers),
            deployments: informers.of().store().clone(),
            replica_sets: informers.of().store().clone(),
            replication_controllers: informers.of().store().clone(),
            stateful_sets: informers.of().store().clone(),
        }
    }

    /// Sums the desired replicas of the Pods' controllers. Pods without a controller are ignored.
    pub(super) async fn total_scale(&self, key: &ObjectKey, pods: &[Arc<Pod>]) -> Result<i32, LookupError> {
        let owners = pods.iter().filter_map(|pod| controller_of(&pod.metadata));
        let owners: BTreeMap<&str, &OwnerReference> = owners.map(|owner| (owner.uid.as_str(), owner)).collect();
        let lookups: Vec<_> = owners.into_values().map(|owner| self.find_scale(key, owner)).collect();
        let results = stream::iter(lookups).buffered(MAX_CONCURRENT_LOOKUPS).try_collect::<Vec<_>>();
        let results = timeout(LOOKUP_TIMEOUT, results).await.map_err(|_| LookupError::Timeout)??;
        // Deleted controllers contribute nothing.
        let by_controller: BTreeMap<String, i32> = results.into_iter().flatten().collect();
        Ok(by_controller.values().fold(0, |sum, replicas| sum.saturating_add(*replicas)))
    }

    async fn find_scale(
        &self,
        key: &ObjectKey,
        owner: &OwnerReference,
    ) -> Result<Option<ControllerScale>, LookupError> {
        let owner_key = key.sibling(&owner.name);
        Ok(match (owner.api_version.as_str(), owner.kind.as_str()) {
            ("apps/v1", "ReplicaSet") => self.replica_sets.get(&owner_key).map(|set| {
                let parent = controller_of(&set.metadata).filter(|parent| parent.kind == "Deployment");
                match parent.and_then(|parent| self.deployments.get(&key.sibling(&parent.name))) {
                    Some(parent) => {
                        controller_scale(&parent.metadata, parent.spec.as_ref().and_then(|spec| spec.replicas))
                    }
                    None => controller_scale(&set.metadata, set.spec.as_ref().and_then(|spec| spec.replicas)),
                }
            }),
            ("v1", "ReplicationController") => {
                let set = self.replication_controllers.get(&owner_key);
                set.map(|set| controller_scale(&set.metadata, set.spec.as_ref().and_then(|spec| spec.replicas)))
            }
            ("apps/v1", "StatefulSet") => {
                let set = self.stateful_sets.get(&owner_key);
                set.map(|set| controller_scale(&set.metadata, set.spec.as_ref().and_then(|spec| spec.replicas)))
            }
            _ => self.get_custom_scale(key, owner).await?,
        })
    }

    /// Reads the scale subresource of a custom controller.
    async fn get_custom_scale(
        &self,
        key: &ObjectKey,
        owner: &OwnerReference,
    ) -> Result<Option<ControllerScale>, LookupError> {
        let (group, _) = owner.api_version.rsplit_once('/').unwrap_or(("", &owner.api_version));
        let mut built_in = self.definitions.iter();
        if let Some(definition) =
            built_in.find(|definition| definition.gvk.group == group && definition.gvk.kind == owner.kind)
        {
            return Err(LookupError::NoScale(definition.group_resource().to_string()));
        }
        let Some(kind) = self.custom_kinds.find(&key.cluster, group, &owner.kind) else {
            return Err(LookupError::UnknownKind { kind: owner.kind.clone(), api_version: owner.api_version.clone() });
        };
        if !self.custom_kinds.has_scale(&key.cluster, &kind) {
            return Err(LookupError::NoScale(kind.qualified()));
        }
        let path = format!("{}/{}/scale", kind.path(&key.namespace), owner.name);
        let scale: Value = match self.client.cluster(key.cluster.clone()).get_json(&path).await {
            Err(error) if error.is_not_found() => return Ok(None),
            scale => scale?,
        };
        let replicas =
            scale["spec"]["replicas"].as_i64().and_then(|replicas| i32::try_from(replicas).ok()).unwrap_or(0);
        Ok((scale["metadata"]["uid"] == owner.uid.as_str()).then(|| (owner.uid.clone(), replicas)))
    }
}
