//! Summarizes a cluster's workloads from the informer caches, for the controller that stops the Pods of idle clusters
//! (*sleep*) and starts them again (*wake*).

use super::blockers::{self, qualified_name};
use super::crashes::CrashCheck;
use super::empty_nodes;
use super::stuck::Stuck;
use api::Cluster;
use api::sleep::{SleepMode, SleepPhase, WAIT_ANNOTATION, WAKE_ANNOTATION};
use controller_runtime::{ApiResource, Informers, ObjectKey};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::core::v1::{Namespace, Node, PersistentVolumeClaim, Pod, ReplicationController};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use scheduling::Storage;
use scheduling::meta::{annotation, controller_of, namespace, uid};
use scheduling::pods::{is_finished, is_terminating, node_of};
use std::collections::HashMap;
use std::sync::Arc;

/// Reasons of the Cluster's `Scaling` condition which mean that no node will start for a pending Pod.
const PERMANENT_SCALING_REASONS: [&str; 4] = ["PodTooLarge", "Unschedulable", "MaxNodesReached", "AccountLimitReached"];
/// Reasons of a waiting container that need a fix by the user. [`CrashCheck`] judges `CrashLoopBackOff`.
const PERMANENT_CONTAINER_REASONS: [&str; 4] =
    ["ImagePullBackOff", "ErrImageNeverPull", "InvalidImageName", "CreateContainerConfigError"];

#[derive(Debug, Default)]
pub(super) struct Snapshot {
    /// The workloads that should have at least one Pod.
    pub(super) workloads: Vec<Workload>,
    /// Changes when a workload's spec or the wake annotation does.
    pub(super) fingerprint: String,
    /// Changes when a Pod or a Node is added, changed or deleted, or a volume must be expanded.
    pub(super) pod_fingerprint: u32,
    /// Describes the objects that must not be stopped.
    pub(super) blocker: Option<String>,
    /// Identifies the stuck Pods and Jobs that belong to no workload, if there are any.
    pub(super) stuck_checksum: Option<u32>,
    pub(super) mode: SleepMode,
}

impl Snapshot {
    /// Whether the cluster has nothing that a sleep would stop.
    pub(super) fn is_empty(&self) -> bool {
        self.workloads.is_empty() && self.stuck_checksum.is_none()
    }

    /// The fingerprint whose change ends a phase.
    pub(super) fn fingerprint_in(&self, phase: SleepPhase) -> String {
        if self.mode == SleepMode::Suspend && phase == SleepPhase::Asleep {
            return format!("{}-{:08x}", self.fingerprint, self.pod_fingerprint);
        }
        self.fingerprint.clone()
    }
}

#[derive(Debug, Default)]
pub(super) struct Workload {
    /// For example, `Deployment default/web`.
    pub(super) name: String,
    pub(super) is_stateful: bool,
    /// Whether it is a Pod without a built-in controller.
    pub(super) is_single_pod: bool,
    /// Whether requests proceed during a wake before its Pods are ready.
    pub(super) is_exempt: bool,
    pub(super) desired_pods: i32,
    pub(super) ready_pods: i32,
    /// The reason why one of its Pods is not ready.
    pub(super) delay: Option<Delay>,
}

#[derive(Debug)]
pub(super) struct Delay {
    pub(super) message: String,
    /// Whether waiting will not help.
    pub(super) is_permanent: bool,
}

/// Reads the objects of `cluster`, which are stored under the name `logical_cluster`.
pub(super) fn read(
    informers: &Informers,
    cluster: &Cluster,
    logical_cluster: &str,
    mode: SleepMode,
    stuck: &Stuck,
) -> Snapshot {
    let mut reader = Reader {
        informers,
        logical_cluster,
        checksum: crc32fast::Hasher::new(),
        workloads: Vec::new(),
        index_by_uid: HashMap::new(),
    };
    reader.checksum.update(annotation(&cluster.metadata, WAKE_ANNOTATION).unwrap_or_default().as_bytes());
    reader.add_workloads(|deployment: &Deployment| deployment.spec.as_ref()?.replicas);
    reader.add_workloads(|replica_set: &ReplicaSet| replica_set.spec.as_ref()?.replicas);
    reader.add_workloads(|stateful_set: &StatefulSet| stateful_set.spec.as_ref()?.replicas);
    reader.add_workloads(|controller: &ReplicationController| controller.spec.as_ref()?.replicas);
    // DaemonSets never start a node, so they count only toward the fingerprint.
    reader.add_workloads(|_: &DaemonSet| Some(0));

    let mut pods = reader.list::<Pod>();
    let mut nodes = reader.list::<Node>();
    if mode == SleepMode::Suspend {
        empty_nodes::exclude(&mut nodes, &mut pods);
    }
    let fingerprint = format!("{:08x}", reader.checksum.clone().finalize());
    let crash_check = CrashCheck::new(cluster, &pods);
    for pod in pods.iter().filter(|pod| !is_terminating(pod) && !is_finished(pod)) {
        let owner = controller_of(&pod.metadata);
        let index = match owner.and_then(|owner| reader.index_by_uid.get(&owner.uid)) {
            Some(index) => *index,
            // A suspension also keeps bare Pods and those of operators. A wake does not wait for Jobs.
            None if mode == SleepMode::Suspend && owner.is_none_or(|owner| owner.kind != "Job") => {
                let name = format!("Pod {}", qualified_name(&pod.metadata));
                let is_exempt = reader.is_exempt(&pod.metadata);
                reader.workloads.push(Workload {
                    name,
                    is_single_pod: true,
                    is_exempt,
                    desired_pods: 1,
                    ..Workload::default()
                });
                reader.workloads.len() - 1
            }
            None => continue,
        };
        let workload = &mut reader.workloads[index];
        if is_ready(pod) {
            workload.ready_pods += 1;
        } else if workload.delay.as_ref().is_none_or(|delay| delay.is_permanent) {
            // A Pod that can still start takes precedence over one that cannot.
            let crash = || crash_check.as_ref()?.delay_of(pod);
            workload.delay = Some(stuck.delay_of(pod).or_else(crash).unwrap_or_else(|| delay_of(pod, cluster)));
        }
    }
    let blocker = if mode == SleepMode::Suspend {
        blockers::find_for_suspension(&reader.list(), &pods, &nodes, stuck)
    } else {
        let storage = Storage::new(reader.list(), reader.list(), Vec::new());
        blockers::find(&cluster.spec.sleep, &reader.list(), &pods, &nodes, &storage, stuck)
    };
    let blocker = blocker.or_else(|| stuck.wake_reason.clone());
    let unfinished_pods = pods.iter().filter(|pod| !is_finished(pod)).map(|pod| &pod.metadata);
    let pod_fingerprint = checksum_of_set(unfinished_pods.chain(nodes.iter().map(|node| &node.metadata)));
    let expanding_claims =
        reader.list::<PersistentVolumeClaim>().into_iter().filter_map(|claim| requested_expansion(&claim));
    let pod_fingerprint =
        expanding_claims.map(|request| crc32fast::hash(request.as_bytes())).fold(pod_fingerprint, u32::wrapping_add);
    reader.workloads.retain(|workload| workload.desired_pods > 0);
    Snapshot {
        workloads: reader.workloads,
        fingerprint,
        pod_fingerprint,
        blocker,
        stuck_checksum: stuck.checksum,
        mode,
    }
}

/// Identifies the request of a bound claim that differs from its capacity. Its volume grows only while the nodes run.
fn requested_expansion(claim: &PersistentVolumeClaim) -> Option<String> {
    let requested = claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?.get("storage")?;
    let capacity = claim.status.as_ref()?.capacity.as_ref()?.get("storage")?;
    (requested != capacity).then(|| format!("{} {}", uid(&claim.metadata), requested.0))
}

/// A checksum of the identities and specs of objects, in any order.
fn checksum_of_set<'a>(objects: impl Iterator<Item = &'a ObjectMeta>) -> u32 {
    let checksum_of = |metadata: &ObjectMeta| {
        let is_deleting = metadata.deletion_timestamp.is_some();
        crc32fast::hash(format!("{} {:?} {is_deleting}", uid(metadata), metadata.generation).as_bytes())
    };
    objects.map(checksum_of).fold(0, u32::wrapping_add)
}

struct Reader<'a> {
    informers: &'a Informers,
    logical_cluster: &'a str,
    checksum: crc32fast::Hasher,
    workloads: Vec<Workload>,
    /// Positions in `workloads`. The ReplicaSets of a Deployment map to the Deployment.
    index_by_uid: HashMap<String, usize>,
}

impl Reader<'_> {
    fn list<K: ApiResource>(&self) -> Vec<Arc<K>> {
        self.informers.of::<K>().store().in_cluster(self.logical_cluster)
    }

    /// The annotation of a workload overrides that of its Namespace.
    fn is_exempt(&self, metadata: &ObjectMeta) -> bool {
        if let Some(value) = annotation(metadata, WAIT_ANNOTATION) {
            return value == "false";
        }
        let key = ObjectKey::new(self.logical_cluster, "", namespace(metadata));
        let namespace = self.informers.of::<Namespace>().store().get(&key);
        namespace.is_some_and(|namespace| annotation(&namespace.metadata, WAIT_ANNOTATION) == Some("false"))
    }

    fn add_workloads<K: ApiResource>(&mut self, replicas: fn(&K) -> Option<i32>) {
        for object in self.list::<K>() {
            let metadata = object.metadata();
            let owner_index = controller_of(metadata).and_then(|owner| self.index_by_uid.get(&owner.uid)).copied();
            self.index_by_uid.insert(uid(metadata).to_owned(), owner_index.unwrap_or(self.workloads.len()));
            if owner_index.is_none() {
                self.checksum.update(uid(metadata).as_bytes());
                self.checksum.update(&metadata.generation.unwrap_or(0).to_le_bytes());
                self.workloads.push(Workload {
                    name: format!("{} {}", K::KIND, qualified_name(metadata)),
                    is_stateful: K::KIND == "StatefulSet",
                    is_exempt: self.is_exempt(metadata),
                    desired_pods: replicas(&object).unwrap_or(1),
                    ..Workload::default()
                });
            }
        }
    }
}

pub(super) fn is_ready(pod: &Pod) -> bool {
    ready_since(pod).is_some()
}

/// Returns `None` for a Pod that is not ready.
pub(super) fn ready_since(pod: &Pod) -> Option<Timestamp> {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let ready = conditions.find(|condition| condition.type_ == "Ready" && condition.status == "True")?;
    Some(ready.last_transition_time.as_ref().map(|time| time.0).unwrap_or_default())
}

/// Explains why a Pod is not ready. All members see the text, so it omits the messages of containers.
pub(super) fn delay_of(pod: &Pod, cluster: &Cluster) -> Delay {
    if node_of(pod).is_empty() {
        return scaling_delay(cluster);
    }
    let mut containers = pod
        .status
        .iter()
        .flat_map(|status| status.init_container_statuses.iter().chain(&status.container_statuses))
        .flatten();
    match containers.find_map(|container| container.state.as_ref()?.waiting.as_ref()?.reason.as_deref()) {
        Some(reason) => Delay {
            message: format!("a container is in the state {reason:.64}"),
            is_permanent: PERMANENT_CONTAINER_REASONS.contains(&reason),
        },
        None => Delay { message: "its Pod is not ready".to_owned(), is_permanent: false },
    }
}

/// Explains why a pending Pod has no node. It omits the messages of node providers, which can name the cluster's owner,
/// the hosts that it rents from, and paths on the server.
pub(super) fn scaling_delay(cluster: &Cluster) -> Delay {
    let scaling = cluster.status.conditions.iter().find(|condition| condition.type_ == "Scaling");
    let last_rental_outcome = cluster.status.rentals.last().and_then(|rental| rental.outcome.as_deref());
    let (message, is_permanent) = match scaling.map(|scaling| (scaling.reason.as_str(), scaling.message.as_str())) {
        Some((reason, message)) if PERMANENT_SCALING_REASONS.contains(&reason) => (message, true),
        Some(("BackingOff" | "Declined", _)) => match last_rental_outcome {
            Some("PolicyDenied") => ("a policy does not allow renting a node", true),
            Some("SignInRequired") => ("the cluster's owner must sign in again to rent a node", true),
            Some("NoBids") => ("no host has offered a node", false),
            _ => ("a node failed to start", false),
        },
        _ => ("its Pod has no node yet", false),
    };
    Delay { message: message.to_owned(), is_permanent }
}
