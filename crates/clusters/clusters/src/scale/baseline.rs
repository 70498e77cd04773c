//! Determines which of a cluster's workloads and Pods need nodes (the *demand*), for the legacy node autoscaler.
//!
//! The built-in workloads that every cluster starts with (the *baseline*) do not count, unless the tenant has changed
//! their spec. A Pod or workload is *pinned* if it can run only on particular existing nodes.

use super::Options;
use super::observation::{Observation, Workload, WorkloadKey};
use super::resources::Resources;
use std::collections::{BTreeMap, BTreeSet};

/// The workloads that every cluster starts with, and the hashes of their specs.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Baseline(BTreeMap<WorkloadKey, [u8; 32]>);

impl Baseline {
    /// Records the spec hashes of workloads, as read from the API.
    pub fn measure<'a>(workloads: impl IntoIterator<Item = &'a Workload>) -> Self {
        Self(workloads.into_iter().map(|workload| (workload.key.clone(), workload.spec_hash)).collect())
    }

    /// Whether a workload is in the baseline and unchanged.
    pub fn covers(&self, workload: &Workload) -> bool {
        self.0.get(&workload.key) == Some(&workload.spec_hash)
    }
}

/// The workloads and Pods of an observation that need nodes.
pub(super) struct Demand<'a> {
    /// Workloads outside the baseline, except DaemonSets, with their desired Pod counts.
    pub(super) workloads: Vec<(&'a Workload, u32)>,
    /// Pods that belong to no observed workload.
    pub(super) bare_pods: Vec<&'a super::observation::Pod>,
    /// Unschedulable nodes.
    pub(super) unschedulable_nodes: Vec<&'a str>,
}

impl<'a> Demand<'a> {
    /// The part of the demand that a new node could run.
    pub(super) fn unpinned(&self) -> Self {
        Self {
            workloads: self.workloads.iter().copied().filter(|(workload, _)| workload.pinned_to().is_none()).collect(),
            bare_pods: self.bare_pods.iter().copied().filter(|pod| pod.pinned_to().is_none()).collect(),
            unschedulable_nodes: self.unschedulable_nodes.clone(),
        }
    }

    /// The number of schedulable nodes that at least one Pod or workload is pinned to.
    pub(super) fn pinned_nodes(&self) -> usize {
        let workload_pins = self
            .workloads
            .iter()
            .filter(|(_, desired_pods)| *desired_pods > 0)
            .map(|(workload, _)| workload.pinned_to());
        let pinned = workload_pins.chain(self.bare_pods.iter().map(|pod| pod.pinned_to())).flatten().flatten();
        pinned
            .map(String::as_str)
            .filter(|node| !self.unschedulable_nodes.contains(node))
            .collect::<BTreeSet<_>>()
            .len()
    }

    /// Removes demand that no new node would help: Pods that are too large, match no node or are bound to a deleted
    /// node. A workload with a bound Pod remains, such as a Deployment whose new template is too large.
    pub(super) fn retain_satisfiable(mut self, observation: &Observation, options: &Options) -> Self {
        let largest =
            observation.nodes.iter().map(|node| node.allocatable()).fold(options.machine, Resources::component_max);
        let fits = |requests| largest.has_room_for(Resources::default(), requests);
        let has_bound_pod = |workload: &Workload| {
            let pods = observation.pods.iter().filter(|pod| pod.workload.as_ref() == Some(&workload.key));
            pods.filter(|pod| !pod.is_finished()).any(|pod| pod.node.is_some())
        };
        let has_eligible_node =
            |eligible_nodes: Option<&[String]>| eligible_nodes.is_none_or(|nodes| !nodes.is_empty());
        self.workloads.retain(|(workload, _)| {
            fits(workload.requests_per_pod()) && has_eligible_node(workload.pinned_to()) || has_bound_pod(workload)
        });
        self.bare_pods.retain(|pod| match &pod.node {
            Some(node) => observation.nodes.iter().any(|known| known.name == *node),
            None => fits(pod.requests) && has_eligible_node(pod.pinned_to()),
        });
        self
    }
}

/// Computes the demand, excluding the baseline and DaemonSets. The Pods of a workload are not counted separately.
pub(super) fn compute_demand<'a>(observation: &'a Observation, baseline: &Baseline) -> Demand<'a> {
    let workloads = observation
        .workloads
        .iter()
        .filter(|workload| {
            workload.key.kind != super::observation::WorkloadKind::DaemonSet && !baseline.covers(workload)
        })
        .map(|workload| (workload, workload.desired_pods()))
        .collect();
    let is_observed = |key: &WorkloadKey| observation.workloads.iter().any(|workload| workload.key == *key);
    let bare_pods = observation
        .pods
        .iter()
        .filter(|pod| {
            !pod.is_daemon_or_static() && !pod.is_finished() && !pod.workload.as_ref().is_some_and(is_observed)
        })
        .collect();
    Demand { workloads, bare_pods, unschedulable_nodes: Vec::new() }
}
