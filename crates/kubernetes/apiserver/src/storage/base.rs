//! The base layer: default objects, such as the system Namespaces, that every cluster serves without storing them.
//!
//! The server hosts many clusters and keeps one template of each object in memory. When a client modifies a base
//! object, the result is stored. When a client deletes one, a tombstone is stored. Either hides the template in that
//! cluster.

use super::default_crds::DefaultCrd;
use super::encoding::Object;
use super::kinds::{Definitions, Kind};
use super::logical_clusters::LogicalClusterRecord;
use super::{OpenError, keys, meta};
use apimachinery::definition::{GroupResource, GroupVersionKind};
use serde_json::{Value, json};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::Bound;
use std::sync::OnceLock;
use tokio::sync::watch;
use uuid::Uuid;

/// Namespaces that cannot be deleted.
pub(crate) const PROTECTED_NAMESPACES: [&str; 3] = ["default", "kube-public", "kube-system"];

/// Objects that Pods depend on, and that Kubernetes recreates when they are deleted from the protected namespaces.
const RECREATED_OBJECTS: [(&str, &str); 5] = [
    ("configmaps", "kube-root-ca.crt"),
    ("serviceaccounts", "default"),
    ("services", "kubernetes"),
    ("endpoints", "kubernetes"),
    ("endpointslices", "kubernetes"),
];

/// The base objects, by kind and `<namespace>/<name>`.
#[derive(Debug, Default)]
pub(crate) struct Base {
    kinds: HashMap<GroupResource, BTreeMap<String, Value>>,
    /// The objects of default CRDs, which are compiled after the registry is opened.
    custom_kinds: OnceLock<HashMap<GroupVersionKind, BTreeMap<String, Value>>>,
    cluster_ips: HashSet<String>,
    /// The serving CA bundle that the templates contain, and the current one, which differs after a rotation.
    ca_bundle: OnceLock<(String, watch::Receiver<String>)>,
}

impl Base {
    pub(crate) fn new(objects: Vec<Value>, definitions: &Definitions) -> Result<Self, OpenError> {
        let mut base = Self::default();
        for mut object in objects {
            let (api_version, kind) = (meta::string_field(&object, "apiVersion"), meta::string_field(&object, "kind"));
            let kind = definitions
                .iter()
                .find(|known| known.gvk.kind == kind && known.gvk.api_version() == api_version)
                .ok_or_else(|| OpenError::BaseObject(format!("{api_version} {kind} is not served")))?
                .clone();
            kind.schema.apply_defaults(&mut object);
            if let Some(apply_defaults) = kind.rules.default {
                apply_defaults(&mut object);
            }
            let metadata = &object["metadata"];
            let (namespace, name) = (meta::string_field(metadata, "namespace"), meta::string_field(metadata, "name"));
            if name.is_empty() || namespace.is_empty() == kind.is_namespaced() {
                return Err(OpenError::BaseObject(format!(
                    "{} {namespace}/{name} has no name, or its namespace does not match the kind's scope",
                    kind.gvk.kind
                )));
            }
            let namespace = (!namespace.is_empty()).then_some(namespace);
            let key = keys::relative(namespace, name);
            if kind.resource().group.is_empty() && kind.resource().resource == "services" {
                let cluster_ips = object["spec"]["clusterIPs"].as_array().into_iter().flatten();
                base.cluster_ips.extend(cluster_ips.filter_map(Value::as_str).map(str::to_owned));
            }
            base.kinds.entry(kind.storage_resource().clone()).or_default().insert(key, object);
        }
        Ok(base)
    }

    /// Adds objects of the cluster-scoped kinds among `default_crds`.
    pub(crate) fn set_custom_objects(&self, objects: Vec<Value>, default_crds: &[DefaultCrd]) -> Result<(), OpenError> {
        let mut kinds: HashMap<GroupVersionKind, BTreeMap<String, Value>> = HashMap::new();
        for mut object in objects {
            let (api_version, kind) = (meta::string_field(&object, "apiVersion"), meta::string_field(&object, "kind"));
            let kind = default_crds
                .iter()
                .map(|crd| &crd.kind)
                .find(|known| {
                    known.gvk.kind == kind && known.gvk.api_version() == api_version && !known.is_namespaced()
                })
                .ok_or_else(|| {
                    OpenError::BaseObject(format!("{api_version} {kind} is not a cluster-scoped default CRD"))
                })?;
            kind.schema.apply_defaults(&mut object);
            let key = keys::relative(None, meta::field(&object, "name"));
            kinds.entry(kind.gvk.clone()).or_default().insert(key, object);
        }
        self.custom_kinds.set(kinds).map_err(|_| OpenError::BaseObject("the default objects are already set".into()))
    }

    /// The objects of a kind. A tenant's CRD that replaces a default CRD keeps them if it has the same version and scope.
    fn objects_of(&self, kind: &Kind) -> Option<&BTreeMap<String, Value>> {
        let custom = || self.custom_kinds.get().filter(|_| !kind.is_namespaced())?.get(&kind.gvk);
        self.kinds.get(kind.storage_resource()).or_else(custom)
    }

    /// Makes ConfigMaps whose template contains `initial` serve the value of `current` instead.
    pub(crate) fn follow_ca_bundle(&self, initial: String, current: watch::Receiver<String>) {
        self.ca_bundle.get_or_init(|| (initial, current));
    }

    /// Whether a base Service has this cluster IP.
    pub(crate) fn has_address(&self, address: &str) -> bool {
        self.cluster_ips.contains(address)
    }

    pub(crate) fn contains(&self, kind: &Kind, relative_key: &str) -> bool {
        self.template(kind, relative_key).is_some()
    }

    /// Returns a base object without its cluster-specific fields, such as the UID.
    pub(crate) fn template(&self, kind: &Kind, relative_key: &str) -> Option<&Value> {
        self.objects_of(kind)?.get(relative_key)
    }

    /// Returns a base object as it appears in one cluster.
    pub(crate) fn get(&self, kind: &Kind, cluster_record: &LogicalClusterRecord, relative_key: &str) -> Option<Object> {
        let object = self.template(kind, relative_key)?;
        Some(kind.encode(&self.instantiate(kind, cluster_record, relative_key, object)))
    }

    /// Returns a fresh copy of a deleted object if it is one of [`RECREATED_OBJECTS`].
    pub(crate) fn recreate(&self, kind: &Kind, relative_key: &str) -> Option<Object> {
        let (namespace, name) = relative_key.split_once('/')?;
        let is_recreated = PROTECTED_NAMESPACES.contains(&namespace)
            && RECREATED_OBJECTS.contains(&(kind.resource().resource.as_str(), name));
        let mut object = self.kinds.get(kind.storage_resource()).filter(|_| is_recreated)?.get(relative_key)?.clone();
        self.update_ca_bundle(&mut object);
        object["metadata"]["uid"] = json!(meta::new_uid());
        object["metadata"]["creationTimestamp"] = json!(meta::rfc3339(meta::now()));
        Some(kind.encode(&object))
    }

    /// Iterates in key order over the objects whose relative key starts with `prefix` and is at least `start_key`.
    pub(crate) fn range<'a>(
        &'a self,
        kind: &'a Kind,
        prefix: &'a str,
        start_key: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a Value)> + 'a {
        let start_key = start_key.max(prefix);
        self.objects_of(kind)
            .into_iter()
            .flat_map(move |objects| objects.range::<str, _>((Bound::Included(start_key), Bound::Unbounded)))
            .map(|(key, object)| (key.as_str(), object))
            .take_while(move |(key, _)| key.starts_with(prefix))
    }

    /// Fills in the cluster-specific fields of a base object.
    pub(crate) fn instantiate(
        &self,
        kind: &Kind,
        cluster_record: &LogicalClusterRecord,
        relative_key: &str,
        object: &Value,
    ) -> Value {
        let mut object = object.clone();
        let cluster_uid = Uuid::try_parse(&cluster_record.uid).unwrap_or(Uuid::NAMESPACE_OID);
        let uid = Uuid::new_v5(&cluster_uid, format!("{}{relative_key}", kind.key_prefix()).as_bytes());
        object["metadata"]["uid"] = json!(uid.to_string());
        let created = json!(meta::rfc3339(cluster_record.created));
        self.update_ca_bundle(&mut object);
        // The `extension-apiserver-authentication` ConfigMap holds the cluster's client CA, and the conditions of local
        // APIServices date from the cluster's creation.
        if let Some(authority) = object.pointer_mut("/data/client-ca-file") {
            *authority = cluster_record.authority.bundle_pem().into();
        }
        if let Some(condition) = object.pointer_mut("/status/conditions/0") {
            condition["lastTransitionTime"] = created.clone();
        }
        object["metadata"]["creationTimestamp"] = created;
        object
    }

    fn update_ca_bundle(&self, object: &mut Value) {
        if let (Some((initial, current)), Some(Value::Object(data))) = (self.ca_bundle.get(), object.get_mut("data")) {
            for value in data.values_mut().filter(|value| value.as_str() == Some(initial)) {
                *value = current.borrow().as_str().into();
            }
        }
    }
}
