//! Converts NodeClaims, the API objects that each request one machine, and the reports of nodes into the node
//! autoscaler's input.
//!
//! `ClaimState::Coming` means that the machine is starting. A failed claim is `Declined` if the provider refused it or
//! its node never joined, and the autoscaler then backs off. It is `Failed` if a working machine was lost, which is
//! replaced without a delay.

use crate::claim_summary::{Claim, ClaimState};
use crate::machine_type::MachineType;
use api::{NodeClaim, NodeClaimPhase};
use compute_api::NodeExpiry;
use k8s_openapi::api::core::v1::Pod;
use node_api::Architecture;
use node_api::exhaustion::{CONDITION_TYPE, Exhaustion};
use node_api::size::NodeSize;
use scheduling::meta::name;

/// The type of a claim's machine. The server's default and maximum apply to the disk size.
pub(crate) fn machine_type(claim: &NodeClaim, options: &crate::Options) -> MachineType {
    let spec = &claim.spec;
    let size = NodeSize {
        cpus: spec.cpus.unsigned_abs(),
        memory_mib: spec.memory_mi_b.unsigned_abs(),
        disk_mib: spec
            .disk_mi_b
            .map_or(options.node_disk_mib, i32::unsigned_abs)
            .min(options.scaling.max_node_disk_mib),
    };
    MachineType { size, architecture: Architecture::from_labels(claim.metadata.labels.as_ref()) }
}

/// Reduces a NodeClaim to the fields that scaling decisions use.
pub(crate) fn summarize_claim(claim: &NodeClaim) -> Claim {
    let state = match claim.status.phase {
        _ if claim.metadata.deletion_timestamp.is_some() => ClaimState::Releasing,
        NodeClaimPhase::Pending | NodeClaimPhase::Provisioning => ClaimState::Coming,
        NodeClaimPhase::Joined => ClaimState::Joined,
        NodeClaimPhase::Failed if claim.status.declined || !has_joined(claim) => ClaimState::Declined,
        NodeClaimPhase::Failed => ClaimState::Failed,
        NodeClaimPhase::Releasing => ClaimState::Releasing,
    };
    Claim {
        name: name(&claim.metadata).to_owned(),
        node: claim.spec.node_name.clone(),
        // The third octet of `10.244.N.0/24`.
        pod_range: claim.spec.pod_cidr.split('.').nth(2).and_then(|byte| byte.parse().ok()),
        state,
        message: claim.status.message.clone().unwrap_or_default(),
        // A `nodeExpiry` of zero means that the machine does not expire.
        expiry: claim
            .status
            .node_expiry
            .map(|expires_at| if expires_at == 0 { NodeExpiry::Unlimited } else { NodeExpiry::At(expires_at) }),
    }
}

/// The node's report that the Pod has exhausted it, and the Unix time of the latest occurrence.
pub(crate) fn exhaustion_of(pod: &Pod) -> Option<(Exhaustion, i64)> {
    let condition = conditions::find_with_status(pod.status.as_ref()?.conditions.as_deref()?, CONDITION_TYPE, "True")?;
    let exhaustion = Exhaustion::parse(condition.reason.as_deref()?, condition.message.as_deref()?)?;
    Some((exhaustion, condition.last_probe_time.as_ref()?.0.as_second()))
}

fn has_joined(claim: &NodeClaim) -> bool {
    claim.status.conditions.iter().any(|condition| condition.type_ == "Joined" && condition.status == "True")
}
