//! `PodControl`: creates, deletes, adopts and releases the Pods of a workload, with its events.

use crate::meta::{controller_reference, is_controlled_by, name, uid};
use controller_runtime::{
    ApiResource, BoxError, Client, ClientError, DeleteOptions, EventRecorder, ObjectKey, Patch, Store,
};
use futures_util::StreamExt;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use serde_json::{Value, json};
use std::sync::Arc;

/// Requests for one workload that are under way at a time.
pub(crate) const CONCURRENT: usize = 16;

/// The effects on Pods that workload controllers share. They are seen in the store at once.
#[derive(Clone, Debug)]
pub(crate) struct PodControl {
    pub(crate) client: Client,
    pub(crate) pods: Store<Pod>,
    pub(crate) recorder: EventRecorder,
}

impl PodControl {
    /// The Pods that `owner` controls, in the order of their names.
    pub(crate) fn owned<K: ApiResource>(&self, cluster: &Arc<str>, owner: &K) -> Vec<Arc<Pod>> {
        let owner = uid(owner.metadata());
        let pods = self.pods.owned_by(cluster, owner).into_iter().map(|(_, pod)| pod);
        let mut pods: Vec<Arc<Pod>> = pods.filter(|pod| is_controlled_by(&pod.metadata, owner)).collect();
        pods.sort_by(|a, b| name(&a.metadata).cmp(name(&b.metadata)));
        pods
    }

    /// Creates Pods, ever more at a time as long as that works. The first failure ends it.
    pub(crate) async fn create<K: ApiResource>(
        &self,
        cluster: &Arc<str>,
        owner: &K,
        pods: Vec<Pod>,
    ) -> Result<(), ClientError> {
        let client = self.client.cluster(cluster.clone());
        let mut rest = pods.into_iter();
        let mut batch = 1;
        loop {
            let some: Vec<Pod> = rest.by_ref().take(batch).collect();
            if some.is_empty() {
                return Ok(());
            }
            let requests = some.into_iter().map(|pod| {
                let client = client.clone();
                async move { client.create(&pod).await }
            });
            let answers: Vec<Result<Pod, ClientError>> =
                futures_util::stream::iter(requests).buffer_unordered(CONCURRENT).collect().await;
            let mut first = Ok(());
            for answer in answers {
                match answer {
                    Ok(pod) => {
                        self.pods.observe(cluster, &pod);
                        self.recorder.normal(cluster, owner, "SuccessfulCreate", told(owner, "create", &pod));
                    }
                    Err(error) => {
                        if !error.is_gone() {
                            let message = format!("Error creating: {error}");
                            self.recorder.warning(cluster, owner, "FailedCreate", message);
                        }
                        first = first.and(Err(error));
                    }
                }
            }
            first?;
            batch = (batch * 2).min(CONCURRENT);
        }
    }

    /// Deletes Pods. One that is gone already is done.
    pub(crate) async fn delete<K: ApiResource>(
        &self,
        cluster: &Arc<str>,
        owner: &K,
        pods: &[Arc<Pod>],
    ) -> Result<(), ClientError> {
        let client = self.client.cluster(cluster.clone());
        let requests = pods.iter().cloned().map(|pod| {
            let client = client.clone();
            async move {
                let options = DeleteOptions::of_uid(uid(&pod.metadata));
                let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
                let answer = client.delete::<Pod>(namespace, name(&pod.metadata), &options).await;
                (pod, answer)
            }
        });
        let answers: Vec<_> = futures_util::stream::iter(requests).buffer_unordered(CONCURRENT).collect().await;
        let mut first = Ok(());
        for (pod, answer) in answers {
            match answer {
                Ok(()) => {
                    self.pods.doom(&ObjectKey::of(cluster.clone(), &pod.metadata), uid(&pod.metadata));
                    self.recorder.normal(cluster, owner, "SuccessfulDelete", told(owner, "delete", &pod));
                }
                Err(error) if error.is_not_found() => {
                    self.pods.doom(&ObjectKey::of(cluster.clone(), &pod.metadata), uid(&pod.metadata));
                }
                Err(error) => {
                    self.recorder.warning(cluster, owner, "FailedDelete", format!("Error deleting: {error}"));
                    first = first.and(Err(error));
                }
            }
        }
        first
    }
}

/// What an event tells of a Pod that its owner has had created or deleted; a StatefulSet has words of its own.
fn told<K: ApiResource>(owner: &K, done: &str, pod: &Pod) -> String {
    let pod = name(&pod.metadata);
    match (K::KIND, done) {
        ("StatefulSet", _) => format!("{done} Pod {pod} in StatefulSet {} successful", name(owner.metadata())),
        (_, "create") => format!("Created pod: {pod}"),
        _ => format!("Deleted pod: {pod}"),
    }
}

/// Writes the status of an object; `false` if it is gone.
pub(crate) async fn write_status<K: ApiResource>(
    client: &Client,
    store: &Store<K>,
    object: &K,
) -> Result<bool, ClientError> {
    match client.update_status(object).await {
        Ok(updated) => store.observe(client.cluster_name(), &updated),
        Err(error) if error.is_not_found() => return Ok(false),
        Err(error) => return Err(error),
    }
    Ok(true)
}

/// Makes `owner` the controller of an object that has none, if both are still what they were.
pub(crate) async fn adopt<O: ApiResource, K: ApiResource>(
    client: &Client,
    store: &Store<K>,
    owner: &O,
    object: &K,
) -> Result<(), BoxError> {
    // Only an owner that is there and not being deleted may adopt; the cache may be behind.
    let of = owner.metadata();
    let live: Option<O> = client.get(of.namespace.as_deref().unwrap_or_default(), name(of)).await?;
    if live.is_none_or(|live| uid(live.metadata()) != uid(of) || live.metadata().deletion_timestamp.is_some()) {
        return Err("the owner has changed".into());
    }
    let mut owners = object.metadata().owner_references.clone().unwrap_or_default();
    owners.push(controller_reference(owner));
    set_owners(client, store, object, &owners).await.map_err(Into::into)
}

/// Takes the owner with that uid off an object.
pub(crate) async fn release<K: ApiResource>(
    client: &Client,
    store: &Store<K>,
    owner_uid: &str,
    object: &K,
) -> Result<(), ClientError> {
    let mut owners = object.metadata().owner_references.clone().unwrap_or_default();
    owners.retain(|owner| owner.uid != owner_uid);
    set_owners(client, store, object, &owners).await
}

/// Replaces the owners of an object, if it is still what it was. One that is gone is done.
pub(crate) async fn set_owners<K: ApiResource>(
    client: &Client,
    store: &Store<K>,
    object: &K,
    owners: &[OwnerReference],
) -> Result<(), ClientError> {
    let owners = if owners.is_empty() { json!(null) } else { json!(owners) };
    change(client, store, object, json!({"metadata": {"ownerReferences": owners}})).await.map(drop)
}

/// Changes an object by a merge patch, if it is still what it was; `None` if it is gone.
pub(crate) async fn change<K: ApiResource>(
    client: &Client,
    store: &Store<K>,
    object: &K,
    mut patch: Value,
) -> Result<Option<K>, ClientError> {
    let metadata = object.metadata();
    patch["metadata"]["uid"] = json!(metadata.uid);
    patch["metadata"]["resourceVersion"] = json!(metadata.resource_version);
    let namespace = metadata.namespace.as_deref().unwrap_or_default();
    match client.patch::<K>(namespace, name(metadata), &Patch::Merge(patch)).await {
        Ok(object) => {
            store.observe(client.cluster_name(), &object);
            Ok(Some(object))
        }
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    //! What people read in `kubectl describe`.

    use super::*;
    use k8s_openapi::api::apps::v1::{ReplicaSet, StatefulSet};
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

    #[test]
    fn events_are_in_the_words_of_their_controller() {
        let named = |name: &str| ObjectMeta { name: Some(name.to_owned()), ..ObjectMeta::default() };
        let pod = Pod { metadata: named("web-0"), ..Pod::default() };
        let set = StatefulSet { metadata: named("web"), ..StatefulSet::default() };
        assert_eq!(told(&set, "create", &pod), "create Pod web-0 in StatefulSet web successful");
        assert_eq!(told(&set, "delete", &pod), "delete Pod web-0 in StatefulSet web successful");
        let set = ReplicaSet::default();
        assert_eq!(told(&set, "create", &pod), "Created pod: web-0");
        assert_eq!(told(&set, "delete", &pod), "Deleted pod: web-0");
    }
}
