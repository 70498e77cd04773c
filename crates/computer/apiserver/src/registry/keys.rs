//! Where things are kept in the store.

use crate::admission::GROUP;
use apimachinery::definition::GroupResource;
use bytes::Bytes;
use store::KeyRange;

/// Stands for "no namespace" in a key.
const NO_NAMESPACE: &str = "_";

/// Key of something of a kind, or what such keys start with.
fn key<const N: usize>(resource: &GroupResource, rest: [&str; N]) -> String {
    let group = if resource.group.is_empty() { "core" } else { &resource.group };
    let parts = ["r/", group, "/", &resource.resource, "/"];
    let mut key = String::with_capacity(parts.iter().chain(&rest).map(|part| part.len()).sum());
    parts.iter().chain(&rest).for_each(|part| key.push_str(part));
    key
}

/// What every key of a kind starts with.
pub(super) fn kind(resource: &GroupResource) -> String {
    key(resource, [])
}

/// What every key of a kind in one cluster, and if given in one namespace, starts with.
pub(super) fn within(resource: &GroupResource, cluster: &str, namespace: Option<&str>) -> String {
    match namespace {
        Some(namespace) => key(resource, [cluster, "/", namespace, "/"]),
        None => key(resource, [cluster, "/"]),
    }
}

/// Key of an object inside its kind and cluster; it also orders lists.
pub(super) fn relative(namespace: Option<&str>, name: &str) -> String {
    [namespace.unwrap_or(NO_NAMESPACE), "/", name].concat()
}

/// Key of an object.
pub(super) fn object(resource: &GroupResource, cluster: &str, namespace: Option<&str>, name: &str) -> Bytes {
    key(resource, [cluster, "/", namespace.unwrap_or(NO_NAMESPACE), "/", name]).into()
}

/// Key of a logical cluster's record.
pub(super) fn logical_cluster(name: &str) -> Bytes {
    [LOGICAL_CLUSTERS, name].concat().into()
}

/// What the keys of all logical clusters' records start with.
pub(super) const LOGICAL_CLUSTERS: &str = "lc/";

/// Key that says that a logical cluster was purged.
pub(super) fn denied(name: &str) -> Bytes {
    format!("deny/{name}").into()
}

/// Key of an allocated Service address.
pub(super) fn address(cluster: &str, address: &str) -> Bytes {
    format!("ip/{cluster}/{address}").into()
}

/// Key of an allocated node port.
pub(super) fn port(cluster: &str, port: i64) -> Bytes {
    format!("port/{cluster}/{port}").into()
}

/// Key that every change of the names of custom kinds in a cluster writes, so that there is one at a time.
pub(super) fn names(cluster: &str) -> Bytes {
    format!("names/{cluster}/").into()
}

/// Key that every write writes which changes what is taken of the quotas of a namespace; there while it has some.
pub(super) fn ledger(cluster: &str, namespace: &str) -> Bytes {
    format!("quota/{cluster}/{namespace}").into()
}

/// Key that every change of webhooks and policies in a cluster writes; there since the first of them.
pub(super) fn admission(cluster: &str) -> Bytes {
    format!("admission/{cluster}/").into()
}

/// Whether a key is that of a webhook configuration or a policy.
pub(super) fn is_admission(key: &[u8]) -> bool {
    key.strip_prefix(b"r/").and_then(|key| key.strip_prefix(GROUP.as_bytes())).is_some_and(|key| key.starts_with(b"/"))
}

/// Ranges besides objects that belong to one cluster.
pub(super) fn cluster_ranges(cluster: &str) -> [KeyRange; 6] {
    ["ip", "port", "join", "names", "quota", "admission"].map(|what| KeyRange::prefix(format!("{what}/{cluster}/")))
}

/// Whose key it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Place<'a> {
    /// Logical cluster.
    pub(super) cluster: &'a str,
    /// Namespace, if it has one.
    pub(super) namespace: Option<&'a str>,
    /// Name.
    pub(super) name: &'a str,
}

impl<'a> Place<'a> {
    /// Reads a key of `kind`.
    pub(super) fn parse(key: &'a [u8], kind: &str) -> Option<Self> {
        let mut parts = std::str::from_utf8(key).ok()?.strip_prefix(kind)?.splitn(3, '/');
        let (cluster, namespace, name) = (parts.next()?, parts.next()?, parts.next()?);
        Some(Self { cluster, namespace: (namespace != NO_NAMESPACE).then_some(namespace), name })
    }
}
