//! The ownership graph, backed by the informers of built-in kinds and custom resources.

use super::custom::{self, CustomObject, by_uid};
use super::partial::PartialObjectMetadata;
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

/// The kind index that all custom resources share.
const CUSTOM: usize = usize::MAX;

/// An object of one of the graph's kinds.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Node {
    /// An index into `Graph::kinds`, or [`CUSTOM`].
    kind: usize,
    pub(super) key: ObjectKey,
}

impl Key for Node {
    fn cluster(&self) -> &Arc<str> {
        &self.key.cluster
    }
}

/// Type-erased access to the metadata in a store.
trait MetadataStore: Send + Sync {
    fn get(&self, key: &ObjectKey) -> Option<ObjectMeta>;
    fn owned_by(&self, cluster: &Arc<str>, uid: &str) -> Vec<(ObjectKey, ObjectMeta)>;
    fn owns_any(&self, cluster: &Arc<str>, uid: &str) -> bool;
}

impl<K: ApiResource> MetadataStore for Store<K> {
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
    kinds: Vec<(ApiKind, Box<dyn MetadataStore>)>,
    custom: Store<CustomObject>,
    queue: Queue<Node>,
}

impl Graph {
    pub(super) fn get(&self, node: &Node) -> Option<ObjectMeta> {
        if node.kind == CUSTOM {
            return MetadataStore::get(&self.custom, &node.key);
        }
        self.kinds.get(node.kind)?.1.get(&node.key)
    }

    /// The kind and name for API requests, or `None` if the object is gone.
    pub(super) fn kind_and_name(&self, node: &Node) -> Option<(ApiKind, String)> {
        if node.kind == CUSTOM {
            return self.custom.get(&node.key).map(|object| object.kind_and_name());
        }
        Some((self.kinds.get(node.kind)?.0.clone(), node.key.name.to_string()))
    }

    /// A custom resource by its uid.
    pub(super) fn custom(&self, cluster: &Arc<str>, uid: &str) -> Option<ObjectMeta> {
        by_uid(&self.custom, cluster, uid).map(|(_, object)| object.metadata().clone())
    }

    /// An object of a kind, when that kind is one of the graph's.
    pub(super) fn find(&self, kind: &ApiKind, key: ObjectKey) -> Option<ObjectMeta> {
        let (_, objects) =
            self.kinds.iter().find(|(existing, _)| existing.group == kind.group && existing.kind == kind.kind)?;
        objects.get(&key)
    }

    /// The objects that name an owner with that uid.
    pub(super) fn dependents(&self, cluster: &Arc<str>, uid: &str) -> Vec<(Node, ObjectMeta)> {
        let mut all = Vec::new();
        for (kind, (_, objects)) in self.kinds.iter().enumerate() {
            all.extend(
                objects.owned_by(cluster, uid).into_iter().map(|(key, metadata)| (Node { kind, key }, metadata)),
            );
        }
        let custom = MetadataStore::owned_by(&self.custom, cluster, uid).into_iter();
        all.extend(custom.map(|(key, metadata)| (Node { kind: CUSTOM, key }, metadata)));
        all
    }

    pub(super) fn has_dependents(&self, cluster: &Arc<str>, uid: &str) -> bool {
        self.custom.owns_any(cluster, uid) || self.kinds.iter().any(|(_, objects)| objects.owns_any(cluster, uid))
    }

    /// Whether an object's foreground deletion waits, directly or transitively, for the object with uid `target`.
    pub(super) fn waits_for(&self, cluster: &Arc<str>, metadata: &ObjectMeta, target: &str) -> bool {
        let mut waiting: Vec<String> =
            is_deleting_dependents(metadata).then(|| uid(metadata).to_owned()).into_iter().collect();
        let mut visited: HashSet<String> = waiting.iter().cloned().collect();
        while let Some(owner) = waiting.pop() {
            for (_, dependent) in self.dependents(cluster, &owner) {
                if uid(&dependent) == target {
                    return true;
                }
                if is_deleting_dependents(&dependent) && visited.insert(uid(&dependent).to_owned()) {
                    waiting.push(uid(&dependent).to_owned());
                }
            }
        }
        false
    }

    /// Queues an object for the collector.
    pub(super) fn enqueue(&self, node: Node) {
        self.queue.add(node);
    }

    /// The graph of those built-in kinds that are served.
    pub(super) fn new(informers: &Informers, queue: Queue<Node>, served: &dyn Fn(&ApiKind) -> bool) -> Arc<Self> {
        let mut collect = StoreCollector { informers, served, kinds: Vec::new() };
        visit_all_kinds(&mut collect);
        Arc::new(Self { kinds: collect.kinds, custom: custom::store(informers), queue })
    }

    /// Adds a watch for each kind of the graph to the controller.
    pub(super) fn watch(self: &Arc<Self>, informers: &Informers, controller: Controller<Node>) -> Controller<Node> {
        let mut watch = WatchRegistrar { informers, graph: self.clone(), controller: Some(controller) };
        visit_all_kinds(&mut watch);
        watch.register::<CustomObject>(CUSTOM);
        watch.controller.unwrap_or_else(|| unreachable!("every visit puts the controller back"))
    }

    /// The index of a built-in kind.
    pub(super) fn position(&self, group: &str, kind: &str) -> Option<usize> {
        self.kinds.iter().position(|(existing, _)| existing.group == group && existing.kind == kind)
    }

    /// The objects to enqueue after a change.
    fn affected<K: ApiResource>(&self, kind: usize, change: &Change<K>) -> Vec<Node> {
        let before = change.before.as_ref().map(|object| object.metadata());
        let after = change.after.as_ref().map(|object| object.metadata());
        let mut nodes = Vec::new();
        let owners_changed = before.map(|metadata| metadata.owner_references.as_deref().unwrap_or_default())
            != after.map(|metadata| metadata.owner_references.as_deref().unwrap_or_default());
        if let Some(after) = after {
            let owned = after.owner_references.iter().flatten().next().is_some();
            let needs_finalizing =
                |metadata: &ObjectMeta| metadata.deletion_timestamp.is_some() && has_gc_finalizer(metadata);
            if (owned && owners_changed) || needs_finalizing(after) {
                nodes.push(Node { kind, key: change.key.clone() });
            }
            if is_deleting_dependents(after) && !before.is_some_and(is_deleting_dependents) {
                nodes.extend(self.dependents(&change.key.cluster, uid(after)).into_iter().map(|(node, _)| node));
            }
        } else if let Some(before) = before {
            nodes.extend(self.dependents(&change.key.cluster, uid(before)).into_iter().map(|(node, _)| node));
        }
        if owners_changed {
            // An owner in foreground deletion may have lost its last dependent.
            for owner in before.into_iter().flat_map(|metadata| metadata.owner_references.iter().flatten()) {
                nodes.extend(
                    self.owner(&change.key, owner)
                        .filter(|node| self.get(node).is_some_and(|metadata| is_deleting_dependents(&metadata))),
                );
            }
        }
        nodes
    }

    fn owner(&self, dependent: &ObjectKey, reference: &OwnerReference) -> Option<Node> {
        let (group, _) = reference.api_version.rsplit_once('/').unwrap_or(("", &reference.api_version));
        let Some(kind) = self.position(group, &reference.kind) else {
            let (key, _) = by_uid(&self.custom, &dependent.cluster, &reference.uid)?;
            return Some(Node { kind: CUSTOM, key });
        };
        let namespace = if self.kinds[kind].0.namespaced { dependent.namespace.clone() } else { "".into() };
        Some(Node {
            kind,
            key: ObjectKey { cluster: dependent.cluster.clone(), namespace, name: reference.name.as_str().into() },
        })
    }
}

/// Whether the object has a finalizer that the collector removes.
fn has_gc_finalizer(metadata: &ObjectMeta) -> bool {
    metadata.finalizers.iter().flatten().any(|finalizer| finalizer == FOREGROUND || finalizer == ORPHAN)
}

/// Whether the object is being deleted in the foreground.
fn is_deleting_dependents(metadata: &ObjectMeta) -> bool {
    metadata.deletion_timestamp.is_some()
        && metadata.finalizers.iter().flatten().any(|finalizer| finalizer == FOREGROUND)
}

/// A visitor over the built-in kinds.
trait KindVisitor {
    fn visit<K: ApiResource>(&mut self);

    /// Visits a kind whose unused fields are trimmed from the cache.
    fn visit_trimmed<K: ApiResource>(&mut self, trim: fn(&mut K));

    /// Visits a kind for which only metadata is cached.
    fn visit_metadata<K: ApiResource>(&mut self) {
        self.visit_trimmed::<PartialObjectMetadata<K>>(PartialObjectMetadata::trim);
    }
}

fn visit_all_kinds(visitor: &mut impl KindVisitor) {
    visitor.visit_trimmed::<core::v1::ConfigMap>(|map| {
        if map.metadata.name.as_deref() != Some(crate::service_accounts::ROOT_CA) {
            map.data = None;
        }
        map.binary_data = None;
    });
    visitor.visit_trimmed::<core::v1::Secret>(|secret| secret.data = None);
    visitor.visit::<core::v1::Pod>();
    visitor.visit::<core::v1::Service>();
    visitor.visit::<core::v1::ServiceAccount>();
    visitor.visit::<core::v1::Endpoints>();
    visitor.visit::<core::v1::PersistentVolumeClaim>();
    visitor.visit::<core::v1::PersistentVolume>();
    visitor.visit::<core::v1::ReplicationController>();
    visitor.visit::<core::v1::Namespace>();
    visitor.visit::<core::v1::Node>();
    visitor.visit::<apps::v1::ReplicaSet>();
    visitor.visit::<apps::v1::Deployment>();
    visitor.visit::<apps::v1::DaemonSet>();
    visitor.visit::<apps::v1::StatefulSet>();
    visitor.visit::<apps::v1::ControllerRevision>();
    visitor.visit::<batch::v1::Job>();
    visitor.visit::<batch::v1::CronJob>();
    visitor.visit::<autoscaling::v2::HorizontalPodAutoscaler>();
    visitor.visit::<policy::v1::PodDisruptionBudget>();
    visitor.visit::<coordination::v1::Lease>();
    visitor.visit::<discovery::v1::EndpointSlice>();
    visitor.visit::<rbac::v1::ClusterRole>();
    visitor.visit::<storage::v1::StorageClass>();
    visitor.visit::<CustomResourceDefinition>();
    visit_remaining_kinds(visitor);
}

/// Visits the remaining kinds, most of which only the collector watches.
fn visit_remaining_kinds(visitor: &mut impl KindVisitor) {
    visitor.visit::<core::v1::LimitRange>();
    visitor.visit_metadata::<core::v1::PodTemplate>();
    visitor.visit_metadata::<core::v1::ResourceQuota>();
    visitor.visit_metadata::<admissionregistration::v1::MutatingAdmissionPolicy>();
    visitor.visit_metadata::<admissionregistration::v1::MutatingAdmissionPolicyBinding>();
    visitor.visit_metadata::<admissionregistration::v1::MutatingWebhookConfiguration>();
    visitor.visit_metadata::<admissionregistration::v1::ValidatingAdmissionPolicy>();
    visitor.visit_metadata::<admissionregistration::v1::ValidatingAdmissionPolicyBinding>();
    visitor.visit_metadata::<admissionregistration::v1::ValidatingWebhookConfiguration>();
    visitor.visit_metadata::<APIService>();
    visitor.visit_metadata::<certificates::v1::CertificateSigningRequest>();
    visitor.visit_metadata::<flowcontrol::v1::FlowSchema>();
    visitor.visit_metadata::<flowcontrol::v1::PriorityLevelConfiguration>();
    visitor.visit_metadata::<networking::v1::IPAddress>();
    visitor.visit_metadata::<networking::v1::Ingress>();
    visitor.visit_metadata::<networking::v1::IngressClass>();
    visitor.visit_metadata::<networking::v1::NetworkPolicy>();
    visitor.visit_metadata::<networking::v1::ServiceCIDR>();
    visitor.visit_metadata::<node::v1::RuntimeClass>();
    visitor.visit_metadata::<rbac::v1::ClusterRoleBinding>();
    visitor.visit_metadata::<rbac::v1::Role>();
    visitor.visit_metadata::<rbac::v1::RoleBinding>();
    visitor.visit_metadata::<resource::v1::DeviceClass>();
    visitor.visit_metadata::<resource::v1::ResourceClaim>();
    visitor.visit_metadata::<resource::v1::ResourceClaimTemplate>();
    visitor.visit_metadata::<resource::v1::ResourceSlice>();
    visitor.visit_metadata::<scheduling::v1::PriorityClass>();
    visitor.visit_metadata::<storage::v1::CSIDriver>();
    visitor.visit_metadata::<storage::v1::CSINode>();
    visitor.visit_metadata::<storage::v1::CSIStorageCapacity>();
    visitor.visit_metadata::<storage::v1::VolumeAttachment>();
    visitor.visit_metadata::<storage::v1::VolumeAttributesClass>();
}

struct StoreCollector<'a> {
    informers: &'a Informers,
    served: &'a dyn Fn(&ApiKind) -> bool,
    kinds: Vec<(ApiKind, Box<dyn MetadataStore>)>,
}

impl KindVisitor for StoreCollector<'_> {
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

struct WatchRegistrar<'a> {
    informers: &'a Informers,
    graph: Arc<Graph>,
    controller: Option<Controller<Node>>,
}

impl KindVisitor for WatchRegistrar<'_> {
    fn visit<K: ApiResource>(&mut self) {
        if let Some(position) = self.graph.position(K::GROUP, K::KIND) {
            self.register::<K>(position);
        }
    }

    fn visit_trimmed<K: ApiResource>(&mut self, _: fn(&mut K)) {
        self.visit::<K>();
    }
}

impl WatchRegistrar<'_> {
    fn register<K: ApiResource>(&mut self, position: usize) {
        let graph = self.graph.clone();
        self.controller = self.controller.take().map(|controller| {
            controller.watch(&self.informers.of::<K>(), move |change| graph.affected(position, change))
        });
    }
}
