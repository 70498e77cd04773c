//! The ownership graph, backed by the informers of built-in kinds and custom resources.
//!
//! The garbage collector uses it to find owners and dependents. It stores no edges of its own: each lookup reads the
//! informer caches, which index objects by the uids in their `ownerReferences`.

use super::custom::{self, CustomObject, by_uid};
use super::partial::PartialObjectMetadata;
use super::{FOREGROUND, ORPHAN};
use crate::compact;
use crate::meta::uid;
use controller_runtime::{ApiKind, ApiResource, Change, Controller, Informers, Key, ObjectKey, Queue, Store};
use k8s_openapi::api::{
    admissionregistration, apps, autoscaling, batch, certificates, coordination, core, discovery, flowcontrol,
    networking, node, policy, rbac, resource, scheduling, storage,
};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::APIService;
use std::collections::{HashMap, HashSet};
use std::ops::Deref;
use std::sync::Arc;

/// The kind index that all custom resources share.
const CUSTOM_KIND_INDEX: usize = usize::MAX;

/// A node of the ownership graph, which identifies one API object.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct GraphNode {
    /// An index into `Graph::kinds`, or [`CUSTOM_KIND_INDEX`].
    kind: usize,
    pub(super) key: ObjectKey,
}

impl Key for GraphNode {
    fn cluster(&self) -> &Arc<str> {
        &self.key.cluster
    }
}

/// The metadata of a cached object. It is shared with the cache, because an object can have thousands of owners, and a
/// copy for each would take quadratic time.
pub(super) struct CachedMetadata(Arc<dyn HasMetadata>);

trait HasMetadata: Send + Sync {
    fn object_meta(&self) -> &ObjectMeta;
}

impl<K: ApiResource> HasMetadata for K {
    fn object_meta(&self) -> &ObjectMeta {
        self.metadata()
    }
}

impl Deref for CachedMetadata {
    type Target = ObjectMeta;

    fn deref(&self) -> &ObjectMeta {
        self.0.object_meta()
    }
}

/// Type-erased access to the metadata in a store.
trait MetadataStore: Send + Sync {
    fn get(&self, key: &ObjectKey) -> Option<CachedMetadata>;
    fn owned_by(&self, cluster: &Arc<str>, uid: &str) -> Vec<(ObjectKey, CachedMetadata)>;
    fn owns_any(&self, cluster: &Arc<str>, uid: &str) -> bool;
}

impl<K: ApiResource> MetadataStore for Store<K> {
    fn get(&self, key: &ObjectKey) -> Option<CachedMetadata> {
        self.get(key).map(|object| CachedMetadata(object))
    }

    fn owned_by(&self, cluster: &Arc<str>, uid: &str) -> Vec<(ObjectKey, CachedMetadata)> {
        self.owned_by(cluster, uid).into_iter().map(|(key, object)| (key, CachedMetadata(object))).collect()
    }

    fn owns_any(&self, cluster: &Arc<str>, uid: &str) -> bool {
        !self.owned_by(cluster, uid).is_empty()
    }
}

/// Every object and its owners.
pub(super) struct Graph {
    kinds: Vec<(ApiKind, Box<dyn MetadataStore>)>,
    custom_objects: Store<CustomObject>,
    queue: Queue<GraphNode>,
}

impl Graph {
    pub(super) fn get(&self, node: &GraphNode) -> Option<CachedMetadata> {
        if node.kind == CUSTOM_KIND_INDEX {
            return MetadataStore::get(&self.custom_objects, &node.key);
        }
        self.kinds.get(node.kind)?.1.get(&node.key)
    }

    /// The kind and name for API requests, or `None` if the object is gone.
    pub(super) fn kind_and_name(&self, node: &GraphNode) -> Option<(ApiKind, String)> {
        if node.kind == CUSTOM_KIND_INDEX {
            return self.custom_objects.get(&node.key).map(|object| object.kind_and_name());
        }
        Some((self.kinds.get(node.kind)?.0.clone(), node.key.name.to_string()))
    }

    /// A custom resource by its uid.
    pub(super) fn find_custom(&self, cluster: &Arc<str>, uid: &str) -> Option<CachedMetadata> {
        by_uid(&self.custom_objects, cluster, uid).map(|(_, object)| CachedMetadata(object))
    }

    /// Looks up an object in the cache. Returns `None` if it is not cached or the graph does not track its kind.
    pub(super) fn find(&self, kind: &ApiKind, key: ObjectKey) -> Option<CachedMetadata> {
        let (_, objects) =
            self.kinds.iter().find(|(existing, _)| existing.group == kind.group && existing.kind == kind.kind)?;
        objects.get(&key)
    }

    /// The objects that have an owner reference to `uid`.
    pub(super) fn dependents(&self, cluster: &Arc<str>, uid: &str) -> Vec<(GraphNode, CachedMetadata)> {
        let mut dependents = Vec::new();
        for (kind, (_, objects)) in self.kinds.iter().enumerate() {
            dependents.extend(
                objects.owned_by(cluster, uid).into_iter().map(|(key, metadata)| (GraphNode { kind, key }, metadata)),
            );
        }
        let custom_objects = MetadataStore::owned_by(&self.custom_objects, cluster, uid).into_iter();
        dependents.extend(custom_objects.map(|(key, metadata)| (GraphNode { kind: CUSTOM_KIND_INDEX, key }, metadata)));
        dependents
    }

    pub(super) fn has_dependents(&self, cluster: &Arc<str>, uid: &str) -> bool {
        self.custom_objects.owns_any(cluster, uid)
            || self.kinds.iter().any(|(_, objects)| objects.owns_any(cluster, uid))
    }

    /// The uids of the objects that form an ownership cycle with an object: its foreground deletion waits for theirs, and
    /// theirs for it. Visits each object below it at most once.
    pub(super) fn cycle_members(&self, cluster: &Arc<str>, target_uid: &str) -> HashSet<String> {
        let mut owners_of = HashMap::from([(target_uid.to_owned(), Vec::new())]);
        let mut to_visit = vec![target_uid.to_owned()];
        while let Some(owner) = to_visit.pop() {
            for (_, dependent) in self.dependents(cluster, &owner) {
                if is_deleting_dependents(&dependent) {
                    let owners = owners_of.entry(uid(&dependent).to_owned()).or_insert_with_key(|dependent| {
                        to_visit.push(dependent.clone());
                        Vec::new()
                    });
                    owners.push(owner.clone());
                }
            }
        }
        let mut members = HashSet::new();
        to_visit.push(target_uid.to_owned());
        while let Some(dependent) = to_visit.pop() {
            let owners = owners_of.remove(&dependent).into_iter().flatten();
            to_visit.extend(owners.filter(|owner| members.insert(owner.clone())));
        }
        members
    }

    /// Queues an object for the collector.
    pub(super) fn enqueue(&self, node: GraphNode) {
        self.queue.add(node);
    }

    /// The graph of those built-in kinds that are served.
    pub(super) fn new(
        informers: &Informers,
        queue: Queue<GraphNode>,
        is_served: &dyn Fn(&ApiKind) -> bool,
    ) -> Arc<Self> {
        let mut collector = StoreCollector { informers, is_served, kinds: Vec::new() };
        visit_all_kinds(&mut collector);
        Arc::new(Self { kinds: collector.kinds, custom_objects: custom::store(informers), queue })
    }

    /// Adds a watch for each kind of the graph to the controller.
    pub(super) fn watch(
        self: &Arc<Self>,
        informers: &Informers,
        controller: Controller<GraphNode>,
    ) -> Controller<GraphNode> {
        let mut registrar = WatchRegistrar { informers, graph: self.clone(), controller: Some(controller) };
        visit_all_kinds(&mut registrar);
        registrar.register::<CustomObject>(CUSTOM_KIND_INDEX);
        registrar.controller.unwrap_or_else(|| unreachable!("every visit puts the controller back"))
    }

    /// The index of a built-in kind.
    pub(super) fn kind_index(&self, group: &str, kind: &str) -> Option<usize> {
        self.kinds.iter().position(|(existing, _)| existing.group == group && existing.kind == kind)
    }

    /// The objects to enqueue after a change.
    fn affected_nodes<K: ApiResource>(&self, kind: usize, change: &Change<K>) -> Vec<GraphNode> {
        let before = change.before.as_ref().map(|object| object.metadata());
        let after = change.after.as_ref().map(|object| object.metadata());
        let mut nodes = Vec::new();
        let owners_changed = before.map(|metadata| metadata.owner_references.as_deref().unwrap_or_default())
            != after.map(|metadata| metadata.owner_references.as_deref().unwrap_or_default());
        if let Some(after) = after {
            let has_owners = after.owner_references.iter().flatten().next().is_some();
            let needs_finalizing =
                |metadata: &ObjectMeta| metadata.deletion_timestamp.is_some() && has_gc_finalizer(metadata);
            if (has_owners && owners_changed) || needs_finalizing(after) {
                nodes.push(GraphNode { kind, key: change.key.clone() });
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
                    self.owner_node(&change.key, owner)
                        .filter(|node| self.get(node).is_some_and(|metadata| is_deleting_dependents(&metadata))),
                );
            }
        }
        nodes
    }

    fn owner_node(&self, dependent: &ObjectKey, reference: &OwnerReference) -> Option<GraphNode> {
        let (group, _) = reference.api_version.rsplit_once('/').unwrap_or(("", &reference.api_version));
        let Some(kind) = self.kind_index(group, &reference.kind) else {
            let (key, _) = by_uid(&self.custom_objects, &dependent.cluster, &reference.uid)?;
            return Some(GraphNode { kind: CUSTOM_KIND_INDEX, key });
        };
        let namespace = if self.kinds[kind].0.namespaced { dependent.namespace.clone() } else { "".into() };
        Some(GraphNode {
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
pub(super) fn is_deleting_dependents(metadata: &ObjectMeta) -> bool {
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
    visitor.visit_trimmed::<core::v1::Pod>(compact::trim_pod);
    visitor.visit::<core::v1::Service>();
    visitor.visit::<core::v1::ServiceAccount>();
    visitor.visit::<core::v1::Endpoints>();
    visitor.visit::<core::v1::PersistentVolumeClaim>();
    visitor.visit::<core::v1::PersistentVolume>();
    visitor.visit_trimmed::<core::v1::ReplicationController>(compact::pack);
    visitor.visit::<core::v1::Namespace>();
    visitor.visit::<core::v1::Node>();
    visitor.visit_trimmed::<apps::v1::ReplicaSet>(compact::pack);
    visitor.visit_trimmed::<apps::v1::Deployment>(compact::pack);
    visitor.visit_trimmed::<apps::v1::DaemonSet>(compact::pack);
    visitor.visit_trimmed::<apps::v1::StatefulSet>(compact::pack);
    visitor.visit_trimmed::<apps::v1::ControllerRevision>(compact::pack_revision);
    visitor.visit_trimmed::<batch::v1::Job>(compact::pack);
    visitor.visit_trimmed::<batch::v1::CronJob>(compact::pack);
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
    is_served: &'a dyn Fn(&ApiKind) -> bool,
    kinds: Vec<(ApiKind, Box<dyn MetadataStore>)>,
}

impl KindVisitor for StoreCollector<'_> {
    fn visit<K: ApiResource>(&mut self) {
        let kind = ApiKind::of::<K>();
        if (self.is_served)(&kind) {
            self.kinds.push((kind, Box::new(self.informers.of::<K>().store().clone())));
        }
    }

    fn visit_trimmed<K: ApiResource>(&mut self, trim: fn(&mut K)) {
        let kind = ApiKind::of::<K>();
        if (self.is_served)(&kind) {
            self.informers.of::<K>().store().trim(trim);
            self.visit::<K>();
        }
    }
}

struct WatchRegistrar<'a> {
    informers: &'a Informers,
    graph: Arc<Graph>,
    controller: Option<Controller<GraphNode>>,
}

impl KindVisitor for WatchRegistrar<'_> {
    fn visit<K: ApiResource>(&mut self) {
        if let Some(kind_index) = self.graph.kind_index(K::GROUP, K::KIND) {
            self.register::<K>(kind_index);
        }
    }

    fn visit_trimmed<K: ApiResource>(&mut self, _: fn(&mut K)) {
        self.visit::<K>();
    }
}

impl WatchRegistrar<'_> {
    fn register<K: ApiResource>(&mut self, kind_index: usize) {
        let graph = self.graph.clone();
        self.controller = self.controller.take().map(|controller| {
            controller.watch(&self.informers.of::<K>(), move |change| graph.affected_nodes(kind_index, change))
        });
    }
}
