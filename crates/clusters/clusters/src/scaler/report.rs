//! Reports a scaling decision in the Cluster's status, and in Events like those of the cluster autoscaler.
//!
//! A pending Pod is *waiting* if a node is starting for it, and *blocked* if none can be started. The reason for that
//! is its *obstacle*. Events about Pods go to the scaled cluster (`tenant`). Events about the Cluster object go to the
//! owner's management API (`workspace`), where that object is stored.

use super::decide::{Decision, Status, Step};
use crate::conditions;
use crate::observe::View;
use crate::settings::Settings;
use crate::teardown::earliest_expiry;
use api::Cluster;
use compute_api::NodeExpiry;
use controller_runtime::{BoxError, Client, EventRecorder, Store};
use k8s_openapi::api::core::v1::Pod;
use scheduling::meta::{name, namespace, uid};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Maximum number of waiting Pods, and separately of blocked Pods, for which one decision records Events.
const MAX_REPORTED_PODS: usize = 256;

/// The obstacle last reported for each pending Pod, by uid. `None` if a node is starting for the Pod. The
/// notices about Pods that have exhausted their nodes are stored under `<uid>/exhausted`.
pub(super) type ReportedObstacles = BTreeMap<String, Option<String>>;

pub(super) struct Report<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) view: &'a View,
    pub(super) decision: &'a Decision,
    pub(super) settings: &'a Settings,
}

fn notice_key(pod: &Pod) -> String {
    format!("{}/exhausted", uid(&pod.metadata))
}

impl Report<'_> {
    /// Whether the decision would record no Event and leave the Cluster's status as it is.
    pub(super) fn is_unchanged(&self, previous: &ReportedObstacles) -> bool {
        self.obstacles() == *previous && self.with_status(self.cluster).is_none()
    }

    fn obstacles(&self) -> ReportedObstacles {
        let Decision { scale_out, exhaustion, .. } = self.decision;
        let mut obstacles = ReportedObstacles::new();
        for pod in scale_out.waiting_pods.iter().take(MAX_REPORTED_PODS) {
            obstacles.insert(uid(&pod.metadata).to_owned(), None);
        }
        for (pod, obstacle) in scale_out.blocked.iter().take(MAX_REPORTED_PODS) {
            obstacles.insert(uid(&pod.metadata).to_owned(), Some(obstacle.to_string()));
        }
        for notice in &exhaustion.notices {
            obstacles.insert(notice_key(&notice.pod), Some(notice.message.clone()));
        }
        obstacles
    }

    /// Records Events for the Pods whose state differs from `previous`, and returns the new states.
    pub(super) fn record_events(
        &self,
        events: &EventRecorder,
        workspace: &Arc<str>,
        tenant: &Arc<str>,
        previous: ReportedObstacles,
    ) -> ReportedObstacles {
        let Decision { steps, status, scale_out, exhaustion, .. } = self.decision;
        // A decision that removes failed machines has not looked at the pending Pods, so their states stay as they are.
        if matches!(steps.first(), Some(Step::Abandon(_))) {
            events.warning(workspace, self.cluster, status.reason, &status.message);
            return previous;
        }
        let current = self.obstacles();
        let is_new = |key: &str| previous.get(key) != current.get(key);
        let (cluster, active_count, max_nodes) =
            (name(&self.cluster.metadata), self.view.active_machines().count(), self.settings.max_nodes);
        let (current_nodes, target_nodes) =
            (active_count - self.view.starting_machines().count(), active_count + scale_out.types_to_launch.len());
        for pod in scale_out.waiting_pods.iter().take(MAX_REPORTED_PODS) {
            if is_new(uid(&pod.metadata)) {
                let message = format!(
                    "pod triggered scale-up: [{{{cluster} {current_nodes}->{target_nodes} (max: {max_nodes})}}]"
                );
                events.normal(tenant, &**pod, "TriggeredScaleUp", message);
            }
        }
        // The Cluster gets one Event per obstacle, however many Pods it blocks.
        let mut reported_on_cluster: BTreeSet<String> = previous.values().flatten().cloned().collect();
        for (pod, obstacle) in scale_out.blocked.iter().take(MAX_REPORTED_PODS) {
            if is_new(uid(&pod.metadata)) {
                events.warning(tenant, &**pod, "NotTriggerScaleUp", format!("pod didn't trigger scale-up: {obstacle}"));
            }
            if reported_on_cluster.insert(obstacle.to_string()) {
                let message =
                    format!("Pod {}/{} is pending: {obstacle}", namespace(&pod.metadata), name(&pod.metadata));
                events.warning(workspace, self.cluster, "NotTriggerScaleUp", message);
            }
        }
        for notice in &exhaustion.notices {
            if is_new(&notice_key(&notice.pod)) {
                let reason = if notice.is_blocked { "NodeTooSmall" } else { "NodeExhausted" };
                events.warning(tenant, &*notice.pod, reason, &notice.message);
                if notice.is_blocked && reported_on_cluster.insert(notice.message.clone()) {
                    events.warning(workspace, self.cluster, reason, notice.message_with_pod());
                }
            }
        }
        current
    }

    /// Writes the scaler's part of the Cluster's status, if it has changed, and caches the stored Cluster.
    pub(super) async fn write_status(&self, workspace: &Client, cache: &Store<Cluster>) -> Result<(), BoxError> {
        let metadata = &self.cluster.metadata;
        let stored = workspace.get::<Cluster>("", name(metadata)).await?;
        let Some(mut stored) = stored.filter(|stored| stored.metadata.uid == metadata.uid) else { return Ok(()) };
        if let Some(updated) = self.with_status(&stored) {
            stored = workspace.update_status(&updated).await?;
        }
        cache.observe(workspace.cluster_name(), &stored);
        Ok(())
    }

    /// Returns a copy with the decision's status, or `None` if the Cluster has that status.
    fn with_status(&self, cluster: &Cluster) -> Option<Cluster> {
        let mut updated = cluster.clone();
        self.set_status(&mut updated);
        (updated != *cluster).then_some(updated)
    }

    fn set_status(&self, cluster: &mut Cluster) {
        let Status { is_scaling, reason, message } = &self.decision.status;
        // The earliest time at which the VM provider takes a machine back. Zero means never.
        let expiry =
            earliest_expiry(self.view.machines.iter().map(|machine| &machine.claim)).map(|expiry| match expiry {
                NodeExpiry::Unlimited => 0,
                NodeExpiry::At(at) => at,
            });
        cluster.status.nodes = Some(i32::try_from(self.view.nodes.len()).unwrap_or(i32::MAX));
        cluster.status.node_expiry = expiry;
        conditions::set(&mut cluster.status.conditions, "Scaling", *is_scaling, reason, message);
    }
}
