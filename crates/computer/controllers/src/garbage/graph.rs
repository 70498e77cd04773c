//! Who owns whom, over the informers of the built-in kinds and that of all custom resources.

use super::bare::Bare;
use super::custom::{self, CustomObject, by_uid};
use super::{FOREGROUND, ORPHAN};
use crate::meta::uid;
use controller_runtime::{ApiKind, ApiResource, Change, Controller, Informers, Key, ObjectKey, Queue, Store};
use k8s_openapi::Metadata as _;
use k8s_openapi::api::{
    admissionregistration, apps, autoscaling, batch, certificates, coordination, core, discovery, flowcontrol,
    networking, node, policy, rbac, resource, scheduling, storage,
};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::APIService;
use std::collections::HashSet;
use std::sync::Arc;

/// Stands for the position of all custom kinds.
const CUSTOM: usize = usize::MAX;

/// An object of one of the graph's kinds.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Node {
    /// Position of the kind; [`CUSTOM`] for custom resources.
    kind: usize,
    pub(super) key: ObjectKey,
}

impl Key for Node {
    fn cluster(&self) -> &Arc<str> {
        &self.key.cluster
    }
}

/// A store of any kind, as far as its objects' metadata.
trait Objects: Send + Sync {
    fn get(&self, key: &ObjectKey) -> Option<ObjectMeta>;
    fn owned_by(&self, cluster: &Arc<str>, uid: &str) -> Vec<(ObjectKey, ObjectMeta)>;
    fn owns_any(&self, cluster: &Arc<str>, uid: &str) -> bool;
}

impl<K: ApiResource> Objects for Store<K> {
    fn get(&self, key: &ObjectKey) -> Option<ObjectMeta> {
        self.get(key).map(|object| object.metadata().clone())
    }

    fn owned_by(&self, cluster: &Arc<str>, uid: &str) -> Vec<(ObjectKey, ObjectMeta)> {
        self.owned_by(cluster, uid).into_iter().map(|(key, object)| (key, object.metadata().clone())).collect()
    }

    fn owns_any(&self, cluster: &Arc<str>, uid: &str) -> bool {
        !self.owned_by(cluster, uid).is_empty()
    }
}

/// Every object and its owners.
pub(super) struct Graph {
    kinds: Vec<(ApiKind, Box<dyn Objects>)>,
    custom: Store<CustomObject>,
    queue: Queue<Node>,
}

impl Graph {
    pub(super) fn get(&self, node: &Node) -> Option<ObjectMeta> {
        if node.kind == CUSTOM {
            return Objects::get(&self.custom, &node.key);
        }
        self.kinds.get(node.kind)?.1.get(&node.key)
    }

    /// The kind of an object, and its name in it; `None` when the object is gone.
    pub(super) fn address(&self, node: &Node) -> Option<(ApiKind, String)> {
        if node.kind == CUSTOM {
            return self.custom.get(&node.key).map(|object| object.address());
        }
        Some((self.kinds.get(node.kind)?.0.clone(), node.key.name.to_string()))
    }

    /// A custom resource by its uid.
    pub(super) fn custom(&self, cluster: &Arc<str>, uid: &str) -> Option<ObjectMeta> {
        by_uid(&self.custom, cluster, uid).map(|(_, object)| object.metadata().clone())
    }

    /// An object of a kind, when that kind is one of the graph's.
    pub(super) fn find(&self, kind: &ApiKind, key: ObjectKey) -> Option<ObjectMeta> {
        let (_, objects) = self.kinds.iter().find(|(known, _)| known.group == kind.group && known.kind == kind.kind)?;
        objects.get(&key)
    }

    /// The objects that name an owner with that uid.
    pub(super) fn dependents(&self, cluster: &Arc<str>, uid: &str) -> Vec<(Node, ObjectMeta)> {
        let mut all = Vec::new();
        for (kind, (_, objects)) in self.kinds.iter().enumerate() {
            all.extend(objects.owned_by(cluster, uid).into_iter().map(|(key, of)| (Node { kind, key }, of)));
        }
        let custom = Objects::owned_by(&self.custom, cluster, uid).into_iter();
        all.extend(custom.map(|(key, of)| (Node { kind: CUSTOM, key }, of)));
        all
    }

    pub(super) fn has_dependents(&self, cluster: &Arc<str>, uid: &str) -> bool {
        self.custom.owns_any(cluster, uid) || self.kinds.iter().any(|(_, objects)| objects.owns_any(cluster, uid))
    }

    /// Whether an object waits for its dependents to go, and one of them, or of theirs, is the one with that uid.
    pub(super) fn waits_for(&self, cluster: &Arc<str>, of: &ObjectMeta, wanted: &str) -> bool {
        let mut waiting: Vec<String> = awaits(of).then(|| uid(of).to_owned()).into_iter().collect();
        let mut seen: HashSet<String> = waiting.iter().cloned().collect();
        while let Some(owner) = waiting.pop() {
            for (_, dependent) in self.dependents(cluster, &owner) {
                if uid(&dependent) == wanted {
                    return true;
                }
                if awaits(&dependent) && seen.insert(uid(&dependent).to_owned()) {
                    waiting.push(uid(&dependent).to_owned());
                }
            }
        }
        false
    }

    /// Has an object looked at.
    pub(super) fn enqueue(&self, node: Node) {
        self.queue.add(node);
    }

    /// The graph of those built-in kinds that are served.
    pub(super) fn new(informers: &Informers, queue: Queue<Node>, served: &dyn Fn(&ApiKind) -> bool) -> Arc<Self> {
        let mut collect = Collect { informers, served, kinds: Vec::new() };
        every_kind(&mut collect);
        Arc::new(Self { kinds: collect.kinds, custom: custom::store(informers), queue })
    }

    /// Has the controller watch every kind of the graph.
    pub(super) fn watch(self: &Arc<Self>, informers: &Informers, controller: Controller<Node>) -> Controller<Node> {
        let mut watch = Watch { informers, graph: self.clone(), controller: Some(controller) };
        every_kind(&mut watch);
        watch.at::<CustomObject>(CUSTOM);
        watch.controller.unwrap_or_else(|| unreachable!("every visit puts the controller back"))
    }

    /// Where a built-in kind is in the graph, if it is.
    pub(super) fn position(&self, group: &str, kind: &str) -> Option<usize> {
        self.kinds.iter().position(|(known, _)| known.group == group && known.kind == kind)
    }

    /// The objects to look at when one has changed.
    fn affected<K: ApiResource>(&self, kind: usize, change: &Change<K>) -> Vec<Node> {
        let before = change.before.as_ref().map(|object| object.metadata());
        let after = change.after.as_ref().map(|object| object.metadata());
        let mut nodes = Vec::new();
        let owners_changed = before.map(|of| of.owner_references.as_deref().unwrap_or_default())
            != after.map(|of| of.owner_references.as_deref().unwrap_or_default());
        if let Some(after) = after {
            let owned = after.owner_references.iter().flatten().next().is_some();
            let ends = |of: &ObjectMeta| of.deletion_timestamp.is_some() && is_held(of);
            if (owned && owners_changed) || ends(after) {
                nodes.push(Node { kind, key: change.key.clone() });
            }
            if awaits(after) && !before.is_some_and(awaits) {
                nodes.extend(self.dependents(&change.key.cluster, uid(after)).into_iter().map(|(node, _)| node));
            }
        } else if let Some(before) = before {
            nodes.extend(self.dependents(&change.key.cluster, uid(before)).into_iter().map(|(node, _)| node));
        }
        if owners_changed {
            // An owner that waits for its dependents may have one less.
            for owner in before.into_iter().flat_map(|of| of.owner_references.iter().flatten()) {
                nodes
                    .extend(self.owner(&change.key, owner).filter(|node| self.get(node).is_some_and(|of| awaits(&of))));
            }
        }
        nodes
    }

    fn owner(&self, of: &ObjectKey, reference: &OwnerReference) -> Option<Node> {
        let (group, _) = reference.api_version.rsplit_once('/').unwrap_or(("", &reference.api_version));
        let Some(kind) = self.position(group, &reference.kind) else {
            let (key, _) = by_uid(&self.custom, &of.cluster, &reference.uid)?;
            return Some(Node { kind: CUSTOM, key });
        };
        let namespace = if self.kinds[kind].0.namespaced { of.namespace.clone() } else { "".into() };
        Some(Node {
            kind,
            key: ObjectKey { cluster: of.cluster.clone(), namespace, name: reference.name.as_str().into() },
        })
    }
}

/// Whether the collector has to let it go.
fn is_held(of: &ObjectMeta) -> bool {
    of.finalizers.iter().flatten().any(|finalizer| finalizer == FOREGROUND || finalizer == ORPHAN)
}

/// Whether it waits for its dependents to go.
fn awaits(of: &ObjectMeta) -> bool {
    of.deletion_timestamp.is_some() && of.finalizers.iter().flatten().any(|finalizer| finalizer == FOREGROUND)
}

/// Something to do for each kind of the graph.
trait Visit {
    fn visit<K: ApiResource>(&mut self);

    /// A kind whose contents no controller reads: they are not kept.
    fn visit_trimmed<K: ApiResource>(&mut self, trim: fn(&mut K));

    /// A kind that no controller watches.
    fn visit_bare<K: ApiResource>(&mut self) {
        self.visit_trimmed::<Bare<K>>(Bare::trim);
    }
}

fn every_kind(visit: &mut impl Visit) {
    visit.visit_trimmed::<core::v1::ConfigMap>(|map| {
        if map.metadata.name.as_deref() != Some(crate::service_accounts::ROOT_CA) {
            map.data = None;
        }
        map.binary_data = None;
    });
    visit.visit_trimmed::<core::v1::Secret>(|secret| secret.data = None);
    visit.visit::<core::v1::Pod>();
    visit.visit::<core::v1::Service>();
    visit.visit::<core::v1::ServiceAccount>();
    visit.visit::<core::v1::Endpoints>();
    visit.visit::<core::v1::PersistentVolumeClaim>();
    visit.visit::<core::v1::PersistentVolume>();
    visit.visit::<core::v1::ReplicationController>();
    visit.visit::<core::v1::Namespace>();
    visit.visit::<core::v1::Node>();
    visit.visit::<apps::v1::ReplicaSet>();
    visit.visit::<apps::v1::Deployment>();
    visit.visit::<apps::v1::DaemonSet>();
    visit.visit::<apps::v1::StatefulSet>();
    visit.visit::<apps::v1::ControllerRevision>();
    visit.visit::<batch::v1::Job>();
    visit.visit::<batch::v1::CronJob>();
    visit.visit::<autoscaling::v2::HorizontalPodAutoscaler>();
    visit.visit::<policy::v1::PodDisruptionBudget>();
    visit.visit::<coordination::v1::Lease>();
    visit.visit::<discovery::v1::EndpointSlice>();
    visit.visit::<rbac::v1::ClusterRole>();
    visit.visit::<storage::v1::StorageClass>();
    visit.visit::<CustomResourceDefinition>();
    bare_kinds(visit);
}

/// Those that no other controller watches.
fn bare_kinds(visit: &mut impl Visit) {
    visit.visit::<core::v1::LimitRange>();
    visit.visit_bare::<core::v1::PodTemplate>();
    visit.visit_bare::<core::v1::ResourceQuota>();
    visit.visit_bare::<admissionregistration::v1::MutatingAdmissionPolicy>();
    visit.visit_bare::<admissionregistration::v1::MutatingAdmissionPolicyBinding>();
    visit.visit_bare::<admissionregistration::v1::MutatingWebhookConfiguration>();
    visit.visit_bare::<admissionregistration::v1::ValidatingAdmissionPolicy>();
    visit.visit_bare::<admissionregistration::v1::ValidatingAdmissionPolicyBinding>();
    visit.visit_bare::<admissionregistration::v1::ValidatingWebhookConfiguration>();
    visit.visit_bare::<APIService>();
    visit.visit_bare::<certificates::v1::CertificateSigningRequest>();
    visit.visit_bare::<flowcontrol::v1::FlowSchema>();
    visit.visit_bare::<flowcontrol::v1::PriorityLevelConfiguration>();
    visit.visit_bare::<networking::v1::IPAddress>();
    visit.visit_bare::<networking::v1::Ingress>();
    visit.visit_bare::<networking::v1::IngressClass>();
    visit.visit_bare::<networking::v1::NetworkPolicy>();
    visit.visit_bare::<networking::v1::ServiceCIDR>();
    visit.visit_bare::<node::v1::RuntimeClass>();
    visit.visit_bare::<rbac::v1::ClusterRoleBinding>();
    visit.visit_bare::<rbac::v1::Role>();
    visit.visit_bare::<rbac::v1::RoleBinding>();
    visit.visit_bare::<resource::v1::DeviceClass>();
    visit.visit_bare::<resource::v1::ResourceClaim>();
    visit.visit_bare::<resource::v1::ResourceClaimTemplate>();
    visit.visit_bare::<resource::v1::ResourceSlice>();
    visit.visit_bare::<scheduling::v1::PriorityClass>();
    visit.visit_bare::<storage::v1::CSIDriver>();
    visit.visit_bare::<storage::v1::CSINode>();
    visit.visit_bare::<storage::v1::CSIStorageCapacity>();
    visit.visit_bare::<storage::v1::VolumeAttachment>();
    visit.visit_bare::<storage::v1::VolumeAttributesClass>();
}

struct Collect<'a> {
    informers: &'a Informers,
    served: &'a dyn Fn(&ApiKind) -> bool,
    kinds: Vec<(ApiKind, Box<dyn Objects>)>,
}

impl Visit for Collect<'_> {
    fn visit<K: ApiResource>(&mut self) {
        let kind = ApiKind::of::<K>();
        if (self.served)(&kind) {
            self.kinds.push((kind, Box::new(self.informers.of::<K>().store().clone())));
        }
    }

    fn visit_trimmed<K: ApiResource>(&mut self, trim: fn(&mut K)) {
        let kind = ApiKind::of::<K>();
        if (self.served)(&kind) {
            self.informers.of::<K>().store().trim(trim);
            self.visit::<K>();
        }
    }
}

struct Watch<'a> {
    informers: &'a Informers,
    graph: Arc<Graph>,
    controller: Option<Controller<Node>>,
}

impl Visit for Watch<'_> {
    fn visit<K: ApiResource>(&mut self) {
        if let Some(position) = self.graph.position(K::GROUP, K::KIND) {
            self.at::<K>(position);
        }
    }

    fn visit_trimmed<K: ApiResource>(&mut self, _: fn(&mut K)) {
        self.visit::<K>();
    }
}

impl Watch<'_> {
    fn at<K: ApiResource>(&mut self, position: usize) {
        let graph = self.graph.clone();
        self.controller = self.controller.take().map(|controller| {
            controller.watch(&self.informers.of::<K>(), move |change| graph.affected(position, change))
        });
    }
}
