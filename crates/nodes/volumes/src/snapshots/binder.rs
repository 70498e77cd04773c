//! The snapshot binder: gives each VolumeSnapshot a VolumeSnapshotContent, reports that object's status, and applies the
//! deletion policy. It touches no files.

#[cfg(test)]
mod tests;

use super::objects::{API_VERSION, Class, Content, DEFAULT_CLASS, VolumeSnapshot, error_status, text};
use crate::objects::{FINALIZER, are_bound, quantity, volume_handle, volume_mode, volume_name};
use crate::patches::{self, ignore_conflict};
use crate::stored_messages;
use async_trait::async_trait;
use controller_runtime::{
    Action, ApiKind, ApiResource, BoxError, Change, Client, Controller, ControllerOptions, DeleteOptions,
    EventRecorder, Informers, ListOptions, ObjectKey, Reconciler, Store,
};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use node_api::volume::DRIVER;
use runtime::TaskSet;
use serde_json::{Value, json};
use std::sync::Arc;

const CONTENT_INDEX: &str = "content";
/// The cause of a 404 for a whole kind. A retry would not help, and would keep the cluster from hibernating.
const VERSION_NOT_SERVED: &str = "the cluster's snapshot CRDs do not serve v1; upgrade or delete them";

struct Binder {
    client: Client,
    snapshots: Store<VolumeSnapshot>,
    contents: Store<Content>,
    events: EventRecorder,
}

/// The next change for a VolumeSnapshot.
#[derive(Debug, PartialEq)]
enum Step<'a> {
    CreateContent {
        claim: &'a str,
    },
    AddFinalizer,
    /// Writes the snapshot's UID into a content that a user has reserved for it.
    Bind(&'a Content),
    UpdateStatus(Value),
    Fail(String),
    DeleteContent(&'a Content),
    RemoveFinalizer,
}

/// Starts the binder. The caller starts the informers.
pub(crate) fn start(client: &Client, informers: &Informers, events: EventRecorder, tasks: &mut TaskSet) {
    let (snapshots, contents) = (informers.of::<VolumeSnapshot>(), informers.of::<Content>());
    let cache = snapshots.store();
    cache.add_index(CONTENT_INDEX, |snapshot| vec![snapshot.content_name()]);
    let (by_content, by_claim, by_class) = (cache.clone(), cache.clone(), cache.clone());
    let binder =
        Binder { client: client.clone(), snapshots: cache.clone(), contents: contents.store().clone(), events };
    Controller::new("snapshot-binder", ControllerOptions::default())
        .expand_wildcards(cache)
        .primary(&snapshots)
        .watch(&contents, move |Change { key, .. }| {
            by_content.indexed(CONTENT_INDEX, &key.cluster, &key.name).into_iter().map(|(key, _)| key).collect()
        })
        .watch(&informers.of::<PersistentVolumeClaim>(), move |Change { key, .. }| {
            by_claim.select_keys(&key.cluster, &key.namespace, |snapshot| {
                !snapshot.has_been_bound() && snapshot.source_claim() == Some(&*key.name)
            })
        })
        .watch(&informers.of::<Class>(), move |Change { key, .. }| {
            by_class.select_keys(&key.cluster, &"".into(), |snapshot| !snapshot.has_been_bound())
        })
        .spawn(tasks, Arc::new(binder));
}

#[async_trait]
impl Reconciler for Binder {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let Some(snapshot) = self.snapshots.get(key) else { return Ok(Action::Done) };
        let (client, content_name) = (self.client.cluster(key.cluster.clone()), snapshot.content_name());
        let content = match self.contents.get(&ObjectKey::new(key.cluster.clone(), "", &*content_name)) {
            // The cache may lack a content that has just been created.
            None => read::<Content>(&client, "", &content_name).await?.map(Arc::new),
            cached => cached,
        };
        if let Some(step) = decide(&snapshot, content.as_deref()) {
            self.execute(&client, &snapshot, step).await?;
        }
        Ok(Action::Done)
    }
}

impl Binder {
    async fn execute(&self, client: &Client, snapshot: &VolumeSnapshot, step: Step<'_>) -> Result<(), BoxError> {
        match step {
            Step::CreateContent { claim } => self.create_content(client, snapshot, claim).await,
            Step::AddFinalizer => patches::merge(client, snapshot, patches::add_finalizer(snapshot)).await.map(drop),
            Step::Bind(content) => {
                let patch = json!({"spec": {"volumeSnapshotRef": {"uid": snapshot.uid()}}});
                patches::merge(client, content, patch).await.map(drop)
            }
            Step::UpdateStatus(status) => {
                let becomes_ready = status["readyToUse"] == true && !snapshot.is_ready();
                let error = text(&status["error"]["message"]).map(str::to_owned);
                if patches::merge_status(client, snapshot, status).await? {
                    if becomes_ready {
                        self.events.normal(
                            client.cluster_name(),
                            snapshot,
                            "SnapshotReady",
                            "The snapshot is complete",
                        );
                    } else if let Some(message) = error {
                        self.events.warning(client.cluster_name(), snapshot, "SnapshotFailed", message);
                    }
                }
                Ok(())
            }
            Step::Fail(reason) => self.fail(client, snapshot, &reason).await,
            Step::DeleteContent(content) => {
                let version = content.metadata.resource_version.clone().unwrap_or_default();
                let options = DeleteOptions::default().with_resource_version(version);
                ignore_conflict(client.delete::<Content>("", content.name(), &options).await).map(drop)
            }
            Step::RemoveFinalizer => {
                patches::merge(client, snapshot, patches::remove_finalizers(snapshot, &[FINALIZER])).await.map(drop)
            }
        }
    }

    async fn create_content(&self, client: &Client, snapshot: &VolumeSnapshot, claim: &str) -> Result<(), BoxError> {
        // The informers lack the built-in class, and may lag behind the binding of the claim.
        let classes = match client.list_without_managed_fields::<Class>("", &ListOptions::default()).await {
            Err(error) if error.is_not_found() => return self.fail(client, snapshot, VERSION_NOT_SERVED).await,
            classes => classes?,
        };
        let class = match choose_class(snapshot, &classes) {
            Ok(Some(class)) if class.driver != DRIVER => return Ok(()),
            Ok(class) => class,
            Err(reason) => return self.fail(client, snapshot, &reason).await,
        };
        let claim = read::<PersistentVolumeClaim>(client, snapshot.namespace(), claim).await?;
        let volume = read::<PersistentVolume>(client, "", claim.as_ref().map_or("", volume_name)).await?;
        let content = match new_content(snapshot, class, claim.as_ref(), volume.as_ref()) {
            Ok(content) => content,
            Err(reason) => return self.fail(client, snapshot, &reason).await,
        };
        // The finalizer comes first, so that the snapshot cannot be deleted without its content.
        let mut patch = patches::add_finalizer(snapshot);
        patch["spec"] = json!({"volumeSnapshotClassName": class.map(Class::name)});
        if patches::merge(client, snapshot, patch).await? {
            match client.dynamic(ApiKind::of::<Content>()).create("", &content).await {
                Err(error) if error.is_not_found() => return self.fail(client, snapshot, VERSION_NOT_SERVED).await,
                Err(error) if !error.is_already_exists() => return Err(error.into()),
                _ => {}
            }
        }
        Ok(())
    }

    async fn fail(&self, client: &Client, snapshot: &VolumeSnapshot, reason: &str) -> Result<(), BoxError> {
        let message = stored_messages::own_error(reason);
        // The error of another controller stays. Otherwise the two would replace each other's message for ever.
        let is_reported =
            snapshot.error_message().is_some_and(|old| old == message || !stored_messages::is_own_error(old));
        let is_stale_ready = snapshot.is_ready() && snapshot.error_message() != Some(message.as_str());
        if (!is_reported || is_stale_ready) && patches::merge_status(client, snapshot, error_status(&message)).await? {
            self.events.warning(client.cluster_name(), snapshot, "SnapshotFailed", reason);
        }
        Ok(())
    }
}

/// Reads an object whose name a tenant has written, and which may therefore be invalid in a URL.
async fn read<K: ApiResource>(client: &Client, namespace: &str, name: &str) -> Result<Option<K>, BoxError> {
    let is_valid = api_values::names::dns1123_subdomain(name).is_empty();
    Ok(if is_valid { client.get(namespace, name).await? } else { None })
}

/// `content` is the object of the name [`VolumeSnapshot::content_name`].
fn decide<'a>(snapshot: &'a VolumeSnapshot, content: Option<&'a Content>) -> Option<Step<'a>> {
    if snapshot.is_deleting() {
        let owned = content.filter(|content| content.has_built_in_driver() && content.is_bound_to(snapshot));
        return match owned.filter(|content| content.deletes_data()) {
            Some(content) => (!content.is_deleting()).then_some(Step::DeleteContent(content)),
            None => snapshot.has_finalizer(FINALIZER).then_some(Step::RemoveFinalizer),
        };
    }
    let Some(content) = content else {
        return Some(match snapshot.source_claim() {
            // A second content would hold the data of a later instant.
            Some(claim) if !snapshot.has_been_bound() => Step::CreateContent { claim },
            _ => Step::Fail(format!("the VolumeSnapshotContent {:.253} does not exist", snapshot.content_name())),
        });
    };
    if !content.has_built_in_driver() {
        None
    } else if !content.is_reserved_for(snapshot) {
        Some(Step::Fail(format!(
            "the volumeSnapshotRef of VolumeSnapshotContent {} names another VolumeSnapshot",
            content.name()
        )))
    } else if !snapshot.has_finalizer(FINALIZER) {
        Some(Step::AddFinalizer)
    } else if !content.is_bound_to(snapshot) {
        Some(Step::Bind(content))
    } else {
        changed_status(snapshot, content).map(Step::UpdateStatus)
    }
}

/// The status that mirrors the content's, unless the snapshot has it.
fn changed_status(snapshot: &VolumeSnapshot, content: &Content) -> Option<Value> {
    let created = content.status["creationTime"].as_i64().and_then(|time| Timestamp::from_nanosecond(time.into()).ok());
    let status = json!({
        "boundVolumeSnapshotContentName": content.name(),
        "readyToUse": content.is_ready(),
        "creationTime": created.map(|time| format!("{time:.0}")),
        "restoreSize": content.status["restoreSize"].as_u64().map(quantity),
        "error": content.status["error"],
    });
    // Another controller may format the time and the size differently.
    let current = &snapshot.status;
    let is_current = current["boundVolumeSnapshotContentName"] == content.name()
        && snapshot.is_ready() == content.is_ready()
        && snapshot.error_message() == content.error_message()
        && ["creationTime", "restoreSize"].iter().all(|field| status[field].is_null() || !current[field].is_null());
    (!is_current).then_some(status)
}

/// The class that the snapshot names, or else the newest default class. The built-in one ranks last.
fn choose_class<'a>(snapshot: &VolumeSnapshot, classes: &'a [Class]) -> Result<Option<&'a Class>, String> {
    let Some(name) = text(&snapshot.spec["volumeSnapshotClassName"]) else {
        let rank = |class: &&Class| (class.name() != DEFAULT_CLASS, class.metadata.creation_timestamp.clone());
        return Ok(classes.iter().filter(|class| class.is_default()).max_by_key(rank));
    };
    classes.iter().find(|class| class.name() == name).map(Some).ok_or_else(|| {
        format!("the VolumeSnapshotClass {name:.253} does not exist; create it with the driver {DRIVER}")
    })
}

/// The content for a snapshot of `claim`, or the reason why it cannot be taken. Without a class, the policy is `Delete`.
fn new_content(
    snapshot: &VolumeSnapshot,
    class: Option<&Class>,
    claim: Option<&PersistentVolumeClaim>,
    volume: Option<&PersistentVolume>,
) -> Result<Value, String> {
    if class.is_some_and(|class| class.parameters.as_object().is_some_and(|parameters| !parameters.is_empty())) {
        return Err("the parameters of the VolumeSnapshotClass are not supported; remove them".to_owned());
    }
    let claim_name = snapshot.source_claim().unwrap_or_default();
    let claim = claim.ok_or_else(|| format!("the PersistentVolumeClaim {claim_name:.253} does not exist"))?;
    let volume = volume.filter(|volume| are_bound(volume, claim));
    let volume = volume.ok_or_else(|| format!("waiting for the PersistentVolumeClaim {claim_name} to be bound"))?;
    let handle = volume_handle(volume).ok_or_else(|| {
        format!("the volume of {claim_name} belongs to another driver; use a claim of the default StorageClass")
    })?;
    let mut content = json!({
        "apiVersion": API_VERSION, "kind": "VolumeSnapshotContent",
        "metadata": {"name": snapshot.content_name(), "finalizers": [FINALIZER]},
        "spec": {
            "driver": DRIVER,
            "deletionPolicy": class.and_then(|class| text(&class.deletion_policy)).unwrap_or("Delete"),
            "source": {"volumeHandle": handle},
            "sourceVolumeMode": volume_mode(claim),
            "volumeSnapshotRef": {
                "apiVersion": API_VERSION, "kind": "VolumeSnapshot",
                "namespace": snapshot.namespace(), "name": snapshot.name(), "uid": snapshot.uid(),
            },
        },
    });
    if let Some(class) = class {
        content["spec"]["volumeSnapshotClassName"] = class.name().into();
    }
    Ok(content)
}
