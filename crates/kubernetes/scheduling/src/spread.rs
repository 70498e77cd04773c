//! Filtering and scoring for Pod topology spread constraints.

use super::matching::{label, satisfies_node_affinity, selects, untolerated};
use super::snapshot::{NodeState, Snapshot};
use k8s_openapi::api::core::v1::{Pod, PodSpec, TopologySpreadConstraint};
use std::collections::HashMap;

/// One constraint of the incoming Pod, with the counts of matching Pods.
#[derive(Debug)]
struct ConstraintState {
    topology_key: String,
    max_skew: i64,
    /// Whether `whenUnsatisfiable` is `DoNotSchedule`.
    hard: bool,
    /// Matching Pods by domain, for every domain of the eligible nodes.
    counts: HashMap<String, i64>,
    /// The smallest count of any domain, or zero if there are fewer than `minDomains`.
    min_count: i64,
    /// The largest count of any domain.
    max_count: i64,
    /// 1 if the incoming Pod matches its own selector, otherwise 0.
    self_match: i64,
}

/// The spread constraints of one Pod.
#[derive(Debug)]
pub(super) struct Spread(Vec<ConstraintState>);

fn matches_constraint(pod: &Pod, constraint: &TopologySpreadConstraint, other: &Pod) -> bool {
    let (own_labels, labels) = (pod.metadata.labels.as_ref(), other.metadata.labels.as_ref());
    let has_same_value = |key: &String| label(own_labels, key).is_none_or(|value| label(labels, key) == Some(value));
    other.metadata.namespace == pod.metadata.namespace
        && other.metadata.deletion_timestamp.is_none()
        && selects(constraint.label_selector.as_ref(), labels)
        && constraint.match_label_keys.iter().flatten().all(has_same_value)
}

fn is_eligible(node: &NodeState, spec: &PodSpec, constraint: &TopologySpreadConstraint) -> bool {
    (constraint.node_affinity_policy.as_deref() == Some("Ignore") || satisfies_node_affinity(&node.node, spec))
        && (constraint.node_taints_policy.as_deref() != Some("Honor")
            || untolerated(&node.taints, spec, &["NoSchedule", "NoExecute"]).is_none())
}

impl Spread {
    pub(super) fn of(snapshot: &Snapshot, pod: &Pod) -> Self {
        let Some(spec) = &pod.spec else { return Self(Vec::new()) };
        let constraints = spec.topology_spread_constraints.as_deref().unwrap_or_default();
        let is_hard = |constraint: &TopologySpreadConstraint| constraint.when_unsatisfiable != "ScheduleAnyway";
        // Nodes that lack the topology key of any constraint with the same `whenUnsatisfiable` are skipped.
        let [soft_nodes, hard_nodes] = [false, true].map(|hard| {
            let same_mode: Vec<_> = constraints.iter().filter(|constraint| is_hard(constraint) == hard).collect();
            let has_keys = |node: &&NodeState| {
                !same_mode.is_empty()
                    && same_mode.iter().all(|constraint| node.label(&constraint.topology_key).is_some())
            };
            snapshot.nodes.iter().filter(has_keys).collect::<Vec<_>>()
        });
        let states = constraints.iter().map(|constraint| {
            let hard = is_hard(constraint);
            let nodes = if hard { &hard_nodes } else { &soft_nodes };
            let mut domains: HashMap<String, i64> = HashMap::new();
            for node in nodes.iter().filter(|node| is_eligible(node, spec, constraint)) {
                let Some(value) = node.label(&constraint.topology_key) else { continue };
                let count = node.pods.all.iter().filter(|other| matches_constraint(pod, constraint, other)).count();
                *domains.entry(value.to_owned()).or_insert(0) += i64::try_from(count).unwrap_or(i64::MAX);
            }
            let too_few_domains =
                i64::try_from(domains.len()).unwrap_or(i64::MAX) < constraint.min_domains.map_or(1, i64::from);
            ConstraintState {
                topology_key: constraint.topology_key.clone(),
                max_skew: i64::from(constraint.max_skew),
                hard,
                min_count: if too_few_domains { 0 } else { domains.values().min().copied().unwrap_or(0) },
                max_count: domains.values().max().copied().unwrap_or(0),
                self_match: i64::from(matches_constraint(pod, constraint, pod)),
                counts: domains,
            }
        });
        Self(states.collect())
    }

    /// Returns the reason why the Pod does not fit the node, if any.
    pub(super) fn rejection(&self, node: &NodeState) -> Option<&'static str> {
        for constraint in self.0.iter().filter(|constraint| constraint.hard) {
            let Some(value) = node.label(&constraint.topology_key) else {
                return Some("node(s) didn't match pod topology spread constraints (missing required label)");
            };
            let count = constraint.counts.get(value).copied().unwrap_or(0);
            if count + constraint.self_match - constraint.min_count > constraint.max_skew {
                return Some("node(s) didn't match pod topology spread constraints");
            }
        }
        None
    }

    /// Sums the matching Pods in the node's domains over all soft constraints. Returns `None` if there are no soft
    /// constraints.
    pub(super) fn matching_pods(&self, node: &NodeState) -> Option<i64> {
        let mut soft = self.0.iter().filter(|constraint| !constraint.hard).peekable();
        soft.peek()?;
        Some(
            soft.map(|constraint| {
                let worst_count = constraint.max_count + constraint.max_skew;
                node.label(&constraint.topology_key)
                    .map_or(worst_count, |value| constraint.counts.get(value).copied().unwrap_or(0))
            })
            .sum(),
        )
    }
}
