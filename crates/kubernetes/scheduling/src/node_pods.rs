//! The Pods of one node and their totals, which snapshots share until the Pods change.

use crate::affinity::has_pod_affinity;
use crate::demand::DemandCache;
use crate::pods::{is_daemon, is_finished, is_terminating, priority};
use crate::resources::Resources;
use crate::sizing::{ClusterUsage, Estimate, Load};
use crate::snapshot::{HostPort, host_ports};
use crate::volumes::claims_of;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use std::sync::Arc;

/// The Pods that are bound to one node. Keep it between [snapshots](crate::Snapshot::place_all), so that only the first
/// one reads the Pods.
#[derive(Debug, Default)]
pub struct NodePods {
    pods: Vec<Arc<Pod>>,
    /// The totals, and the fingerprint of the usage records from which their estimates were computed.
    cached: Mutex<Option<(Arc<PlacedPods>, u64)>>,
}

impl NodePods {
    /// Wraps the Pods of a node. Finished Pods are omitted.
    pub fn new(mut pods: Vec<Arc<Pod>>) -> Self {
        pods.retain(|pod| !is_finished(pod));
        Self { pods, cached: Mutex::default() }
    }

    /// The Pods, in their original order.
    pub fn as_slice(&self) -> &[Arc<Pod>] {
        &self.pods
    }

    pub(crate) fn placed(&self, demands: &mut DemandCache, usage: &ClusterUsage) -> Arc<PlacedPods> {
        let mut cached = self.cached.lock();
        if let Some((placed, fingerprint)) = &*cached
            && *fingerprint == usage.fingerprint()
        {
            return placed.clone();
        }
        let placed = Arc::new(PlacedPods::new(&self.pods, demands, usage));
        *cached = Some((placed.clone(), usage.fingerprint()));
        placed
    }
}

/// The Pods on a node of a snapshot, with the totals and subsets that the filters read instead of all Pods.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct PlacedPods {
    pub(crate) all: Vec<Arc<Pod>>,
    /// The Pods that have inter-Pod affinity or anti-affinity.
    pub(crate) with_affinity: Vec<Arc<Pod>>,
    pub(crate) with_claims: Vec<Arc<Pod>>,
    pub(crate) daemons: Vec<Arc<Pod>>,
    pub(crate) requested: Resources,
    /// Like [`requested`](Self::requested), with defaults for containers without requests.
    pub(crate) requests_with_defaults: Resources,
    pub(crate) ports: Vec<HostPort>,
    /// The number of Pods that count toward the node's Pod limit.
    pub(crate) limited_count: usize,
    /// The lowest priority of a Pod that belongs to no DaemonSet.
    pub(crate) min_priority: Option<i32>,
    pub(crate) load: Load,
}

impl PlacedPods {
    pub(crate) fn new<'a>(
        pods: impl IntoIterator<Item = &'a Arc<Pod>>,
        demands: &mut DemandCache,
        usage: &ClusterUsage,
    ) -> Self {
        let mut placed = Self::default();
        for pod in pods {
            placed.add(pod.clone(), demands, usage);
        }
        placed
    }

    pub(crate) fn add(&mut self, pod: Arc<Pod>, demands: &mut DemandCache, usage: &ClusterUsage) {
        let demand = demands.get(&pod);
        self.load.add(&pod, Estimate::of(&pod, demand, usage.records_for(&pod)));
        self.requested.add(&demand.requests);
        self.requests_with_defaults.add(&demand.requests_with_defaults);
        if let Some(spec) = &pod.spec {
            self.ports.extend(host_ports(spec));
        }
        if has_pod_affinity(&pod) {
            self.with_affinity.push(pod.clone());
        }
        if claims_of(&pod).next().is_some() {
            self.with_claims.push(pod.clone());
        }
        if is_daemon(&pod) {
            self.daemons.push(pod.clone());
        } else {
            self.min_priority = Some(self.min_priority.unwrap_or(i32::MAX).min(priority(&pod)));
            if !is_terminating(&pod) {
                self.limited_count += 1;
            }
        }
        self.all.push(pod);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Snapshot;
    use crate::sizing::USAGE_ANNOTATION;
    use crate::tests::{node, pod};
    use proptest::collection::vec;
    use proptest::prelude::*;
    use serde_json::json;

    #[test]
    fn one_more_pod_copies_the_totals_of_one_node() {
        for node_count in [2, 2000] {
            let names: Vec<String> = (0..node_count).map(|number| number.to_string()).collect();
            let empty = Snapshot::new(names.iter().map(|name| node(name, json!({}))));
            let bound: Vec<_> = names.iter().map(|name| NodePods::new(vec![pod(name, json!({})); 5])).collect();
            let [first, mut second] = [empty.clone(), empty].map(|mut snapshot| {
                bound.iter().zip(&names).for_each(|(pods, name)| snapshot.place_all(pods, name));
                snapshot
            });
            second.schedule(&pod("new", json!({}))).unwrap();
            let copied = first.nodes.iter().zip(&second.nodes).filter(|(old, new)| !Arc::ptr_eq(&old.pods, &new.pods));
            assert_eq!(copied.map(|(_, new)| new.pods.all.len()).sum::<usize>(), 6);
        }
    }

    proptest! {
        #[test]
        fn reused_totals_equal_a_recomputation(kinds in vec(0..5_usize, 0..8), usages in vec(0..3_u32, 1..6)) {
            let variants = [
                json!({"spec": {"priority": 3}}),
                json!({"status": {"phase": "Failed"}}),
                json!({"metadata": {"ownerReferences": [{"kind": "DaemonSet", "controller": true}]}}),
                json!({"spec": {"affinity": {"podAntiAffinity": {}}}}),
                json!({"spec": {"containers": [{"ports": [{"hostPort": 80}], "resources": {"requests": {"cpu": "1"}}}]}}),
            ];
            let pods: Vec<_> = kinds.iter().map(|kind| pod("p", variants[*kind].clone())).collect();
            let bound = NodePods::new(pods.clone());
            for usage in usages {
                let mut reused = Snapshot::new([node("a", json!({}))]);
                if usage > 0 {
                    let records = json!({"Pod/p": {"usedMiB": {"memory": 100 * usage}}}).to_string();
                    let namespace = json!({"metadata": {"name": "default", "annotations": {USAGE_ANNOTATION: records}}});
                    reused.add_namespace_object(&test_support::from_value(namespace).unwrap());
                }
                let mut recomputed = reused.clone();
                // The second round adds to a node that has Pods, which must not change the shared totals.
                for _ in 0..2 {
                    reused.place_all(&bound, "a");
                    pods.iter().for_each(|pod| recomputed.place(pod.clone(), "a"));
                    prop_assert_eq!(&reused.nodes[0].pods, &recomputed.nodes[0].pods);
                }
            }
        }
    }
}
