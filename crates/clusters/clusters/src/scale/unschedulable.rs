//! Adjusts the legacy node autoscaler's demand for cordoned, tainted and terminating nodes. Such nodes accept no new
//! Pods, but the Pods already on them need no other node.
//!
//! A `Demand` lists the Pods that need a node: a count per workload, and bare Pods that have no workload.

use super::baseline::Demand;
use super::observation::{Observation, Pod, WorkloadKey};
use std::collections::HashMap;

/// Subtracts the Pods that run on unschedulable nodes from the demand.
pub(super) fn exclude<'a>(observation: &'a Observation, demand: &Demand<'a>) -> Demand<'a> {
    let unschedulable_nodes: Vec<&str> =
        observation.nodes.iter().filter(|node| node.is_unschedulable()).map(|node| node.name.as_str()).collect();
    let on_unschedulable_node = |pod: &Pod| pod.node.as_deref().is_some_and(|node| unschedulable_nodes.contains(&node));
    let mut pods_by_workload: HashMap<&WorkloadKey, u32> = HashMap::new();
    // A terminating Pod is not subtracted, because its replacement needs another node.
    for pod in
        observation.pods.iter().filter(|pod| !pod.is_finished() && !pod.is_terminating() && on_unschedulable_node(pod))
    {
        if let Some(key) = &pod.workload {
            *pods_by_workload.entry(key).or_default() += 1;
        }
    }
    let remaining =
        |desired_pods: u32, key| desired_pods.saturating_sub(pods_by_workload.get(key).copied().unwrap_or(0));
    Demand {
        workloads: demand
            .workloads
            .iter()
            .map(|(workload, desired_pods)| (*workload, remaining(*desired_pods, &workload.key)))
            .collect(),
        bare_pods: demand.bare_pods.iter().copied().filter(|pod| !on_unschedulable_node(pod)).collect(),
        unschedulable_nodes,
    }
}
