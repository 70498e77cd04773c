//! Nodes that take no new Pods: cordoned, tainted or being deleted. What runs there has its place
//! and asks for nothing; what does not finds none there.

use super::baseline::Narrowed;
use super::observation::{Observation, Pod, WorkloadKey};
use std::collections::HashMap;

/// What is left to place on other nodes.
pub(super) fn elsewhere<'a>(seen: &'a Observation, left: &Narrowed<'a>) -> Narrowed<'a> {
    let closed: Vec<&str> = seen.nodes.iter().filter(|node| node.closed).map(|node| node.name.as_str()).collect();
    let is_there = |pod: &Pod| pod.node.as_deref().is_some_and(|node| closed.contains(&node));
    let mut staying: HashMap<&WorkloadKey, u32> = HashMap::new();
    // The successor of a Pod that is going needs its place now.
    for pod in seen.pods.iter().filter(|pod| !pod.terminal && !pod.going && is_there(pod)) {
        if let Some(key) = &pod.workload {
            *staying.entry(key).or_default() += 1;
        }
    }
    let rest = |wants: u32, key| wants.saturating_sub(staying.get(key).copied().unwrap_or(0));
    Narrowed {
        workloads: left.workloads.iter().map(|(workload, wants)| (*workload, rest(*wants, &workload.key))).collect(),
        bare_pods: left.bare_pods.iter().copied().filter(|pod| !is_there(pod)).collect(),
        closed,
    }
}
