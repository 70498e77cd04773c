//! Kinds that clusters bring themselves: what they are, and the end of a definition, which takes its
//! objects with it.

use crate::context::Context;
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
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

/// The finalizer that this controller takes off.
const FINALIZER: &str = apimachinery::builtin::custom::CLEANUP_FINALIZER;
/// The condition of a definition that waits for its objects.
const TERMINATING: &str = "Terminating";
/// How soon to look again at objects that something holds.
const REMAINING: Duration = Duration::from_secs(1);

pub(crate) fn start(context: &Context, tasks: &mut TaskSet) {
    let kinds = CustomKinds::new(&context.informers);
    let definitions = context.informers.of::<CustomResourceDefinition>();
    let reconciler = Endings { client: context.client.clone(), definitions: kinds.0 };
    Controller::new("customresources", context.options.controller)
        .watch(&definitions, |change| {
            let ending = change.after.as_ref().is_some_and(|now| now.metadata.deletion_timestamp.is_some());
            if ending { vec![change.key.clone()] } else { Vec::new() }
        })
        .spawn(tasks, Arc::new(reconciler));
}

/// The kinds that clusters have brought.
#[derive(Clone)]
pub(crate) struct CustomKinds(Store<CustomResourceDefinition>);

impl CustomKinds {
    pub(crate) fn new(informers: &Informers) -> Self {
        let store = informers.of::<CustomResourceDefinition>().store().clone();
        // Schemas are large, and no controller reads them.
        store.trim(|definition| {
            for version in &mut definition.spec.versions {
                version.schema = None;
                version.additional_printer_columns = None;
            }
            definition.metadata.annotations = None;
        });
        Self(store)
    }

    /// The kinds of one cluster.
    pub(crate) fn of(&self, cluster: &str) -> Vec<ApiKind> {
        self.0.in_cluster(cluster).iter().filter_map(|definition| kind(definition)).collect()
    }

    /// Whether the objects of a kind say how many replicas they want.
    pub(crate) fn has_scale(&self, cluster: &str, kind: &ApiKind) -> bool {
        let definition = self.0.get(&ObjectKey::new(cluster, "", kind.qualified()));
        definition.is_some_and(|definition| {
            let mut versions = definition.spec.versions.iter().filter(|version| version.name == kind.version);
            versions.any(|version| version.subresources.as_ref().is_some_and(|known| known.scale.is_some()))
        })
    }

    /// A kind as an owner reference names it.
    pub(crate) fn named(&self, cluster: &str, group: &str, kind: &str) -> Option<ApiKind> {
        self.of(cluster).into_iter().find(|known| known.group == group && known.kind == kind)
    }
}

/// The kind that a definition brings, in a version that is served.
fn kind(definition: &CustomResourceDefinition) -> Option<ApiKind> {
    let spec = &definition.spec;
    let version = spec.versions.iter().filter(|version| version.served).max_by_key(|version| version.storage)?;
    Some(ApiKind {
        group: spec.group.clone().into(),
        version: version.name.clone().into(),
        kind: spec.names.kind.clone().into(),
        plural: spec.names.plural.clone().into(),
        namespaced: spec.scope == "Namespaced",
    })
}

struct Endings {
    client: Client,
    definitions: Store<CustomResourceDefinition>,
}

impl Endings {
    /// Says on a definition that it waits for its objects.
    async fn tell(&self, client: &Client, definition: &CustomResourceDefinition) -> Result<(), ClientError> {
        let (metadata, status) = (&definition.metadata, definition.status.as_ref());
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
        let version = &metadata.resource_version;
        let patch = json!({"metadata": {"resourceVersion": version}, "status": {"conditions": conditions}});
        match client.patch_status::<CustomResourceDefinition>("", name(metadata), &Patch::Merge(patch)).await {
            Err(error) if !error.is_not_found() => Err(error),
            _ => Ok(()),
        }
    }
}

#[async_trait]
impl Reconciler for Endings {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let Some(definition) = self.definitions.get(key) else { return Ok(Action::Done) };
        let metadata = &definition.metadata;
        let held = metadata.finalizers.iter().flatten().any(|finalizer| finalizer == FINALIZER);
        if metadata.deletion_timestamp.is_none() || !held {
            return Ok(Action::Done);
        }
        let client = self.client.cluster(key.cluster.clone());
        if let Some(kind) = kind(&definition) {
            let left = empty(&client, &kind).await?;
            if left > 0 {
                self.tell(&client, &definition).await?;
                tracing::debug!(definition = name(metadata), left, "objects are still there");
                return Ok(Action::After(REMAINING));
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
async fn empty(client: &Client, kind: &ApiKind) -> Result<usize, ClientError> {
    let objects = client.dynamic(kind.clone());
    let everything = ListOptions::default();
    let options = DeleteOptions::default().with_propagation(Propagation::Background);
    let text = |object: &Value, field: &str| object["metadata"][field].as_str().unwrap_or_default().to_owned();
    let there = match objects.list("", &everything).await {
        Err(error) if error.is_not_found() => return Ok(0),
        there => there?,
    };
    for object in there.iter().filter(|object| object["metadata"]["deletionTimestamp"].is_null()) {
        match objects.delete(&text(object, "namespace"), &text(object, "name"), &options).await {
            Err(error) if !error.is_not_found() => return Err(error),
            _ => {}
        }
    }
    if there.is_empty() { Ok(0) } else { objects.list("", &everything).await.map(|left| left.len()) }
}
