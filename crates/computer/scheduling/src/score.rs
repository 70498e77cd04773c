//! Scores the feasible nodes for a Pod. The total is a weighted sum of scores from 0 to 100.

use super::affinity::PodAffinity;
use super::matching::{satisfies_term, tolerates};
use super::resources::requests_with_defaults;
use super::snapshot::NodeState;
use super::spread::Spread;
use k8s_openapi::api::core::v1::PodSpec;

const MAX_SCORE: i64 = 100;

const TAINTS_WEIGHT: i64 = 3;
const NODE_AFFINITY_WEIGHT: i64 = 2;
const SPREAD_WEIGHT: i64 = 2;
const POD_AFFINITY_WEIGHT: i64 = 2;

/// Images below this total size get the minimum locality score.
const MIN_SCORED_IMAGE_BYTES: i64 = 23 << 20;
/// Images above this size per container get the maximum locality score.
const MAX_SCORED_IMAGE_BYTES: i64 = 1000 << 20;

/// Returns the first node with the highest score.
pub(super) fn best_node<'a>(
    nodes: &[&'a NodeState],
    spec: &PodSpec,
    affinity: &PodAffinity,
    spread: &Spread,
) -> Option<&'a NodeState> {
    if nodes.len() < 2 {
        return nodes.first().copied();
    }
    let per_node = |score: &dyn Fn(&NodeState) -> i64| nodes.iter().map(|node| score(node)).collect::<Vec<_>>();
    let weighted_scores = [
        (TAINTS_WEIGHT, normalize_by_max(&per_node(&|node| untolerated_taints(node, spec)), true)),
        (NODE_AFFINITY_WEIGHT, normalize_by_max(&per_node(&|node| node_affinity(node, spec)), false)),
        (POD_AFFINITY_WEIGHT, normalize_by_range(&per_node(&|node| affinity.preference(node)))),
        (SPREAD_WEIGHT, normalize_by_range(&per_node(&|node| -spread.matching_pods(node).unwrap_or(0)))),
        (1, per_node(&|node| least_allocated(node, spec))),
        (1, per_node(&|node| balanced_allocation(node, spec))),
        (1, per_node(&|node| image_locality(node, nodes, spec))),
    ];
    let total_score = |index: usize| -> i64 {
        weighted_scores.iter().map(|(weight, scores)| weight * scores.get(index).copied().unwrap_or(0)).sum()
    };
    // Reversed, because `max_by_key` returns the last of equal elements.
    nodes.iter().enumerate().rev().max_by_key(|(index, _)| total_score(*index)).map(|(_, node)| *node)
}

/// Scales values so that the largest scores 100, or 0 if `reversed`.
fn normalize_by_max(values: &[i64], reversed: bool) -> Vec<i64> {
    let max = values.iter().copied().max().unwrap_or(0);
    let scaled = |value: &i64| if max > 0 { MAX_SCORE * value / max } else { 0 };
    values.iter().map(|value| if reversed { MAX_SCORE - scaled(value) } else { scaled(value) }).collect()
}

/// Scales values so that the smallest scores 0 and the largest 100.
fn normalize_by_range(values: &[i64]) -> Vec<i64> {
    let (min, max) = (values.iter().copied().min().unwrap_or(0), values.iter().copied().max().unwrap_or(0));
    values.iter().map(|value| if max > min { MAX_SCORE * (value - min) / (max - min) } else { 0 }).collect()
}

/// Counts the `PreferNoSchedule` taints that the Pod does not tolerate.
fn untolerated_taints(node: &NodeState, spec: &PodSpec) -> i64 {
    let tolerated = |taint| spec.tolerations.iter().flatten().any(|toleration| tolerates(toleration, taint));
    let taints = node.taints.iter().filter(|taint| taint.effect == "PreferNoSchedule");
    i64::try_from(taints.filter(|taint| !tolerated(taint)).count()).unwrap_or(i64::MAX)
}

/// Sums the weights of the matching preferred node affinity terms.
fn node_affinity(node: &NodeState, spec: &PodSpec) -> i64 {
    let affinity = spec.affinity.as_ref().and_then(|affinity| affinity.node_affinity.as_ref());
    let terms = affinity.and_then(|affinity| affinity.preferred_during_scheduling_ignored_during_execution.as_deref());
    let matching = terms.unwrap_or_default().iter().filter(|term| satisfies_term(&node.node, &term.preference));
    matching.map(|term| i64::from(term.weight)).sum()
}

/// `(requested, allocatable)` for CPU and memory if the Pod were on the node.
fn allocation(node: &NodeState, spec: &PodSpec) -> [(i64, i64); 2] {
    let requests = requests_with_defaults(spec);
    ["cpu", "memory"].map(|name| {
        (node.requests_with_defaults.get(name).saturating_add(requests.get(name)), node.allocatable.get(name))
    })
}

/// Favors nodes with more free resources.
fn least_allocated(node: &NodeState, spec: &PodSpec) -> i64 {
    let free_percent = |(used, capacity): (i64, i64)| {
        if capacity <= 0 || used > capacity { 0 } else { percent(capacity - used, capacity) }
    };
    let [cpu, memory] = allocation(node, spec);
    i64::midpoint(free_percent(cpu), free_percent(memory))
}

/// Favors nodes with similar CPU and memory utilization.
fn balanced_allocation(node: &NodeState, spec: &PodSpec) -> i64 {
    let utilization =
        |(used, capacity): (i64, i64)| if capacity <= 0 { MAX_SCORE } else { percent(used, capacity).min(MAX_SCORE) };
    let [cpu, memory] = allocation(node, spec);
    MAX_SCORE - (utilization(cpu) - utilization(memory)).abs() / 2
}

fn percent(value: i64, capacity: i64) -> i64 {
    i64::try_from(i128::from(value) * i128::from(MAX_SCORE) / i128::from(capacity.max(1))).unwrap_or(i64::MAX)
}

/// Favors nodes that have the Pod's images. Each image is weighted by the fraction of nodes that have it, so that Pods
/// do not pile up on one node.
fn image_locality(node: &NodeState, nodes: &[&NodeState], spec: &PodSpec) -> i64 {
    let pod_images: Vec<&str> = spec.containers.iter().filter_map(|container| container.image.as_deref()).collect();
    let nodes_with = |image: &str| nodes.iter().filter(|node| image_bytes(node, image) > 0).count();
    let weighted = |image: &&str| {
        let bytes = i128::from(image_bytes(node, image));
        let weighted_bytes =
            bytes * i128::try_from(nodes_with(image)).unwrap_or(0) / i128::try_from(nodes.len().max(1)).unwrap_or(1);
        i64::try_from(weighted_bytes).unwrap_or(i64::MAX)
    };
    let sum = pod_images.iter().map(weighted).fold(0, i64::saturating_add);
    let max_bytes = MAX_SCORED_IMAGE_BYTES.saturating_mul(i64::try_from(pod_images.len()).unwrap_or(i64::MAX));
    if pod_images.is_empty() {
        0
    } else {
        percent(
            sum.clamp(MIN_SCORED_IMAGE_BYTES, max_bytes) - MIN_SCORED_IMAGE_BYTES,
            max_bytes - MIN_SCORED_IMAGE_BYTES,
        )
    }
}

/// The size of an image on a node, or zero if the node does not have it.
fn image_bytes(node: &NodeState, image: &str) -> i64 {
    let last_segment = image.rsplit('/').next().unwrap_or(image);
    let tagged = if last_segment.contains([':', '@']) { image.to_owned() } else { format!("{image}:latest") };
    let cached = node.node.status.as_ref().and_then(|status| status.images.as_deref()).unwrap_or_default();
    cached
        .iter()
        .find(|cached| cached.names.iter().flatten().any(|name| *name == tagged))
        .and_then(|cached| cached.size_bytes)
        .unwrap_or(0)
}
