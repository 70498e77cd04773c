//! Estimates how many nodes a cluster needs from its Pod counts and requests, for the legacy node autoscaler.
//!
//! A `Demand` lists the workloads that need nodes, with their desired Pod counts, and the bare Pods, which belong to no
//! workload. A *pinned* Pod can run only on particular existing nodes, so a new node does not help it.

use super::Options;
use super::baseline::Demand;
use super::resources::Resources;

/// Whether there is any work. This is independent of the estimates, so that they cannot hide work or prevent scaling to
/// zero.
pub(super) fn has_work(demand: &Demand<'_>) -> bool {
    !demand.bare_pods.is_empty() || demand.workloads.iter().any(|(_, desired_pods)| *desired_pods > 0)
}

pub(super) fn pod_count(demand: &Demand<'_>) -> u64 {
    demand.bare_pods.len() as u64
        + demand.workloads.iter().map(|(_, desired_pods)| u64::from(*desired_pods)).sum::<u64>()
}

/// The desired number of nodes: zero without work, otherwise from 1 to `max_nodes`.
pub(super) fn target(demand: &Demand<'_>, options: &Options) -> u32 {
    if has_work(demand) { useful_nodes(demand, options).max(1) } else { 0 }
}

/// The number of useful nodes, up to `max_nodes`. Pinned Pods need at most the nodes that they are pinned to.
pub(super) fn useful_nodes(demand: &Demand<'_>, options: &Options) -> u32 {
    let pinned_nodes = u32::try_from(demand.pinned_nodes()).unwrap_or(u32::MAX);
    let useful = estimate(&demand.unpinned(), options).saturating_add(pinned_nodes);
    estimate(demand, options).min(useful).min(options.max_nodes.max(1))
}

/// The larger of the estimates by Pod count and by requests.
fn estimate(demand: &Demand<'_>, options: &Options) -> u32 {
    let by_count = pod_count(demand).div_ceil(u64::from(options.pods_per_node.max(1)));
    u32::try_from(by_count).unwrap_or(u32::MAX).max(nodes_by_requests(demand, options))
}

/// Limits the Pods per workload that are bin-packed.
const MAX_PACKED_PODS: u32 = 10_000;

/// Bin-packs the requests with first-fit decreasing, up to `max_nodes`. Ignores Pods that fit no node.
fn nodes_by_requests(demand: &Demand<'_>, options: &Options) -> u32 {
    let node_capacity = options.node;
    let bare_requests = demand.bare_pods.iter().map(|pod| (pod.requests, 1));
    let mut sizes: Vec<(Resources, u32)> = bare_requests
        .chain(demand.workloads.iter().map(|(workload, desired_pods)| (workload.requests_per_pod(), *desired_pods)))
        .collect();
    sizes.retain(|(size, _)| node_capacity.has_room_for(Resources::default(), *size));
    sizes.sort_by(|a, b| b.cmp(a));
    let mut nodes: Vec<Resources> = Vec::new();
    let max_nodes = options.max_nodes.max(1);
    // With more Pods than this, the estimate by count already reaches the maximum.
    let max_pods = max_nodes.saturating_mul(options.pods_per_node.max(1)).min(MAX_PACKED_PODS);
    for (size, count) in sizes {
        if size == Resources::default() {
            continue;
        }
        for _ in 0..count.min(max_pods) {
            if let Some(used) = nodes.iter_mut().find(|used| node_capacity.has_room_for(**used, size)) {
                *used = used.plus(size);
            } else if nodes.len() < max_nodes as usize {
                nodes.push(size);
            } else {
                return max_nodes;
            }
        }
    }
    u32::try_from(nodes.len()).unwrap_or(max_nodes)
}
