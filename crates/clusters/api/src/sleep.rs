//! The sleep settings and status of a `Cluster`.
//!
//! A cluster *sleeps* when it has had no traffic for a while: its Pods are stopped and its nodes are released, but its
//! API stays available.

use crate::Cluster;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The `Cluster` annotation that wakes the cluster whenever its value changes.
pub const WAKE_ANNOTATION: &str = "socialweb.computer/wake";
/// The type of the `Cluster` condition that explains why the cluster is asleep or awake.
pub const CONDITION: &str = "Asleep";

/// The sleep settings of a cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct SleepSpec {
    /// Seconds without traffic, running Jobs or open streams after which the Pods are stopped and the nodes are
    /// released. By default, the cluster never sleeps.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after_seconds: Option<i32>,
}

impl SleepSpec {
    pub(crate) fn is_unset(&self) -> bool {
        *self == Self::default()
    }
}

/// The state of a cluster that is not fully awake.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq, Eq)]
pub enum SleepPhase {
    /// The Pods are stopping or have stopped, and no node is started.
    #[default]
    Asleep,
    /// Nodes and Pods are starting. Incoming requests wait.
    Waking,
    /// A workload cannot start, or has not become ready in time. Incoming requests no longer wait.
    WakeFailed,
}

/// The progress of a sleep and of the wake that follows it.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct SleepStatus {
    /// Phase.
    pub phase: SleepPhase,
    /// Unix time at which the sleep or the wake began.
    pub since: i64,
    /// A checksum of the workloads' generations and the wake annotation at that time. A change wakes the cluster.
    pub fingerprint: String,
    /// The number of ready Pods that each workload needs before the wake is complete.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub required_pods: BTreeMap<String, i32>,
}

impl Cluster {
    /// The sleep phase, or `None` if the cluster is awake.
    #[must_use]
    pub fn sleep_phase(&self) -> Option<SleepPhase> {
        self.status.sleep.as_ref().map(|sleep| sleep.phase)
    }

    /// Whether the cluster is asleep and has not begun to wake.
    #[must_use]
    pub fn is_asleep(&self) -> bool {
        self.sleep_phase() == Some(SleepPhase::Asleep)
    }

    /// The message of the [`CONDITION`] condition, or an empty string.
    #[must_use]
    pub fn sleep_message(&self) -> &str {
        let condition = self.status.conditions.iter().find(|condition| condition.type_ == CONDITION);
        condition.map_or("", |condition| &condition.message)
    }
}

/// Returns a JSON merge patch that wakes a `Cluster`, or restarts its idle timer if it is awake.
#[must_use]
pub fn wake_patch() -> Value {
    json!({"metadata": {"annotations": {WAKE_ANNOTATION: jiff::Timestamp::now().to_string()}}})
}
