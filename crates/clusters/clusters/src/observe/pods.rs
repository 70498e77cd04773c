//! The unfinished Pods of a cluster, with a summary for each node that a scaling decision reads instead of all Pods.

use super::exhaustion_of;
use crate::eviction::{controller_uid, is_available, is_replaceable, needs_replacement};
use k8s_openapi::api::core::v1::Pod;
use scheduling::NodePods;
use scheduling::meta::{name, namespace};
use scheduling::pods::{is_daemon, is_pending, is_terminating, node_of};
use scheduling::volumes::claims_of;
use std::collections::{BTreeMap, HashSet};
use std::sync::{Arc, OnceLock};

#[cfg(test)]
thread_local! {
    /// The number of Pods that this thread has summarized or read through [`Pods`].
    pub(crate) static POD_READS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

fn count_reads(_count: usize) {
    #[cfg(test)]
    POD_READS.set(POD_READS.get() + _count);
}

/// The Pods of one node, or those without a node.
#[derive(Debug, Default)]
pub(crate) struct NodeSummary {
    pub(crate) pods: NodePods,
    pub(crate) daemons: Vec<Arc<Pod>>,
    pub(crate) terminating: Vec<Arc<Pod>>,
    /// The Pods that have exhausted the node.
    pub(crate) exhausted: Vec<Arc<Pod>>,
    pub(crate) uses_pvcs: bool,
    /// The uids of the controllers with a Pod that is not available. `None` stands for Pods without a controller.
    pub(crate) degraded_controllers: HashSet<Option<String>>,
    pub(crate) drain: DrainSummary,
}

/// The Pods that need a replacement if their node is drained.
#[derive(Debug, Default)]
pub(crate) struct DrainSummary {
    pub(crate) pod_count: usize,
    pub(crate) pvc_count: usize,
    pub(crate) controllers: HashSet<Option<String>>,
    pub(crate) has_irreplaceable_pod: bool,
}

impl NodeSummary {
    pub(super) fn new(pods: Vec<Arc<Pod>>) -> Self {
        count_reads(pods.len());
        let mut summary = Self { pods: NodePods::new(pods), ..Self::default() };
        for pod in summary.pods.as_slice() {
            let pvc_count = claims_of(pod).count();
            summary.uses_pvcs |= pvc_count > 0;
            if is_daemon(pod) {
                summary.daemons.push(pod.clone());
            }
            if is_terminating(pod) {
                summary.terminating.push(pod.clone());
            }
            if exhaustion_of(pod).is_some() {
                summary.exhausted.push(pod.clone());
            }
            if !is_available(pod) {
                summary.degraded_controllers.insert(controller_uid(pod).map(str::to_owned));
            }
            if needs_replacement(pod) {
                summary.drain.pod_count += 1;
                summary.drain.pvc_count += pvc_count;
                summary.drain.controllers.insert(controller_uid(pod).map(str::to_owned));
                summary.drain.has_irreplaceable_pod |= !is_replaceable(pod);
            }
        }
        summary
    }
}

/// The summaries by node name. The unbound Pods have the empty name.
type Summaries = BTreeMap<Arc<str>, Arc<NodeSummary>>;

/// The Pods as a list and by node. A value starts with one of the two forms, and derives the other on first use.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pods {
    list: OnceLock<Arc<Vec<Arc<Pod>>>>,
    by_node: OnceLock<Summaries>,
}

impl Pods {
    pub(super) fn from_summaries(summaries: Summaries) -> Self {
        Self { list: OnceLock::new(), by_node: summaries.into() }
    }

    pub(crate) fn by_node(&self) -> &Summaries {
        self.by_node.get_or_init(|| {
            let mut groups: BTreeMap<&str, Vec<Arc<Pod>>> = BTreeMap::new();
            for pod in self.list.get().into_iter().flat_map(|list| list.iter()) {
                groups.entry(node_of(pod)).or_default().push(pod.clone());
            }
            groups.into_iter().map(|(node, pods)| (node.into(), Arc::new(NodeSummary::new(pods)))).collect()
        })
    }

    pub(crate) fn count(&self) -> usize {
        self.by_node().values().map(|summary| summary.pods.as_slice().len()).sum()
    }

    pub(super) fn on<'a>(&'a self, node: &str) -> impl Iterator<Item = &'a Arc<Pod>> + use<'a> {
        let pods = self.by_node().get(node).map(|summary| summary.pods.as_slice()).unwrap_or_default();
        pods.iter().inspect(|_| count_reads(1))
    }

    pub(crate) fn pending(&self) -> impl Iterator<Item = &Arc<Pod>> {
        self.on("").filter(|pod| is_pending(pod))
    }

    /// Collects one list of each summary, and sorts the result by namespace and name.
    pub(crate) fn select(&self, list_of: fn(&NodeSummary) -> &[Arc<Pod>]) -> Vec<Arc<Pod>> {
        fn key(pod: &Pod) -> (&str, &str) {
            (namespace(&pod.metadata), name(&pod.metadata))
        }
        let mut pods: Vec<_> = self.by_node().values().flat_map(|summary| list_of(summary)).cloned().collect();
        count_reads(pods.len());
        pods.sort_by(|one, other| key(one).cmp(&key(other)));
        pods
    }

    /// Every Pod. The code that runs in each scaling decision must use the summaries instead.
    pub(crate) fn all(&self) -> &[Arc<Pod>] {
        self.list.get_or_init(|| Arc::new(self.select(|summary| summary.pods.as_slice())))
    }

    /// Like [`all`](Self::all), and discards the summaries.
    pub(crate) fn all_mut(&mut self) -> &mut Vec<Arc<Pod>> {
        self.all();
        self.by_node.take();
        Arc::make_mut(self.list.get_mut().expect("`all` has set the list"))
    }
}

impl From<Vec<Arc<Pod>>> for Pods {
    fn from(pods: Vec<Arc<Pod>>) -> Self {
        Self { list: Arc::new(pods).into(), by_node: OnceLock::new() }
    }
}
