//! The sleep controller: stops the Pods and releases the nodes of a cluster without traffic, and wakes it on demand.
//!
//! No workload spec is edited. The Pods are deleted, and their replacements stay Pending because the node autoscaler
//! skips a cluster whose status says that it is asleep. Waking only changes that status.
//!
//! The `workspace` client accesses the owner's management API, which holds the Cluster and its NodeClaims (one per
//! machine). The `tenant` client accesses the cluster itself, whose name on the server is `logical_cluster`.

mod blockers;
mod decide;
mod snapshot;
#[cfg(test)]
mod tests;
mod traffic;

pub use traffic::{Traffic, TrafficGuard};

use crate::cluster_index::ClusterIndex;
use crate::hibernation::logical_cluster_of;
use crate::observe::observe;
use crate::shutdown::{self, Step};
use crate::{Options, conditions};
use api::sleep::CONDITION;
use api::{Cluster, NodeClaim};
use async_trait::async_trait;
use controller_runtime::{
    Action, ApiResource, BoxError, Client, Controller, ControllerOptions, DeleteOptions, Informers, ListOptions,
    ObjectKey, Reconciler, Store,
};
use decide::{Input, Timers, decide};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod, ReplicationController};
use parking_lot::{Mutex, MutexGuard};
use runtime::TaskSet;
use scheduling::meta::{name, uid};
use scheduling::taints::draining_since;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub(crate) struct SleepReconciler {
    client: Client,
    informers: Arc<Informers>,
    clusters: Store<Cluster>,
    index: ClusterIndex,
    options: Arc<Options>,
    /// Has no entry for a cluster that is asleep or has no workloads.
    timers: Mutex<BTreeMap<ObjectKey, Timers>>,
}

impl SleepReconciler {
    pub(crate) fn new(client: Client, informers: Arc<Informers>, index: ClusterIndex, options: Arc<Options>) -> Self {
        let clusters = informers.of::<Cluster>().store().clone();
        Self { client, informers, clusters, index, options, timers: Mutex::default() }
    }

    pub(crate) fn spawn(self, controller_options: ControllerOptions, tasks: &mut TaskSet) {
        let traffic = self.options.traffic.clone();
        let mut controller = Controller::new("sleep", controller_options)
            .reads_clusters(logical_cluster_of(&self.clusters))
            .watch(&self.informers.of::<Cluster>(), move |change| {
                let cluster = change.object();
                if change.after.is_none() {
                    traffic.forget(cluster.status.logical_cluster.as_deref().unwrap_or_default());
                }
                let uses_sleep = cluster.spec.sleep.after_seconds.is_some() || !cluster.sleep_message().is_empty();
                if uses_sleep { vec![change.key.clone()] } else { Vec::new() }
            })
            .watch(&self.informers.of::<NodeClaim>(), |change| {
                vec![change.key.sibling(&change.object().spec.cluster_name)]
            })
            .require(&self.informers.of::<PersistentVolume>())
            .require(&self.informers.of::<PersistentVolumeClaim>());
        for watch in [
            Self::watch::<Pod>,
            Self::watch::<Node>,
            Self::watch::<Job>,
            Self::watch::<Deployment>,
            Self::watch::<ReplicaSet>,
            Self::watch::<StatefulSet>,
            Self::watch::<DaemonSet>,
            Self::watch::<ReplicationController>,
        ] {
            controller = watch(&self, controller);
        }
        self.options.traffic.attach(traffic::ControllerHandle {
            index: self.index.clone(),
            clusters: self.clusters.clone(),
            queue: controller.queue().clone(),
        });
        controller.spawn(tasks, Arc::new(self));
    }

    /// Enqueues a cluster that has sleep enabled whenever one of its objects of kind `K` changes.
    fn watch<K: ApiResource>(&self, controller: Controller) -> Controller {
        let (index, clusters) = (self.index.clone(), self.clusters.clone());
        controller.watch(&self.informers.of::<K>(), move |change| {
            let may_sleep = |key: &ObjectKey| clusters.get(key).is_some_and(|cluster| sleep_after(&cluster).is_some());
            index.get(&change.key.cluster).filter(may_sleep).into_iter().collect()
        })
    }

    fn timers(&self) -> MutexGuard<'_, BTreeMap<ObjectKey, Timers>> {
        self.timers.lock()
    }

    /// Decides the sleep state, and sets it in the status of `cluster`. Returns when to decide again.
    fn apply_decision(&self, key: &ObjectKey, cluster: &mut Cluster, logical_cluster: &str) -> Option<Duration> {
        let mut timers = self.timers().remove(key).unwrap_or_default();
        let Some(sleep_after) = sleep_after(cluster) else {
            self.options.traffic.forget(logical_cluster);
            cluster.status.sleep = None;
            cluster.status.conditions.retain(|condition| condition.type_ != CONDITION);
            return None;
        };
        let snapshot = snapshot::read(&self.informers, cluster, logical_cluster);
        let input = Input {
            status: cluster.status.sleep.as_ref(),
            snapshot: &snapshot,
            traffic_age: self.options.traffic.idle_time(logical_cluster, sleep_after),
            sleep_after,
            wake_timeout: self.options.wake_timeout,
            now: Timestamp::now(),
        };
        let (was_asleep, decision) = (cluster.is_asleep(), decide(&input, &mut timers));
        cluster.status.sleep = decision.status;
        let is_asleep = cluster.is_asleep();
        conditions::set(&mut cluster.status.conditions, CONDITION, is_asleep, decision.reason, &decision.message);
        if is_asleep {
            // The node autoscaler, which otherwise maintains these fields, skips a sleeping cluster.
            let node_count = self.informers.of::<Node>().store().in_cluster(logical_cluster).len();
            cluster.status.nodes = i32::try_from(node_count).ok();
            cluster.status.conditions.retain(|condition| condition.type_ != "Scaling");
        }
        // The timers are needed until the sleep has been stored, because that write can fail.
        let stays_asleep = was_asleep && is_asleep;
        if !stays_asleep && (!snapshot.workloads.is_empty() || cluster.status.sleep.is_some()) {
            self.timers().insert(key.clone(), timers);
        }
        decision.recheck_after
    }

    /// Takes the next step toward zero nodes.
    async fn shut_down(&self, key: &ObjectKey, workspace: &Client, tenant: &Client) -> Result<Action, BoxError> {
        let view = observe(tenant, workspace, &key.name, &self.options).await?;
        if view.machines.is_empty() {
            return Ok(Action::Done);
        }
        let poll = Action::After(self.options.observe_interval);
        // The caches may not show a new Pod yet. When they do, it wakes the cluster.
        if blockers::find(&[], &view.pods, &view.nodes, &view.storage).is_some() {
            return Ok(poll);
        }
        let now = Timestamp::now().as_second();
        let step = shutdown::next_step(&view, now);
        shutdown::execute(tenant, &step, now).await?;
        match step {
            // A wake that follows immediately must not count these Pods as ready.
            Step::Delete(pods) => {
                for pod in pods {
                    let pod_key = ObjectKey::of(tenant.cluster_name().clone(), &pod.metadata);
                    self.informers.of::<Pod>().store().assume_deleting(&pod_key, uid(&pod.metadata));
                }
            }
            Step::Done => {
                for machine in &view.machines {
                    let options = DeleteOptions::default();
                    shutdown::ignore_missing(workspace.delete::<NodeClaim>("", &machine.claim.name, &options).await)?;
                }
            }
            Step::Cordon(_) | Step::Wait => {}
        }
        Ok(poll)
    }
}

#[async_trait]
impl Reconciler for SleepReconciler {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let Some(cached) = self.clusters.get(key).filter(|cluster| cluster.metadata.deletion_timestamp.is_none())
        else {
            self.timers().remove(key);
            return Ok(Action::Done);
        };
        let Some(logical_cluster) = cached.status.logical_cluster.as_deref() else { return Ok(Action::Done) };
        let (tenant, workspace) = (self.client.cluster(logical_cluster), self.client.cluster(key.cluster.clone()));
        let mut desired = Cluster::clone(&cached);
        let recheck_after = self.apply_decision(key, &mut desired, logical_cluster);
        if cached.is_asleep()
            && !desired.is_asleep()
            && cached.is_running()
            && let Err(error) = uncordon_nodes(&workspace, &tenant).await
        {
            tracing::info!(cluster = %key, %error, "cannot reuse the remaining nodes of a waking cluster");
        }
        if desired.status != cached.status {
            self.clusters.observe(&key.cluster, &workspace.update_status(&desired).await?);
            if desired.sleep_phase() != cached.sleep_phase() {
                tracing::info!(cluster = %key, phase = desired.display_phase(), "the sleep phase changed");
            }
        }
        // Stop the Pods only if the status already said Asleep when this reconcile began. A request may have arrived
        // just before that status was written. By now it has been recorded, and has cancelled the sleep.
        if cached.is_asleep() && desired.is_asleep() {
            return self.shut_down(key, &workspace, &tenant).await;
        }
        Ok(recheck_after.map_or(Action::Done, Action::After))
    }
}

/// The idle time after which the cluster sleeps. `None` if sleep is disabled, or the cluster is stopped or suspended.
fn sleep_after(cluster: &Cluster) -> Option<Duration> {
    let seconds = cluster.spec.sleep.after_seconds?;
    let is_stopped = matches!(cluster.display_phase(), api::STOPPED | api::SUSPENDED);
    (!is_stopped).then(|| Duration::from_secs(seconds.unsigned_abs().into()))
}

/// Returns to service the nodes that an interrupted shutdown has cordoned but not yet released.
async fn uncordon_nodes(workspace: &Client, tenant: &Client) -> Result<(), BoxError> {
    for node in tenant.list::<Node>("", &ListOptions::default()).await? {
        // A NodeClaim has the name of its Node.
        let node_name = name(&node.metadata);
        if draining_since(&node).is_some()
            && let Some(claim) = workspace.get::<NodeClaim>("", node_name).await?
            && claim.metadata.deletion_timestamp.is_none()
        {
            shutdown::set_cordon(tenant, node_name, None).await?;
        }
    }
    Ok(())
}
