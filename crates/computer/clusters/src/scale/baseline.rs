//! The measured baseline: workloads that every cluster has from birth ask for nothing.
//!
//! It is a difference, never a list of names: a workload of the base layer counts as ours only while
//! its spec is exactly what was measured. Once the tenant changes it, it is the tenant's request.

use super::Options;
use super::observation::{Observation, Workload, WorkloadKey};
use super::resources::Resources;
use std::collections::{BTreeMap, BTreeSet};

/// The workloads that the base layer holds, with the hashes of their specs.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Baseline(BTreeMap<WorkloadKey, [u8; 32]>);

impl Baseline {
    /// Measures workloads as a cluster reads them back.
    pub fn measure<'a>(workloads: impl IntoIterator<Item = &'a Workload>) -> Self {
        Self(workloads.into_iter().map(|workload| (workload.key.clone(), workload.spec_hash)).collect())
    }

    /// Whether a workload is exactly as it was measured.
    #[must_use]
    pub fn covers(&self, workload: &Workload) -> bool {
        self.0.get(&workload.key) == Some(&workload.spec_hash)
    }
}

/// What is left of an observation beside the baseline.
pub(super) struct Narrowed<'a> {
    /// Workloads beyond the baseline, without DaemonSets, each with the number of Pods that it wants.
    pub(super) workloads: Vec<(&'a Workload, u32)>,
    /// Pods that count as themselves: no workload that was read stands for them.
    pub(super) bare_pods: Vec<&'a super::observation::Pod>,
    /// Nodes that take none of it.
    pub(super) closed: Vec<&'a str>,
}

impl<'a> Narrowed<'a> {
    /// What a new node could hold too.
    pub(super) fn anywhere(&self) -> Self {
        Self {
            workloads: self.workloads.iter().copied().filter(|(workload, _)| workload.only_on.is_none()).collect(),
            bare_pods: self.bare_pods.iter().copied().filter(|pod| pod.only_on.is_none()).collect(),
            closed: self.closed.clone(),
        }
    }

    /// How many nodes there are for the rest.
    pub(super) fn hosts(&self) -> usize {
        let of_workloads = self.workloads.iter().filter(|(_, wants)| *wants > 0).map(|(workload, _)| &workload.only_on);
        let all = of_workloads.chain(self.bare_pods.iter().map(|pod| &pod.only_on)).flatten().flatten();
        all.map(String::as_str).filter(|node| !self.closed.contains(node)).collect::<BTreeSet<_>>().len()
    }

    /// Drops what needs more than a whole machine or another kind of node, and Pods whose node is gone: no new one would
    /// help them. Whoever has a Pod on a node keeps it, such as a Deployment whose new template is too large.
    pub(super) fn possible(mut self, seen: &Observation, options: &Options) -> Self {
        let most = seen.nodes.iter().map(|node| node.offers).fold(options.machine, Resources::larger);
        let fits = |requests| most.holds(Resources::default(), requests);
        let placed = |workload: &Workload| {
            let of_it = seen.pods.iter().filter(|pod| pod.workload.as_ref() == Some(&workload.key));
            of_it.filter(|pod| !pod.terminal).any(|pod| pod.node.is_some())
        };
        let has_place = |only_on: &Option<Vec<String>>| only_on.as_ref().is_none_or(|nodes| !nodes.is_empty());
        self.workloads.retain(|(workload, _)| fits(workload.each) && has_place(&workload.only_on) || placed(workload));
        self.bare_pods.retain(|pod| match &pod.node {
            Some(node) => seen.nodes.iter().any(|known| known.name == *node),
            None => fits(pod.requests) && has_place(&pod.only_on),
        });
        self
    }
}

/// Drops the baseline and whatever follows the nodes; a Pod and its workload are one unit.
pub(super) fn narrow<'a>(observation: &'a Observation, baseline: &Baseline) -> Narrowed<'a> {
    let workloads = observation
        .workloads
        .iter()
        .filter(|w| w.key.kind != super::observation::WorkloadKind::DaemonSet && !baseline.covers(w))
        .map(|workload| (workload, workload.wants))
        .collect();
    let read = |key: &WorkloadKey| observation.workloads.iter().any(|workload| workload.key == *key);
    let bare_pods = observation
        .pods
        .iter()
        .filter(|pod| !pod.follows_node && !pod.terminal && !pod.workload.as_ref().is_some_and(read))
        .collect();
    Narrowed { workloads, bare_pods, closed: Vec::new() }
}
