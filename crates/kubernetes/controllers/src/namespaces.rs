//! The namespace controller: deletes the contents of a terminating namespace, then removes its finalizer.

use crate::bound_kinds::BoundKinds;
use crate::context::Context;
use crate::custom_resources::CustomKinds;
use crate::deletion::{list_for_deletion, poll_interval};
use crate::garbage::{FOREGROUND, ORPHAN};
use apimachinery::definition::{Audience, ResourceDefinition, Scope};
use async_trait::async_trait;
use controller_runtime::{
    Action, ApiKind, BoxError, Client, ClientError, Controller, DeleteOptions, ListOptions, ObjectKey, ObjectSummary,
    Propagation, Reconciler, Store,
};
use k8s_openapi::api::core::v1::{Namespace, NamespaceCondition, NamespaceStatus};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use runtime::TaskSet;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The finalizer that this controller removes.
const FINALIZER: &str = "kubernetes";
/// The number of finalizers that a condition names.
const MAX_REPORTED_FINALIZERS: usize = 100;

pub(crate) fn start(context: &Context, tasks: &mut TaskSet) {
    let namespaces = context.informers.of::<Namespace>();
    let reconciler = NamespaceReconciler {
        client: context.client.clone(),
        namespaces: namespaces.store().clone(),
        kinds: deletable_kinds(&context.options.definitions),
        custom_kinds: CustomKinds::new(&context.informers),
        bound_kinds: BoundKinds::new(&context.options.definitions),
    };
    Controller::new("namespaces", context.options.controller)
        .watch(&namespaces, |change| {
            let is_terminating =
                change.after.as_ref().is_some_and(|namespace| namespace.metadata.deletion_timestamp.is_some());
            if is_terminating { vec![change.key.clone()] } else { Vec::new() }
        })
        .require(&context.informers.of::<CustomResourceDefinition>())
        .spawn(tasks, Arc::new(reconciler));
}

/// A kind whose objects are deleted with their namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
struct DeletableKind {
    kind: ApiKind,
    /// Whether the kind supports `deletecollection`.
    supports_delete_collection: bool,
}

/// The namespaced kinds that support list and delete, in one version each. Only kinds that all clusters serve
/// (`Audience::Every`) are included.
fn deletable_kinds(definitions: &[ResourceDefinition]) -> Vec<DeletableKind> {
    let mut kinds = BTreeMap::new();
    for definition in definitions {
        let has_verb = |verb: &str| definition.verbs.iter().any(|existing| existing == verb);
        if definition.scope != Scope::Namespaced
            || definition.audience != Audience::Every
            || !has_verb("list")
            || !has_verb("delete")
        {
            continue;
        }
        let kind = ApiKind {
            group: definition.gvk.group.clone().into(),
            version: definition.gvk.version.clone().into(),
            kind: definition.gvk.kind.clone().into(),
            plural: definition.names.plural.clone().into(),
            namespaced: true,
        };
        kinds
            .entry(definition.group_resource())
            .or_insert(DeletableKind { kind, supports_delete_collection: has_verb("deletecollection") });
    }
    kinds.into_values().collect()
}

struct NamespaceReconciler {
    client: Client,
    namespaces: Store<Namespace>,
    kinds: Vec<DeletableKind>,
    custom_kinds: CustomKinds,
    bound_kinds: BoundKinds,
}

#[async_trait]
impl Reconciler for NamespaceReconciler {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let Some(namespace) = self.namespaces.get(key) else { return Ok(Action::Done) };
        if namespace.metadata.deletion_timestamp.is_none() {
            return Ok(Action::Done);
        }
        let finalizers = namespace.spec.as_ref().and_then(|spec| spec.finalizers.as_ref());
        if !finalizers.is_some_and(|finalizers| finalizers.iter().any(|finalizer| finalizer == FINALIZER)) {
            return Ok(Action::Done);
        }
        let client = self.client.cluster(key.cluster.clone());
        let mut remaining = RemainingContent::default();
        let custom_kinds = self.custom_kinds.in_cluster(&key.cluster).into_iter();
        let custom_kinds = custom_kinds.chain(self.bound_kinds.list(&client).await?).filter(|kind| kind.namespaced);
        let custom_kinds: Vec<DeletableKind> =
            custom_kinds.map(|kind| DeletableKind { kind, supports_delete_collection: true }).collect();
        // Pods must be gone first, so that none runs without its NetworkPolicies or configuration.
        let is_pod = |kind: &&DeletableKind| kind.kind.group.is_empty() && kind.kind.plural == "pods";
        let (pods, others): (Vec<_>, Vec<_>) = self.kinds.iter().chain(&custom_kinds).partition(is_pod);
        for kind in pods.into_iter().chain(others) {
            // Ignore 404: if two CRDs define the same kind, only the first is served.
            if let Err(error) = delete_all(&client, &key.name, kind, &mut remaining).await
                && !error.is_not_found()
            {
                remaining.failures.push(format!("{}: {error}", kind.kind.qualified()));
            }
            if is_pod(&kind) && !remaining.is_empty() {
                break;
            }
        }
        if remaining.is_empty() {
            return match finalize(&client, &key.name).await {
                Err(error) if error.is_not_found() => Ok(Action::Done),
                Err(error) => Err(error.into()),
                Ok(()) => Ok(Action::Done),
            };
        }
        let status = remaining.status(namespace.status.clone().unwrap_or_default(), jiff::Timestamp::now());
        if namespace.status.as_ref() != Some(&status) {
            let mut updated = Namespace::clone(&namespace);
            updated.status = Some(status);
            match client.update_status(&updated).await {
                Ok(updated) => self.namespaces.observe(&key.cluster, &updated),
                Err(error) if error.is_not_found() => return Ok(Action::Done),
                Err(error) => return Err(error.into()),
            }
        }
        if remaining.failures.is_empty() {
            Ok(Action::After(poll_interval(&namespace.metadata, jiff::Timestamp::now())))
        } else {
            Err(remaining.failures.join("; ").into())
        }
    }
}

/// Whether to send a delete request. An object in foreground or orphan deletion is deleted again in the background: its
/// dependents are deleted anyway, and may themselves be waiting for it.
fn needs_delete(object: &ObjectSummary) -> bool {
    !object.is_terminating
        || object.finalizers.iter().any(|finalizer| matches!(finalizer.as_str(), FOREGROUND | ORPHAN))
}

/// Deletes the objects of one kind and records those that remain.
async fn delete_all(
    client: &Client,
    namespace: &str,
    deletable: &DeletableKind,
    remaining: &mut RemainingContent,
) -> Result<(), ClientError> {
    let objects = client.dynamic(deletable.kind.clone());
    let list_options = ListOptions::default();
    let options = DeleteOptions::default().with_propagation(Propagation::Background);
    let mut items = list_for_deletion(&objects, namespace).await?;
    if items.iter().any(needs_delete) {
        if deletable.supports_delete_collection {
            objects.delete_collection(namespace, &list_options, &options).await?;
        } else {
            for object in &items {
                match objects.delete(namespace, &object.name, &options).await {
                    Err(error) if !error.is_not_found() => return Err(error),
                    _ => {}
                }
            }
        }
        items = objects.list_summaries(namespace, &list_options).await?;
    }
    remaining.record(&deletable.kind, &items);
    Ok(())
}

/// Removes the finalizer from the latest version of the namespace.
async fn finalize(client: &Client, name: &str) -> Result<(), ClientError> {
    let namespaces = client.resource::<Namespace>();
    let Some(mut namespace) = namespaces.get("", name).await? else { return Ok(()) };
    if namespace.metadata.deletion_timestamp.is_none() {
        return Ok(());
    }
    if let Some(finalizers) = namespace.spec.as_mut().and_then(|spec| spec.finalizers.as_mut()) {
        finalizers.retain(|finalizer| finalizer != FINALIZER);
    }
    namespaces.update_subresource("", name, "finalize", &namespace).await.map(drop)
}

/// The remaining contents of a terminating namespace.
#[derive(Debug, Default)]
struct RemainingContent {
    /// Kinds and how many objects of each.
    kinds: Vec<(String, usize)>,
    /// Finalizers and how many objects have each.
    finalizers: BTreeMap<String, usize>,
    failures: Vec<String>,
}

impl RemainingContent {
    fn is_empty(&self) -> bool {
        self.kinds.is_empty() && self.failures.is_empty()
    }

    fn record(&mut self, kind: &ApiKind, objects: &[ObjectSummary]) {
        if objects.is_empty() {
            return;
        }
        self.kinds.push((format!("{}.{}", kind.plural, kind.group), objects.len()));
        for object in objects {
            for finalizer in &object.finalizers {
                *self.finalizers.entry(finalizer.to_owned()).or_default() += 1;
            }
        }
    }

    fn status(&self, mut status: NamespaceStatus, now: jiff::Timestamp) -> NamespaceStatus {
        let kinds: Vec<String> =
            self.kinds.iter().map(|(kind, count)| format!("{kind} has {count} resource instances")).collect();
        let finalizers: Vec<String> = self
            .finalizers
            .iter()
            .take(MAX_REPORTED_FINALIZERS)
            .map(|(name, count)| format!("{name} in {count} resource instances"))
            .collect();
        let conditions = status.conditions.get_or_insert_default();
        set_condition(
            conditions,
            "NamespaceDeletionContentFailure",
            self.failures
                .is_empty()
                .then_some(("ContentDeleted", "All content successfully deleted, may be waiting on finalization")),
            "ContentDeletionFailed",
            format!(
                "Failed to delete all resource types, {} remaining: {}",
                self.failures.len(),
                self.failures.join(", ")
            ),
            now,
        );
        set_condition(
            conditions,
            "NamespaceContentRemaining",
            kinds.is_empty().then_some(("ContentRemoved", "All content successfully removed")),
            "SomeResourcesRemain",
            format!("Some resources are remaining: {}", kinds.join(", ")),
            now,
        );
        set_condition(
            conditions,
            "NamespaceFinalizersRemaining",
            finalizers.is_empty().then_some(("ContentHasNoFinalizers", "All content-preserving finalizers finished")),
            "SomeFinalizersRemain",
            format!("Some content in the namespace has finalizers remaining: {}", finalizers.join(", ")),
            now,
        );
        status
    }
}

/// Sets a condition to False with the reason and message in `resolved`, or else to True.
fn set_condition(
    conditions: &mut Vec<NamespaceCondition>,
    type_: &str,
    resolved: Option<(&str, &str)>,
    reason: &str,
    message: String,
    now: jiff::Timestamp,
) {
    let (status, reason, message) = match resolved {
        Some((reason, message)) => ("False", reason, message.to_owned()),
        None => ("True", reason, message),
    };
    let condition = NamespaceCondition {
        type_: type_.to_owned(),
        status: status.to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message),
        last_transition_time: Some(Time(now)),
    };
    conditions::set(conditions, condition);
}

#[cfg(test)]
mod tests;
