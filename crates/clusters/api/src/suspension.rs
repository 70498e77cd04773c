//! The conditions that describe the suspension of a cluster's nodes, which is one mode of [sleep](crate::sleep).

use crate::{Cluster, NodeClaim};
use serde_json::Value;

/// The type of the `Cluster` condition whose reason is a [`Step`], or else explains why the nodes cannot be suspended.
pub const CONDITION: &str = "NodesSuspended";
/// The type of the `Cluster` condition that describes the last wake.
pub const LAST_WAKE_CONDITION: &str = "LastWake";
/// The reason of [`LAST_WAKE_CONDITION`] if saved nodes were discarded.
pub const COLD_START: &str = "ColdStart";
/// The type of the condition that a `NodeClaim` has while its machine is saved on disk.
pub const CLAIM_CONDITION: &str = "Suspended";

/// The progress of a suspension and of the resume that follows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The Nodes get their condition. The Pods still run, so that webhooks can review these writes.
    Preparing,
    /// The Pods are being frozen, and the machines saved.
    Saving,
    /// The machines have no processes.
    Saved,
    /// The machines are being started from their saved state, or thawed.
    Resuming,
    /// Machines could not be resumed, and their Pods are being deleted.
    Discarding,
}

impl Step {
    const ALL: [Self; 5] = [Self::Preparing, Self::Saving, Self::Saved, Self::Resuming, Self::Discarding];

    /// The reason of [`CONDITION`].
    pub fn reason(self) -> &'static str {
        match self {
            Self::Preparing => "Preparing",
            Self::Saving => "Saving",
            Self::Saved => "Saved",
            Self::Resuming => "Resuming",
            Self::Discarding => "Discarding",
        }
    }

    /// Parses a reason of [`CONDITION`].
    pub fn from_reason(reason: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|step| step.reason() == reason)
    }

    /// Whether the Pods may be frozen. This is the status of [`CONDITION`].
    pub fn has_frozen_pods(self) -> bool {
        matches!(self, Self::Saving | Self::Saved | Self::Resuming)
    }
}

impl Cluster {
    /// The step of the current suspension, if there is one.
    pub fn suspension_step(&self) -> Option<Step> {
        Step::from_reason(&self.status.conditions.iter().find(|condition| condition.type_ == CONDITION)?.reason)
    }

    /// Whether the cluster has Pods that cannot respond before its nodes are resumed.
    pub fn has_frozen_pods(&self) -> bool {
        self.suspension_step().is_some_and(Step::has_frozen_pods)
    }
}

impl NodeClaim {
    /// Whether the machine is saved on disk. It then counts toward no limit on nodes, and uses no node time.
    pub fn is_suspended(&self) -> bool {
        self.status.conditions.iter().any(|condition| condition.type_ == CLAIM_CONDITION)
    }
}

/// [`NodeClaim::is_suspended`] for a claim in JSON form.
pub fn is_suspended_claim(claim: &Value) -> bool {
    claim["status"]["conditions"].as_array().into_iter().flatten().any(|condition| condition["type"] == CLAIM_CONDITION)
}
