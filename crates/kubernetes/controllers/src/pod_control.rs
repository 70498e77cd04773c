//! Creates, deletes, adopts and releases the Pods of a workload, and records the corresponding events.

use crate::meta::{controller_reference, is_controlled_by, name, uid};
use controller_runtime::{
    ApiResource, BoxError, Client, ClientError, DeleteOptions, EventRecorder, ObjectKey, Patch, Store,
};
use futures_util::StreamExt;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum concurrent requests per workload.
pub(crate) const MAX_CONCURRENT_REQUESTS: usize = 16;
/// Limits the JSON of the Pods in one batch of creations, unless the batch is a single Pod.
const MAX_BATCH_BYTES: usize = 256 << 10;

/// The index of the Pods without a controller, by namespace.
const ORPHAN_INDEX: &str = "orphans";

/// Pod operations that workload controllers share. Each write also updates the cache.
#[derive(Clone, Debug)]
pub(crate) struct PodControl {
    pub(crate) client: Client,
    pub(crate) pods: Store<Pod>,
    pub(crate) recorder: EventRecorder,
}

impl PodControl {
    pub(crate) fn new(client: Client, pods: Store<Pod>, recorder: EventRecorder) -> Self {
        pods.add_index(ORPHAN_INDEX, |pod| match crate::meta::controller_of(&pod.metadata) {
            Some(_) => Vec::new(),
            None => vec![pod.metadata.namespace.clone().unwrap_or_default()],
        });
        Self { client, pods, recorder }
    }

    /// The Pods in the owner's namespace that it owns or could adopt, in the order of their names.
    pub(crate) fn claimable(&self, key: &ObjectKey, owner: &ObjectMeta) -> Vec<Arc<Pod>> {
        // In this order, a Pod that is adopted between the two reads is found twice instead of never.
        let mut pods = BTreeMap::from_iter(self.pods.indexed(ORPHAN_INDEX, &key.cluster, &key.namespace));
        let owned = self.pods.owned_by(&key.cluster, uid(owner)).into_iter();
        pods.extend(owned.filter(|(pod_key, _)| pod_key.namespace == key.namespace));
        pods.into_values().collect()
    }

    /// The Pods that `owner` controls, in the order of their names.
    pub(crate) fn owned<K: ApiResource>(&self, cluster: &Arc<str>, owner: &K) -> Vec<Arc<Pod>> {
        let owner = uid(owner.metadata());
        let pods = self.pods.owned_by(cluster, owner).into_iter().map(|(_, pod)| pod);
        let mut pods: Vec<Arc<Pod>> = pods.filter(|pod| is_controlled_by(&pod.metadata, owner)).collect();
        pods.sort_by(|a, b| name(&a.metadata).cmp(name(&b.metadata)));
        pods
    }

    /// Creates Pods in batches that double in size (slow start). Stops after the first batch with a failure. Takes
    /// one batch at a time from `pods`, so that the copies of a large template are not all in memory.
    pub(crate) async fn create<K: ApiResource>(
        &self,
        cluster: &Arc<str>,
        owner: &K,
        mut pods: impl Iterator<Item = Pod>,
    ) -> Result<(), ClientError> {
        let client = self.client.cluster(cluster.clone());
        let (mut batch_size, mut max_batch_size) = (1, MAX_CONCURRENT_REQUESTS);
        loop {
            let batch: Vec<Pod> = pods.by_ref().take(batch_size).collect();
            if batch.is_empty() {
                return Ok(());
            }
            let requests = batch.into_iter().map(|pod| {
                let client = client.clone();
                async move { client.create(&pod).await }
            });
            let results: Vec<Result<Pod, ClientError>> =
                futures_util::stream::iter(requests).buffer_unordered(MAX_CONCURRENT_REQUESTS).collect().await;
            let mut outcome = Ok(());
            for result in results {
                match result {
                    Ok(pod) => {
                        if batch_size == 1 && pods.size_hint().1 != Some(0) {
                            max_batch_size = max_batch_size_for(&pod);
                        }
                        self.pods.observe(cluster, &pod);
                        self.recorder.normal(cluster, owner, "SuccessfulCreate", event_message(owner, "create", &pod));
                    }
                    Err(error) => {
                        if !error.is_gone() && !error.is_deferred() {
                            let message = format!("Error creating: {error}");
                            self.recorder.warning(cluster, owner, "FailedCreate", message);
                        }
                        outcome = outcome.and(Err(error));
                    }
                }
            }
            outcome?;
            batch_size = (batch_size * 2).min(max_batch_size);
        }
    }

    /// Deletes Pods, ignoring those that no longer exist.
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
                let result = client.delete::<Pod>(namespace, name(&pod.metadata), &options).await;
                (pod, result)
            }
        });
        let results: Vec<_> =
            futures_util::stream::iter(requests).buffer_unordered(MAX_CONCURRENT_REQUESTS).collect().await;
        let mut outcome = Ok(());
        for (pod, result) in results {
            match result {
                Ok(()) => {
                    self.pods.assume_deleting(&ObjectKey::of(cluster.clone(), &pod.metadata), uid(&pod.metadata));
                    self.recorder.normal(cluster, owner, "SuccessfulDelete", event_message(owner, "delete", &pod));
                }
                Err(error) if error.is_not_found() => {
                    self.pods.assume_deleting(&ObjectKey::of(cluster.clone(), &pod.metadata), uid(&pod.metadata));
                }
                Err(error) => {
                    self.recorder.warning(cluster, owner, "FailedDelete", format!("Error deleting: {error}"));
                    outcome = outcome.and(Err(error));
                }
            }
        }
        outcome
    }
}

/// How many Pods like this one are created at a time.
fn max_batch_size_for(pod: &Pod) -> usize {
    let bytes = serde_json::to_vec(pod).map_or(0, |json| json.len());
    (MAX_BATCH_BYTES / bytes.max(1)).clamp(1, MAX_CONCURRENT_REQUESTS)
}

/// The event message for a created or deleted Pod. Upstream uses different wording for StatefulSets.
fn event_message<K: ApiResource>(owner: &K, verb: &str, pod: &Pod) -> String {
    let pod = name(&pod.metadata);
    match (K::KIND, verb) {
        ("StatefulSet", _) => format!("{verb} Pod {pod} in StatefulSet {} successful", name(owner.metadata())),
        (_, "create") => format!("Created pod: {pod}"),
        _ => format!("Deleted pod: {pod}"),
    }
}

/// Writes the status of an object. Returns `false` if the object no longer exists.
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

/// Makes `owner` the controller of an orphan. Fails if the owner was deleted or the object has changed.
pub(crate) async fn adopt<O: ApiResource, K: ApiResource>(
    client: &Client,
    store: &Store<K>,
    owner: &O,
    object: &K,
) -> Result<(), BoxError> {
    adopt_with_finalizer(client, store, owner, object, None).await
}

/// Like [`adopt`], and adds a finalizer in the same write.
pub(crate) async fn adopt_with_finalizer<O: ApiResource, K: ApiResource>(
    client: &Client,
    store: &Store<K>,
    owner: &O,
    object: &K,
    finalizer: Option<&str>,
) -> Result<(), BoxError> {
    // The cache may be stale, so confirm that the owner exists and is not terminating.
    let owner_metadata = owner.metadata();
    let live: Option<O> =
        client.get(owner_metadata.namespace.as_deref().unwrap_or_default(), name(owner_metadata)).await?;
    if live
        .is_none_or(|live| uid(live.metadata()) != uid(owner_metadata) || live.metadata().deletion_timestamp.is_some())
    {
        return Err("the owner has changed".into());
    }
    let mut owners = object.metadata().owner_references.clone().unwrap_or_default();
    owners.push(controller_reference(owner));
    let mut patch = json!({"metadata": {"ownerReferences": owners}});
    if let Some(finalizer) = finalizer {
        let existing = object.metadata().finalizers.iter().flatten().map(String::as_str);
        patch["metadata"]["finalizers"] = existing.chain([finalizer]).collect();
    }
    patch_if_unchanged(client, store, object, patch).await?;
    Ok(())
}

/// Removes an owner reference from an object.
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

/// Replaces an object's owner references. Succeeds if the object no longer exists.
pub(crate) async fn set_owners<K: ApiResource>(
    client: &Client,
    store: &Store<K>,
    object: &K,
    owners: &[OwnerReference],
) -> Result<(), ClientError> {
    let owners = if owners.is_empty() { json!(null) } else { json!(owners) };
    patch_if_unchanged(client, store, object, json!({"metadata": {"ownerReferences": owners}})).await.map(drop)
}

/// Applies a merge patch with uid and resource version preconditions. Returns `None` if the object no longer exists.
pub(crate) async fn patch_if_unchanged<K: ApiResource>(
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

    use super::*;
    use k8s_openapi::api::apps::v1::{ReplicaSet, StatefulSet};
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

    #[test]
    fn large_pods_are_created_one_at_a_time() {
        let mut pod = Pod::default();
        assert_eq!(max_batch_size_for(&pod), MAX_CONCURRENT_REQUESTS);
        pod.metadata.annotations = Some([("a".to_owned(), "x".repeat(200_000))].into());
        assert_eq!(max_batch_size_for(&pod), 1);
    }

    #[test]
    fn event_messages_match_upstream() {
        let named = |name: &str| ObjectMeta { name: Some(name.to_owned()), ..ObjectMeta::default() };
        let pod = Pod { metadata: named("web-0"), ..Pod::default() };
        let set = StatefulSet { metadata: named("web"), ..StatefulSet::default() };
        assert_eq!(event_message(&set, "create", &pod), "create Pod web-0 in StatefulSet web successful");
        assert_eq!(event_message(&set, "delete", &pod), "delete Pod web-0 in StatefulSet web successful");
        let set = ReplicaSet::default();
        assert_eq!(event_message(&set, "create", &pod), "Created pod: web-0");
        assert_eq!(event_message(&set, "delete", &pod), "Deleted pod: web-0");
    }
}
