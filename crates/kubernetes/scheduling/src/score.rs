//! Scores the feasible nodes for a Pod. The total is a weighted sum of scores from 0 to 100.

use super::affinity::PodAffinity;
use super::matching::{satisfies_term, tolerates};
use super::resources::{Resources, requests_with_defaults};
use super::snapshot::NodeState;
use super::spread::Spread;
use k8s_openapi::api::core::v1::PodSpec;
use std::collections::HashMap;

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
    let requests = requests_with_defaults(spec);
    let weighted_scores = [
        (TAINTS_WEIGHT, normalize_by_max(&per_node(&|node| untolerated_taints(node, spec)), true)),
        (NODE_AFFINITY_WEIGHT, normalize_by_max(&per_node(&|node| node_affinity(node, spec)), false)),
        (POD_AFFINITY_WEIGHT, normalize_by_range(&per_node(&|node| affinity.preference(node)))),
        (SPREAD_WEIGHT, normalize_by_range(&per_node(&|node| -spread.matching_pods(node).unwrap_or(0)))),
        (1, per_node(&|node| least_allocated(node, &requests))),
        (1, per_node(&|node| balanced_allocation(node, &requests))),
        (1, image_locality(nodes, spec)),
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
    let scaled = |value: &i64| if max > 0 { percent(*value, max) } else { 0 };
    values.iter().map(|value| if reversed { MAX_SCORE - scaled(value) } else { scaled(value) }).collect()
}

/// Scales values so that the smallest scores 0 and the largest 100.
fn normalize_by_range(values: &[i64]) -> Vec<i64> {
    let (min, max) = (values.iter().copied().min().unwrap_or(0), values.iter().copied().max().unwrap_or(0));
    values.iter().map(|value| if max > min { percent(value - min, max - min) } else { 0 }).collect()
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
fn allocation(node: &NodeState, requests: &Resources) -> [(i64, i64); 2] {
    ["cpu", "memory"].map(|name| {
        (node.pods.requests_with_defaults.get(name).saturating_add(requests.get(name)), node.allocatable.get(name))
    })
}

/// Favors nodes with more free resources.
fn least_allocated(node: &NodeState, requests: &Resources) -> i64 {
    let free_percent = |(used, capacity): (i64, i64)| {
        if capacity <= 0 || used > capacity { 0 } else { percent(capacity - used.max(0), capacity) }
    };
    let [cpu, memory] = allocation(node, requests);
    i64::midpoint(free_percent(cpu), free_percent(memory))
}

/// Favors nodes with similar CPU and memory utilization.
fn balanced_allocation(node: &NodeState, requests: &Resources) -> i64 {
    let utilization = |(used, capacity): (i64, i64)| {
        if capacity <= 0 { MAX_SCORE } else { percent(used.max(0), capacity).min(MAX_SCORE) }
    };
    let [cpu, memory] = allocation(node, requests);
    MAX_SCORE - (utilization(cpu) - utilization(memory)).abs() / 2
}

fn percent(value: i64, capacity: i64) -> i64 {
    i64::try_from(i128::from(value) * i128::from(MAX_SCORE) / i128::from(capacity.max(1))).unwrap_or(i64::MAX)
}

/// Favors nodes that have the Pod's images. Each image is weighted by the fraction of nodes that have it, so that Pods
/// do not pile up on one node.
fn image_locality(nodes: &[&NodeState], spec: &PodSpec) -> Vec<i64> {
    let mut containers_by_image: HashMap<String, i64> = HashMap::new();
    for image in spec.containers.iter().filter_map(|container| container.image.as_deref()) {
        let last_segment = image.rsplit('/').next().unwrap_or(image);
        let tagged = if last_segment.contains([':', '@']) { image.to_owned() } else { format!("{image}:latest") };
        *containers_by_image.entry(tagged).or_default() += 1;
    }
    let max_bytes = MAX_SCORED_IMAGE_BYTES.saturating_mul(containers_by_image.values().sum::<i64>().max(1));
    let sizes_by_node: Vec<_> = nodes.iter().map(|node| image_sizes(node, &containers_by_image)).collect();
    let mut nodes_with: HashMap<&str, i128> = HashMap::new();
    sizes_by_node.iter().flat_map(HashMap::keys).for_each(|image| *nodes_with.entry(image).or_default() += 1);
    let node_count = i128::try_from(nodes.len().max(1)).unwrap_or(1);
    let score = |sizes: &HashMap<&str, i64>| {
        let weighted = sizes.iter().map(|(image, bytes)| {
            let weighted_bytes = i64::try_from(i128::from(*bytes) * nodes_with[image] / node_count).unwrap_or(i64::MAX);
            weighted_bytes.saturating_mul(containers_by_image[*image])
        });
        let sum = weighted.fold(0, i64::saturating_add).clamp(MIN_SCORED_IMAGE_BYTES, max_bytes);
        percent(sum - MIN_SCORED_IMAGE_BYTES, max_bytes - MIN_SCORED_IMAGE_BYTES)
    };
    sizes_by_node.iter().map(score).collect()
}

/// The sizes of those `images` that a node has.
fn image_sizes<'a>(node: &'a NodeState, images: &HashMap<String, i64>) -> HashMap<&'a str, i64> {
    let mut sizes = HashMap::new();
    for cached in node.node.status.iter().flat_map(|status| status.images.iter().flatten()) {
        let Some(bytes) = cached.size_bytes.filter(|bytes| *bytes > 0) else { continue };
        for name in cached.names.iter().flatten().filter(|name| images.contains_key(*name)) {
            sizes.entry(name.as_str()).or_insert(bytes);
        }
    }
    sizes
}
