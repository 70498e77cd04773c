//! Builds a `View` from the informers' caches, reading only the Pods of nodes that have changed.
//!
//! Each cache may lag by a different amount, so such a view can only show that nothing needs to be written. If it is
//! outdated, the missing watch event causes another decision. Every write is based on [`observe`](super::observe()).

use super::pods::{NodeSummary, Pods};
use super::{CLUSTER_LABEL, View, exhaustion_of, view_of_claims};
use crate::Options;
use api::NodeClaim;
use controller_runtime::{Groups, Informers, ObjectKey, Store};
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{LimitRange, Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::storage::v1::StorageClass;
use scheduling::Storage;
use scheduling::meta::labels;
use scheduling::pods::{is_finished, node_of};
use std::sync::Arc;

/// The index of NodeClaims by the name of their Cluster.
const CLUSTER_INDEX: &str = "scaler.cluster";
/// The index of the finished Pods that have exhausted their node.
const EXHAUSTED_INDEX: &str = "scaler.exhausted";
/// A decision that writes is made twice. This limits the pending Pods that it simulates twice during a scale-out.
const MAX_PODS_WHILE_STARTING: usize = 100;

/// The caches of all kinds in a `View`. The scaler must watch each of them.
pub(crate) struct Caches {
    node_claims: Store<NodeClaim>,
    nodes: Store<Node>,
    pods: Store<Pod>,
    pods_by_node: Groups<Pod, NodeSummary>,
    daemon_sets: Store<DaemonSet>,
    limit_ranges: Store<LimitRange>,
    namespaces: Store<Namespace>,
    budgets: Store<PodDisruptionBudget>,
    pvcs: Store<PersistentVolumeClaim>,
    volumes: Store<PersistentVolume>,
    classes: Store<StorageClass>,
}

impl Caches {
    pub(crate) fn new(informers: &Informers) -> Self {
        let node_claims = informers.of::<NodeClaim>().store().clone();
        node_claims
            .add_index(CLUSTER_INDEX, |claim| Vec::from_iter(labels(&claim.metadata).get(CLUSTER_LABEL).cloned()));
        let pods = informers.of::<Pod>().store().clone();
        pods.add_index(EXHAUSTED_INDEX, |pod| {
            if is_finished(pod) && exhaustion_of(pod).is_some() { vec![String::new()] } else { Vec::new() }
        });
        Self {
            node_claims,
            nodes: informers.of().store().clone(),
            pods_by_node: Groups::new(&pods, |pod| (!is_finished(pod)).then(|| node_of(pod)), NodeSummary::new),
            pods,
            daemon_sets: informers.of().store().clone(),
            limit_ranges: informers.of().store().clone(),
            namespaces: informers.of().store().clone(),
            budgets: informers.of().store().clone(),
            pvcs: informers.of().store().clone(),
            volumes: informers.of().store().clone(),
            classes: informers.of().store().clone(),
        }
    }

    /// Returns the view of the Cluster with this key, whose logical cluster is `tenant`. It omits unarchived logs and
    /// readers, which can only delay a step.
    ///
    /// Returns `None` if the cluster has no machine, or is large and is starting one, because most decisions then write
    /// something, and if the cache lacks the template of a DaemonSet.
    pub(crate) fn view(&self, key: &ObjectKey, tenant: &Arc<str>, options: &Options) -> Option<View> {
        let mut view = self.view_of_nodes(key, tenant, options);
        if (view.machines.is_empty() && view.nodes.is_empty()) || !view.daemon_sets.iter().all(|set| has_template(set))
        {
            return None;
        }
        view.pods = Pods::from_summaries(self.pods_by_node.summaries(tenant));
        let is_starting = view.nodes.is_empty() || view.starting_machines().next().is_some();
        if is_starting && view.pods.count() > MAX_PODS_WHILE_STARTING {
            return None;
        }
        let exhausted = self.pods.indexed(EXHAUSTED_INDEX, tenant, "").into_iter().map(|(_, pod)| pod);
        view.finished_exhausted_pods = exhausted.filter(|pod| view.node(node_of(pod)).is_some()).collect();
        view.namespaces = self.namespaces.in_cluster(tenant);
        view.budgets = self.budgets.in_cluster(tenant);
        if view.pods.by_node().values().any(|summary| summary.uses_pvcs) {
            view.storage = Storage::new(
                self.pvcs.in_cluster(tenant),
                self.volumes.in_cluster(tenant),
                self.classes.in_cluster(tenant),
            );
        }
        Some(view)
    }

    /// Returns a view with only the machines, the Nodes, and the objects that reserve room on each node.
    pub(crate) fn view_of_nodes(&self, key: &ObjectKey, tenant: &str, options: &Options) -> View {
        let claims = self.node_claims.indexed(CLUSTER_INDEX, &key.cluster, &key.name);
        let mut view = view_of_claims(claims.into_iter().map(|(_, claim)| claim).collect(), options);
        view.nodes = self.nodes.in_cluster(tenant);
        view.daemon_sets = self.daemon_sets.in_cluster(tenant);
        view.limit_ranges = self.limit_ranges.in_cluster(tenant);
        view
    }
}

/// The shared cache replaces a large template with a placeholder that has no containers.
fn has_template(set: &DaemonSet) -> bool {
    let pod_spec = set.spec.as_ref().and_then(|spec| spec.template.spec.as_ref());
    pod_spec.is_some_and(|spec| !spec.containers.is_empty())
}
