//! Runs a worker for each Pod that is bound to this node.

use super::context::Context;
use super::disk;
use super::worker::{self, DesiredPod};
use crate::watch::{Change, WatchOptions, list_and_watch};
use controller_runtime::ListOptions;
use k8s_openapi::api::core::v1::Pod;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use tokio::sync::{mpsc, watch};
use tokio::task::{Id, JoinSet};
use tokio::time::MissedTickBehavior;

/// Watches the node's Pods, forwards changes to their workers and checks disk usage. Runs until cancelled.
pub(crate) async fn run(context: Arc<Context>) {
    let (sender, mut changes) = mpsc::channel(64);
    let selector = ListOptions::fields(format!("spec.nodeName={}", context.node_name));
    let watcher = list_and_watch::<Pod>(context.client.clone(), selector, WatchOptions::default(), sender);
    let dispatch = async {
        let mut desired_by_uid: HashMap<String, watch::Sender<DesiredPod>> = HashMap::new();
        let mut worker_tasks = JoinSet::new();
        let mut uid_by_task: HashMap<Id, String> = HashMap::new();
        let mut disk_check_timer = tokio::time::interval(context.options.disk_check_interval);
        disk_check_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut disk_checks = JoinSet::new();
        loop {
            tokio::select! {
                _ = disk_check_timer.tick(), if disk_checks.is_empty() && !desired_by_uid.is_empty() => {
                    let current_pods: Vec<_> = desired_by_uid.values().map(|desired| desired.borrow().pod.clone()).collect();
                    let context = context.clone();
                    disk_checks.spawn_blocking(move || disk::find_evictions(&context, &current_pods));
                }
                Some(evictions) = disk_checks.join_next() => for (uid, message) in evictions.unwrap_or_default() {
                    if let Some(desired) = desired_by_uid.get(&uid) {
                        desired.send_modify(|desired| desired.eviction_message = Some(message));
                    }
                },
                change = changes.recv() => match change {
                    None => return,
                    Some(Change::Applied(pod)) => update_or_spawn(&context, &mut desired_by_uid, &mut worker_tasks, &mut uid_by_task, pod),
                    Some(Change::Deleted(pod)) => mark_removed_from_api(&desired_by_uid, pod.metadata.uid.as_deref().unwrap_or_default()),
                    Some(Change::Listed(listed)) => {
                        let listed_uids: HashSet<String> = listed.iter().filter_map(|pod| pod.metadata.uid.clone()).collect();
                        for uid in desired_by_uid.keys().filter(|uid| !listed_uids.contains(*uid)) {
                            mark_removed_from_api(&desired_by_uid, uid);
                        }
                        for pod in listed {
                            update_or_spawn(&context, &mut desired_by_uid, &mut worker_tasks, &mut uid_by_task, pod);
                        }
                    }
                },
                Some(joined) = worker_tasks.join_next_with_id() => {
                    let id = match joined {
                        Ok((id, ())) => id,
                        Err(error) => {
                            tracing::error!(%error, "a Pod's worker failed");
                            error.id()
                        }
                    };
                    if let Some(uid) = uid_by_task.remove(&id) {
                        desired_by_uid.remove(&uid);
                    }
                }
            }
        }
    };
    tokio::join!(watcher, dispatch);
}

fn mark_removed_from_api(desired_by_uid: &HashMap<String, watch::Sender<DesiredPod>>, uid: &str) {
    if let Some(desired) = desired_by_uid.get(uid) {
        desired.send_modify(|desired| desired.removed_from_api = true);
    }
}

fn update_or_spawn(
    context: &Arc<Context>,
    desired_by_uid: &mut HashMap<String, watch::Sender<DesiredPod>>,
    worker_tasks: &mut JoinSet<()>,
    uid_by_task: &mut HashMap<Id, String>,
    pod: Pod,
) {
    let Some(uid) = pod.metadata.uid.clone() else { return };
    let pod = Arc::new(pod);
    if let Some(desired) = desired_by_uid.get(&uid) {
        desired.send_modify(|desired| desired.pod = pod);
        return;
    }
    let (sender, receiver) = watch::channel(DesiredPod { pod, removed_from_api: false, eviction_message: None });
    let task = worker_tasks.spawn(worker::run(context.clone(), receiver));
    uid_by_task.insert(task.id(), uid.clone());
    desired_by_uid.insert(uid, sender);
}
