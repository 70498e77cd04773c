//! Binds waiting Pods, cluster by cluster, and says why others wait.

use super::prepare::Volumes;
use crate::node_lifecycle::taints_by_state;
use crate::volumes::claims_of;
use async_trait::async_trait;
use controller_runtime::{
    Action, Change, Client, ClientError, Controller, ControllerOptions, EventRecorder, Informers, ObjectKey, Patch,
    Reconciler, Store,
};
use futures_util::{StreamExt, stream};
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{LimitRange, Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use runtime::{BoxError, Shrink, TaskSet};
use scheduling::daemons::Daemons;
use scheduling::pods::{custom_scheduler, is_daemon, is_finished, is_pending, node_of, nominated_node, queue_key};
use scheduling::{Preparation, Progress, Snapshot, Storage};
use serde_json::json;
use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// The index of Pods that wait for a node.
const WAITING: &str = "scheduler.waiting";

/// Limits of the scheduler.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Of its workers and its queue. A worker serves one cluster at a time.
    pub controller: ControllerOptions,
    /// Requests of one cluster that are under way at a time.
    pub concurrent_requests: usize,
    /// Pods of one cluster that are bound in one step.
    pub max_bindings: usize,
    /// Pods of one cluster that are told in one step why they wait.
    pub max_refusals: usize,
    /// For how long a Pod counts as bound that the watch has not told of.
    pub assumed_for: Duration,
    /// For how long a Pod is promised its node while its volumes are bound or made.
    pub promised_for: Duration,
    /// After how long Pods that fit nowhere are looked at again though nothing changed.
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

/// Starts the scheduler.
pub fn spawn(client: &Client, informers: &Informers, events: EventRecorder, options: Options, tasks: &mut TaskSet) {
    let (pods, nodes, namespaces) = (informers.of::<Pod>(), informers.of::<Node>(), informers.of::<Namespace>());
    let (claims, volumes) = (informers.of::<PersistentVolumeClaim>(), informers.of::<PersistentVolume>());
    let classes = informers.of::<StorageClass>();
    let (daemon_sets, limit_ranges) = (informers.of::<DaemonSet>(), informers.of::<LimitRange>());
    pods.store().add_index(WAITING, |pod| if waits(pod) { vec![String::new()] } else { Vec::new() });
    let scheduler = Scheduler {
        client: client.clone(),
        pods: pods.store().clone(),
        nodes: nodes.store().clone(),
        namespaces: namespaces.store().clone(),
        volumes: Volumes { claims: claims.store().clone(), volumes: volumes.store().clone() },
        classes: classes.store().clone(),
        daemon_sets: daemon_sets.store().clone(),
        limit_ranges: limit_ranges.store().clone(),
        events,
        options,
        assumed: Mutex::default(),
    };
    Controller::<Arc<str>>::new("scheduler", options.controller)
        .watch(&pods, |change| cluster_if(change, pod_matters(change)))
        .watch(&nodes, |change| cluster_if(change, node_matters(change)))
        .watch(&namespaces, |change| cluster_if(change, namespace_matters(change)))
        .watch(&claims, |change| cluster_if(change, true))
        .watch(&volumes, |change| cluster_if(change, true))
        .watch(&classes, |change| cluster_if(change, true))
        .watch(&daemon_sets, |change| cluster_if(change, true))
        .watch(&limit_ranges, |change| cluster_if(change, true))
        .spawn(tasks, Arc::new(scheduler));
}

fn cluster_if<K>(change: &Change<K>, matters: bool) -> Vec<Arc<str>> {
    if matters { vec![change.key.cluster.clone()] } else { Vec::new() }
}

/// Whether a change of a Pod may change where a Pod goes.
pub(super) fn pod_matters(change: &Change<Pod>) -> bool {
    let (Some(before), Some(after)) = (&change.before, &change.after) else { return true };
    before.spec != after.spec
        || before.metadata.labels != after.metadata.labels
        || before.metadata.uid != after.metadata.uid
        || before.metadata.deletion_timestamp.is_some() != after.metadata.deletion_timestamp.is_some()
        || is_finished(before) != is_finished(after)
        || nominated_node(before) != nominated_node(after)
}

/// Whether a change of a node may change where a Pod goes. Heartbeats do not.
pub(super) fn node_matters(change: &Change<Node>) -> bool {
    let (Some(before), Some(after)) = (&change.before, &change.after) else { return true };
    let allocatable = |node: &Node| node.status.as_ref().and_then(|status| status.allocatable.clone());
    let keys = |node: &Node| -> Vec<_> {
        taints_by_state(node).into_iter().map(|taint| (taint.key, taint.value, taint.effect)).collect()
    };
    before.metadata.labels != after.metadata.labels
        || before.metadata.uid != after.metadata.uid
        || before.metadata.deletion_timestamp.is_some() != after.metadata.deletion_timestamp.is_some()
        || allocatable(before) != allocatable(after)
        || keys(before) != keys(after)
}

fn namespace_matters(change: &Change<Namespace>) -> bool {
    let labels = |namespace: &Option<Arc<Namespace>>| namespace.as_ref().and_then(|one| one.metadata.labels.clone());
    labels(&change.before) != labels(&change.after)
}

/// Whether a Pod waits for this scheduler.
pub(super) fn waits(pod: &Pod) -> bool {
    is_pending(pod) && custom_scheduler(pod).is_none()
}

/// Puts Pods in the order in which they are placed.
pub(super) fn in_order(pods: &mut [(ObjectKey, Arc<Pod>)]) {
    pods.sort_by_cached_key(|(_, pod)| queue_key(pod));
}

/// A Pod that was bound, is just being bound, or will be once its volumes are.
struct Assumed {
    uid: String,
    node: String,
    since: Instant,
    promised: bool,
}

/// Where a Pod counts as being.
struct Place {
    node: String,
    /// Its volumes are there: it can be bound.
    ready: bool,
}

struct Scheduler {
    client: Client,
    pods: Store<Pod>,
    nodes: Store<Node>,
    namespaces: Store<Namespace>,
    volumes: Volumes,
    classes: Store<StorageClass>,
    daemon_sets: Store<DaemonSet>,
    limit_ranges: Store<LimitRange>,
    events: EventRecorder,
    options: Options,
    /// Never more than Pods were bound within [`Options::assumed_for`].
    assumed: Mutex<HashMap<Arc<str>, HashMap<ObjectKey, Assumed>>>,
}

fn uid(pod: &Pod) -> &str {
    pod.metadata.uid.as_deref().unwrap_or_default()
}

impl Scheduler {
    fn assumed(&self) -> MutexGuard<'_, HashMap<Arc<str>, HashMap<ObjectKey, Assumed>>> {
        self.assumed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What is assumed of a cluster's Pods, without what the watch has told of since, and without
    /// those whose volumes will not come.
    fn still_assumed(&self, cluster: &Arc<str>, storage: &Storage) -> HashMap<ObjectKey, Place> {
        let mut all = self.assumed();
        let Some(of_cluster) = all.get_mut(cluster) else { return HashMap::new() };
        let mut places = HashMap::new();
        of_cluster.retain(|key, assumed| {
            let limit = if assumed.promised { self.options.promised_for } else { self.options.assumed_for };
            let pod = self.pods.get(key).filter(|pod| uid(pod) == assumed.uid && waits(pod));
            let Some(pod) = pod.filter(|_| assumed.since.elapsed() < limit) else { return false };
            let progress = match self.nodes.get(&ObjectKey::new(cluster.clone(), "", assumed.node.as_str())) {
                _ if !assumed.promised => Progress::Underway,
                Some(node) => storage.progress(&pod, &node),
                None => Progress::Off,
            };
            if progress == Progress::Off {
                return false;
            }
            let place = Place { node: assumed.node.clone(), ready: progress == Progress::Ready };
            places.insert(key.clone(), place);
            true
        });
        if of_cluster.is_empty() {
            all.remove(cluster);
            all.shrink_if_sparse();
        }
        places
    }

    /// The volumes of a cluster, if one of the waiting Pods claims any.
    fn storage(&self, cluster: &Arc<str>, waiting: &[(ObjectKey, Arc<Pod>)]) -> Storage {
        let claimed = waiting.iter().flat_map(|(key, pod)| claims_of(pod).map(|claim| key.sibling(&claim)));
        let claimed: BTreeSet<ObjectKey> = claimed.collect();
        if claimed.is_empty() {
            return Storage::default();
        }
        Storage::new(
            claimed.iter().filter_map(|key| self.volumes.claims.get(key)),
            self.volumes.volumes.in_cluster(cluster),
            self.classes.in_cluster(cluster),
        )
    }

    fn snapshot(&self, cluster: &Arc<str>, assumed: &HashMap<ObjectKey, Place>, storage: Storage) -> Snapshot {
        let mut snapshot = Snapshot::new(self.nodes.in_cluster(cluster));
        snapshot.set_storage(storage);
        for namespace in self.namespaces.in_cluster(cluster) {
            let name = namespace.metadata.name.as_deref().unwrap_or_default();
            snapshot.add_namespace(name, namespace.metadata.labels.clone().unwrap_or_default());
        }
        for pod in self.pods.in_cluster(cluster) {
            let node = node_of(&pod).to_owned();
            snapshot.place(pod, &node);
        }
        for (key, place) in assumed {
            if let Some(pod) = self.pods.get(key).filter(|pod| node_of(pod).is_empty()) {
                snapshot.place(pod, &place.node);
            }
        }
        snapshot
    }

    async fn bind(&self, key: ObjectKey, pod: Arc<Pod>, node: String) -> Result<(), ClientError> {
        let client = self.client.cluster(key.cluster.clone());
        match client.bind_pod(&key.namespace, &key.name, uid(&pod), &node).await {
            Ok(()) => {
                let message = format!("Successfully assigned {}/{} to {node}", key.namespace, key.name);
                self.events.normal(&key.cluster, &*pod, "Scheduled", message);
                Ok(())
            }
            Err(error) => {
                self.forget(&key);
                // A Pod that is gone needs no node.
                if error.is_not_found() { Ok(()) } else { Err(error) }
            }
        }
    }

    /// Has the volumes of a Pod bound or made that will be bound to that node.
    async fn prepare(&self, key: ObjectKey, node: String, needed: Vec<Preparation>) -> Result<(), ClientError> {
        let client = self.client.cluster(key.cluster.clone());
        let begun = self.volumes.prepare(&client, &node, needed).await;
        if begun.is_err() {
            self.forget(&key);
        }
        begun
    }

    /// Has Pods count as being on nodes from now on.
    fn assume<'a>(
        &self,
        cluster: &Arc<str>,
        pods: impl Iterator<Item = (&'a ObjectKey, &'a Arc<Pod>, &'a String)>,
        promised: bool,
    ) {
        let since = Instant::now();
        let mut pods = pods.peekable();
        if pods.peek().is_none() {
            return;
        }
        let mut all = self.assumed();
        let of_cluster = all.entry(cluster.clone()).or_default();
        for (key, pod, node) in pods {
            of_cluster.insert(key.clone(), Assumed { uid: uid(pod).to_owned(), node: node.clone(), since, promised });
        }
    }

    /// Takes back where a Pod counts as being.
    fn forget(&self, key: &ObjectKey) {
        let mut all = self.assumed();
        if let Some(of_cluster) = all.get_mut(&key.cluster) {
            of_cluster.remove(key);
            if of_cluster.is_empty() {
                all.remove(&key.cluster);
            }
        }
    }

    async fn refuse(&self, key: ObjectKey, pod: Arc<Pod>, why: String) -> Result<(), ClientError> {
        let known = pod.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
        let known = known.iter().find(|condition| condition.type_ == "PodScheduled");
        if known.is_some_and(|known| {
            known.status == "False"
                && known.reason.as_deref() == Some("Unschedulable")
                && known.message.as_deref() == Some(why.as_str())
        }) {
            return Ok(());
        }
        let since = known
            .filter(|known| known.status == "False")
            .and_then(|known| known.last_transition_time.clone())
            .unwrap_or_else(|| Time(jiff::Timestamp::now()));
        let patch = json!({
            "metadata": {"uid": uid(&pod)},
            "status": {"conditions": [{
                "type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": why,
                "lastProbeTime": null, "lastTransitionTime": since,
            }]},
        });
        let client = self.client.cluster(key.cluster.clone());
        match client.patch_status::<Pod>(&key.namespace, &key.name, &Patch::Strategic(patch)).await {
            Ok(told) => {
                self.events.warning(&key.cluster, &*pod, "FailedScheduling", why);
                self.pods.observe(&key.cluster, &told);
                Ok(())
            }
            // It is gone, or another Pod has its name.
            Err(error) if error.is_not_found() || error.is_conflict() => Ok(()),
            Err(error) => Err(error),
        }
    }
}

#[async_trait]
impl Reconciler<Arc<str>> for Scheduler {
    async fn reconcile(&self, cluster: &Arc<str>) -> Result<Action, BoxError> {
        let mut waiting = self.pods.indexed(WAITING, cluster, "");
        let storage = self.storage(cluster, &waiting);
        let assumed = self.still_assumed(cluster, &storage);
        let (mut bindings, mut promises, mut refusals, mut more) = (Vec::new(), Vec::new(), Vec::new(), false);
        waiting.retain(|(key, pod)| match assumed.get(key) {
            Some(Place { node, ready: true }) => {
                bindings.push((key.clone(), pod.clone(), node.clone()));
                false
            }
            place => place.is_none(),
        });
        let underway = assumed.len() > bindings.len();
        if waiting.is_empty() && bindings.is_empty() {
            return Ok(if underway { Action::After(self.options.assumed_for) } else { Action::Done });
        }
        in_order(&mut waiting);
        let mut snapshot = self.snapshot(cluster, &assumed, storage);
        let (sets, ranges) = (self.daemon_sets.in_cluster(cluster), self.limit_ranges.in_cluster(cluster));
        let mut daemons = (!sets.is_empty()).then(|| Daemons::new(&sets, &ranges, &self.pods.in_cluster(cluster)));
        for (key, pod) in waiting {
            if bindings.len() + promises.len() >= self.options.max_bindings {
                more = true;
                break;
            }
            // DaemonSet Pods are first in the queue. Those that do not exist yet get their room next.
            if let Some(daemons) = daemons.take_if(|_| !is_daemon(&pod)) {
                daemons.reserve_all(&mut snapshot);
            }
            match snapshot.schedule(&pod) {
                Ok((node, needed)) => {
                    if needed.is_empty() {
                        bindings.push((key, pod, node));
                    } else {
                        promises.push((key, pod, node, needed));
                    }
                }
                Err(why) => refusals.push((key, pod, why.to_string())),
            }
            // A decision may take a while when there are many nodes and Pods.
            tokio::task::yield_now().await;
        }
        let underway = underway || !promises.is_empty();
        self.assume(cluster, bindings.iter().map(|(key, pod, node)| (key, pod, node)), false);
        self.assume(cluster, promises.iter().map(|(key, pod, node, _)| (key, pod, node)), true);
        let concurrent = self.options.concurrent_requests.max(1);
        let mut failed = None;
        let mut bound =
            stream::iter(bindings).map(|(key, pod, node)| self.bind(key, pod, node)).buffer_unordered(concurrent);
        while let Some(result) = bound.next().await {
            failed = failed.or(result.err());
        }
        let mut begun = stream::iter(promises)
            .map(|(key, _, node, needed)| self.prepare(key, node, needed))
            .buffer_unordered(concurrent);
        while let Some(result) = begun.next().await {
            failed = failed.or(result.err());
        }
        let refused = !refusals.is_empty();
        let mut told = stream::iter(refusals.into_iter().take(self.options.max_refusals))
            .map(|(key, pod, why)| self.refuse(key, pod, why))
            .buffer_unordered(concurrent);
        while let Some(result) = told.next().await {
            failed = failed.or(result.err());
        }
        match failed {
            Some(error) => Err(error.into()),
            None if more => Ok(Action::After(Duration::ZERO)),
            None if underway => Ok(Action::After(self.options.assumed_for)),
            None if refused => Ok(Action::After(self.options.retry)),
            None => Ok(Action::Done),
        }
    }
}
