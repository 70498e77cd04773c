//! Reports a scaling decision in the Cluster's status, and in Events like those of the cluster autoscaler.

use super::decide::{Decision, Status, Step};
use crate::change::change;
use crate::conditions;
use crate::observe::View;
use crate::scale::roll_up;
use crate::settings::Settings;
use api::Cluster;
use compute_api::NodeExpiry;
use controller_runtime::{BoxError, Client, EventRecorder};
use scheduling::meta::{name, namespace, uid};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Pods that get an Event from one decision, for each of the two reasons.
const MAX_REPORTED_PODS: usize = 256;

/// The obstacle last reported for each pending Pod, by uid. `None` if a node is starting for the Pod.
pub(super) type Reported = BTreeMap<String, Option<String>>;

pub(super) struct Report<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) view: &'a View,
    pub(super) decision: &'a Decision,
    pub(super) settings: &'a Settings,
}

impl Report<'_> {
    /// Records the Events that are not in `before`.
    pub(super) fn record_events(
        &self,
        events: &EventRecorder,
        workspace: &Arc<str>,
        tenant: &Arc<str>,
        before: Reported,
    ) -> Reported {
        let Decision { steps, status, scale_out, .. } = self.decision;
        if matches!(steps.first(), Some(Step::Abandon(_))) {
            events.warning(workspace, self.cluster, status.reason, &status.message);
            return before;
        }
        let mut after = Reported::new();
        let mut is_new = |uid: &str, obstacle: Option<String>| {
            let changed = before.get(uid) != Some(&obstacle);
            after.insert(uid.to_owned(), obstacle);
            changed
        };
        let (cluster, active, max) =
            (name(&self.cluster.metadata), self.view.active().count(), self.settings.max_nodes);
        let (from, to) = (active - self.view.starting().count(), active + scale_out.launch.len());
        for pod in scale_out.waiting.iter().take(MAX_REPORTED_PODS) {
            if is_new(uid(&pod.metadata), None) {
                let message = format!("pod triggered scale-up: [{{{cluster} {from}->{to} (max: {max})}}]");
                events.normal(tenant, &**pod, "TriggeredScaleUp", message);
            }
        }
        // The Cluster gets one Event per obstacle, however many Pods it blocks.
        let mut on_cluster: BTreeSet<String> = before.values().flatten().cloned().collect();
        for (pod, obstacle) in scale_out.blocked.iter().take(MAX_REPORTED_PODS) {
            if is_new(uid(&pod.metadata), Some(obstacle.to_string())) {
                events.warning(tenant, &**pod, "NotTriggerScaleUp", format!("pod didn't trigger scale-up: {obstacle}"));
            }
            if on_cluster.insert(obstacle.to_string()) {
                let message =
                    format!("Pod {}/{} is pending: {obstacle}", namespace(&pod.metadata), name(&pod.metadata));
                events.warning(workspace, self.cluster, "NotTriggerScaleUp", message);
            }
        }
        after
    }

    /// Writes the scaler's part of the Cluster's status, if it has changed.
    pub(super) async fn write_status(&self, workspace: &Client) -> Result<(), BoxError> {
        let Status { scaling, reason, message } = &self.decision.status;
        let expiry = roll_up(self.view.machines.iter().map(|machine| &machine.claim)).map(|expiry| match expiry {
            NodeExpiry::Unlimited => 0,
            NodeExpiry::At(at) => at,
        });
        let metadata = &self.cluster.metadata;
        change(workspace, name(metadata), metadata.uid.as_deref(), |cluster: &mut Cluster| {
            cluster.status.nodes = Some(i32::try_from(self.view.nodes.len()).unwrap_or(i32::MAX));
            cluster.status.node_expiry = expiry;
            conditions::set(&mut cluster.status.conditions, "Scaling", *scaling, reason, message);
        })
        .await
    }
}
