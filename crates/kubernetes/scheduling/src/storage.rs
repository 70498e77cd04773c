//! Volume binding: restricts a Pod to nodes that can use its claims, and plans how to bind or provision them.
//!
//! This corresponds to kube-scheduler's VolumeBinding plugin, with one addition. A "disk" is a volume from this
//! project's built-in provisioner. It attaches to one node at a time, so Pods that share a disk must share a node.

use super::snapshot::{NodeState, Snapshot};
use crate::meta::{annotation, name, namespace, uid};
use crate::volumes::{
    IN_TREE_PREFIX, MatchMode, SELECTED_NODE, best_match, claim_of, claims_of, class_of, is_accessible_from, is_bound,
    is_reserved_for, size_of, volume_of,
};
use k8s_openapi::api::core::v1::{Node, ObjectReference, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The CSI driver name of volumes that are disks, which can be attached to one node at a time.
pub const DISK_DRIVER: &str = apimachinery::builtin::base::DISK_PROVISIONER;

/// The Node condition that is `True` if the node's kernel cannot attach disks.
const LACKS_DISK_DRIVER: &str = "KernelLacksNBD";

/// The claims, volumes and storage classes of one cluster.
#[derive(Clone, Debug, Default)]
pub struct Storage {
    /// By namespace and name.
    claims: BTreeMap<(String, String), Arc<PersistentVolumeClaim>>,
    volumes: BTreeMap<String, Arc<PersistentVolume>>,
    classes: BTreeMap<String, Arc<StorageClass>>,
}

/// An operation on a claim that must complete before its Pod is bound.
#[derive(Clone, Debug, PartialEq)]
pub enum Preparation {
    /// Bind the claim to an existing volume.
    Bind(Arc<PersistentVolumeClaim>, Arc<PersistentVolume>),
    /// Provision a volume for the Pod's node.
    Provision(Arc<PersistentVolumeClaim>),
}

/// The binding state of a Pod's volumes on the selected node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BindingState {
    /// All claims are bound.
    Ready,
    /// Binding or provisioning is in progress.
    InProgress,
    /// The volumes will not become available on this node.
    Failed,
}

impl Storage {
    /// Indexes the objects of one cluster.
    pub fn new(
        claims: impl IntoIterator<Item = Arc<PersistentVolumeClaim>>,
        volumes: impl IntoIterator<Item = Arc<PersistentVolume>>,
        classes: impl IntoIterator<Item = Arc<StorageClass>>,
    ) -> Self {
        Self {
            claims: claims.into_iter().map(|claim| (key_of(&claim), claim)).collect(),
            volumes: volumes.into_iter().map(|volume| (name(&volume.metadata).to_owned(), volume)).collect(),
            classes: classes.into_iter().map(|class| (name(&class.metadata).to_owned(), class)).collect(),
        }
    }

    /// The volumes that the Pod's claims are bound to.
    pub fn volumes_of<'a>(&'a self, pod: &'a Pod) -> impl Iterator<Item = &'a Arc<PersistentVolume>> {
        let claims = claims_of(pod).filter_map(|claim| self.claims.get(&(namespace(&pod.metadata).to_owned(), claim)));
        claims.filter_map(|claim| self.volumes.get(volume_of(claim)))
    }

    /// Applies planned operations to this copy, so that later decisions take them into account.
    pub(super) fn assume(&mut self, node: &str, preparations: &[Preparation]) {
        for preparation in preparations {
            match preparation {
                Preparation::Bind(claim, volume) => {
                    let mut volume = PersistentVolume::clone(volume);
                    volume.spec.get_or_insert_default().claim_ref = Some(ObjectReference {
                        namespace: claim.metadata.namespace.clone(),
                        name: claim.metadata.name.clone(),
                        uid: claim.metadata.uid.clone(),
                        ..ObjectReference::default()
                    });
                    self.volumes.insert(name(&volume.metadata).to_owned(), Arc::new(volume));
                }
                Preparation::Provision(claim) => {
                    let mut claim = PersistentVolumeClaim::clone(claim);
                    let annotations = claim.metadata.annotations.get_or_insert_default();
                    annotations.insert(SELECTED_NODE.to_owned(), node.to_owned());
                    self.claims.insert(key_of(&claim), Arc::new(claim));
                }
            }
        }
    }

    /// The binding state of a Pod's volumes on a node.
    pub fn progress(&self, pod: &Pod, node: &Node) -> BindingState {
        let Ok(claims) = Claims::of(self, pod) else { return BindingState::Failed };
        let is_accessible =
            |volume: &Option<&Arc<PersistentVolume>>| volume.is_some_and(|volume| is_accessible_from(volume, node));
        let in_progress = |claim: &&Arc<PersistentVolumeClaim>| {
            annotation(&claim.metadata, SELECTED_NODE).is_some_and(|selected| selected == name(&node.metadata))
                || self
                    .volumes
                    .values()
                    .any(|volume| is_reserved_for(volume, claim) && is_accessible_from(volume, node))
        };
        if !claims.bound_volumes.iter().all(is_accessible) || !claims.unbound_claims.iter().all(in_progress) {
            BindingState::Failed
        } else if claims.unbound_claims.is_empty() {
            BindingState::Ready
        } else {
            BindingState::InProgress
        }
    }
}

fn key_of(claim: &PersistentVolumeClaim) -> (String, String) {
    (claim.metadata.namespace.clone().unwrap_or_default(), name(&claim.metadata).to_owned())
}

/// The claims of one Pod.
#[derive(Debug, Default)]
pub(super) struct Claims<'a> {
    /// The volumes of bound claims. `None` stands for a volume that no longer exists.
    bound_volumes: Vec<Option<&'a Arc<PersistentVolume>>>,
    /// Unbound `WaitForFirstConsumer` claims, smallest first.
    unbound_claims: Vec<&'a Arc<PersistentVolumeClaim>>,
    /// `ReadWriteOncePod` claims.
    exclusive_claims: Vec<&'a str>,
    /// Claims whose volume is, or will be, a disk.
    disk_claims: Vec<&'a str>,
}

impl<'a> Claims<'a> {
    /// Looks up and classifies a Pod's claims.
    ///
    /// # Errors
    /// Upstream's message, if a claim makes the Pod unschedulable on every node.
    pub(super) fn of(storage: &'a Storage, pod: &Pod) -> Result<Self, String> {
        let mut claims = Self::default();
        let namespace = pod.metadata.namespace.clone().unwrap_or_default();
        for volume in pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()) {
            let Some(claim_name) = claim_of(pod, volume) else { continue };
            let Some(claim) = storage.claims.get(&(namespace.clone(), claim_name.clone())) else {
                return Err(if volume.ephemeral.is_some() {
                    format!(
                        "waiting for ephemeral volume controller to create the persistentvolumeclaim {claim_name:?}"
                    )
                } else {
                    format!("persistentvolumeclaim {claim_name:?} not found")
                });
            };
            let volume_name = volume_of(claim);
            if claim.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Lost") {
                return Err(format!(
                    "persistentvolumeclaim {claim_name:?} bound to non-existent persistentvolume {volume_name:?}"
                ));
            }
            if claim.metadata.deletion_timestamp.is_some() {
                return Err(format!("persistentvolumeclaim {claim_name:?} is being deleted"));
            }
            let modes = claim.spec.as_ref().and_then(|spec| spec.access_modes.as_deref()).unwrap_or_default();
            if modes.iter().any(|mode| mode == "ReadWriteOncePod") {
                claims.exclusive_claims.push(name(&claim.metadata));
            }
            let class = storage.classes.get(class_of(claim));
            let delays_binding =
                class.is_some_and(|class| class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer"));
            let driver = match storage.volumes.get(volume_name) {
                Some(volume) => volume.spec.as_ref().and_then(|spec| spec.csi.as_ref()).map(|csi| &csi.driver),
                None => class.map(|class| &class.provisioner),
            };
            if driver.is_some_and(|driver| driver == DISK_DRIVER) {
                claims.disk_claims.push(name(&claim.metadata));
            }
            if is_bound(claim) {
                claims.bound_volumes.push(storage.volumes.get(volume_name));
            } else if delays_binding && volume_name.is_empty() {
                claims.unbound_claims.push(claim);
            } else {
                return Err("pod has unbound immediate PersistentVolumeClaims".to_owned());
            }
        }
        claims.unbound_claims.sort_by_key(|claim| (size_of(claim), name(&claim.metadata).to_owned()));
        Ok(claims)
    }

    /// Whether another Pod uses one of the `ReadWriteOncePod` claims.
    pub(super) fn has_exclusive_conflict(&self, snapshot: &Snapshot, pod: &Pod) -> bool {
        !nodes_using(&self.exclusive_claims, snapshot, pod).is_empty()
    }

    /// The nodes on which other Pods use the Pod's disks.
    pub(super) fn disk_nodes<'s>(&self, snapshot: &'s Snapshot, pod: &Pod) -> Vec<&'s str> {
        nodes_using(&self.disk_claims, snapshot, pod)
    }

    /// The reasons why the claims cannot be used on a node.
    pub(super) fn rejections(&self, storage: &Storage, node: &NodeState) -> Vec<&'static str> {
        let mut rejections = Vec::new();
        let mut conditions = node.node.status.iter().flat_map(|status| status.conditions.iter().flatten());
        if !self.disk_claims.is_empty()
            && conditions.any(|condition| condition.type_ == LACKS_DISK_DRIVER && condition.status == "True")
        {
            rejections.push("node(s) had a kernel that cannot attach volumes");
        }
        if self.bound_volumes.iter().flatten().any(|volume| !is_accessible_from(volume, &node.node)) {
            rejections.push("node(s) didn't match PersistentVolume's node affinity");
        }
        if self.preparations(storage, &node.node).is_none() {
            rejections.push("node(s) didn't find available persistent volumes to bind");
        }
        if self.bound_volumes.iter().any(Option::is_none) {
            rejections.push("node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)");
        }
        rejections
    }

    /// Plans an operation for each unbound claim. Returns `None` if a claim cannot be satisfied on the node.
    pub(super) fn preparations(&self, storage: &Storage, node: &Node) -> Option<Vec<Preparation>> {
        let mut preparations: Vec<Preparation> = Vec::new();
        let mut chosen = BTreeSet::new();
        for claim in &self.unbound_claims {
            if let Some(selected) = annotation(&claim.metadata, SELECTED_NODE) {
                if selected != name(&node.metadata) {
                    return None;
                }
                preparations.push(Preparation::Provision(Arc::clone(claim)));
                continue;
            }
            let free = storage.volumes.values().filter(|volume| !chosen.contains(name(&volume.metadata)));
            let preparation = match best_match(claim, free, MatchMode::Scheduler(node)) {
                Some(volume) => {
                    chosen.insert(name(&volume.metadata));
                    Preparation::Bind(Arc::clone(claim), Arc::clone(volume))
                }
                None if storage.classes.get(class_of(claim)).is_some_and(|class| can_provision(class, node)) => {
                    Preparation::Provision(Arc::clone(claim))
                }
                None => return None,
            };
            preparations.push(preparation);
        }
        Some(preparations)
    }
}

/// The nodes on which a Pod other than `pod` uses one of these claims. A snapshot has no finished Pods.
fn nodes_using<'s>(claims: &[&str], snapshot: &'s Snapshot, pod: &Pod) -> Vec<&'s str> {
    if claims.is_empty() {
        return Vec::new();
    }
    let claims: BTreeSet<&str> = claims.iter().copied().collect();
    let uses_claim = |other: &Arc<Pod>| {
        other.metadata.namespace == pod.metadata.namespace
            && uid(&other.metadata) != uid(&pod.metadata)
            && claims_of(other).any(|claim| claims.contains(claim.as_str()))
    };
    snapshot.nodes.iter().filter(|node| node.pods.with_claims.iter().any(uses_claim)).map(NodeState::name).collect()
}

/// Whether the class can dynamically provision a volume for the node.
fn can_provision(class: &StorageClass, node: &Node) -> bool {
    let label = |key: &str| node.metadata.labels.as_ref().and_then(|labels| labels.get(key));
    let allowed = class.allowed_topologies.as_deref().unwrap_or_default();
    !class.provisioner.is_empty()
        && !class.provisioner.starts_with(IN_TREE_PREFIX)
        && (allowed.is_empty()
            || allowed.iter().any(|term| {
                let expressions = term.match_label_expressions.iter().flatten();
                expressions.into_iter().all(|expr| label(&expr.key).is_some_and(|value| expr.values.contains(value)))
            }))
}

#[cfg(test)]
mod tests;
