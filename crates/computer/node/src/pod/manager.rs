//! Runs a worker for each Pod that is bound to this node.

use super::context::Context;
use super::disk;
use super::worker::{self, Desired};
use crate::watch::{Change, WatchOptions, follow};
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
    let selector = ListOptions::fields(format!("spec.nodeName={}", context.node));
    let watcher = follow::<Pod>(context.client.clone(), selector, WatchOptions::default(), sender);
    let workers = async {
        let mut pods: HashMap<String, watch::Sender<Desired>> = HashMap::new();
        let mut tasks = JoinSet::new();
        let mut uids: HashMap<Id, String> = HashMap::new();
        let mut disk_check_timer = tokio::time::interval(context.options.disk);
        disk_check_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut disk_checks = JoinSet::new();
        loop {
            tokio::select! {
                _ = disk_check_timer.tick(), if disk_checks.is_empty() && !pods.is_empty() => {
                    let all: Vec<_> = pods.values().map(|desired| desired.borrow().pod.clone()).collect();
                    let context = context.clone();
                    disk_checks.spawn_blocking(move || disk::find_evictions(&context, &all));
                }
                Some(evicted) = disk_checks.join_next() => for (uid, message) in evicted.unwrap_or_default() {
                    if let Some(desired) = pods.get(&uid) {
                        desired.send_modify(|desired| desired.evicted = Some(message));
                    }
                },
                change = changes.recv() => match change {
                    None => return,
                    Some(Change::Applied(pod)) => update_or_spawn(&context, &mut pods, &mut tasks, &mut uids, pod),
                    Some(Change::Deleted(pod)) => mark_gone(&pods, pod.metadata.uid.as_deref().unwrap_or_default()),
                    Some(Change::Listed(all)) => {
                        let seen: HashSet<String> = all.iter().filter_map(|pod| pod.metadata.uid.clone()).collect();
                        for uid in pods.keys().filter(|uid| !seen.contains(*uid)) {
                            mark_gone(&pods, uid);
                        }
                        for pod in all {
                            update_or_spawn(&context, &mut pods, &mut tasks, &mut uids, pod);
                        }
                    }
                },
                Some(ended) = tasks.join_next_with_id() => {
                    let id = match ended {
                        Ok((id, ())) => id,
                        Err(error) => {
                            tracing::error!(%error, "a Pod's worker failed");
                            error.id()
                        }
                    };
                    if let Some(uid) = uids.remove(&id) {
                        pods.remove(&uid);
                    }
                }
            }
        }
    };
    tokio::join!(watcher, workers);
}

fn mark_gone(pods: &HashMap<String, watch::Sender<Desired>>, uid: &str) {
    if let Some(desired) = pods.get(uid) {
        desired.send_modify(|desired| desired.gone = true);
    }
}

fn update_or_spawn(
    context: &Arc<Context>,
    pods: &mut HashMap<String, watch::Sender<Desired>>,
    tasks: &mut JoinSet<()>,
    uids: &mut HashMap<Id, String>,
    pod: Pod,
) {
    let Some(uid) = pod.metadata.uid.clone() else { return };
    let pod = Arc::new(pod);
    if let Some(desired) = pods.get(&uid) {
        desired.send_modify(|desired| desired.pod = pod);
        return;
    }
    let (sender, receiver) = watch::channel(Desired { pod, gone: false, evicted: None });
    let task = tasks.spawn(worker::run(context.clone(), receiver));
    uids.insert(task.id(), uid.clone());
    pods.insert(uid, sender);
}
