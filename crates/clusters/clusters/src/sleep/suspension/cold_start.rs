//! The step `Discarding`: replaces the nodes that cannot be resumed, and tells the user what was lost.

use super::{Suspension, Target, delete_claim, remove_condition, set_step};
use crate::sleep::blockers::qualified_name;
use crate::sleep::decide::Resumption;
use crate::sleep::suspender::DiscardedNode;
use api::Cluster;
use api::suspension::{CONDITION, Step};
use controller_runtime::BoxError;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Namespace, Pod};
use scheduling::meta::controller_of;
use scheduling::pods::{is_finished, node_of};
use std::collections::HashSet;
use std::sync::Arc;

const EVENT_REASON: &str = "SavedStateDiscarded";
const NO_NODES: &str = "its nodes no longer exist, as after a restore or their deletion";
/// A webhook that ran on a discarded node can prevent the deletion of its Pods.
const POD_REMOVAL_TIMEOUT: SignedDuration = SignedDuration::from_secs(30);
const MAX_LISTED_PODS: usize = 5;

impl Suspension {
    /// Deletes the claims of the `discarded` nodes. The list is empty if the cluster has no claims left.
    pub(super) async fn begin_cold_start(
        &self,
        target: &Target<'_>,
        cluster: &mut Cluster,
        discarded: &[DiscardedNode],
    ) -> Result<(), BoxError> {
        let is_discarded = |node: &str| discarded.iter().any(|discarded| discarded.name == node);
        let mut pods = self.pods.in_cluster(target.logical_cluster());
        pods.retain(|pod| !is_finished(pod) && is_discarded(node_of(pod)));
        let reason = discarded.first().map_or(NO_NODES, |node| &node.reason);
        let mut claims = self.joined_claims(target);
        claims.retain(|claim| is_discarded(&claim.spec.node_name));
        // The step is repeated if the status cannot be written, and the Pods may be gone by then.
        if !claims.is_empty() || discarded.is_empty() {
            let message = describe_loss(reason, discarded.len(), &pods);
            tracing::warn!(cluster = %target.key, message);
            self.wakes.record_loss(target.key, &message);
            self.events.warning(&target.key.cluster, cluster, EVENT_REASON, &message);
            // `kubectl events` shows the Events of a cluster-scoped object in this namespace.
            let mut namespace = Namespace::default();
            namespace.metadata.name = Some("default".to_owned());
            self.events.warning(target.logical_cluster(), &namespace, EVENT_REASON, message);
        }
        for claim in claims {
            delete_claim(target, &claim).await?;
        }
        set_step(cluster, Step::Discarding, &format!("the cluster starts cold, because {reason}"));
        Ok(())
    }

    /// Waits until the Pods of the discarded nodes are gone, because they still look ready.
    pub(super) fn continue_cold_start(&self, target: &Target<'_>, cluster: &mut Cluster) -> Resumption {
        let claims = self.joined_claims(target);
        let nodes: HashSet<&str> = claims.iter().map(|claim| claim.spec.node_name.as_str()).collect();
        let is_stale = |pod: &Arc<Pod>| !is_finished(pod) && !node_of(pod).is_empty() && !nodes.contains(node_of(pod));
        let condition = cluster.status.conditions.iter().find(|condition| condition.type_ == CONDITION);
        let began_at = condition.map(|condition| condition.last_transition_time.0).unwrap_or_default();
        let has_time = Timestamp::now().duration_since(began_at) < POD_REMOVAL_TIMEOUT;
        if has_time && self.pods.in_cluster(target.logical_cluster()).iter().any(is_stale) {
            return Resumption::Pending;
        }
        remove_condition(cluster);
        Resumption::Discarded
    }
}

fn describe_loss(reason: &str, node_count: usize, pods: &[Arc<Pod>]) -> String {
    let nodes = if node_count == 0 { "the cluster".to_owned() } else { format!("{node_count} node(s)") };
    let mut message = format!(
        "The saved state of {nodes} was discarded, because {reason}. The Pods lost their memory, container files and \
         emptyDir volumes. Persistent volumes are kept"
    );
    let bare_pods = pods.iter().filter(|pod| controller_of(&pod.metadata).is_none());
    let mut names: Vec<String> = bare_pods.map(|pod| qualified_name(&pod.metadata)).collect();
    if let Some(omitted) = names.len().checked_sub(MAX_LISTED_PODS).filter(|omitted| *omitted > 0) {
        names.splice(MAX_LISTED_PODS.., [format!("and {omitted} more")]);
    }
    if !names.is_empty() {
        message.push_str(&format!(". No controller recreates these Pods: {}", names.join(", ")));
    }
    message
}
