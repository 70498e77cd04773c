//! Looks up custom resource kinds, and deletes the objects of a terminating CRD.

use crate::context::Context;
use crate::deletion::{list_for_deletion, poll_interval};
use crate::meta::name;
use async_trait::async_trait;
use controller_runtime::{
    Action, ApiKind, BoxError, Client, ClientError, Controller, DeleteOptions, Informers, ListOptions, ObjectKey,
    Patch, Propagation, Reconciler, Store,
};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    CustomResourceDefinition, CustomResourceDefinitionCondition,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use runtime::TaskSet;
use serde_json::json;
use std::sync::Arc;

/// The finalizer that this controller removes.
const FINALIZER: &str = apimachinery::builtin::apiextensions::CLEANUP_FINALIZER;
/// The condition of a CRD whose objects are being deleted.
const TERMINATING: &str = "Terminating";

pub(crate) fn start(context: &Context, tasks: &mut TaskSet) {
    let kinds = CustomKinds::new(&context.informers);
    let crds = context.informers.of::<CustomResourceDefinition>();
    let reconciler = CrdFinalizer { client: context.client.clone(), crds: kinds.0 };
    Controller::new("customresources", context.options.controller)
        .watch(&crds, |change| {
            let terminating = change.after.as_ref().is_some_and(|crd| crd.metadata.deletion_timestamp.is_some());
            if terminating { vec![change.key.clone()] } else { Vec::new() }
        })
        .spawn(tasks, Arc::new(reconciler));
}

/// A cache of the kinds that CRDs define.
#[derive(Clone)]
pub(crate) struct CustomKinds(Store<CustomResourceDefinition>);

impl CustomKinds {
    pub(crate) fn new(informers: &Informers) -> Self {
        let store = informers.of::<CustomResourceDefinition>().store().clone();
        // Schemas are large, and no controller reads them.
        store.trim(|crd| {
            for version in &mut crd.spec.versions {
                version.schema = None;
                version.additional_printer_columns = None;
            }
            crd.metadata.annotations = None;
        });
        Self(store)
    }

    /// The kinds of one cluster.
    pub(crate) fn in_cluster(&self, cluster: &str) -> Vec<ApiKind> {
        self.0.in_cluster(cluster).iter().filter_map(|crd| served_kind(crd)).collect()
    }

    /// Whether a cluster has a CRD for the resource of `kind`.
    pub(crate) fn has_crd(&self, cluster: &str, kind: &ApiKind) -> bool {
        self.0.get(&ObjectKey::new(cluster, "", kind.qualified())).is_some()
    }

    /// Whether a kind has a scale subresource.
    pub(crate) fn has_scale(&self, cluster: &str, kind: &ApiKind) -> bool {
        let crd = self.0.get(&ObjectKey::new(cluster, "", kind.qualified()));
        crd.is_some_and(|crd| {
            let mut versions = crd.spec.versions.iter().filter(|version| version.name == kind.version);
            versions.any(|version| version.subresources.as_ref().is_some_and(|entry| entry.scale.is_some()))
        })
    }

    /// Looks up a kind by group and name.
    pub(crate) fn find(&self, cluster: &str, group: &str, kind: &str) -> Option<ApiKind> {
        let crds = self.0.in_cluster(cluster);
        crds.iter()
            .filter(|crd| crd.spec.group == group && crd.spec.names.kind == kind)
            .find_map(|crd| served_kind(crd))
    }
}

/// The kind that a CRD defines, in a served version. Prefers the storage version.
fn served_kind(crd: &CustomResourceDefinition) -> Option<ApiKind> {
    let spec = &crd.spec;
    let version = spec.versions.iter().filter(|version| version.served).max_by_key(|version| version.storage)?;
    Some(ApiKind {
        group: spec.group.clone().into(),
        version: version.name.clone().into(),
        kind: spec.names.kind.clone().into(),
        plural: spec.names.plural.clone().into(),
        namespaced: spec.scope == "Namespaced",
    })
}

struct CrdFinalizer {
    client: Client,
    crds: Store<CustomResourceDefinition>,
}

impl CrdFinalizer {
    /// Sets the `Terminating` condition.
    async fn mark_terminating(&self, client: &Client, crd: &CustomResourceDefinition) -> Result<(), ClientError> {
        let (metadata, status) = (&crd.metadata, crd.status.as_ref());
        let mut conditions = status.and_then(|status| status.conditions.clone()).unwrap_or_default();
        if conditions.iter().any(|condition| condition.type_ == TERMINATING) {
            return Ok(());
        }
        conditions.push(CustomResourceDefinitionCondition {
            type_: TERMINATING.to_owned(),
            status: "True".to_owned(),
            reason: Some("InstanceDeletionInProgress".to_owned()),
            message: Some("CustomResource deletion is in progress".to_owned()),
            last_transition_time: Some(Time(jiff::Timestamp::now())),
            ..CustomResourceDefinitionCondition::default()
        });
        let resource_version = &metadata.resource_version;
        let patch = json!({"metadata": {"resourceVersion": resource_version}, "status": {"conditions": conditions}});
        match client.patch_status::<CustomResourceDefinition>("", name(metadata), &Patch::Merge(patch)).await {
            Err(error) if !error.is_not_found() => Err(error),
            _ => Ok(()),
        }
    }
}

#[async_trait]
impl Reconciler for CrdFinalizer {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let Some(crd) = self.crds.get(key) else { return Ok(Action::Done) };
        let metadata = &crd.metadata;
        let has_finalizer = metadata.finalizers.iter().flatten().any(|finalizer| finalizer == FINALIZER);
        if metadata.deletion_timestamp.is_none() || !has_finalizer {
            return Ok(Action::Done);
        }
        let client = self.client.cluster(key.cluster.clone());
        if let Some(kind) = served_kind(&crd) {
            let remaining = delete_all(&client, &kind).await?;
            if remaining > 0 {
                self.mark_terminating(&client, &crd).await?;
                tracing::debug!(crd = name(metadata), remaining, "waiting for custom resources to be deleted");
                return Ok(Action::After(poll_interval(metadata, jiff::Timestamp::now())));
            }
        }
        let finalizers: Vec<&String> = metadata.finalizers.iter().flatten().filter(|f| *f != FINALIZER).collect();
        let patch = json!({"metadata": {
            "finalizers": finalizers, "uid": metadata.uid, "resourceVersion": metadata.resource_version,
        }});
        match client.patch::<CustomResourceDefinition>("", name(metadata), &Patch::Merge(patch)).await {
            Err(error) if !error.is_not_found() => Err(error.into()),
            _ => Ok(Action::Done),
        }
    }
}

/// Deletes every object of a kind; returns how many are left.
async fn delete_all(client: &Client, kind: &ApiKind) -> Result<usize, ClientError> {
    let objects = client.dynamic(kind.clone());
    let list_options = ListOptions::default();
    let options = DeleteOptions::default().with_propagation(Propagation::Background);
    let items = match list_for_deletion(&objects, "").await {
        Err(error) if error.is_not_found() => return Ok(0),
        items => items?,
    };
    // One object that cannot be deleted must not keep the others.
    let mut outcome = Ok(());
    for object in items.iter().filter(|object| !object.is_terminating) {
        match objects.delete(&object.namespace, &object.name, &options).await {
            Err(error) if !error.is_not_found() => outcome = outcome.and(Err(error)),
            _ => {}
        }
    }
    outcome?;
    if items.is_empty() {
        Ok(0)
    } else {
        objects.list_summaries("", &list_options).await.map(|remaining| remaining.len())
    }
}
