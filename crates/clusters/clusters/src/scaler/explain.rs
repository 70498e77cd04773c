//! Explains why no node is started for a pending Pod, and what the user can change.

use crate::machine_type::MachineType;
use apimachinery::quantity::{Format, Quantity};
use k8s_openapi::api::core::v1::{Node, Pod};
use node_api::architecture::ARCHITECTURE_LABEL;
use node_api::exhaustion::Resource;
use scheduling::meta::{labels, name};
use scheduling::volumes::is_accessible_from;
use scheduling::{Resources, Storage};
use std::collections::BTreeSet;

#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("{0}")]
    TooLarge(String),
    #[error("{0}")]
    Constraints(String),
    #[error("the cluster has its maximum of {limit} node(s); raise it (CLI: `cluster update --max-nodes`)")]
    MaxNodes { limit: usize, machine_type: MachineType },
    #[error(
        "the account has its maximum of {limit} node(s) across all clusters; stop another cluster, or ask the operator to \
         raise the limit"
    )]
    AccountNodes { limit: u64, machine_type: MachineType },
    #[error("a node failed to start and will be retried: {message}")]
    BackingOff { message: String, machine_type: MachineType },
}

impl Obstacle {
    /// The reason of the Cluster's `Scaling` condition.
    pub(super) fn reason(&self) -> &'static str {
        match self {
            Self::TooLarge(_) => "PodTooLarge",
            Self::Constraints(_) => "Unschedulable",
            Self::MaxNodes { .. } => "MaxNodesReached",
            Self::AccountNodes { .. } => "AccountLimitReached",
            Self::BackingOff { .. } => "BackingOff",
        }
    }
}

/// Explains which requests no node size can satisfy. `free` holds the resources that the largest size has left after
/// its DaemonSet Pods.
pub(super) fn too_large(requested: &Resources, free: &Resources) -> Obstacle {
    let insufficient = requested.0.iter().filter(|(resource, amount)| **amount > free.get(resource));
    let reasons = insufficient.map(|(resource, amount)| {
        let flag = match resource.as_str() {
            "cpu" => "cpus",
            "memory" => "memory",
            "ephemeral-storage" => "disk",
            _ => return format!("it requests {resource}, which new nodes do not have"),
        };
        let [amount, free] = [*amount, free.get(resource)].map(|amount| match resource.as_str() {
            "cpu" => Quantity::from_milli(amount, Format::DecimalSi),
            _ => Quantity::from_units(amount, Format::BinarySi),
        });
        format!(
            "it requests {resource} {amount}, but the largest node has {free} left after the system and DaemonSets \
             (CLI: see `cluster update --{flag}` and `serve --max-node-{flag}`)"
        )
    });
    Obstacle::TooLarge(reasons.collect::<Vec<_>>().join("; "))
}

/// Explains how to get nodes with more of a resource than the largest size has.
pub(super) fn no_larger_size(resource: Resource) -> String {
    let flag = if resource == Resource::Memory { "memory" } else { "disk" };
    format!(
        "the node is too small, and no larger size is allowed: raise the cluster's node size (CLI: `cluster update \
         --{flag}`), or ask the operator to raise the maximum (CLI: `serve --max-node-{flag}`)"
    )
}

/// Explains why a new `node` would not run the Pod: the scheduler's `reasons`, plus the labels and volumes that cause
/// them.
pub(super) fn constraints(
    pod: &Pod,
    reasons: &[String],
    node: &Node,
    storage: &Storage,
    has_claim_conflict: bool,
) -> Obstacle {
    let mut parts = vec![format!("a new node would not run it: {}", reasons.join(", "))];
    parts.extend(missing_labels(pod, node).into_iter().map(|label| format!("new nodes do not have the label {label}")));
    if missing_labels(pod, node).iter().any(|label| label.contains(ARCHITECTURE_LABEL)) {
        let fix = "the architectures are amd64 and arm64; nodes of another architecture must be rented \
                   (CLI: `cluster update --node-provider`), through a gateway that has their agent";
        parts.push(fix.to_owned());
    }
    parts.extend(storage.volumes_of(pod).filter(|volume| !is_accessible_from(volume, node)).map(|volume| {
        format!(
            "PersistentVolume {} is tied to particular nodes, and a node's data is deleted with the node; \
             use the default StorageClass instead",
            name(&volume.metadata)
        )
    }));
    if has_claim_conflict {
        let fix = "Pods that share a claim must fit on one node: give a Deployment `strategy: {type: Recreate}`, or use \
                   larger nodes";
        parts.push(fix.to_owned());
    }
    Obstacle::Constraints(parts.join("; "))
}

fn missing_labels(pod: &Pod, node: &Node) -> BTreeSet<String> {
    let (Some(spec), labels) = (&pod.spec, labels(&node.metadata)) else { return BTreeSet::new() };
    let selector = spec.node_selector.iter().flatten().filter(|(key, value)| labels.get(*key) != Some(*value));
    let spread = spec.topology_spread_constraints.iter().flatten();
    let mut keys: Vec<_> = spread
        .filter(|constraint| constraint.when_unsatisfiable != "ScheduleAnyway")
        .map(|constraint| &constraint.topology_key)
        .collect();
    if let Some(affinity) = &spec.affinity {
        let required = affinity
            .node_affinity
            .iter()
            .flat_map(|affinity| &affinity.required_during_scheduling_ignored_during_execution);
        let terms = required.flat_map(|selector| &selector.node_selector_terms);
        let expressions = terms.flat_map(|term| term.match_expressions.iter().flatten());
        keys.extend(
            expressions
                .filter(|expression| !matches!(&*expression.operator, "NotIn" | "DoesNotExist"))
                .map(|expression| &expression.key),
        );
        let required = affinity
            .pod_affinity
            .iter()
            .flat_map(|affinity| &affinity.required_during_scheduling_ignored_during_execution);
        keys.extend(required.flatten().map(|term| &term.topology_key));
    }
    let absent = keys.into_iter().filter(|key| !labels.contains_key(*key)).cloned();
    selector.map(|(key, value)| format!("{key}={value}")).chain(absent).collect()
}
