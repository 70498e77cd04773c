//! Detects nodes that have stopped sending heartbeats.

use k8s_openapi::api::core::v1::{Node, NodeCondition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use std::time::Duration;

/// The conditions that the node itself reports.
const NODE_REPORTED_CONDITIONS: [&str; 4] = ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"];

/// The result of a node health check.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Health {
    /// The conditions to write. Empty if they are up to date.
    pub conditions: Vec<NodeCondition>,
    /// The time left in the grace period, or `None` if it has expired.
    pub look_again: Option<Duration>,
}

/// Sets a node's conditions to Unknown if `last_heartbeat` is older than `grace`, or than `startup_grace` for a node
/// that has never posted its status.
pub(crate) fn health(
    node: &Node,
    last_heartbeat: jiff::Timestamp,
    now: jiff::Timestamp,
    grace: Duration,
    startup_grace: Duration,
) -> Health {
    let existing = node.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    let find = |type_: &str| existing.iter().find(|condition| condition.type_ == type_);
    let grace = if find("Ready").is_some() { grace } else { startup_grace };
    let elapsed = Duration::try_from(now.duration_since(last_heartbeat)).unwrap_or_default();
    if elapsed < grace {
        return Health { conditions: Vec::new(), look_again: Some(grace - elapsed) };
    }
    let to_unknown_condition = |type_: &&str| {
        let (reason, message, heartbeat) = match find(type_) {
            Some(condition) if condition.status == "Unknown" => return None,
            Some(condition) => {
                ("NodeStatusUnknown", "Kubelet stopped posting node status.", condition.last_heartbeat_time.clone())
            }
            None => (
                "NodeStatusNeverUpdated",
                "Kubelet never posted node status.",
                node.metadata.creation_timestamp.clone(),
            ),
        };
        Some(NodeCondition {
            type_: (*type_).to_owned(),
            status: "Unknown".to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message.to_owned()),
            last_heartbeat_time: heartbeat,
            last_transition_time: Some(Time(now)),
        })
    };
    Health { conditions: NODE_REPORTED_CONDITIONS.iter().filter_map(to_unknown_condition).collect(), look_again: None }
}
