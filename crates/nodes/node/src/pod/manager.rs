//! Admits the Pods that are bound to this node, and runs a worker for each.
//!
//! The manager counts resources from the Pod watch alone. It therefore sees them released in the same order as the
//! scheduler, and does not reject a Pod that the scheduler has placed correctly.

use super::admission::{Refusal, admit, admit_resize};
use super::context::Context;
use super::disk;
use super::model::has_terminal_phase;
use super::pressure::{self, Finding, MemoryMonitor};
use super::resize::with_resources_of;
use super::worker::{self, DesiredPod};
use crate::watch::{Change, WatchOptions, list_and_watch};
use controller_runtime::ListOptions;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod};
use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use tokio::sync::{mpsc, watch};
use tokio::task::{Id, JoinSet};
use tokio::time::MissedTickBehavior;

/// Watches the node's Pods, forwards changes to their workers and checks disk and memory usage. Runs until
/// cancelled.
pub(crate) async fn run(context: Arc<Context>, memory: MemoryMonitor) {
    let (sender, changes) = mpsc::channel(64);
    let selector = ListOptions::fields(format!("spec.nodeName={}", context.node_name));
    let watcher = list_and_watch::<Pod>(context.client.clone(), selector, WatchOptions::default(), sender);
    tokio::join!(watcher, dispatch(context, memory, changes));
}

struct Manager {
    context: Arc<Context>,
    /// This node's object, as last read.
    node: Node,
    /// The Pods by UID.
    pods: HashMap<String, ManagedPod>,
    workers: JoinSet<()>,
}

struct ManagedPod {
    /// The object in the API, which may request a resize that has not been admitted.
    requested: Arc<Pod>,
    /// The state that the Pod's worker task must reach. It has only the resources that have been admitted.
    desired: watch::Sender<DesiredPod>,
    worker: Id,
}

async fn dispatch(context: Arc<Context>, mut memory: MemoryMonitor, mut changes: mpsc::Receiver<Change<Pod>>) {
    let mut disk_check_timer = tokio::time::interval(context.options.disk_check_interval);
    disk_check_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut memory_check_timer = tokio::time::interval(pressure::CHECK_INTERVAL);
    memory_check_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut disk_checks = JoinSet::new();
    let mut manager =
        Manager { node: read_node(&context).await, context, pods: HashMap::new(), workers: JoinSet::new() };
    loop {
        tokio::select! {
            _ = disk_check_timer.tick(), if disk_checks.is_empty() && !manager.pods.is_empty() => {
                let (context, pods) = (manager.context.clone(), manager.all_pods());
                disk_checks.spawn_blocking(move || disk::find_evictions(&context, &pods));
            }
            Some(findings) = disk_checks.join_next() => manager.apply_findings(findings.unwrap_or_default()),
            _ = memory_check_timer.tick() => if !crate::suspension::is_memory_in_balloon() {
                manager.apply_findings(memory.check(&manager.context, &manager.all_pods()));
            },
            change = changes.recv() => match change {
                Some(change) => manager.apply(change).await,
                None => return,
            },
            Some(joined) = manager.workers.join_next_with_id() => {
                let joined = joined.inspect_err(|error| tracing::error!(%error, "a Pod's worker failed"));
                let worker = joined.map_or_else(|error| error.id(), |(id, ())| id);
                manager.pods.retain(|_, pod| pod.worker != worker);
            }
        }
    }
}

/// Reads this node's object, retrying until the API server answers.
async fn read_node(context: &Context) -> Node {
    loop {
        match context.client.get("", &context.node_name).await {
            Ok(node) => return node.unwrap_or_default(),
            Err(error) => tracing::warn!(error = runtime::error_chain(&error), "cannot read the Node"),
        }
        tokio::time::sleep(context.options.retry_delay).await;
    }
}

fn uid(pod: &Pod) -> &str {
    pod.metadata.uid.as_deref().unwrap_or_default()
}

impl Manager {
    async fn apply(&mut self, change: Change<Pod>) {
        let mark_removed = |desired: &mut DesiredPod| desired.removed_from_api = true;
        match change {
            Change::Applied(pod) => self.add_or_update(pod).await,
            Change::Deleted(pod) => self.update_desired(uid(&pod), mark_removed),
            Change::Listed(mut listed) => {
                let listed_uids: HashSet<_> = listed.iter().map(uid).collect();
                for uid in self.pods.keys().filter(|uid| !listed_uids.contains(uid.as_str())) {
                    self.update_desired(uid, mark_removed);
                }
                // Known Pods come first, because they may have released resources. Among new Pods, the older wins.
                listed.sort_by_key(|pod| (!self.pods.contains_key(uid(pod)), pod.metadata.creation_timestamp.clone()));
                for pod in listed {
                    self.add_or_update(pod).await;
                }
            }
        }
        self.retry_pending_resizes();
    }

    fn all_pods(&self) -> Vec<Arc<Pod>> {
        self.pods.values().map(|pod| pod.requested.clone()).collect()
    }

    fn apply_findings(&self, findings: Vec<Finding>) {
        for Finding { uid, eviction_message, exhaustion } in findings {
            self.update_desired(&uid, |desired| {
                desired.eviction_message = eviction_message.or(desired.eviction_message.take());
                desired.exhaustion = exhaustion.map(|exhaustion| (exhaustion, Timestamp::now())).or(desired.exhaustion);
            });
        }
    }

    fn update_desired(&self, uid: &str, change: impl FnOnce(&mut DesiredPod)) {
        if let Some(pod) = self.pods.get(uid) {
            pod.desired.send_modify(change);
        }
    }

    async fn add_or_update(&mut self, pod: Pod) {
        let (uid, requested) = (uid(&pod).to_owned(), Arc::new(pod));
        if let Some(known) = self.pods.get_mut(&uid) {
            known.requested = requested;
            return self.allocate(&self.pods[&uid]);
        }
        let rejection = self.admit(&requested).await.err();
        let (desired, receiver) =
            watch::channel(DesiredPod { pod: requested.clone(), rejection, ..DesiredPod::default() });
        let worker = self.workers.spawn(worker::run(self.context.clone(), receiver)).id();
        self.pods.insert(uid, ManagedPod { requested, desired, worker });
    }

    async fn admit(&mut self, pod: &Pod) -> Result<(), Refusal> {
        let others = self.other_active_pods(pod);
        if has_terminal_phase(pod)
            || pod.metadata.deletion_timestamp.is_some()
            || admit(pod, &others, &self.node).is_ok()
        {
            return Ok(());
        }
        // A rejection is final, so it must not rest on outdated labels or extended resources.
        self.node = read_node(&self.context).await;
        admit(pod, &others, &self.node)
    }

    /// Returns the Pods that hold resources, except `pod`.
    fn other_active_pods(&self, pod: &Pod) -> Vec<Arc<Pod>> {
        let others = self.pods.values().map(|other| other.desired.borrow()).filter(|other| uid(&other.pod) != uid(pod));
        let active = others
            .filter(|other| !other.removed_from_api && other.rejection.is_none() && !has_terminal_phase(&other.pod));
        active.map(|other| other.pod.clone()).collect()
    }

    /// Passes the latest object to its worker. If a resize does not fit, the Pod keeps its allocated resources.
    fn allocate(&self, ManagedPod { requested, desired, .. }: &ManagedPod) {
        let unresized = with_resources_of(requested, &desired.borrow().pod);
        let is_resize = unresized.spec != requested.spec;
        let pending_resize =
            is_resize.then(|| admit_resize(requested, &self.other_active_pods(requested), &self.node).err()).flatten();
        desired.send_modify(|desired| {
            desired.pod = if pending_resize.is_some() { Arc::new(unresized) } else { requested.clone() };
            desired.pending_resize = pending_resize;
        });
    }

    /// Retries resizes in order of priority, and then of age.
    fn retry_pending_resizes(&self) {
        let mut pending: Vec<_> =
            self.pods.values().filter(|pod| pod.desired.borrow().pending_resize.is_some()).collect();
        pending.sort_by_key(|ManagedPod { requested, .. }| {
            (
                Reverse(requested.spec.as_ref().and_then(|spec| spec.priority)),
                requested.metadata.creation_timestamp.clone(),
            )
        });
        pending.into_iter().for_each(|pod| self.allocate(pod));
    }
}
