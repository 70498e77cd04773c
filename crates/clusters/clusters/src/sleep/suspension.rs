//! Takes a cluster through the [steps](Step) of a suspension and of the resume that follows it.
//!
//! ```text
//! Preparing --> Saving --> Saved --wake--> Resuming --> (no step)
//!                                              |            ^
//!                                              +--> Discarding
//! ```
//!
//! A wake moves from any of the first three steps to `Resuming`. The step is stored in the Cluster's status before its
//! work begins, and that work is idempotent, so a restarted server continues it.

mod cold_start;
mod resume;

use super::empty_nodes;
use super::last_wake::Wakes;
use super::operations::{Operations, Outcome, State};
use super::request;
use super::suspender::{ClaimedNode, NodeSuspender, SavedNodes};
use crate::hibernation::CLUSTER_INDEX;
use crate::{conditions, shutdown};
use api::sleep::SleepMode;
use api::suspension::{CLAIM_CONDITION, CONDITION, Step};
use api::{Cluster, NodeClaim, NodeClaimPhase};
use controller_runtime::{
    BoxError, Client, ClientError, DeleteOptions, EventRecorder, Informers, ObjectKey, Patch, Store,
};
use futures_util::future::try_join_all;
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use scheduling::meta::name;
use scheduling::taints::SUSPENDED_CONDITION;
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The reason of [`CONDITION`] while a cluster in the mode `suspend` sleeps in the mode `stop`.
const UNSUPPORTED: &str = "Unsupported";

/// One cluster, as a reconcile sees it.
pub(super) struct Target<'a> {
    pub(super) key: &'a ObjectKey,
    pub(super) workspace: &'a Client,
    pub(super) tenant: &'a Client,
}

impl Target<'_> {
    fn logical_cluster(&self) -> &Arc<str> {
        self.tenant.cluster_name()
    }
}

pub(super) struct Suspension {
    /// Without one, all clusters sleep in the mode `stop`.
    suspender: Option<Arc<dyn NodeSuspender>>,
    claims: Store<NodeClaim>,
    nodes: Store<Node>,
    pods: Store<Pod>,
    events: EventRecorder,
    pub(super) operations: Operations,
    pub(super) wakes: Wakes,
}

impl Suspension {
    pub(super) fn new(suspender: Option<Arc<dyn NodeSuspender>>, informers: &Informers, events: EventRecorder) -> Self {
        Self {
            suspender,
            claims: informers.of().store().clone(),
            nodes: informers.of().store().clone(),
            pods: informers.of().store().clone(),
            events,
            operations: Operations::default(),
            wakes: Wakes::default(),
        }
    }

    /// Drops the state of a deleted cluster.
    pub(super) fn forget(&self, key: &ObjectKey) {
        self.operations.clear(key);
        self.wakes.forget(key);
    }

    /// Returns the mode of the current or the next sleep. If that is not the configured one, says so in the status.
    pub(super) async fn choose_mode(&self, target: &Target<'_>, cluster: &mut Cluster) -> SleepMode {
        if cluster.suspension_step().is_some() {
            return SleepMode::Suspend;
        }
        if cluster.spec.sleep.mode != Some(SleepMode::Suspend) {
            remove_condition(cluster);
            return SleepMode::Stop;
        }
        let claims = self.joined_claims(target);
        if cluster.is_asleep() || claims.is_empty() {
            return SleepMode::Stop;
        }
        // Empty nodes are not worth their storage.
        if !self.pods.in_cluster(target.logical_cluster()).iter().any(|pod| empty_nodes::occupies_node(pod)) {
            return SleepMode::Stop;
        }
        for claim in &claims {
            if let Some(obstacle) = self.obstacle(claim).await {
                let node = &claim.spec.node_name;
                let message =
                    format!("the cluster sleeps in the mode stop, because node {node} cannot be suspended: {obstacle}");
                conditions::set(&mut cluster.status.conditions, CONDITION, false, UNSUPPORTED, &message);
                return SleepMode::Stop;
            }
        }
        remove_condition(cluster);
        SleepMode::Suspend
    }

    async fn obstacle(&self, claim: &NodeClaim) -> Option<String> {
        match &self.suspender {
            _ if claim.is_remote() => Some("it is rented".to_owned()),
            Some(suspender) => suspender.obstacle(&ClaimedNode::of(claim).machine).await,
            None => Some("its provider does not support that".to_owned()),
        }
    }

    /// Makes the step follow the sleep phase that has been decided for `cluster`, and continues a suspension. `mode` is
    /// the result of [`Self::choose_mode`].
    pub(super) async fn follow_decision(
        &self,
        target: &Target<'_>,
        cluster: &mut Cluster,
        mode: SleepMode,
    ) -> Result<(), BoxError> {
        let step = cluster.suspension_step();
        if super::is_stopped(cluster) {
            // The lifecycle controller releases the nodes.
            self.forget(target.key);
            if step.is_some() && self.joined_claims(target).is_empty() {
                remove_condition(cluster);
            }
            return Ok(());
        }
        match (step, cluster.is_asleep()) {
            (None, true) if mode == SleepMode::Suspend => {
                self.forget(target.key);
                set_step(cluster, Step::Preparing, "the nodes are about to be saved");
            }
            (Some(Step::Preparing), true) => {
                self.delete_unjoined_claims(target).await?;
                if self.empty_nodes(target).is_empty() {
                    self.prepare(target, cluster).await;
                }
            }
            (Some(Step::Saving), true) => self.save(target, cluster).await?,
            (Some(Step::Saved), true) => self.operations.clear(target.key),
            // The nodes could not be resumed, and the cluster is idle again.
            (Some(Step::Resuming), true) => {
                self.forget(target.key);
                set_step(cluster, Step::Saving, "the nodes are being saved");
            }
            (Some(Step::Discarding), true) => remove_condition(cluster),
            (Some(Step::Preparing | Step::Saving | Step::Saved), false) => {
                self.operations.clear(target.key);
                set_step(cluster, Step::Resuming, "the nodes are being resumed");
            }
            _ => {}
        }
        Ok(())
    }

    /// Drops the state that the stored status of `cluster` has made obsolete.
    pub(super) fn acknowledge(&self, key: &ObjectKey, cluster: &Cluster) {
        self.wakes.acknowledge(key, cluster);
        if matches!(cluster.suspension_step(), None | Some(Step::Saved | Step::Discarding)) {
            self.operations.clear(key);
        }
    }

    /// The nodes that must be released before the others are saved.
    pub(super) fn empty_nodes(&self, target: &Target<'_>) -> BTreeSet<String> {
        let cluster = target.logical_cluster();
        let mut names = empty_nodes::find(&self.nodes.in_cluster(cluster), &self.pods.in_cluster(cluster));
        let claims = self.all_claims(target);
        names.retain(|node| claims.iter().any(|claim| claim.spec.node_name == *node));
        names
    }

    /// Gives each Node its condition, which stops the monitoring of its heartbeats.
    async fn prepare(&self, target: &Target<'_>, cluster: &mut Cluster) {
        let condition = json!({
            "type": SUSPENDED_CONDITION, "status": "True", "reason": "ClusterAsleep",
            "message": "The node is saved on disk until its cluster wakes",
            "lastTransitionTime": Time(jiff::Timestamp::now()),
        });
        let patch = Patch::Strategic(json!({"status": {"conditions": [condition]}}));
        // A Node that has the condition is written too, so that a pending removal of it conflicts.
        for claim in self.joined_claims(target) {
            match target.tenant.patch_status::<Node>("", &claim.spec.node_name, &patch).await {
                Ok(node) => self.nodes.observe(target.logical_cluster(), &node),
                Err(error) if error.is_not_found() => {}
                Err(error) => {
                    tracing::info!(cluster = %target.key, %error, "cannot mark a Node as suspended");
                    return self.fail(
                        target,
                        cluster,
                        "a Node's status cannot be written; check the cluster's webhooks",
                    );
                }
            }
        }
        set_step(cluster, Step::Saving, "the nodes are being saved");
    }

    async fn save(&self, target: &Target<'_>, cluster: &mut Cluster) -> Result<(), BoxError> {
        self.delete_unjoined_claims(target).await?;
        let claims = self.joined_claims(target);
        match self.operations.state(target.key) {
            State::Running { .. } => {}
            State::Finished(Outcome::Saved(Ok(saved))) => {
                self.mark_saved_claims(target).await?;
                cluster.status.nodes = Some(0);
                set_step(cluster, Step::Saved, &describe_saved(claims.len(), saved));
            }
            State::Finished(Outcome::Saved(Err(reason))) => self.fail(target, cluster, &reason),
            State::NotStarted | State::Finished(_) => {
                let (suspender, logical_cluster) = (self.suspender()?, target.logical_cluster().clone());
                let nodes: Vec<_> = claims.iter().map(|claim| ClaimedNode::of(claim)).collect();
                let suspend = async move { Outcome::Saved(suspender.suspend(&logical_cluster, &nodes).await) };
                self.operations.start(target.key, suspend);
            }
        }
        Ok(())
    }

    /// Deletes the claims that are starting or have failed. The scaler skips a sleeping cluster.
    async fn delete_unjoined_claims(&self, target: &Target<'_>) -> Result<(), ClientError> {
        for claim in self.all_claims(target).iter().filter(|claim| !has_joined(claim)) {
            delete_claim(target, claim).await?;
        }
        Ok(())
    }

    /// Records a failure, which wakes the cluster and keeps it awake for a while.
    pub(super) fn fail(&self, target: &Target<'_>, cluster: &mut Cluster, reason: &str) {
        let message = format!("The nodes could not be suspended, because {reason}");
        self.events.warning(&target.key.cluster, cluster, request::SUSPEND_FAILED, &message);
        request::record_failure(cluster, &message);
    }

    /// Gives the claims of the suspended machines their condition.
    async fn mark_saved_claims(&self, target: &Target<'_>) -> Result<(), BoxError> {
        let (suspender, mut claims) = (self.suspender()?, self.joined_claims(target));
        claims.retain(|claim| !claim.is_suspended() && suspender.is_suspended(&ClaimedNode::of(claim).machine));
        try_join_all(claims.iter().map(|claim| self.set_claim_condition(target, claim, true))).await?;
        Ok(())
    }

    async fn set_claim_condition(
        &self,
        target: &Target<'_>,
        claim: &NodeClaim,
        is_suspended: bool,
    ) -> Result<(), ClientError> {
        let mut claim = claim.clone();
        claim.status.conditions.retain(|condition| condition.type_ != CLAIM_CONDITION);
        if is_suspended {
            conditions::set(
                &mut claim.status.conditions,
                CLAIM_CONDITION,
                true,
                "Saved",
                "the machine is saved on disk",
            );
        }
        self.claims.observe(&target.key.cluster, &target.workspace.update_status(&claim).await?);
        Ok(())
    }

    fn suspender(&self) -> Result<Arc<dyn NodeSuspender>, BoxError> {
        Ok(self.suspender.clone().ok_or("the cluster is suspended, but this server cannot resume nodes")?)
    }

    fn all_claims(&self, target: &Target<'_>) -> Vec<Arc<NodeClaim>> {
        let claims = self.claims.indexed(CLUSTER_INDEX, &target.key.cluster, target.logical_cluster());
        let mut claims: Vec<_> = claims.into_iter().map(|(_, claim)| claim).collect();
        claims.sort_by(|left, right| left.spec.node_name.cmp(&right.spec.node_name));
        claims
    }

    fn joined_claims(&self, target: &Target<'_>) -> Vec<Arc<NodeClaim>> {
        self.all_claims(target).into_iter().filter(|claim| has_joined(claim)).collect()
    }

    fn node(&self, target: &Target<'_>, claim: &NodeClaim) -> Option<Arc<Node>> {
        self.nodes.get(&ObjectKey::new(target.logical_cluster().clone(), "", claim.spec.node_name.as_str()))
    }
}

/// Whether the sleep controller must reconcile the cluster for its suspension or for the condition that describes it.
pub(super) fn is_relevant(cluster: &Cluster) -> bool {
    cluster.spec.sleep.mode == Some(SleepMode::Suspend)
        || cluster.status.conditions.iter().any(|condition| condition.type_ == CONDITION)
}

fn has_joined(claim: &NodeClaim) -> bool {
    claim.status.phase == NodeClaimPhase::Joined && claim.metadata.deletion_timestamp.is_none()
}

async fn delete_claim(target: &Target<'_>, claim: &NodeClaim) -> Result<(), ClientError> {
    if claim.metadata.deletion_timestamp.is_some() {
        return Ok(());
    }
    shutdown::ignore_missing(
        target.workspace.delete::<NodeClaim>("", name(&claim.metadata), &DeleteOptions::default()).await,
    )
}

fn set_step(cluster: &mut Cluster, step: Step, message: &str) {
    conditions::set(&mut cluster.status.conditions, CONDITION, step.has_frozen_pods(), step.reason(), message);
}

fn remove_condition(cluster: &mut Cluster) {
    cluster.status.conditions.retain(|condition| condition.type_ != CONDITION);
}

fn describe_saved(node_count: usize, saved: SavedNodes) -> String {
    let [memory_mib, total_mib] = [saved.memory_bytes, saved.total_bytes].map(|bytes| bytes.div_ceil(1 << 20));
    let nodes = if node_count == 1 { "1 node is".to_owned() } else { format!("{node_count} nodes are") };
    format!("{nodes} saved: {memory_mib} MiB of memory, {total_mib} MiB with node disks and images")
}
