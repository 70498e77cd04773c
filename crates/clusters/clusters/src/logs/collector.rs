//! The controller that copies the logs of finished Pods from their nodes into an archive on the server's disk, so that
//! `kubectl logs` still works after a node is removed. It also deletes the archived logs of deleted Pods.
//!
//! One controller serves all tenant clusters. Its queue key is a cluster's name, and a reconcile covers all Pods of
//! that cluster. Replicas share the archive, so each one touches only the clusters in its own informers.

use super::archive::{ArchivedLog, LogArchive, file_name};
use super::text::{PREFIX_BYTES, keep_tail};
use crate::cluster_index::ClusterIndex;
use crate::observe::is_ready;
use api::Cluster;
use async_trait::async_trait;
use controller_runtime::{
    Action, BoxError, Change, Client, Controller, ControllerOptions, EventRecorder, Informers, ListOptions, ObjectKey,
    Reconciler, Store, encode,
};
use http::{Method, StatusCode};
use http_body_util::BodyExt;
use k8s_openapi::api::core::v1::{Node, Pod};
use runtime::TaskSet;
use scheduling::meta::{name, namespace, uid};
use scheduling::pods::{is_finished, node_of};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

/// Maximum time to copy the logs of one Pod.
const COPY_TIMEOUT: Duration = Duration::from_secs(60);
/// A reconcile starts no further copy after this time, and is requeued.
const BATCH_DURATION: Duration = Duration::from_secs(30);
/// The logs of one Pod are buffered in memory. Their total size is limited to this multiple of the per-container limit.
const FULL_LOGS_PER_POD: usize = 4;
/// The index of finished Pods.
const FINISHED_INDEX: &str = "logs.finished";

pub(crate) fn spawn(
    client: &Client,
    informers: &Informers,
    clusters: ClusterIndex,
    archive: LogArchive,
    events: EventRecorder,
    tasks: &mut TaskSet,
) {
    let (pods, nodes) = (informers.of::<Pod>(), informers.of::<Node>());
    pods.store().add_index(FINISHED_INDEX, |pod| if is_finished(pod) { vec![String::new()] } else { Vec::new() });
    let controller = Controller::<Arc<str>>::new("pod-logs", ControllerOptions::default())
        .require(&informers.of::<Cluster>())
        .watch(&pods, |change| cluster_if_changed(change, |pod| is_finished(pod).then(|| pod.metadata.uid.clone())))
        .watch(&nodes, |change| cluster_if_changed(change, |node| is_ready(node).then_some(())));
    // The previous run may have stopped between the deletion of a Pod and that of its logs.
    match archive.clusters() {
        Ok(clusters) => clusters.into_iter().for_each(|cluster| _ = controller.queue().add(cluster.into())),
        Err(error) => tracing::warn!(%error, "cannot list archived logs"),
    }
    let (pods, nodes) = (pods.store().clone(), nodes.store().clone());
    controller.spawn(tasks, Arc::new(Collector { client: client.clone(), clusters, pods, nodes, archive, events }));
}

/// Returns the object's cluster as the key to enqueue, if the change altered the value of `property`.
fn cluster_if_changed<K, T: PartialEq>(change: &Change<K>, property: fn(&K) -> Option<T>) -> Vec<Arc<str>> {
    let changed = change.before.as_deref().and_then(property) != change.after.as_deref().and_then(property);
    if changed { vec![change.key.cluster.clone()] } else { Vec::new() }
}

struct Collector {
    client: Client,
    clusters: ClusterIndex,
    pods: Store<Pod>,
    nodes: Store<Node>,
    archive: LogArchive,
    events: EventRecorder,
}

#[async_trait]
impl Reconciler<Arc<str>> for Collector {
    async fn reconcile(&self, cluster: &Arc<str>) -> Result<Action, BoxError> {
        if self.clusters.get(cluster).is_none() {
            return Ok(Action::Done);
        }
        let started = tokio::time::Instant::now();
        let mut pods: Vec<_> = self.pods.indexed(FINISHED_INDEX, cluster, "").into_iter().map(|(_, pod)| pod).collect();
        let archived = self.delete_unused_logs(cluster, &pods).await?;
        pods.retain(|pod| {
            !archived.contains(uid(&pod.metadata))
                && self
                    .nodes
                    .get(&ObjectKey::new(cluster.clone(), "", node_of(pod)))
                    .is_some_and(|node| is_ready(&node))
        });
        // Shuffle the Pods, so that one whose copy always fails cannot starve the other Pods on its node.
        pods.sort_by_cached_key(|_| rand::random::<u32>());
        let (mut result, mut failed_nodes) = (Ok(Action::Done), HashSet::new());
        for pod in &pods {
            if started.elapsed() > BATCH_DURATION {
                return Ok(Action::After(Duration::ZERO));
            }
            if failed_nodes.contains(node_of(pod)) {
                continue;
            }
            let copied = tokio::time::timeout(COPY_TIMEOUT, self.archive_pod_logs(cluster, pod)).await;
            if let Err(error) = copied.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                let message = format!("cannot archive the logs, will retry: {}", runtime::error_chain(&*error));
                self.events.warning(cluster, &**pod, "FailedArchiveLogs", message);
                failed_nodes.insert(node_of(pod));
                result = Err(error);
            }
        }
        result
    }
}

impl Collector {
    /// Deletes the logs of the Pods that are gone, and returns the uids of those that remain archived. `finished` comes
    /// from the informer, which may be behind, so the API server must confirm a deletion.
    async fn delete_unused_logs(&self, cluster: &Arc<str>, finished: &[Arc<Pod>]) -> Result<HashSet<String>, BoxError> {
        let pod_uid = |pod: &Pod| uid(&pod.metadata).to_owned();
        let mut used: HashSet<_> = finished.iter().map(|pod| pod_uid(pod)).collect();
        let (archive, key) = (self.archive.clone(), cluster.clone());
        let archived = runtime::spawn_blocking(move || archive.archived_pod_uids(&key)).await??;
        if archived.is_subset(&used) {
            return Ok(archived);
        }
        let stored: Vec<Pod> =
            self.client.cluster(cluster.clone()).list_without_managed_fields("", &ListOptions::default()).await?;
        used.extend(stored.iter().filter(|pod| is_finished(pod)).map(pod_uid));
        let (archive, key) = (self.archive.clone(), cluster.clone());
        Ok(runtime::spawn_blocking(move || archive.retain(&key, &used)).await??)
    }

    async fn archive_pod_logs(&self, cluster: &Arc<str>, pod: &Pod) -> Result<(), BoxError> {
        let log_sources = log_sources(pod);
        let max_bytes = self.archive.max_container_bytes * FULL_LOGS_PER_POD / log_sources.len().max(FULL_LOGS_PER_POD);
        let client = self.client.cluster(cluster.clone());
        let mut logs = Vec::new();
        for (container, previous) in log_sources {
            let path = format!(
                "/api/v1/namespaces/{}/pods/{}/log?container={}&previous={previous}&timestamps=true&tailLines={}",
                encode(namespace(&pod.metadata)),
                encode(name(&pod.metadata)),
                encode(container),
                // Each line has a timestamp of `PREFIX_BYTES`, so this many lines are enough to exceed `max_bytes`.
                max_bytes / PREFIX_BYTES + 1,
            );
            logs.extend(fetch_log(&client, &path, max_bytes).await?.map(|log| (file_name(container, previous), log)));
        }
        // The cluster and its directory may have been deleted in the meantime.
        if self.pods.get(&ObjectKey::of(cluster.clone(), &pod.metadata)).is_none() {
            return Ok(());
        }
        let (archive, cluster, uid) = (self.archive.clone(), cluster.clone(), uid(&pod.metadata).to_owned());
        Ok(runtime::spawn_blocking(move || archive.save(&cluster, &uid, &logs)).await??)
    }
}

/// The `container` and `previous` parameters of each log that the Pod can have.
fn log_sources(pod: &Pod) -> Vec<(&str, bool)> {
    let Some(status) = &pod.status else { return Vec::new() };
    let status_lists =
        [&status.init_container_statuses, &status.container_statuses, &status.ephemeral_container_statuses];
    let mut log_sources = Vec::new();
    for container in status_lists.into_iter().flatten().flatten() {
        log_sources.push((container.name.as_str(), false));
        if container.restart_count > 0 {
            log_sources.push((container.name.as_str(), true));
        }
    }
    log_sources
}

/// Returns `None` if the node has no such log, for example because the container never started.
async fn fetch_log(client: &Client, path: &str, max_bytes: usize) -> Result<Option<ArchivedLog>, BoxError> {
    let response = client.raw(Method::GET, path, "application/json", Default::default()).await?;
    match response.status() {
        StatusCode::OK => {}
        StatusCode::BAD_REQUEST | StatusCode::NOT_FOUND => return Ok(None),
        status => return Err(format!("reading from the node failed with {status}").into()),
    }
    let (mut body, mut log) = (response.into_body(), ArchivedLog::default());
    while let Some(frame) = body.frame().await {
        log.text.extend_from_slice(&frame?.into_data().unwrap_or_default());
        if log.text.len() > 2 * max_bytes {
            log.truncated |= keep_tail(&mut log.text, max_bytes);
        }
    }
    log.truncated |= keep_tail(&mut log.text, max_bytes);
    Ok(Some(log))
}

#[cfg(test)]
mod tests;
