//! The key layout. An object is stored at `r/<group>/<resource>/<cluster>/<namespace>/<name>`.
//!
//! `<cluster>` names a *logical cluster*, one of the isolated Kubernetes APIs that share the store.

use apimachinery::definition::GroupResource;
use bytes::Bytes;
use std::borrow::Cow;
use store::KeyRange;
use store::keys::{Deletion, InPlace, KeyKind};

/// The common prefix of all object keys.
pub(crate) const OBJECTS_PREFIX: &str = "r/";
/// The namespace segment of cluster-scoped objects.
const NO_NAMESPACE: &str = "_";
/// The number of segments in an object's key.
const OBJECT_SEGMENTS: usize = 6;

/// One segment of a key. It never contains the separator, so it cannot change the meaning of the segments after it.
///
/// No valid name contains `/` or `%`. A string with a separator is escaped, and then matches no stored key.
struct Segment<'a>(Cow<'a, str>);

impl<'a> Segment<'a> {
    fn new(text: &'a str) -> Self {
        Self(if text.contains('/') { text.replace('/', "%2F").into() } else { text.into() })
    }

    fn namespace(namespace: Option<&'a str>) -> Self {
        Self::new(namespace.unwrap_or(NO_NAMESPACE))
    }
}

/// Joins segments, with one allocation. An empty last segment makes the result a prefix.
fn join<const N: usize>(segments: [Segment<'_>; N]) -> String {
    segments.map(|segment| segment.0).join("/")
}

/// The segments `r`, `<group>` and `<resource>`.
fn resource_segments(resource: &GroupResource) -> [Segment<'_>; 3] {
    let group = if resource.group.is_empty() { "core" } else { &resource.group };
    ["r", group, &resource.resource].map(Segment::new)
}

/// The prefix of a resource in all clusters.
pub(crate) fn resource_prefix(resource: &GroupResource) -> String {
    let [objects, group, resource] = resource_segments(resource);
    join([objects, group, resource, Segment::new("")])
}

/// The prefix of a resource in one cluster, and optionally in one namespace.
pub(crate) fn cluster_prefix(resource: &GroupResource, cluster: &str, namespace: Option<&str>) -> String {
    let [objects, group, resource] = resource_segments(resource);
    let (cluster, end) = (Segment::new(cluster), Segment::new(""));
    match namespace {
        Some(namespace) => join([objects, group, resource, cluster, Segment::new(namespace), end]),
        None => join([objects, group, resource, cluster, end]),
    }
}

/// The `r/<group>/<resource>/<cluster>/` prefix of an object's key.
pub(crate) fn cluster_prefix_of(key: &[u8]) -> String {
    String::from_utf8_lossy(key).split_inclusive('/').take(4).collect()
}

/// The `<cluster>` segment of an object's key or of a prefix of it.
pub(crate) fn cluster_of(key: &[u8]) -> Option<&str> {
    std::str::from_utf8(key).ok()?.strip_prefix(OBJECTS_PREFIX)?.split('/').nth(2)
}

/// Whether a key below [`OBJECTS_PREFIX`] has exactly the segments of an object's key.
pub(crate) fn is_well_formed(key: &[u8]) -> bool {
    key.split(|byte| *byte == b'/').count() == OBJECT_SEGMENTS
}

/// The `<namespace>/<name>` suffix of an object's key, which also determines list order.
pub(crate) fn relative(namespace: Option<&str>, name: &str) -> String {
    join([Segment::namespace(namespace), Segment::new(name)])
}

/// Key of an object.
pub(crate) fn object(resource: &GroupResource, cluster: &str, namespace: Option<&str>, name: &str) -> Bytes {
    let [objects, group, resource] = resource_segments(resource);
    join([objects, group, resource, Segment::new(cluster), Segment::namespace(namespace), Segment::new(name)]).into()
}

/// The key of a kind that belongs to a cluster. `name` is empty unless the cluster has several of them.
fn cluster_key(kind: KeyKind, cluster: &str, name: &str) -> Bytes {
    let mut key = kind.key(&Segment::new(cluster).0);
    key.push_str(&Segment::new(name).0);
    key.into()
}

/// Key of a logical cluster's record, which holds its UID and client CA.
pub(crate) fn logical_cluster(name: &str) -> Bytes {
    cluster_key(KeyKind::LogicalCluster, name, "")
}

/// The key that marks a logical cluster as permanently deleted, so that no other cluster gets its name.
pub(crate) fn purged(name: &str) -> Bytes {
    cluster_key(KeyKind::PurgeMarker, name, "")
}

/// The key that marks a fork or import in progress.
pub(crate) fn staging(cluster: &str) -> Bytes {
    cluster_key(KeyKind::StagingMarker, cluster, "")
}

/// The key that marks a restore in place. While it exists, the cluster cannot start, get a node or be purged.
pub(crate) fn restore(cluster: &str) -> Bytes {
    cluster_key(KeyKind::RestoreMarker, cluster, "")
}

/// The key that exists while a restore replaces the cluster's content. It blocks all other writes to its objects.
pub(crate) fn replacing(cluster: &str) -> Bytes {
    cluster_key(KeyKind::ReplacingMarker, cluster, "")
}

/// The entries `staged/<staged cluster>/<key>`, which a restore in place copies to `<key>`.
pub(crate) fn staged_entries(staged_cluster: &str) -> KeyRange {
    KeyRange::prefix(cluster_key(KeyKind::StagedEntry, staged_cluster, ""))
}

/// Key of an allocated Service address.
pub(crate) fn cluster_ip(cluster: &str, address: &str) -> Bytes {
    cluster_key(KeyKind::ClusterIp, cluster, address)
}

/// Key of an allocated node port.
pub(crate) fn node_port(cluster: &str, port: i64) -> Bytes {
    cluster_key(KeyKind::NodePort, cluster, &port.to_string())
}

/// The key that serializes changes to the accepted names of a cluster's CRDs.
pub(crate) fn crd_names(cluster: &str) -> Bytes {
    cluster_key(KeyKind::CrdNames, cluster, "")
}

/// The key that serializes changes to a namespace's quota usage. It exists while the namespace has a ResourceQuota.
pub(crate) fn quota_ledger(cluster: &str, namespace: &str) -> Bytes {
    cluster_key(KeyKind::QuotaLedger, cluster, namespace)
}

/// The key that is rewritten whenever a cluster's admission webhooks or policies change.
pub(crate) fn admission(cluster: &str) -> Bytes {
    cluster_key(KeyKind::AdmissionMarker, cluster, "")
}

/// The parsed segments of an object's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyParts<'a> {
    pub(crate) cluster: &'a str,
    pub(crate) namespace: Option<&'a str>,
    pub(crate) name: &'a str,
}

impl<'a> KeyParts<'a> {
    /// Parses a key that starts with the resource prefix `prefix`. Returns `None` for a key with further segments,
    /// which a CRD of another cluster has written in an earlier release. Lists and watches thus omit such objects.
    pub(crate) fn parse(key: &'a [u8], prefix: &str) -> Option<Self> {
        let mut parts = std::str::from_utf8(key).ok()?.strip_prefix(prefix)?.split('/');
        let (cluster, namespace, name) = (parts.next()?, parts.next()?, parts.next()?);
        let namespace = (namespace != NO_NAMESPACE).then_some(namespace);
        parts.next().is_none().then_some(Self { cluster, namespace, name })
    }
}

/// The start of the keys of the ConfigMaps and Secrets that a sleep has kept.
pub(crate) fn kept_values_prefix(cluster: &str) -> String {
    KeyKind::KeptValues.key(&Segment::new(cluster).0)
}

/// The private keys that a purge deletes after the objects. Kinds with the same prefix share a range.
pub(crate) fn purged_ranges(cluster: &str) -> Vec<KeyRange> {
    let kinds = KeyKind::ALL.iter().filter(|kind| kind.declaration().deletion == Deletion::Purged);
    let mut prefixes: Vec<String> =
        kinds.map(|kind| format!("{}{}/", kind.prefix(), Segment::new(cluster).0)).collect();
    prefixes.dedup();
    prefixes.into_iter().map(KeyRange::prefix).collect()
}

/// The private keys that a restore in place deletes after the objects.
pub(crate) fn derived_ranges(cluster: &str) -> Vec<KeyRange> {
    let kinds = KeyKind::ALL.iter().filter(|kind| kind.declaration().in_place == InPlace::Derived);
    kinds.map(|kind| KeyRange::prefix(cluster_key(*kind, cluster, ""))).collect()
}
