//! Decides which clusters may hibernate, and reports the result in the `Hibernated` condition of their `Cluster`s.
//!
//! A hibernated cluster has no objects in the informer caches. [`controller_runtime::Hibernation`] evicts and loads
//! them, and checks that the controllers have no pending work. A cluster's objects are stored under the name in
//! `status.logicalCluster`, and its `Cluster` object and NodeClaims (one per machine) in its owner's *workspace*.

use crate::cluster_index::ClusterIndex;
use crate::conditions;
use crate::update::update_object;
use api::suspension::Step;
use api::{Cluster, ClusterPhase, NodeClaim};
use async_trait::async_trait;
use controller_runtime::{
    Action, BoxError, Client, Controller, ControllerOptions, Hibernation, Informers, ObjectKey, Reconciler, Store,
};
use k8s_openapi::api::core::v1::{Node, Pod};
use runtime::{BackoffOptions, TaskPolicy, TaskSet};
use scheduling::pods::is_finished;
use std::sync::Arc;
use std::time::Duration;

/// The type of the condition that a `Cluster` has while it is hibernated.
const CONDITION: &str = "Hibernated";
/// Indexes NodeClaims by their logical cluster.
pub(crate) const CLUSTER_INDEX: &str = "hibernation.cluster";
/// The interval between searches for idle clusters is a quarter of the idle period, within these bounds.
const MIN_SWEEP_INTERVAL: Duration = Duration::from_millis(250);
const MAX_SWEEP_INTERVAL: Duration = Duration::from_secs(30);

/// Whether the `Cluster` has the `Hibernated` condition.
pub fn is_hibernated(cluster: &Cluster) -> bool {
    message_of(cluster).is_some()
}

pub(crate) struct Hibernator {
    client: Client,
    hibernation: Hibernation,
    index: ClusterIndex,
    clusters: Store<Cluster>,
    claims: Store<NodeClaim>,
    nodes: Store<Node>,
    pods: Store<Pod>,
    /// `None` if hibernation is disabled.
    idle_period: Option<Duration>,
}

impl Hibernator {
    pub(crate) fn new(
        client: Client,
        informers: &Informers,
        index: ClusterIndex,
        idle_period: Option<Duration>,
    ) -> Self {
        let claims = informers.of::<NodeClaim>().store().clone();
        claims.add_index(CLUSTER_INDEX, |claim| vec![claim.spec.logical_cluster.clone()]);
        Self {
            client,
            hibernation: informers.hibernation().clone(),
            index,
            clusters: informers.of().store().clone(),
            claims,
            nodes: informers.of().store().clone(),
            pods: informers.of().store().clone(),
            idle_period,
        }
    }

    pub(crate) fn spawn(self, informers: &Informers, options: ControllerOptions, tasks: &mut TaskSet) {
        let (hibernation, is_disabled) = (self.hibernation.clone(), self.idle_period.is_none());
        let controller = Controller::new("hibernation", options).watch(&informers.of::<Cluster>(), move |change| {
            let Some(cluster) = &change.after else { return Vec::new() };
            let desired = desired_message(&hibernation, cluster);
            let needs_reconcile = desired.as_deref() != message_of(cluster) || (is_disabled && desired.is_some());
            if needs_reconcile { vec![change.key.clone()] } else { Vec::new() }
        });
        let (queue, index) = (controller.queue().clone(), self.index.clone());
        self.hibernation.subscribe(move |logical_cluster| _ = index.get(logical_cluster).map(|key| queue.add(key)));
        let (hibernator, shutdown) = (Arc::new(self), tasks.shutdown().clone());
        controller.in_divided_clusters().spawn(tasks, hibernator.clone());
        tasks.spawn("hibernation sweep", TaskPolicy::Restart(BackoffOptions::default()), move || {
            let (hibernator, shutdown) = (hibernator.clone(), shutdown.clone());
            async move { shutdown.unless_triggered(hibernator.sweep_periodically()).await.unwrap_or(Ok(())) }
        });
    }

    /// This also runs while hibernation is disabled, because a sweep frees the state of deleted clusters.
    async fn sweep_periodically(&self) -> Result<(), BoxError> {
        let idle_period = self.idle_period.unwrap_or(4 * MAX_SWEEP_INTERVAL);
        loop {
            tokio::time::sleep((idle_period / 4).clamp(MIN_SWEEP_INTERVAL, MAX_SWEEP_INTERVAL)).await;
            self.hibernation.hibernate_idle(idle_period, &|cluster| self.is_eligible(cluster)).await?;
        }
    }

    /// A logical cluster without a cached `Cluster` is a workspace, or belongs to another process.
    fn is_eligible(&self, logical_cluster: &str) -> bool {
        let Some(key) = self.index.get(logical_cluster).filter(|_| self.idle_period.is_some()) else { return false };
        let Some(cluster) = self.clusters.get(&key) else { return false };
        let claims = self.claims.indexed(CLUSTER_INDEX, &key.cluster, logical_cluster);
        let has_machines = match cluster.suspension_step() {
            Some(Step::Saved) => claims.iter().any(|(_, claim)| !claim.is_suspended()),
            _ => !claims.is_empty() || !self.nodes.in_cluster(logical_cluster).is_empty(),
        };
        let has_unfinished_pods = self.pods.in_cluster(logical_cluster).iter().any(|pod| !is_finished(pod));
        may_hibernate(&cluster, has_machines, has_unfinished_pods)
    }
}

#[async_trait]
impl Reconciler for Hibernator {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let Some(cluster) = self.clusters.get(key).filter(|cluster| cluster.metadata.deletion_timestamp.is_none())
        else {
            return Ok(Action::Done);
        };
        if let (None, Some(logical_cluster)) = (self.idle_period, &cluster.status.logical_cluster) {
            self.hibernation.wake(logical_cluster).await?;
        }
        let desired = desired_message(&self.hibernation, &cluster);
        if desired.as_deref() != message_of(&cluster) {
            let (workspace, uid) = (self.client.cluster(key.cluster.clone()), cluster.metadata.uid.as_deref());
            update_object(&workspace, &key.name, uid, |cluster: &mut Cluster| match &desired {
                Some(message) => conditions::set(&mut cluster.status.conditions, CONDITION, true, "Idle", message),
                None => cluster.status.conditions.retain(|condition| condition.type_ != CONDITION),
            })
            .await?;
        }
        Ok(Action::Done)
    }
}

/// Unfinished Pods are waiting for a node, unless the cluster is in a state in which it gets none.
fn may_hibernate(cluster: &Cluster, has_machines: bool, has_unfinished_pods: bool) -> bool {
    let is_stopped = matches!(cluster.display_phase(), api::STOPPED | api::SUSPENDED | api::OFFLINE);
    let wants_nodes = !is_stopped && !cluster.is_asleep() && (has_unfinished_pods || cluster.sleep_phase().is_some());
    cluster.status.phase == ClusterPhase::Ready
        && cluster.metadata.deletion_timestamp.is_none()
        && !has_machines
        && !wants_nodes
}

/// The message of the cluster's condition, or `None` if it has no such condition.
fn message_of(cluster: &Cluster) -> Option<&str> {
    let condition = cluster.status.conditions.iter().find(|condition| condition.type_ == CONDITION);
    condition.map(|condition| condition.message.as_str())
}

fn desired_message(hibernation: &Hibernation, cluster: &Cluster) -> Option<String> {
    let logical_cluster = cluster.status.logical_cluster.as_deref().filter(|name| hibernation.is_hibernated(name))?;
    Some(match hibernation.wake_time(logical_cluster) {
        Some(time) => format!("controllers resume at the next write, or for a timer at {time:.0}"),
        None => "controllers resume at the next write".to_owned(),
    })
}

/// Maps the key of a `Cluster` to its logical cluster, for [`Controller::reads_clusters`].
pub(crate) fn logical_cluster_of(clusters: &Store<Cluster>) -> impl Fn(&ObjectKey) -> Vec<Arc<str>> + use<> {
    let clusters = clusters.clone();
    move |key| {
        let cluster = clusters.get(key);
        cluster.and_then(|cluster| cluster.status.logical_cluster.as_deref().map(Arc::from)).into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::sleep::{SleepPhase, SleepStatus};

    #[test]
    fn only_a_ready_cluster_that_neither_has_nor_wants_nodes_may_hibernate() {
        let cluster = |running: bool, sleep_phase: Option<SleepPhase>| {
            let mut cluster = Cluster::default();
            (cluster.spec.running, cluster.status.phase) = (Some(running), ClusterPhase::Ready);
            cluster.status.sleep = sleep_phase.map(|phase| SleepStatus {
                phase,
                since: 0,
                fingerprint: String::new(),
                required_pods: std::collections::BTreeMap::new(),
            });
            cluster
        };
        for (cluster, has_machines, has_unfinished_pods, expected) in [
            (cluster(true, None), false, false, true),
            (cluster(true, None), true, false, false),
            (cluster(true, None), false, true, false),
            (cluster(false, None), false, true, true),
            (cluster(false, None), true, false, false),
            (cluster(true, Some(SleepPhase::Asleep)), false, true, true),
            (cluster(true, Some(SleepPhase::Waking)), false, false, false),
            (Cluster::default(), false, false, false),
        ] {
            assert_eq!(may_hibernate(&cluster, has_machines, has_unfinished_pods), expected, "{cluster:?}");
        }
    }
}
