//! The key layout. An object is stored at `r/<group>/<resource>/<cluster>/<namespace>/<name>`.
//!
//! `<cluster>` names a *logical cluster*, one of the isolated Kubernetes APIs that share the store.

use apimachinery::definition::GroupResource;
use bytes::Bytes;
use store::KeyRange;

/// The common prefix of all object keys.
pub(crate) const OBJECTS_PREFIX: &str = "r/";
/// The namespace segment of cluster-scoped objects.
const NO_NAMESPACE: &str = "_";

/// Concatenates the prefix of a resource and `rest`, with one allocation.
fn build_key<const N: usize>(resource: &GroupResource, rest: [&str; N]) -> String {
    let group = if resource.group.is_empty() { "core" } else { &resource.group };
    let parts = [OBJECTS_PREFIX, group, "/", &resource.resource, "/"];
    let mut key = String::with_capacity(parts.iter().chain(&rest).map(|part| part.len()).sum());
    parts.iter().chain(&rest).for_each(|part| key.push_str(part));
    key
}

/// The prefix of a resource in all clusters.
pub(crate) fn resource_prefix(resource: &GroupResource) -> String {
    build_key(resource, [])
}

/// The prefix of a resource in one cluster, and optionally in one namespace.
pub(crate) fn cluster_prefix(resource: &GroupResource, cluster: &str, namespace: Option<&str>) -> String {
    match namespace {
        Some(namespace) => build_key(resource, [cluster, "/", namespace, "/"]),
        None => build_key(resource, [cluster, "/"]),
    }
}

/// The `r/<group>/<resource>/<cluster>/` prefix of an object's key.
pub(crate) fn cluster_prefix_of(key: &[u8]) -> String {
    String::from_utf8_lossy(key).split_inclusive('/').take(4).collect()
}

/// The `<namespace>/<name>` suffix of an object's key, which also determines list order.
pub(crate) fn relative(namespace: Option<&str>, name: &str) -> String {
    [namespace.unwrap_or(NO_NAMESPACE), "/", name].concat()
}

/// Key of an object.
pub(crate) fn object(resource: &GroupResource, cluster: &str, namespace: Option<&str>, name: &str) -> Bytes {
    build_key(resource, [cluster, "/", namespace.unwrap_or(NO_NAMESPACE), "/", name]).into()
}

/// Key of a logical cluster's record, which holds its UID and client CA.
pub(crate) fn logical_cluster(name: &str) -> Bytes {
    [LOGICAL_CLUSTERS_PREFIX, name].concat().into()
}

/// The prefix of all logical cluster records.
pub(crate) const LOGICAL_CLUSTERS_PREFIX: &str = "lc/";

/// The key that marks a logical cluster as permanently deleted, so that its name cannot be reused.
pub(crate) fn purged(name: &str) -> Bytes {
    format!("deny/{name}").into()
}

/// Key of an allocated Service address.
pub(crate) fn cluster_ip(cluster: &str, address: &str) -> Bytes {
    format!("ip/{cluster}/{address}").into()
}

/// Key of an allocated node port.
pub(crate) fn node_port(cluster: &str, port: i64) -> Bytes {
    format!("port/{cluster}/{port}").into()
}

/// The key that serializes changes to the accepted names of a cluster's CRDs.
pub(crate) fn crd_names(cluster: &str) -> Bytes {
    format!("names/{cluster}/").into()
}

/// The key that serializes changes to a namespace's quota usage. It exists while the namespace has a ResourceQuota.
pub(crate) fn quota_ledger(cluster: &str, namespace: &str) -> Bytes {
    format!("quota/{cluster}/{namespace}").into()
}

/// The key that is rewritten whenever a cluster's admission webhooks or policies change.
pub(crate) fn admission(cluster: &str) -> Bytes {
    format!("admission/{cluster}/").into()
}

/// The parsed segments of an object's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyParts<'a> {
    pub(crate) cluster: &'a str,
    pub(crate) namespace: Option<&'a str>,
    pub(crate) name: &'a str,
}

impl<'a> KeyParts<'a> {
    /// Parses a key that starts with the resource prefix `prefix`.
    pub(crate) fn parse(key: &'a [u8], prefix: &str) -> Option<Self> {
        let mut parts = std::str::from_utf8(key).ok()?.strip_prefix(prefix)?.splitn(3, '/');
        let (cluster, namespace, name) = (parts.next()?, parts.next()?, parts.next()?);
        Some(Self { cluster, namespace: (namespace != NO_NAMESPACE).then_some(namespace), name })
    }
}

/// The keys `<prefix>/<cluster>/...`, which hold a cluster's data other than objects.
pub(crate) fn cluster_range(prefix: &str, cluster: &str) -> KeyRange {
    KeyRange::prefix(format!("{prefix}/{cluster}/"))
}
