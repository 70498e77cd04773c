//! What the claims of a Pod say about where it can go, and what has to be done about them first.

use super::snapshot::{NodeState, Snapshot};
use crate::meta::{annotation, name, namespace, uid};
use crate::volumes::{
    SELECTED_NODE, Seeker, WITHIN, best, claim_of, claims_of, class_of, is_bound, is_for, is_on, size_of, volume_of,
};
use k8s_openapi::api::core::v1::{Node, ObjectReference, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The CSI driver name of volumes that are disks, which can be attached to one node at a time.
pub const DISK_DRIVER: &str = apimachinery::builtin::base::DISK_PROVISIONER;

/// The volumes of one cluster, and what its waiting Pods claim of them.
#[derive(Clone, Debug, Default)]
pub struct Storage {
    /// By namespace and name.
    claims: BTreeMap<(String, String), Arc<PersistentVolumeClaim>>,
    volumes: BTreeMap<String, Arc<PersistentVolume>>,
    classes: BTreeMap<String, Arc<StorageClass>>,
}

/// Something to do about a claim before a Pod is bound that uses it.
#[derive(Clone, Debug, PartialEq)]
pub enum Preparation {
    /// To bind it to that volume.
    Bind(Arc<PersistentVolumeClaim>, Arc<PersistentVolume>),
    /// To have a volume made for it, for the Pod's node.
    Provision(Arc<PersistentVolumeClaim>),
}

/// How far the volumes are that a Pod was promised on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// All there.
    Ready,
    /// Being bound or made.
    Underway,
    /// They will not come, or elsewhere.
    Off,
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

    /// Takes note of what will be done for a Pod that goes on a node, for the decisions after it.
    pub(super) fn promise(&mut self, node: &str, preparations: &[Preparation]) {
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

    /// How far the volumes are that a Pod was promised on a node.
    pub fn progress(&self, pod: &Pod, node: &Node) -> Progress {
        let Ok(claims) = Claims::of(self, pod) else { return Progress::Off };
        let on_node = |volume: &Option<&Arc<PersistentVolume>>| volume.is_some_and(|volume| is_on(volume, node));
        let coming = |claim: &&Arc<PersistentVolumeClaim>| {
            annotation(&claim.metadata, SELECTED_NODE).is_some_and(|selected| selected == name(&node.metadata))
                || self.volumes.values().any(|volume| is_for(volume, claim) && is_on(volume, node))
        };
        if !claims.bound.iter().all(on_node) || !claims.open.iter().all(coming) {
            Progress::Off
        } else if claims.open.is_empty() {
            Progress::Ready
        } else {
            Progress::Underway
        }
    }
}

fn key_of(claim: &PersistentVolumeClaim) -> (String, String) {
    (claim.metadata.namespace.clone().unwrap_or_default(), name(&claim.metadata).to_owned())
}

/// The claims of one Pod.
#[derive(Debug, Default)]
pub(super) struct Claims<'a> {
    /// The volumes of those that are bound; `None` where there is none any more.
    bound: Vec<Option<&'a Arc<PersistentVolume>>>,
    /// Those that wait for the scheduler, the smallest first.
    open: Vec<&'a Arc<PersistentVolumeClaim>>,
    /// Those that only one Pod may use at a time.
    exclusive: Vec<&'a str>,
    /// Those whose volume is, or will be, a disk.
    disks: Vec<&'a str>,
}

impl<'a> Claims<'a> {
    /// The claims of a Pod.
    ///
    /// # Errors
    /// When the Pod can be nowhere, whatever the nodes are: why, in upstream's words.
    pub(super) fn of(storage: &'a Storage, pod: &Pod) -> Result<Self, String> {
        let mut claims = Self::default();
        let namespace = pod.metadata.namespace.clone().unwrap_or_default();
        for volume in pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()) {
            let Some(wanted) = claim_of(pod, volume) else { continue };
            let Some(claim) = storage.claims.get(&(namespace.clone(), wanted.clone())) else {
                return Err(if volume.ephemeral.is_some() {
                    format!("waiting for ephemeral volume controller to create the persistentvolumeclaim {wanted:?}")
                } else {
                    format!("persistentvolumeclaim {wanted:?} not found")
                });
            };
            let of = volume_of(claim);
            if claim.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Lost") {
                return Err(format!("persistentvolumeclaim {wanted:?} bound to non-existent persistentvolume {of:?}"));
            }
            if claim.metadata.deletion_timestamp.is_some() {
                return Err(format!("persistentvolumeclaim {wanted:?} is being deleted"));
            }
            let modes = claim.spec.as_ref().and_then(|spec| spec.access_modes.as_deref()).unwrap_or_default();
            if modes.iter().any(|mode| mode == "ReadWriteOncePod") {
                claims.exclusive.push(name(&claim.metadata));
            }
            let class = storage.classes.get(class_of(claim));
            let waits = class.is_some_and(|class| class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer"));
            let driver = match storage.volumes.get(of) {
                Some(volume) => volume.spec.as_ref().and_then(|spec| spec.csi.as_ref()).map(|csi| &csi.driver),
                None => class.map(|class| &class.provisioner),
            };
            if driver.is_some_and(|driver| driver == DISK_DRIVER) {
                claims.disks.push(name(&claim.metadata));
            }
            if is_bound(claim) {
                claims.bound.push(storage.volumes.get(of));
            } else if waits && of.is_empty() {
                claims.open.push(claim);
            } else {
                return Err("pod has unbound immediate PersistentVolumeClaims".to_owned());
            }
        }
        claims.open.sort_by_key(|claim| (size_of(claim), name(&claim.metadata).to_owned()));
        Ok(claims)
    }

    /// Whether another Pod has a claim that only one may use at a time.
    pub(super) fn are_taken(&self, snapshot: &Snapshot, pod: &Pod) -> bool {
        !nodes_using(&self.exclusive, snapshot, pod).is_empty()
    }

    /// The nodes on which other Pods use the Pod's disks.
    pub(super) fn disk_nodes<'s>(&self, snapshot: &'s Snapshot, pod: &Pod) -> Vec<&'s str> {
        nodes_using(&self.disks, snapshot, pod)
    }

    /// Why a node cannot have the Pod.
    pub(super) fn refusals(&self, storage: &Storage, node: &NodeState) -> Vec<&'static str> {
        let mut refusals = Vec::new();
        if self.bound.iter().flatten().any(|volume| !is_on(volume, &node.node)) {
            refusals.push("node(s) didn't match PersistentVolume's node affinity");
        }
        if self.preparations(storage, &node.node).is_none() {
            refusals.push("node(s) didn't find available persistent volumes to bind");
        }
        if self.bound.iter().any(Option::is_none) {
            refusals.push("node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)");
        }
        refusals
    }

    /// What has to be done before the Pod can be on a node; `None` when nothing can.
    pub(super) fn preparations(&self, storage: &Storage, node: &Node) -> Option<Vec<Preparation>> {
        let mut preparations: Vec<Preparation> = Vec::new();
        for claim in &self.open {
            if let Some(selected) = annotation(&claim.metadata, SELECTED_NODE) {
                if selected != name(&node.metadata) {
                    return None;
                }
                preparations.push(Preparation::Provision(Arc::clone(claim)));
                continue;
            }
            let chosen = |volume: &Arc<PersistentVolume>| {
                preparations.iter().any(|known| matches!(known, Preparation::Bind(_, other) if other == volume))
            };
            let free: Vec<_> = storage.volumes.values().filter(|volume| !chosen(volume)).collect();
            let preparation = match best(claim, free, Seeker::Scheduler(node)) {
                Some(volume) => Preparation::Bind(Arc::clone(claim), Arc::clone(volume)),
                None if storage.classes.get(class_of(claim)).is_some_and(|class| makes(class, node)) => {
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
    let uses = |other: &Arc<Pod>| {
        other.metadata.namespace == pod.metadata.namespace
            && uid(&other.metadata) != uid(&pod.metadata)
            && claims_of(other).any(|claim| claims.contains(&claim.as_str()))
    };
    snapshot.nodes.iter().filter(|node| node.pods.iter().any(uses)).map(NodeState::name).collect()
}

/// Whether volumes of a class are made, and for that node.
fn makes(class: &StorageClass, node: &Node) -> bool {
    let label = |key: &str| node.metadata.labels.as_ref().and_then(|labels| labels.get(key));
    let allowed = class.allowed_topologies.as_deref().unwrap_or_default();
    !class.provisioner.is_empty()
        && !class.provisioner.starts_with(WITHIN)
        && (allowed.is_empty()
            || allowed.iter().any(|term| {
                let wanted = term.match_label_expressions.iter().flatten();
                wanted.into_iter().all(|wanted| label(&wanted.key).is_some_and(|value| wanted.values.contains(value)))
            }))
}

#[cfg(test)]
mod tests;
