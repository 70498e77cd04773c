//! Creates the `default` ServiceAccount and the `kube-root-ca.crt` ConfigMap in each namespace.
//!
//! The built-in namespaces get both from the base layer: default objects that the API server serves in every cluster
//! without storing them. Informers do not see those objects, so this controller handles only namespaces that a user
//! created or modified, and stored copies of the ConfigMap.

use crate::context::Context;
use async_trait::async_trait;
use controller_runtime::{
    Action, BoxError, Client, ClientError, Controller, ObjectKey, Patch, Queue, Reconciler, Store,
};
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, ServiceAccount};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use runtime::{TaskPolicy, TaskSet};
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The delay before a key is added to a full queue again.
const FULL_QUEUE_DELAY: Duration = Duration::from_millis(100);
const DEFAULT_ACCOUNT: &str = "default";
pub(crate) const ROOT_CA: &str = "kube-root-ca.crt";
const ROOT_CA_KEY: &str = "ca.crt";
const DESCRIPTION_ANNOTATION: (&str, &str) = (
    "kubernetes.io/description",
    "Contains a CA bundle that can be used to verify the kube-apiserver when using internal endpoints such as the \
     internal service IP or kubernetes.default.svc. No other usage is guaranteed across distributions of Kubernetes \
     clusters.",
);

pub(crate) fn start(context: &Context, tasks: &mut TaskSet) {
    let namespaces = context.informers.of::<Namespace>();
    let accounts = context.informers.of::<ServiceAccount>();
    let config_maps = context.informers.of::<ConfigMap>();
    let root_ca = context.options.root_ca_updates.clone();
    let root_ca = root_ca.unwrap_or_else(|| watch::channel(context.options.root_ca_pem.clone()).1);
    let reconciler = NamespaceDefaults {
        client: context.client.clone(),
        namespaces: namespaces.store().clone(),
        accounts: accounts.store().clone(),
        config_maps: config_maps.store().clone(),
        root_ca: root_ca.clone(),
    };
    let controller = Controller::new("serviceaccounts", context.options.controller);
    let (queue, cached, shutdown) = (controller.queue().clone(), config_maps.store().clone(), tasks.shutdown().clone());
    tasks.spawn("root CA", TaskPolicy::Fail, move || {
        let (requeue, shutdown) = (requeue_on_change(root_ca.clone(), cached.clone(), queue.clone()), shutdown.clone());
        async move {
            shutdown.unless_triggered(requeue).await;
            Ok(())
        }
    });
    controller
        .primary(&namespaces)
        .watch(&accounts, move |change| {
            let deleted = &*change.key.name == DEFAULT_ACCOUNT && change.after.is_none();
            if deleted { vec![namespace_key(&change.key)] } else { Vec::new() }
        })
        .watch(
            &config_maps,
            move |change| if &*change.key.name == ROOT_CA { vec![namespace_key(&change.key)] } else { Vec::new() },
        )
        .spawn(tasks, Arc::new(reconciler));
}

fn namespace_key(key: &ObjectKey) -> ObjectKey {
    ObjectKey { namespace: "".into(), name: key.namespace.clone(), ..key.clone() }
}

/// Enqueues the namespace of every cached `kube-root-ca.crt` whenever the CA bundle changes. Never returns.
async fn requeue_on_change(
    mut root_ca: watch::Receiver<String>,
    config_maps: Store<ConfigMap>,
    queue: Queue<ObjectKey>,
) {
    while root_ca.changed().await.is_ok() {
        for (key, _) in config_maps.all().into_iter().filter(|(key, _)| &*key.name == ROOT_CA) {
            while !queue.add(namespace_key(&key)) {
                tokio::time::sleep(FULL_QUEUE_DELAY).await;
            }
        }
    }
    std::future::pending().await
}

struct NamespaceDefaults {
    client: Client,
    namespaces: Store<Namespace>,
    accounts: Store<ServiceAccount>,
    config_maps: Store<ConfigMap>,
    root_ca: watch::Receiver<String>,
}

#[async_trait]
impl Reconciler for NamespaceDefaults {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let result = match self.namespaces.get(key) {
            Some(namespace) if namespace.metadata.deletion_timestamp.is_some() => Ok(()),
            Some(_) => self.ensure_defaults(key).await,
            // A built-in namespace has a stored ConfigMap after a client has modified or deleted the default one.
            None if self.config_maps.get(&key_in(key, ROOT_CA)).is_some() => self.ensure_root_ca(key).await,
            None => Ok(()),
        };
        match result {
            Err(error) if error.is_gone() => Ok(Action::Done),
            Err(error) => Err(error.into()),
            Ok(()) => Ok(Action::Done),
        }
    }
}

impl NamespaceDefaults {
    async fn ensure_defaults(&self, key: &ObjectKey) -> Result<(), ClientError> {
        let client = self.client.cluster(key.cluster.clone());
        if self.accounts.get(&key_in(key, DEFAULT_ACCOUNT)).is_none() {
            let account =
                ServiceAccount { metadata: object_meta(&key.name, DEFAULT_ACCOUNT), ..ServiceAccount::default() };
            match client.create(&account).await {
                Ok(account) => self.accounts.observe(&key.cluster, &account),
                Err(error) if error.is_already_exists() => {}
                Err(error) => return Err(error),
            }
        }
        self.ensure_root_ca(key).await
    }

    async fn ensure_root_ca(&self, key: &ObjectKey) -> Result<(), ClientError> {
        let client = self.client.cluster(key.cluster.clone());
        let data = BTreeMap::from([(ROOT_CA_KEY.to_owned(), self.root_ca.borrow().clone())]);
        match self.config_maps.get(&key_in(key, ROOT_CA)) {
            Some(config_map) if config_map.data.as_ref() == Some(&data) => {}
            Some(config_map) => {
                let patch = json!([{"op": "add", "path": "/data", "value": data}]);
                let patched =
                    client.patch(&key.name, crate::meta::name(&config_map.metadata), &Patch::Json(patch)).await?;
                self.config_maps.observe(&key.cluster, &patched);
            }
            None => {
                let mut metadata = object_meta(&key.name, ROOT_CA);
                metadata.annotations =
                    Some(BTreeMap::from([(DESCRIPTION_ANNOTATION.0.to_owned(), DESCRIPTION_ANNOTATION.1.to_owned())]));
                let config_map = ConfigMap { metadata, data: Some(data), ..ConfigMap::default() };
                match client.create(&config_map).await {
                    Ok(config_map) => self.config_maps.observe(&key.cluster, &config_map),
                    // The ConfigMap is one of the API server's default objects, or the cache is stale.
                    Err(error) if error.is_already_exists() => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }
}

/// The key of the object `name` in the namespace with the key `namespace`.
fn key_in(namespace: &ObjectKey, name: &str) -> ObjectKey {
    ObjectKey::new(namespace.cluster.clone(), namespace.name.clone(), name)
}

fn object_meta(namespace: &str, name: &str) -> ObjectMeta {
    ObjectMeta { name: Some(name.to_owned()), namespace: Some(namespace.to_owned()), ..ObjectMeta::default() }
}

#[cfg(test)]
mod tests;
