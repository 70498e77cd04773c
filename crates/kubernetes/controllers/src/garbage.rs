//! The garbage collector: deletes objects whose owners are gone, and implements foreground and orphan deletion.

mod custom;
mod decide;
mod graph;
mod partial;

use crate::bound_kinds::{self, BoundKinds};
use crate::context::Context;
use crate::custom_resources::CustomKinds;
use crate::meta::uid;
use apimachinery::definition::{Audience, ResourceDefinition, Scope};
use async_trait::async_trait;
use controller_runtime::{
    Action, ApiKind, BoxError, Client, ClientError, Controller, DeleteOptions, ObjectKey, Patch, Propagation,
    Reconciler,
};
use decide::{OwnerState, Verdict, verdict};
use graph::{Graph, GraphNode, is_deleting_dependents};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use runtime::TaskSet;
use serde_json::json;
use std::cell::LazyCell;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

/// The finalizer that blocks an owner's deletion until its dependents are deleted.
pub(crate) const FOREGROUND: &str = "foregroundDeletion";
/// The finalizer that blocks an owner's deletion until its dependents are orphaned.
pub(crate) const ORPHAN: &str = "orphan";

pub(crate) fn start(context: &Context, tasks: &mut TaskSet) {
    let controller = Controller::<GraphNode>::new("garbage", context.options.controller);
    let built_in_kinds = owner_kinds(&context.options.definitions);
    let is_served = |kind: &ApiKind| built_in_kinds.contains_key(&(kind.group.to_string(), kind.kind.to_string()));
    let graph = Graph::new(&context.informers, controller.queue().clone(), &is_served);
    let controller = graph.watch(&context.informers, controller);
    let custom_kinds = CustomKinds::new(&context.informers);
    let bound_kinds = BoundKinds::new(&context.options.definitions);
    let reconciler =
        GarbageCollector { client: context.client.clone(), graph, built_in_kinds, custom_kinds, bound_kinds };
    let definitions = context.informers.of::<CustomResourceDefinition>();
    controller.require(&definitions).spawn(tasks, Arc::new(reconciler));
}

/// Kinds by API group and kind, as owner references name them.
fn owner_kinds(definitions: &[ResourceDefinition]) -> BTreeMap<(String, String), ApiKind> {
    let mut kinds = BTreeMap::new();
    // `Audience::Every` marks the kinds that all clusters serve, as opposed to management kinds such as Cluster.
    for definition in definitions.iter().filter(|definition| definition.audience == Audience::Every) {
        // The collector does not watch these kinds, and a cluster may have its own CRDs of the same names.
        if definition.gvk.group == bound_kinds::GROUP {
            continue;
        }
        let kind = ApiKind {
            group: definition.gvk.group.clone().into(),
            version: definition.gvk.version.clone().into(),
            kind: definition.gvk.kind.clone().into(),
            plural: definition.names.plural.clone().into(),
            namespaced: definition.scope == Scope::Namespaced,
        };
        kinds.entry((definition.gvk.group.clone(), definition.gvk.kind.clone())).or_insert(kind);
    }
    kinds
}

struct GarbageCollector {
    client: Client,
    graph: Arc<Graph>,
    built_in_kinds: BTreeMap<(String, String), ApiKind>,
    custom_kinds: CustomKinds,
    bound_kinds: BoundKinds,
}

#[async_trait]
impl Reconciler<GraphNode> for GarbageCollector {
    async fn reconcile(&self, node: &GraphNode) -> Result<Action, BoxError> {
        let Some(metadata) = self.graph.get(node) else { return Ok(Action::Done) };
        let client = self.client.cluster(node.key.cluster.clone());
        let result = if metadata.deletion_timestamp.is_some() {
            self.finalize(&client, node, &metadata).await
        } else if metadata.owner_references.iter().flatten().next().is_some() {
            self.collect(&client, node, &metadata).await
        } else {
            Ok(())
        };
        match result {
            Err(error) if error.is_not_found() => Ok(Action::Done),
            Err(error) => Err(error.into()),
            Ok(()) => Ok(Action::Done),
        }
    }
}

impl GarbageCollector {
    /// Processes the orphan and foreground finalizers of a terminating object.
    async fn finalize(&self, client: &Client, node: &GraphNode, metadata: &ObjectMeta) -> Result<(), ClientError> {
        let has_finalizer = |name: &str| metadata.finalizers.iter().flatten().any(|finalizer| finalizer == name);
        if has_finalizer(ORPHAN) {
            for (dependent, dependent_metadata) in self.graph.dependents(&node.key.cluster, uid(metadata)) {
                let remaining = owners_except(&dependent_metadata, &[uid(metadata)]);
                match self.set_owners(client, &dependent, &dependent_metadata, &remaining).await {
                    Err(error) if !error.is_not_found() => return Err(error),
                    _ => {}
                }
            }
            return self.remove_finalizer(client, node, metadata, ORPHAN).await;
        }
        if has_finalizer(FOREGROUND) {
            let dependents = self.graph.dependents(&node.key.cluster, uid(metadata));
            if !self.is_blocked(node, uid(metadata), &dependents) {
                return self.remove_finalizer(client, node, metadata, FOREGROUND).await;
            }
            // The deletion of each dependent requeues this object.
            for (dependent, dependent_metadata) in dependents {
                if dependent_metadata.deletion_timestamp.is_none() {
                    self.graph.enqueue(dependent);
                }
            }
        }
        Ok(())
    }

    /// Whether a dependent blocks the foreground deletion of the object `owner_uid`. One that waits for that object in
    /// turn does not, because the cycle would never end.
    fn is_blocked(&self, node: &GraphNode, owner_uid: &str, dependents: &[(GraphNode, graph::CachedMetadata)]) -> bool {
        let cycle = LazyCell::new(|| self.graph.cycle_members(&node.key.cluster, owner_uid));
        dependents.iter().any(|(_, dependent)| {
            let mut owners = dependent.owner_references.iter().flatten();
            owners.any(|owner| owner.uid == owner_uid && owner.block_owner_deletion == Some(true))
                && !(is_deleting_dependents(dependent) && cycle.contains(uid(dependent)))
        })
    }

    /// Deletes an object if it has no owner left, and otherwise removes its dangling owner references.
    async fn collect(&self, client: &Client, node: &GraphNode, metadata: &ObjectMeta) -> Result<(), ClientError> {
        let (mut owners, mut bound_kinds) = (Vec::new(), None);
        for reference in metadata.owner_references.iter().flatten() {
            owners.push((
                reference.uid.clone(),
                self.owner_state(client, namespace(metadata), reference, &mut bound_kinds).await?,
            ));
        }
        // Finding dependents scans every kind, so do it only when the result is needed.
        let owner_is_waiting = owners.iter().any(|(_, owner)| *owner == OwnerState::Waiting);
        let has_dependents = owner_is_waiting && self.graph.has_dependents(&node.key.cluster, uid(metadata));
        match verdict(metadata, &owners, has_dependents) {
            Verdict::Keep => Ok(()),
            Verdict::RemoveOwners(uids) => {
                let uids: Vec<&str> = uids.iter().map(String::as_str).collect();
                self.set_owners(client, node, metadata, &owners_except(metadata, &uids)).await
            }
            Verdict::Delete(propagation) => {
                // The cached object may have been orphaned or adopted since. The preconditions then cause a conflict,
                // and the object is reconciled again.
                let options = DeleteOptions::of_uid(uid(metadata))
                    .with_resource_version(metadata.resource_version.clone().unwrap_or_default())
                    .with_propagation(propagation);
                let Some((kind, name)) = self.graph.kind_and_name(node) else { return Ok(()) };
                client.dynamic(kind).delete(namespace(metadata), &name, &options).await
            }
        }
    }

    /// Looks up an owner. A cache miss is confirmed with the API server, because informers lag, and skip objects that
    /// they cannot decode. `bound_kinds` keeps the cluster's bound kinds for the dependent's other owners.
    async fn owner_state(
        &self,
        client: &Client,
        dependent_namespace: &str,
        reference: &OwnerReference,
        bound_kinds: &mut Option<Vec<ApiKind>>,
    ) -> Result<OwnerState, ClientError> {
        let cluster = client.cluster_name();
        let (group, _) = reference.api_version.rsplit_once('/').unwrap_or(("", &reference.api_version));
        let built_in = self.built_in_kinds.get(&(group.to_owned(), reference.kind.clone()));
        // A cluster's own CRD replaces a default CRD, and may serve other versions.
        let built_in = built_in.filter(|kind| !self.custom_kinds.has_crd(cluster, kind));
        if built_in.is_none()
            && let Some(existing) = self.graph.find_custom(cluster, &reference.uid)
        {
            return Ok(OwnerState::of(&existing));
        }
        let find_custom_kind = || self.custom_kinds.find(cluster, group, &reference.kind);
        let mut kind = built_in.cloned().or_else(find_custom_kind);
        if kind.is_none() {
            if bound_kinds.is_none() {
                *bound_kinds = Some(self.bound_kinds.list(client).await?);
            }
            kind =
                bound_kinds.iter().flatten().find(|kind| kind.group == group && kind.kind == reference.kind).cloned();
        }
        let Some(kind) = kind else {
            // The kind is unknown, so assume that the owner exists.
            return Ok(OwnerState::Exists);
        };
        let namespace = if kind.namespaced { dependent_namespace } else { "" };
        if kind.namespaced && namespace.is_empty() {
            // A cluster-scoped object cannot have a namespaced owner. Keep the object.
            return Ok(OwnerState::Exists);
        }
        let key = ObjectKey::new(cluster.clone(), namespace, &*reference.name);
        if let Some(existing) = self.graph.find(&kind, key).filter(|existing| uid(existing) == reference.uid) {
            return Ok(OwnerState::of(&existing));
        }
        let live = client.dynamic(kind).get_summary(namespace, &reference.name).await?;
        let live = live.filter(|live| live.uid == reference.uid);
        Ok(live.map_or(OwnerState::Gone, |live| OwnerState::of_existing(live.is_terminating, &live.finalizers)))
    }

    async fn remove_finalizer(
        &self,
        client: &Client,
        node: &GraphNode,
        metadata: &ObjectMeta,
        finalizer: &str,
    ) -> Result<(), ClientError> {
        let remaining: Vec<&String> =
            metadata.finalizers.iter().flatten().filter(|existing| *existing != finalizer).collect();
        let patch = json!({"metadata": {
            "finalizers": remaining, "uid": metadata.uid, "resourceVersion": metadata.resource_version,
        }});
        self.patch(client, node, metadata, patch).await
    }

    async fn set_owners(
        &self,
        client: &Client,
        node: &GraphNode,
        metadata: &ObjectMeta,
        owners: &[OwnerReference],
    ) -> Result<(), ClientError> {
        let owners = if owners.is_empty() { json!(null) } else { json!(owners) };
        let patch = json!({"metadata": {
            "ownerReferences": owners, "uid": metadata.uid, "resourceVersion": metadata.resource_version,
        }});
        self.patch(client, node, metadata, patch).await
    }

    async fn patch(
        &self,
        client: &Client,
        node: &GraphNode,
        metadata: &ObjectMeta,
        patch: serde_json::Value,
    ) -> Result<(), ClientError> {
        let Some((kind, name)) = self.graph.kind_and_name(node) else { return Ok(()) };
        client.dynamic(kind).patch(namespace(metadata), &name, &Patch::Merge(patch)).await.map(drop)
    }
}

fn namespace(metadata: &ObjectMeta) -> &str {
    metadata.namespace.as_deref().unwrap_or_default()
}

fn owners_except(metadata: &ObjectMeta, uids: &[&str]) -> Vec<OwnerReference> {
    let uids: HashSet<&str> = uids.iter().copied().collect();
    metadata.owner_references.iter().flatten().filter(|owner| !uids.contains(owner.uid.as_str())).cloned().collect()
}

/// The propagation policy that an object's finalizers imply.
fn propagation(metadata: &ObjectMeta) -> Propagation {
    let has_finalizer = |name: &str| metadata.finalizers.iter().flatten().any(|finalizer| finalizer == name);
    if has_finalizer(ORPHAN) {
        Propagation::Orphan
    } else if has_finalizer(FOREGROUND) {
        Propagation::Foreground
    } else {
        Propagation::Background
    }
}

#[cfg(test)]
mod tests;
