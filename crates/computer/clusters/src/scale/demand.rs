//! Intent, demand and target: whether anything wants to run, how many Pods, and how many nodes.

use super::Options;
use super::baseline::Narrowed;
use super::resources::Resources;

/// Whether anything wants to run. Coarse on purpose: an error in a count must never make zero
/// unreachable, nor keep work from being seen.
pub(super) fn intent(left: &Narrowed<'_>) -> bool {
    !left.bare_pods.is_empty() || left.workloads.iter().any(|(_, wants)| *wants > 0)
}

/// Pods that want to run.
pub(super) fn demand(left: &Narrowed<'_>) -> u64 {
    left.bare_pods.len() as u64 + left.workloads.iter().map(|(_, wants)| u64::from(*wants)).sum::<u64>()
}

/// Nodes for that demand: between one and the ceiling when there is intent, zero when there is none.
pub(super) fn target(left: &Narrowed<'_>, options: &Options) -> u32 {
    if intent(left) { nodes(left, options).max(1) } else { 0 }
}

/// Nodes that are of use, at most the ceiling. What no new node could hold asks for no more than those that it can be on.
pub(super) fn nodes(left: &Narrowed<'_>, options: &Options) -> u32 {
    let hosts = u32::try_from(left.hosts()).unwrap_or(u32::MAX);
    let useful = enough(&left.anywhere(), options).saturating_add(hosts);
    enough(left, options).min(useful).min(options.max_nodes.max(1))
}

/// Nodes by the Pods that one is asked to hold, and by what they request.
fn enough(left: &Narrowed<'_>, options: &Options) -> u32 {
    let by_count = demand(left).div_ceil(u64::from(options.pods_per_node.max(1)));
    u32::try_from(by_count).unwrap_or(u32::MAX).max(nodes_by_requests(left, options))
}

/// Pods of one workload that are laid out, whatever it asks for.
const MOST_COUNTED: u32 = 10_000;

/// Nodes that hold all requests, first fit by decreasing size, at most the ceiling. A Pod that no
/// node could ever hold asks for none.
fn nodes_by_requests(left: &Narrowed<'_>, options: &Options) -> u32 {
    let bare = left.bare_pods.iter().map(|pod| (pod.requests, 1));
    let mut sizes: Vec<(Resources, u32)> =
        bare.chain(left.workloads.iter().map(|(workload, wants)| (workload.each, *wants))).collect();
    sizes.retain(|(size, _)| options.node.holds(Resources::default(), *size));
    sizes.sort_by(|a, b| b.cmp(a));
    let mut nodes: Vec<Resources> = Vec::new();
    let ceiling = options.max_nodes.max(1);
    // More than these fill all nodes by their number.
    let most = ceiling.saturating_mul(options.pods_per_node.max(1)).min(MOST_COUNTED);
    for (size, count) in sizes {
        if size == Resources::default() {
            continue;
        }
        for _ in 0..count.min(most) {
            if let Some(used) = nodes.iter_mut().find(|used| options.node.holds(**used, size)) {
                *used = used.plus(size);
            } else if nodes.len() < ceiling as usize {
                nodes.push(size);
            } else {
                return ceiling;
            }
        }
    }
    u32::try_from(nodes.len()).unwrap_or(ceiling)
}
