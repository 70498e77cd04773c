//! Starts the controllers, and maps changes in the informers to their keys.
//!
//! The informers only trigger reconciles. A reconcile reads its objects from the API server, because the shared cache
//! of Secrets holds no data.

mod rotation;
mod stores;
mod sync;

use crate::crds::{GROUP, PLURALS};
use crate::objects::{ClusterSecretStore, ExternalSecret, Object, SecretStore};
use crate::spec::{StoreKind, StoreRef};
use crate::{Options, OutboundSetting};
use controller_runtime::{
    Action, ApiKind, ApiResource, BoxError, Change, Client, ClientError, Controller, ControllerOptions, EventOptions,
    EventRecorder, Informers, ObjectKey, Queue, Store,
};
use k8s_openapi::api::core::v1::{Namespace, Secret};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use runtime::TaskSet;
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use vault::clusters::ClusterVaults;

/// Finds ExternalSecrets by the `<namespace>/<name>` of their Secret.
const TARGET_INDEX: &str = "target";
/// Finds objects by the names that their spec refers to. It ignores kinds and namespaces, so it may find too many.
const REFERENCE_INDEX: &str = "reference";
/// A reconcile that waits for a vault leaves its worker, so few are needed.
const WORKERS: usize = 8;
/// A longer delay is split, so that it cannot overflow a timer.
const MAX_DELAY: Duration = Duration::from_secs(30 * 86_400);

/// The state that the reconcilers share.
struct Context {
    client: Client,
    vaults: ClusterVaults,
    outbound: Arc<dyn OutboundSetting>,
    options: Options,
    recorder: EventRecorder,
    crds: Store<CustomResourceDefinition>,
    secrets: Store<Secret>,
    external_secrets: Store<ExternalSecret>,
    /// The stores to check. The key of a ClusterSecretStore has no namespace.
    store_queue: Queue<ObjectKey>,
}

/// Starts the controllers. They stop when `tasks` shuts down.
///
/// `client` must have access to all clusters. The caller starts `informers` afterwards.
pub fn start(
    client: &Client,
    informers: &Informers,
    vaults: ClusterVaults,
    outbound: Arc<dyn OutboundSetting>,
    options: Options,
    tasks: &mut TaskSet,
) {
    let (external_secrets, secrets) = (informers.of::<ExternalSecret>(), informers.of::<Secret>());
    let (stores, cluster_stores) = (informers.of::<SecretStore>(), informers.of::<ClusterSecretStore>());
    let (crds, namespaces) = (informers.of::<CustomResourceDefinition>(), informers.of::<Namespace>());
    let externals = external_secrets.store();
    externals
        .add_index(TARGET_INDEX, |external| vec![format!("{}/{}", external.0.namespace(), external.0.target_name())]);
    externals.add_index(REFERENCE_INDEX, referenced_names);
    stores.store().add_index(REFERENCE_INDEX, referenced_names);
    cluster_stores.store().add_index(REFERENCE_INDEX, referenced_names);

    let controller_options = ControllerOptions { workers: WORKERS, ..ControllerOptions::default() };
    let store_controller = Controller::new("secretstores", controller_options)
        .ignoring_own_writes()
        .watch(&stores, changed_object)
        .watch(&cluster_stores, changed_object)
        .watch(&secrets, referring_objects(stores.store()))
        .watch(&secrets, referring_objects(cluster_stores.store()))
        .watch(&crds, objects_after_crd_deletion(stores.store()))
        .watch(&crds, objects_after_crd_deletion(cluster_stores.store()));
    let (by_target, by_namespace) = (externals.clone(), externals.clone());
    let sync_controller = Controller::new("externalsecrets", controller_options)
        .ignoring_own_writes()
        .expand_wildcards(externals)
        .watch(&external_secrets, changed_object)
        .watch(&stores, referring_objects(externals))
        .watch(&cluster_stores, referring_objects(externals))
        .watch(&crds, objects_after_crd_deletion(externals))
        .watch(&secrets, move |Change { key, .. }| {
            let writers = by_target.indexed(TARGET_INDEX, &key.cluster, &format!("{}/{}", key.namespace, key.name));
            writers.into_iter().map(|(key, _)| key).collect()
        })
        // A ClusterSecretStore may select namespaces by label.
        .watch(&namespaces, move |Change { key, .. }| by_namespace.select_keys(&key.cluster, &key.name, |_| true));

    let context = Arc::new(Context {
        client: client.clone(),
        vaults,
        outbound,
        options,
        recorder: EventRecorder::start(client, "external-secrets", EventOptions::default(), tasks),
        crds: crds.store().clone(),
        secrets: secrets.store().clone(),
        external_secrets: externals.clone(),
        store_queue: store_controller.queue().clone(),
    });
    store_controller.spawn(tasks, Arc::new(stores::StoreReconciler(context.clone())));
    sync_controller.spawn(tasks, Arc::new(sync::SyncReconciler(context.clone())));
    rotation::start(context, tasks);
}

/// Returns the values of all fields called `name` in the spec.
fn referenced_names<K: AsRef<Object>>(object: &K) -> Vec<String> {
    let (mut pending, mut names) = (vec![&object.as_ref().spec], BTreeSet::new());
    while let Some(value) = pending.pop() {
        match value {
            Value::Array(items) => pending.extend(items),
            Value::Object(fields) => {
                names.extend(fields.get("name").and_then(Value::as_str));
                pending.extend(fields.values());
            }
            _ => {}
        }
    }
    names.into_iter().map(str::to_owned).collect()
}

fn keys_of<K: AsRef<Object>>(cluster: &Arc<str>, objects: &[Arc<K>]) -> Vec<ObjectKey> {
    objects.iter().map(|object| ObjectKey::of(cluster.clone(), &K::as_ref(object).metadata)).collect()
}

/// Ignores a change to the conditions, because reporting a failure must not cause an immediate retry.
fn changed_object<K: AsRef<Object>>(change: &Change<K>) -> Vec<ObjectKey> {
    let (before, after) = (change.before.as_deref().map(K::as_ref), change.after.as_deref().map(K::as_ref));
    let is_unchanged = before.zip(after).is_some_and(|(before, after)| {
        before.metadata.uid == after.metadata.uid
            && before.spec == after.spec
            && before.metadata.labels == after.metadata.labels
            && before.metadata.annotations == after.metadata.annotations
            && before.status["syncedResourceVersion"] == after.status["syncedResourceVersion"]
    });
    if is_unchanged { Vec::new() } else { vec![change.key.clone()] }
}

/// Maps a change to the objects in `cache` that may refer to the changed object.
fn referring_objects<K: ApiResource, C>(cache: &Store<K>) -> impl Fn(&Change<C>) -> Vec<ObjectKey> + use<K, C> {
    let cache = cache.clone();
    move |Change { key: changed, .. }| {
        let keys = cache.indexed(REFERENCE_INDEX, &changed.cluster, &changed.name).into_iter().map(|(key, _)| key);
        keys.filter(|key| {
            key.namespace.is_empty() || changed.namespace.is_empty() || key.namespace == changed.namespace
        })
        .collect()
    }
}

/// When a tenant deletes its own CRD, the controllers resume work on all objects of that cluster.
fn objects_after_crd_deletion<K: ApiResource + AsRef<Object>>(
    cache: &Store<K>,
) -> impl Fn(&Change<CustomResourceDefinition>) -> Vec<ObjectKey> + use<K> {
    let cache = cache.clone();
    move |Change { key, after, .. }| {
        let is_relevant = after.is_none() && key.name.ends_with(GROUP);
        if is_relevant { keys_of(&key.cluster, &cache.in_cluster(&key.cluster)) } else { Vec::new() }
    }
}

fn requeue_after(delay: Option<Duration>) -> Action {
    delay.map_or(Action::Done, |delay| Action::After(delay.min(MAX_DELAY)))
}

/// Treats the deletion of the object or its cluster as success.
fn ignore_deleted(result: Result<Action, ClientError>) -> Result<Action, BoxError> {
    match result {
        Err(error) if error.is_not_found() || error.is_gone() => Ok(Action::Done),
        result => Ok(result?),
    }
}

/// The key of the store that an ExternalSecret refers to.
fn store_key(external: &ObjectKey, store: &StoreRef) -> ObjectKey {
    match store.kind {
        StoreKind::SecretStore => external.sibling(&store.name),
        StoreKind::ClusterSecretStore => ObjectKey::new(external.cluster.clone(), "", &*store.name),
    }
}

async fn get_store(client: &Client, key: &ObjectKey) -> Result<Option<Object>, ClientError> {
    if key.namespace.is_empty() {
        Ok(client.get::<ClusterSecretStore>("", &key.name).await?.map(|store| store.0))
    } else {
        Ok(client.get::<SecretStore>(&key.namespace, &key.name).await?.map(|store| store.0))
    }
}

impl Context {
    /// Whether the cluster has its own CRD for one of the kinds, and so its own operator.
    async fn has_own_operator(&self, client: &Client) -> Result<bool, ClientError> {
        let crds = client.dynamic(ApiKind::of::<CustomResourceDefinition>());
        for plural in PLURALS {
            let key = ObjectKey::new(client.cluster_name().clone(), "", format!("{plural}.{GROUP}"));
            // The cache saves reading a large CRD, but may not have a new one yet.
            if self.crds.get(&key).is_some() || crds.get("", &key.name).await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
