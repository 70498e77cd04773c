//! Reserves room on nodes for DaemonSet Pods that do not exist yet.
//!
//! The DaemonSet controller creates a Pod after its node has joined. Without a reservation, the Pods that were waiting
//! for the node would fill it first.

use crate::meta::{annotation, controller_of, labels, name, uid};
use crate::pods::is_daemon;
use crate::{Snapshot, filter};
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{LimitRange, Pod, PodSpec, Toleration};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use std::sync::Arc;

/// DaemonSet annotation that counts the changes of its template.
pub const GENERATION: &str = "deprecated.daemonset.template.generation";
/// Pod label with the [`GENERATION`] of the template that the Pod was created from.
pub const GENERATION_LABEL: &str = "pod-template-generation";
/// Room is reserved for this many DaemonSets of a cluster. The Pods of further ones compete with other Pods.
pub const MAX_DAEMON_SETS: usize = 100;
/// Limits the placeholders that [`Daemons::reserve_all`] tries, because each costs a pass over the cluster's Pods.
const MAX_ATTEMPTS: usize = 10_000;
/// Limits the default requests that are copied from LimitRanges into each container of a placeholder.
const MAX_DEFAULT_REQUESTS: usize = 16;

/// One placeholder Pod for each DaemonSet of a cluster.
#[derive(Clone, Debug, Default)]
pub struct Daemons(Vec<Arc<Pod>>);

impl Daemons {
    /// Predicts the Pods of `sets` as they will be after admission.
    pub fn new(sets: &[Arc<DaemonSet>], limit_ranges: &[Arc<LimitRange>], pods: &[Arc<Pod>]) -> Self {
        let active = sets.iter().filter(|set| set.metadata.deletion_timestamp.is_none()).take(MAX_DAEMON_SETS);
        Self(active.filter_map(|set| placeholder(set, limit_ranges, pods)).map(Arc::new).collect())
    }

    /// Places the placeholder of each DaemonSet that fits the node and has no Pod on it. Returns how many it placed.
    pub fn reserve(&self, snapshot: &mut Snapshot, node: &str) -> usize {
        let mut placed = 0;
        for daemon in &self.0 {
            let Some(state) = snapshot.node(node) else { break };
            if !state.pods.daemons.iter().any(|pod| daemon_set_uid(pod) == daemon_set_uid(daemon))
                && filter(snapshot, daemon, node).is_ok()
            {
                snapshot.place(daemon.clone(), node);
                placed += 1;
            }
        }
        placed
    }

    /// Calls [`reserve`](Self::reserve) for the nodes, up to 10,000 pairs of a node and a DaemonSet.
    pub fn reserve_all(&self, snapshot: &mut Snapshot) {
        let nodes: Vec<String> = snapshot.nodes.iter().map(|node| node.name().to_owned()).collect();
        for node in nodes.into_iter().take(MAX_ATTEMPTS / self.0.len().max(1)) {
            self.reserve(snapshot, &node);
        }
    }
}

fn daemon_set_uid(pod: &Pod) -> Option<&str> {
    controller_of(&pod.metadata).filter(|_| is_daemon(pod)).map(|owner| owner.uid.as_str())
}

/// Builds a stand-in for the DaemonSet's next Pod. It copies the spec of an up-to-date Pod if there is one. Otherwise
/// it uses the template, and fills in missing requests from the container's limits and then from LimitRange defaults.
fn placeholder(set: &DaemonSet, limit_ranges: &[Arc<LimitRange>], pods: &[Arc<Pod>]) -> Option<Pod> {
    let template = &set.spec.as_ref()?.template;
    let mut spec = template.spec.clone()?;
    let up_to_date_pod = pods.iter().find(|pod| {
        daemon_set_uid(pod) == Some(uid(&set.metadata))
            && labels(&pod.metadata).get(GENERATION_LABEL).map(String::as_str) == annotation(&set.metadata, GENERATION)
    });
    if let Some(admitted) = up_to_date_pod.and_then(|pod| pod.spec.clone()) {
        // An existing Pod also shows what webhooks add, such as sidecars.
        spec = PodSpec {
            node_name: spec.node_name,
            node_selector: spec.node_selector,
            affinity: spec.affinity,
            ..admitted
        };
    } else {
        let ranges = limit_ranges.iter().filter(|range| range.metadata.namespace == set.metadata.namespace);
        let items = ranges.filter_map(|range| range.spec.as_ref()).flat_map(|range| &range.limits);
        let defaults = items.filter(|item| item.type_ == "Container").filter_map(|item| item.default_request.as_ref());
        let defaults: Vec<_> = defaults.flatten().take(MAX_DEFAULT_REQUESTS).collect();
        for container in spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten()) {
            let resources = container.resources.get_or_insert_default();
            let mut requests = resources.requests.take().unwrap_or_default();
            for (name, amount) in resources.limits.iter().flatten().chain(defaults.iter().copied()) {
                requests.entry(name.clone()).or_insert_with(|| amount.clone());
            }
            resources.requests = Some(requests);
        }
        let added = tolerations(&spec);
        spec.tolerations.get_or_insert_default().extend(added);
    }
    // The claims of ephemeral volumes do not exist before the Pod does.
    spec.volumes = None;
    let mut metadata = template.metadata.clone().unwrap_or_default();
    metadata.namespace.clone_from(&set.metadata.namespace);
    metadata.owner_references = Some(vec![OwnerReference {
        kind: "DaemonSet".to_owned(),
        name: name(&set.metadata).to_owned(),
        uid: uid(&set.metadata).to_owned(),
        controller: Some(true),
        ..OwnerReference::default()
    }]);
    Some(Pod { metadata, spec: Some(spec), status: None })
}

/// The tolerations that the DaemonSet controller adds to each Pod.
pub fn tolerations(spec: &PodSpec) -> Vec<Toleration> {
    let tolerate = |key: &str, effect: &str| Toleration {
        key: Some(key.to_owned()),
        operator: Some("Exists".to_owned()),
        effect: Some(effect.to_owned()),
        ..Toleration::default()
    };
    let mut tolerations = vec![
        tolerate("node.kubernetes.io/not-ready", "NoExecute"),
        tolerate("node.kubernetes.io/unreachable", "NoExecute"),
        tolerate("node.kubernetes.io/disk-pressure", "NoSchedule"),
        tolerate("node.kubernetes.io/memory-pressure", "NoSchedule"),
        tolerate("node.kubernetes.io/pid-pressure", "NoSchedule"),
        tolerate("node.kubernetes.io/unschedulable", "NoSchedule"),
    ];
    if spec.host_network == Some(true) {
        tolerations.push(tolerate("node.kubernetes.io/network-unavailable", "NoSchedule"));
    }
    tolerations
}
