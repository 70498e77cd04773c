//! Updates the conditions and taints of nodes, evicts Pods, and deletes Pods whose node is gone.

use super::absent::{excess_finished, quarantine_left};
use super::condition;
use super::evict::{Eviction, eviction};
use super::health::{Health, health};
use super::heartbeats::Heartbeats;
use async_trait::async_trait;
use controller_runtime::{
    Action, Change, Client, ClientError, Controller, ControllerOptions, DeleteOptions, EventRecorder, Informers,
    ObjectKey, Patch, Reconciler, Store,
};
use futures_util::{StreamExt, stream};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use parking_lot::Mutex;
use runtime::{BoxError, TaskSet};
use scheduling::taints::is_suspended;
use scheduling::taints::taints_to_write;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::{Duration, Instant};

const LEASE_NAMESPACE: &str = "kube-node-lease";

/// How often a node is checked while its silence is excused.
const EXCUSED_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The index of Pods by node name. Unbound Pods are under the empty name.
const BY_NODE: &str = "node_lifecycle.node";

/// Limits and delays.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Worker and queue limits.
    pub controller: ControllerOptions,
    /// Time without a heartbeat after which a node's conditions become Unknown. A longer Lease extends it.
    pub grace: Duration,
    /// Replaces `grace` for a node that has never posted its status.
    pub startup_grace: Duration,
    /// The default toleration for the not-ready and unreachable taints.
    pub presumed_toleration: Duration,
    /// How long to keep a Pod whose node has not joined yet.
    pub quarantine: Duration,
    /// Maximum number of finished Pods per cluster that are kept after their node is gone.
    pub max_finished_pods: usize,
    /// Maximum concurrent requests per node.
    pub concurrent_requests: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            controller: ControllerOptions::default(),
            grace: Duration::from_secs(40),
            startup_grace: Duration::from_secs(60),
            presumed_toleration: Duration::from_secs(300),
            quarantine: Duration::from_secs(40),
            max_finished_pods: 1000,
            concurrent_requests: 16,
        }
    }
}

/// Starts the controller.
pub(crate) fn spawn(
    client: &Client,
    informers: &Informers,
    recorder: EventRecorder,
    options: Options,
    tasks: &mut TaskSet,
) {
    let (nodes, pods, leases) = (informers.of::<Node>(), informers.of::<Pod>(), informers.of::<Lease>());
    pods.store().add_index(BY_NODE, |pod| vec![node_of(pod).to_owned()]);
    let reconciler = NodeReconciler {
        client: client.clone(),
        nodes: nodes.store().clone(),
        pods: pods.store().clone(),
        leases: leases.store().clone(),
        recorder,
        options,
        heartbeats: Mutex::default(),
    };
    Controller::new("node-lifecycle", options.controller)
        .primary(&nodes)
        .watch(&leases, |change| {
            let key = &change.key;
            let is_node_lease = &*key.namespace == LEASE_NAMESPACE && change.after.is_some();
            if is_node_lease { vec![ObjectKey::new(key.cluster.clone(), "", key.name.clone())] } else { Vec::new() }
        })
        .watch(&pods, |change| affected_node(change).into_iter().collect())
        .spawn(tasks, Arc::new(reconciler));
}

/// The node to reconcile when a Pod is bound or its tolerations change. A terminating unbound Pod maps to the empty
/// node name.
pub(super) fn affected_node(change: &Change<Pod>) -> Option<ObjectKey> {
    let after = change.after.as_ref()?;
    let tolerations = |pod: &Pod| pod.spec.as_ref().and_then(|spec| spec.tolerations.clone());
    let node = node_of(after);
    let changed = change
        .before
        .as_ref()
        .is_none_or(|before| node_of(before) != node || tolerations(before) != tolerations(after));
    let is_relevant = if node.is_empty() { after.metadata.deletion_timestamp.is_some() } else { changed };
    is_relevant.then(|| ObjectKey::new(change.key.cluster.clone(), "", node))
}

fn node_of(pod: &Pod) -> &str {
    pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).unwrap_or_default()
}

fn uid(pod: &Pod) -> &str {
    pod.metadata.uid.as_deref().unwrap_or_default()
}

fn is_finished(pod: &Pod) -> bool {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    matches!(phase, Some("Succeeded" | "Failed"))
}

/// Whether the Pod is kept after its node is gone, so that its status and logs can be read.
fn is_retained(pod: &Pod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    is_finished(pod)
        && pod.metadata.deletion_timestamp.is_none()
        && !conditions.any(|condition| condition.reason.as_deref() == Some("DeletionByPodGC"))
}

struct NodeReconciler {
    client: Client,
    nodes: Store<Node>,
    pods: Store<Pod>,
    leases: Store<Lease>,
    recorder: EventRecorder,
    options: Options,
    heartbeats: Mutex<Heartbeats>,
}

impl NodeReconciler {
    /// Judges the node by the silence that counts against it.
    fn check_health(&self, key: &ObjectKey, node: &Node, now: jiff::Timestamp) -> Health {
        let lease = self.leases.get(&ObjectKey::new(key.cluster.clone(), LEASE_NAMESPACE, key.name.clone()));
        let checked_at = Instant::now();
        let load = runtime::load::current();
        let silence = self.heartbeats.lock().observe(key, node, lease.as_deref(), checked_at, load);
        if silence.is_excused {
            return Health { conditions: Vec::new(), look_again: Some(EXCUSED_CHECK_INTERVAL) };
        }
        let grace = self.options.grace + silence.extra_grace;
        health(node, now - silence.duration, now, grace, self.options.startup_grace)
    }

    /// Removes a node's heartbeat entry. Returns whether there was one.
    fn remove_heartbeat(&self, key: &ObjectKey) -> bool {
        self.heartbeats.lock().remove(key)
    }

    fn pods_on_node(&self, key: &ObjectKey) -> Vec<(ObjectKey, Arc<Pod>)> {
        self.pods.indexed(BY_NODE, &key.cluster, &key.name)
    }

    /// Runs `work` concurrently for all Pods and returns the first error.
    async fn for_each_pod<F>(
        &self,
        pods: Vec<(ObjectKey, Arc<Pod>)>,
        work: impl Fn(ObjectKey, Arc<Pod>) -> F,
    ) -> Result<(), ClientError>
    where
        F: Future<Output = Result<(), ClientError>>,
    {
        let mut results = stream::iter(pods)
            .map(|(key, pod)| work(key, pod))
            .buffer_unordered(self.options.concurrent_requests.max(1));
        let mut outcome = Ok(());
        while let Some(result) = results.next().await {
            outcome = outcome.and(result);
        }
        outcome
    }

    async fn patch_status(&self, key: &ObjectKey, pod: &Pod, status: Value) -> Result<(), ClientError> {
        let patch = Patch::Strategic(json!({"metadata": {"uid": uid(pod)}, "status": status}));
        let client = self.client.cluster(key.cluster.clone());
        match client.patch_status::<Pod>(&key.namespace, &key.name, &patch).await {
            Ok(patched) => {
                self.pods.observe(&key.cluster, &patched);
                Ok(())
            }
            Err(error) => ignore_deleted(error),
        }
    }

    async fn delete(&self, key: &ObjectKey, pod: &Pod, options: &DeleteOptions) -> Result<(), ClientError> {
        let client = self.client.cluster(key.cluster.clone());
        match client.delete::<Pod>(&key.namespace, &key.name, options).await {
            Ok(()) => {
                self.pods.assume_deleting(key, uid(pod));
                Ok(())
            }
            Err(error) => ignore_deleted(error),
        }
    }

    /// Force-deletes a Pod that has no node to confirm its termination.
    async fn force_delete(&self, key: ObjectKey, pod: Arc<Pod>) -> Result<(), ClientError> {
        if !is_finished(&pod) {
            let was_bound = !node_of(&pod).is_empty();
            let condition = was_bound.then(|| disruption_condition("DeletionByPodGC", "PodGC: node no longer exists"));
            let conditions: Vec<Value> = condition.into_iter().collect();
            self.patch_status(&key, &pod, json!({"phase": "Failed", "conditions": conditions})).await?;
        }
        self.delete(&key, &pod, &DeleteOptions::of_uid(uid(&pod)).with_grace_period(0)).await
    }

    async fn evict(&self, key: ObjectKey, pod: Arc<Pod>) -> Result<(), ClientError> {
        let message = format!("Marking for deletion Pod {}/{}", key.namespace, key.name);
        self.recorder.normal(&key.cluster, &*pod, "TaintManagerEviction", message);
        let condition =
            disruption_condition("DeletionByTaintManager", "Taint manager: deleting due to NoExecute taint");
        self.patch_status(&key, &pod, json!({"conditions": [condition]})).await?;
        self.delete(&key, &pod, &DeleteOptions::of_uid(uid(&pod))).await
    }

    /// Marks a Pod on an unreachable node as not ready.
    async fn mark_not_ready(&self, key: ObjectKey, pod: Arc<Pod>) -> Result<(), ClientError> {
        self.recorder.warning(&key.cluster, &*pod, "NodeNotReady", "Node is not ready");
        let now = Time(jiff::Timestamp::now());
        let condition = json!({"type": "Ready", "status": "False", "lastTransitionTime": now});
        self.patch_status(&key, &pod, json!({"conditions": [condition]})).await
    }

    /// Force-deletes the Pods of a node that does not exist, except retained Pods within the limit and Pods that still
    /// wait for the node to join. For the empty node name, it deletes terminating Pods that were never bound.
    async fn reconcile_missing_node(&self, key: &ObjectKey, quarantine: Duration) -> Result<Action, BoxError> {
        let mut pods = self.pods_on_node(key);
        if key.name.is_empty() {
            pods.retain(|(_, pod)| pod.metadata.deletion_timestamp.is_some());
        }
        if pods.is_empty() {
            return Ok(Action::Done);
        }
        // The cache may be stale. If the node exists, its watch event triggers another reconcile.
        let client = self.client.cluster(key.cluster.clone());
        if !key.name.is_empty() && client.get::<Node>("", &key.name).await?.is_some() {
            return Ok(Action::Done);
        }
        let now = jiff::Timestamp::now();
        let mut requeue_after: Option<Duration> = None;
        let has_finished = pods.iter().any(|(_, pod)| is_retained(pod));
        pods.retain(|(_, pod)| !is_retained(pod));
        pods.retain(|(_, pod)| {
            let remaining = quarantine_left(pod, now, quarantine);
            requeue_after = requeue_after.into_iter().chain(remaining).min();
            remaining.is_none()
        });
        if has_finished {
            let has_node = |pod: &Pod| self.nodes.get(&key.sibling(node_of(pod))).is_some();
            let mut finished = self.pods.in_cluster(&key.cluster);
            finished.retain(|pod| is_retained(pod) && !has_node(pod));
            let excess = excess_finished(finished, self.options.max_finished_pods).into_iter();
            pods.extend(excess.map(|pod| (ObjectKey::of(key.cluster.clone(), &pod.metadata), pod)));
        }
        self.for_each_pod(pods, |key, pod| self.force_delete(key, pod)).await?;
        Ok(requeue_after.map_or(Action::Done, Action::After))
    }

    /// Updates the node's conditions and taints. Returns the updated node and the time until its heartbeat is overdue.
    async fn sync_node(
        &self,
        key: &ObjectKey,
        node: Arc<Node>,
        now: jiff::Timestamp,
    ) -> Result<(Arc<Node>, Option<Duration>), BoxError> {
        let health = if is_suspended(&node) {
            // The grace period begins again when the node is resumed.
            self.remove_heartbeat(key);
            Health::default()
        } else {
            self.check_health(key, &node, now)
        };
        let client = self.client.cluster(key.cluster.clone());
        let mut node = node;
        if !health.conditions.is_empty() {
            let was_ready = condition(&node, "Ready") == Some("True");
            let resource_version = node.metadata.resource_version.clone();
            let patch =
                json!({"metadata": {"resourceVersion": resource_version}, "status": {"conditions": health.conditions}});
            let patched = client.patch_status::<Node>("", &key.name, &Patch::Strategic(patch)).await?;
            self.nodes.observe(&key.cluster, &patched);
            if was_ready {
                let message = format!("Node {} status is now: NodeNotReady", key.name);
                self.recorder.normal(&key.cluster, &patched, "NodeNotReady", message);
            }
            node = Arc::new(patched);
        }
        if let Some(taints) = taints_to_write(&node, now) {
            let resource_version = node.metadata.resource_version.clone();
            let patch = json!({"metadata": {"resourceVersion": resource_version}, "spec": {"taints": taints}});
            let patched = client.patch::<Node>("", &key.name, &Patch::Merge(patch)).await?;
            self.nodes.observe(&key.cluster, &patched);
            node = Arc::new(patched);
        }
        let grace_remaining = health.look_again;
        Ok((node, grace_remaining))
    }
}

/// Ignores the errors for a Pod that was deleted or recreated.
fn ignore_deleted(error: ClientError) -> Result<(), ClientError> {
    if error.is_not_found() || error.is_conflict() { Ok(()) } else { Err(error) }
}

fn disruption_condition(reason: &str, message: &str) -> Value {
    let now = Time(jiff::Timestamp::now());
    json!({
        "type": "DisruptionTarget", "status": "True", "reason": reason, "message": message,
        "lastTransitionTime": now,
    })
}

fn is_ready(pod: &Pod) -> bool {
    let conditions = pod.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    conditions.iter().any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

#[async_trait]
impl Reconciler for NodeReconciler {
    fn forget(&self, key: &ObjectKey) {
        self.remove_heartbeat(key);
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let Some(node) = self.nodes.get(key) else {
            // A node that has been deleted is not about to join.
            let quarantine = if self.remove_heartbeat(key) { Duration::ZERO } else { self.options.quarantine };
            return self.reconcile_missing_node(key, quarantine).await;
        };
        let now = jiff::Timestamp::now();
        let (node, mut requeue_after) = self.sync_node(key, node, now).await?;
        if condition(&node, "Ready") == Some("Unknown") {
            let mut ready = self.pods_on_node(key);
            ready.retain(|(_, pod)| is_ready(pod));
            self.for_each_pod(ready, |key, pod| self.mark_not_ready(key, pod)).await?;
        }
        let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default();
        if taints.iter().any(|taint| taint.effect == "NoExecute") {
            let mut to_evict = self.pods_on_node(key);
            to_evict.retain(|(_, pod)| !is_finished(pod));
            let default_toleration = self.options.presumed_toleration;
            to_evict.retain(|(_, pod)| match eviction(pod, taints, now, default_toleration) {
                Eviction::Stays => false,
                Eviction::After(remaining) => {
                    requeue_after = Some(requeue_after.map_or(remaining, |requeue_after| requeue_after.min(remaining)));
                    false
                }
                Eviction::Now => true,
            });
            self.for_each_pod(to_evict, |key, pod| self.evict(key, pod)).await?;
        }
        Ok(requeue_after.map_or(Action::Done, Action::After))
    }
}
