//! Binds the pending Pods of each cluster, and reports those that are unschedulable.
//!
//! One scheduler serves all tenant clusters, and one reconcile handles a whole cluster. As in kube-scheduler, a Pod is
//! "assumed" from the moment its node is chosen until the cache shows it as bound, and uses that node's capacity
//! meanwhile. A "reservation" is an assumed Pod whose volumes must be bound or provisioned first.

use super::bound::BoundPods;
use super::preempt::Preemptions;
use super::prepare::VolumePreparer;
use crate::compact::unpacked;
use crate::deferrals::Deferrals;
use crate::sleep::{SleepingClusters, is_exempt};
use crate::volumes::claims_of;
use async_trait::async_trait;
use controller_runtime::{
    Action, Change, Client, ClientError, Controller, ControllerOptions, EventRecorder, Informers, ObjectKey, Patch,
    Reconciler, Store,
};
use futures_util::{StreamExt, stream};
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{
    LimitRange, Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, PodCondition,
};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use parking_lot::{Mutex, MutexGuard};
use runtime::{BoxError, Shrink, TaskSet};
use scheduling::daemons::{Daemons, MAX_DAEMON_SETS};
use scheduling::meta::{annotation, controller_of};
use scheduling::pods::{custom_scheduler, is_daemon, is_finished, is_pending, nominated_node, queue_key};
use scheduling::sizing::USAGE_ANNOTATION;
use scheduling::taints::taints_by_state;
use scheduling::{BindingState, Preparation, Snapshot, Storage};
use serde_json::json;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The index of Pods that wait for a node.
const PENDING_INDEX: &str = "scheduler.waiting";
/// The index of Pods that a DaemonSet controls.
const DAEMON_INDEX: &str = "scheduler.daemons";
/// How long an unschedulable Pod may keep an outdated cause. Each node that joins changes the causes of all such Pods.
const NEW_CAUSE_DELAY: Duration = Duration::from_secs(1);

/// Limits of the scheduler.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Worker and queue limits. A worker serves one cluster at a time.
    pub controller: ControllerOptions,
    /// Maximum concurrent requests per cluster.
    pub concurrent_requests: usize,
    /// Maximum number of Pods that one reconcile binds.
    pub max_bindings: usize,
    /// Maximum number of Pods that one reconcile marks unschedulable.
    pub max_refusals: usize,
    /// How long a Pod is assumed to be bound before the watch confirms it.
    pub assumed_for: Duration,
    /// How long a Pod reserves its node while its volumes are bound or provisioned.
    pub promised_for: Duration,
    /// Retry interval for unschedulable Pods when nothing changes.
    pub retry: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            controller: ControllerOptions::default(),
            concurrent_requests: 16,
            max_bindings: 500,
            max_refusals: 500,
            assumed_for: Duration::from_secs(30),
            promised_for: Duration::from_secs(600),
            retry: Duration::from_secs(300),
        }
    }
}

/// Starts the scheduler. The Pods of Jobs wait for the workloads of a waking cluster.
pub(crate) fn spawn(
    client: &Client,
    informers: &Informers,
    recorder: EventRecorder,
    options: Options,
    sleeping: &SleepingClusters,
    tasks: &mut TaskSet,
) {
    let jobs = informers.of::<Job>();
    let (pods, nodes, namespaces) = (informers.of::<Pod>(), informers.of::<Node>(), informers.of::<Namespace>());
    let (claims, volumes) = (informers.of::<PersistentVolumeClaim>(), informers.of::<PersistentVolume>());
    let classes = informers.of::<StorageClass>();
    let (daemon_sets, limit_ranges) = (informers.of::<DaemonSet>(), informers.of::<LimitRange>());
    let budgets = informers.of::<PodDisruptionBudget>();
    pods.store().add_index(PENDING_INDEX, |pod| if needs_scheduling(pod) { vec![String::new()] } else { Vec::new() });
    pods.store().add_index(DAEMON_INDEX, |pod| if is_daemon(pod) { vec![String::new()] } else { Vec::new() });
    let scheduler = Scheduler {
        client: client.clone(),
        pods: pods.store().clone(),
        bound: BoundPods::new(pods.store()),
        nodes: nodes.store().clone(),
        namespaces: namespaces.store().clone(),
        volume_preparer: VolumePreparer { claims: claims.store().clone(), volumes: volumes.store().clone() },
        classes: classes.store().clone(),
        daemon_sets: daemon_sets.store().clone(),
        limit_ranges: limit_ranges.store().clone(),
        budgets: budgets.store().clone(),
        jobs: jobs.store().clone(),
        sleeping: sleeping.clone(),
        recorder,
        options,
        assumed: Mutex::default(),
        new_causes: Deferrals::new(NEW_CAUSE_DELAY),
    };
    sleeping
        .watch_clusters(Controller::new("scheduler", options.controller))
        .watch(&jobs, |change| cluster_if(change, job_affects_scheduling(change)))
        .watch(&pods, |change| cluster_if(change, pod_affects_scheduling(change)))
        .watch(&nodes, |change| cluster_if(change, node_affects_scheduling(change)))
        .watch(&namespaces, |change| cluster_if(change, namespace_affects_scheduling(change)))
        .watch(&claims, |change| cluster_if(change, true))
        .watch(&volumes, |change| cluster_if(change, true))
        .watch(&classes, |change| cluster_if(change, true))
        .watch(&daemon_sets, |change| cluster_if(change, daemon_set_affects_scheduling(change)))
        .watch(&limit_ranges, |change| cluster_if(change, true))
        .require(&budgets)
        // The Pending Pods of a sleeping cluster are retried forever, which must not keep it from hibernating.
        .without_durable_timers()
        .spawn(tasks, Arc::new(scheduler));
}

fn cluster_if<K>(change: &Change<K>, is_relevant: bool) -> Vec<Arc<str>> {
    if is_relevant { vec![change.key.cluster.clone()] } else { Vec::new() }
}

/// Whether a Pod change can affect scheduling.
pub(super) fn pod_affects_scheduling(change: &Change<Pod>) -> bool {
    let (Some(before), Some(after)) = (&change.before, &change.after) else { return true };
    before.spec != after.spec
        || before.metadata.labels != after.metadata.labels
        || before.metadata.uid != after.metadata.uid
        || before.metadata.deletion_timestamp.is_some() != after.metadata.deletion_timestamp.is_some()
        || is_finished(before) != is_finished(after)
        || nominated_node(before) != nominated_node(after)
}

/// Whether a node change can affect scheduling. Heartbeats cannot.
pub(super) fn node_affects_scheduling(change: &Change<Node>) -> bool {
    let (Some(before), Some(after)) = (&change.before, &change.after) else { return true };
    let allocatable = |node: &Node| node.status.as_ref().and_then(|status| status.allocatable.clone());
    let taints = |node: &Node| -> Vec<_> {
        taints_by_state(node).into_iter().map(|taint| (taint.key, taint.value, taint.effect)).collect()
    };
    before.metadata.labels != after.metadata.labels
        || before.metadata.uid != after.metadata.uid
        || before.metadata.deletion_timestamp.is_some() != after.metadata.deletion_timestamp.is_some()
        || allocatable(before) != allocatable(after)
        || taints(before) != taints(after)
}

/// Ignores a DaemonSet's status, which changes with each of its Pods.
fn daemon_set_affects_scheduling(change: &Change<DaemonSet>) -> bool {
    let (Some(before), Some(after)) = (&change.before, &change.after) else { return true };
    before.metadata.generation != after.metadata.generation
        || before.metadata.uid != after.metadata.uid
        || before.metadata.annotations != after.metadata.annotations
        || before.metadata.deletion_timestamp.is_some() != after.metadata.deletion_timestamp.is_some()
}

fn job_affects_scheduling(change: &Change<Job>) -> bool {
    change.before.as_deref().is_some_and(is_exempt) != change.after.as_deref().is_some_and(is_exempt)
}

fn namespace_affects_scheduling(change: &Change<Namespace>) -> bool {
    let labels =
        |namespace: &Option<Arc<Namespace>>| namespace.as_ref().and_then(|namespace| namespace.metadata.labels.clone());
    let usage = |namespace: &Option<Arc<Namespace>>| {
        annotation(&namespace.as_ref()?.metadata, USAGE_ANNOTATION).map(str::to_owned)
    };
    labels(&change.before) != labels(&change.after) || usage(&change.before) != usage(&change.after)
}

/// Whether a Pod waits for this scheduler.
pub(super) fn needs_scheduling(pod: &Pod) -> bool {
    is_pending(pod) && custom_scheduler(pod).is_none()
}

/// Sorts Pods into scheduling order.
pub(super) fn sort_queue(pods: &mut [(ObjectKey, Arc<Pod>)]) {
    pods.sort_by_cached_key(|(_, pod)| queue_key(pod));
}

/// A Pod that has been assigned a node, but that the cache does not show as bound yet.
struct AssumedPod {
    uid: String,
    node: String,
    assumed_at: Instant,
    awaits_volumes: bool,
}

/// The node of an assumed Pod.
struct Placement {
    node: String,
    /// Whether its volumes have become ready, so that it can be bound.
    volumes_ready: bool,
}

struct Scheduler {
    client: Client,
    pods: Store<Pod>,
    bound: BoundPods,
    nodes: Store<Node>,
    namespaces: Store<Namespace>,
    volume_preparer: VolumePreparer,
    classes: Store<StorageClass>,
    daemon_sets: Store<DaemonSet>,
    limit_ranges: Store<LimitRange>,
    budgets: Store<PodDisruptionBudget>,
    jobs: Store<Job>,
    sleeping: SleepingClusters,
    recorder: EventRecorder,
    options: Options,
    /// Bounded, because entries expire after [`Options::assumed_for`] or [`Options::promised_for`].
    assumed: Mutex<HashMap<Arc<str>, HashMap<ObjectKey, AssumedPod>>>,
    new_causes: Deferrals<Arc<str>>,
}

fn uid(pod: &Pod) -> &str {
    pod.metadata.uid.as_deref().unwrap_or_default()
}

fn unscheduled_condition(pod: &Pod) -> Option<&PodCondition> {
    conditions::find_with_status(pod.status.as_ref()?.conditions.as_deref()?, "PodScheduled", "False")
}

/// The cause in the status of a Pod that is marked as unschedulable.
fn reported_cause(pod: &Pod) -> Option<&str> {
    let condition = unscheduled_condition(pod)?;
    if condition.reason.as_deref() == Some("Unschedulable") { condition.message.as_deref() } else { None }
}

impl Scheduler {
    fn assumed(&self) -> MutexGuard<'_, HashMap<Arc<str>, HashMap<ObjectKey, AssumedPod>>> {
        self.assumed.lock()
    }

    /// Returns a cluster's assumed Pods, after removing those that are confirmed, expired or cannot get their volumes.
    fn refresh_assumed(&self, cluster: &Arc<str>, storage: &Storage) -> HashMap<ObjectKey, Placement> {
        // All clusters share the lock, so it is not held while volumes are matched. Only this reconcile uses the entry.
        let Some(mut cluster_pods) = self.assumed().remove(cluster) else { return HashMap::new() };
        let mut placements = HashMap::new();
        cluster_pods.retain(|key, assumed| {
            let Options { promised_for: volume_binding_ttl, assumed_for: binding_ttl, .. } = self.options;
            let ttl = if assumed.awaits_volumes { volume_binding_ttl } else { binding_ttl };
            let pod = self.pods.get(key).filter(|pod| uid(pod) == assumed.uid && needs_scheduling(pod));
            let Some(pod) = pod.filter(|_| assumed.assumed_at.elapsed() < ttl) else { return false };
            let progress = match self.nodes.get(&ObjectKey::new(cluster.clone(), "", assumed.node.as_str())) {
                _ if !assumed.awaits_volumes => BindingState::InProgress,
                Some(node) => storage.progress(&pod, &node),
                None => BindingState::Failed,
            };
            if progress == BindingState::Failed {
                return false;
            }
            let placement = Placement { node: assumed.node.clone(), volumes_ready: progress == BindingState::Ready };
            placements.insert(key.clone(), placement);
            true
        });
        if cluster_pods.is_empty() {
            self.assumed().shrink_if_sparse();
        } else {
            self.assumed().insert(cluster.clone(), cluster_pods);
        }
        placements
    }

    /// Removes the Pods of Jobs from `pending` during a wake, and returns how much longer they may wait. The Job
    /// controller delays only new Jobs, not those whose Pods could not start before the sleep.
    fn defer_job_pods(&self, cluster: &str, pending: &mut Vec<(ObjectKey, Arc<Pod>)>) -> Option<Duration> {
        let time_left = self.sleeping.wait_time_left(cluster)?;
        let count = pending.len();
        pending.retain(|(key, pod)| match controller_of(&pod.metadata) {
            Some(owner) if owner.kind == "Job" => {
                self.jobs.get(&key.sibling(&owner.name)).is_none_or(|job| is_exempt(&job))
            }
            _ => true,
        });
        (pending.len() < count).then_some(time_left)
    }

    /// Builds the storage snapshot of a cluster. It is empty if no pending Pod uses a PersistentVolumeClaim.
    fn storage(&self, cluster: &Arc<str>, pending: &[(ObjectKey, Arc<Pod>)]) -> Storage {
        let claim_keys = pending.iter().flat_map(|(key, pod)| claims_of(pod).map(|claim| key.sibling(&claim)));
        let claim_keys: BTreeSet<ObjectKey> = claim_keys.collect();
        if claim_keys.is_empty() {
            return Storage::default();
        }
        Storage::new(
            claim_keys.iter().filter_map(|key| self.volume_preparer.claims.get(key)),
            self.volume_preparer.volumes.in_cluster(cluster),
            self.classes.in_cluster(cluster),
        )
    }

    fn snapshot(&self, cluster: &Arc<str>, assumed: &HashMap<ObjectKey, Placement>, storage: Storage) -> Snapshot {
        let mut snapshot = Snapshot::new(self.nodes.in_cluster(cluster));
        snapshot.set_storage(storage);
        for namespace in self.namespaces.in_cluster(cluster) {
            snapshot.add_namespace_object(&namespace);
        }
        let assumed =
            assumed.iter().filter_map(|(key, placement)| Some((self.pods.get(key)?, placement.node.as_str())));
        self.bound.place(cluster, assumed.collect(), &mut snapshot);
        snapshot
    }

    /// Predicts the next Pod of each DaemonSet. Returns `None` if the cluster has no DaemonSet.
    fn daemons(&self, cluster: &Arc<str>) -> Option<Daemons> {
        let sets = self.daemon_sets.in_cluster(cluster).into_iter();
        let active = sets.filter(|set| set.metadata.deletion_timestamp.is_none());
        let sets: Vec<_> = active.take(MAX_DAEMON_SETS).map(unpacked).collect();
        if sets.is_empty() {
            return None;
        }
        let pods: Vec<_> = self.pods.indexed(DAEMON_INDEX, cluster, "").into_iter().map(|(_, pod)| pod).collect();
        Some(Daemons::new(&sets, &self.limit_ranges.in_cluster(cluster), &pods))
    }

    async fn bind(&self, key: ObjectKey, pod: Arc<Pod>, node: String) -> Result<(), ClientError> {
        let client = self.client.cluster(key.cluster.clone());
        match client.bind_pod(&key.namespace, &key.name, uid(&pod), &node).await {
            Ok(()) => {
                let message = format!("Successfully assigned {}/{} to {node}", key.namespace, key.name);
                self.recorder.normal(&key.cluster, &*pod, "Scheduled", message);
                Ok(())
            }
            Err(error) => {
                self.unassume(&key);
                // A Pod that is gone needs no node.
                if error.is_not_found() { Ok(()) } else { Err(error) }
            }
        }
    }

    /// Starts binding or provisioning a Pod's volumes for its node.
    async fn prepare(&self, key: ObjectKey, node: String, preparations: Vec<Preparation>) -> Result<(), ClientError> {
        let client = self.client.cluster(key.cluster.clone());
        let prepared = self.volume_preparer.prepare(&client, &node, preparations).await;
        if prepared.is_err() {
            self.unassume(&key);
        }
        prepared
    }

    /// Records Pods as assumed on their nodes.
    fn assume<'a>(
        &self,
        cluster: &Arc<str>,
        pods: impl Iterator<Item = (&'a ObjectKey, &'a Arc<Pod>, &'a String)>,
        awaits_volumes: bool,
    ) {
        let assumed_at = Instant::now();
        let mut pods = pods.peekable();
        if pods.peek().is_none() {
            return;
        }
        let mut assumed_by_cluster = self.assumed();
        let cluster_pods = assumed_by_cluster.entry(cluster.clone()).or_default();
        for (key, pod, node) in pods {
            cluster_pods.insert(
                key.clone(),
                AssumedPod { uid: uid(pod).to_owned(), node: node.clone(), assumed_at, awaits_volumes },
            );
        }
    }

    /// Removes an assumed Pod.
    fn unassume(&self, key: &ObjectKey) {
        let mut assumed_by_cluster = self.assumed();
        if let Some(cluster_pods) = assumed_by_cluster.get_mut(&key.cluster) {
            cluster_pods.remove(key);
            if cluster_pods.is_empty() {
                assumed_by_cluster.remove(&key.cluster);
            }
        }
    }

    /// Keeps the Pods whose cause must be written now. If it defers any, it returns the time until they are due.
    fn retain_due_causes(&self, cluster: &Arc<str>, pods: &mut Vec<(ObjectKey, Arc<Pod>, String)>) -> Option<Duration> {
        pods.retain(|(_, pod, cause)| reported_cause(pod) != Some(cause.as_str()));
        if pods.iter().all(|(_, pod, _)| reported_cause(pod).is_none()) {
            self.new_causes.cancel(cluster);
            return None;
        }
        let time_left = self.new_causes.defer(cluster)?;
        pods.retain(|(_, pod, _)| reported_cause(pod).is_none());
        Some(time_left)
    }

    async fn mark_unschedulable(&self, key: ObjectKey, pod: Arc<Pod>, cause: String) -> Result<(), ClientError> {
        let transition_time = unscheduled_condition(&pod)
            .and_then(|existing| existing.last_transition_time.clone())
            .unwrap_or_else(|| Time(jiff::Timestamp::now()));
        let patch = json!({
            "metadata": {"uid": uid(&pod)},
            "status": {"conditions": [{
                "type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": cause,
                "lastProbeTime": null, "lastTransitionTime": transition_time,
            }]},
        });
        let client = self.client.cluster(key.cluster.clone());
        match client.patch_status::<Pod>(&key.namespace, &key.name, &Patch::Strategic(patch)).await {
            Ok(patched) => {
                self.recorder.warning(&key.cluster, &*pod, "FailedScheduling", cause);
                self.pods.observe(&key.cluster, &patched);
                Ok(())
            }
            // The Pod was deleted or recreated.
            Err(error) if error.is_not_found() || error.is_conflict() => Ok(()),
            Err(error) => Err(error),
        }
    }
}

#[async_trait]
impl Reconciler<Arc<str>> for Scheduler {
    fn forget(&self, cluster: &Arc<str>) {
        self.assumed().remove(cluster);
        self.new_causes.cancel(cluster);
    }

    async fn reconcile(&self, cluster: &Arc<str>) -> Result<Action, BoxError> {
        let mut pending = self.pods.indexed(PENDING_INDEX, cluster, "");
        let storage = self.storage(cluster, &pending);
        let assumed = self.refresh_assumed(cluster, &storage);
        let (mut bindings, mut reservations, mut unschedulable, mut hit_binding_limit) =
            (Vec::new(), Vec::new(), Vec::new(), false);
        pending.retain(|(key, pod)| match assumed.get(key) {
            Some(Placement { node, volumes_ready: true }) => {
                bindings.push((key.clone(), pod.clone(), node.clone()));
                false
            }
            placement => placement.is_none(),
        });
        let deferred_for = self.defer_job_pods(cluster, &mut pending);
        let requeue =
            |delay: Option<Duration>| delay.into_iter().chain(deferred_for).min().map_or(Action::Done, Action::After);
        let in_progress = assumed.len() > bindings.len();
        if pending.is_empty() && bindings.is_empty() {
            self.new_causes.cancel(cluster);
            return Ok(requeue(in_progress.then_some(self.options.assumed_for)));
        }
        sort_queue(&mut pending);
        let mut snapshot = self.snapshot(cluster, &assumed, storage);
        let mut daemons = self.daemons(cluster);
        let mut preemptions = Preemptions::new(self.budgets.in_cluster(cluster));
        let mut has_unschedulable = false;
        for (key, pod) in pending {
            if bindings.len() + reservations.len() >= self.options.max_bindings {
                hit_binding_limit = true;
                break;
            }
            // DaemonSet Pods are first in the queue. After them, reserve capacity for those that do not exist yet.
            if let Some(daemons) = daemons.take_if(|_| !is_daemon(&pod)) {
                daemons.reserve_all(&mut snapshot);
            }
            match snapshot.schedule(&pod) {
                Ok((node, preparations)) => {
                    if preparations.is_empty() {
                        bindings.push((key, pod, node));
                    } else {
                        reservations.push((key, pod, node, preparations));
                    }
                }
                Err(cause) => {
                    preemptions.plan(&mut snapshot, &pod);
                    has_unschedulable = true;
                    if unschedulable.len() < self.options.max_refusals {
                        unschedulable.push((key, pod, cause.to_string()));
                    }
                }
            }
            // A decision may take a while when there are many nodes and Pods.
            tokio::task::yield_now().await;
        }
        let in_progress = in_progress || !reservations.is_empty();
        self.assume(cluster, bindings.iter().map(|(key, pod, node)| (key, pod, node)), false);
        self.assume(cluster, reservations.iter().map(|(key, pod, node, _)| (key, pod, node)), true);
        let concurrency = self.options.concurrent_requests.max(1);
        let mut first_error = None;
        let mut bound =
            stream::iter(bindings).map(|(key, pod, node)| self.bind(key, pod, node)).buffer_unordered(concurrency);
        while let Some(result) = bound.next().await {
            first_error = first_error.or(result.err());
        }
        let mut prepared = stream::iter(reservations)
            .map(|(key, _, node, preparations)| self.prepare(key, node, preparations))
            .buffer_unordered(concurrency);
        while let Some(result) = prepared.next().await {
            first_error = first_error.or(result.err());
        }
        let causes_due_in = self.retain_due_causes(cluster, &mut unschedulable);
        let mut patched = stream::iter(unschedulable)
            .map(|(key, pod, cause)| self.mark_unschedulable(key, pod, cause))
            .buffer_unordered(concurrency);
        while let Some(result) = patched.next().await {
            first_error = first_error.or(result.err());
        }
        let preempted = preemptions.execute(&self.client.cluster(cluster.clone()), &self.pods, &self.recorder).await;
        match first_error.or(preempted.err()) {
            Some(error) => Err(error.into()),
            None if hit_binding_limit => Ok(Action::After(Duration::ZERO)),
            None if causes_due_in.is_some() => Ok(requeue(causes_due_in)),
            None if in_progress => Ok(requeue(Some(self.options.assumed_for))),
            None if has_unschedulable => Ok(requeue(Some(self.options.retry))),
            None => Ok(requeue(None)),
        }
    }
}
