//! Keys that identify objects across logical clusters.
//!
//! A logical cluster is one of the many isolated Kubernetes clusters that a single API server hosts. Each controller
//! serves all of them, so a namespace and a name alone do not identify an object.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use std::fmt;
use std::hash::Hash;
use std::sync::Arc;

/// The annotation that holds an object's logical cluster in wildcard lists and watches.
pub(crate) const CLUSTER_ANNOTATION: &str = "kcp.io/cluster";

/// The name in a wildcard key. No object has it, because names cannot contain a slash.
pub(crate) const WILDCARD: &str = "*/*";
const ACCOUNT_ID_DIGITS: usize = 16;

/// The ID of the account that a logical cluster belongs to, which is the last part of its name. `None` for the
/// operator's clusters. It equals `api::account::owning_account`, whose crate is too large for the node agent.
pub fn owning_account(cluster: &str) -> Option<&str> {
    let last_part = cluster.rsplit_once('-').map_or(cluster, |(_, last_part)| last_part);
    (last_part.len() == ACCOUNT_ID_DIGITS && last_part.bytes().all(|byte| byte.is_ascii_hexdigit()))
        .then_some(last_part)
}

/// Like [`owning_account`], with the empty name for the operator.
pub(crate) fn account_or_operator(cluster: &str) -> &str {
    owning_account(cluster).unwrap_or_default()
}

/// A work queue key. Each key belongs to a logical cluster.
pub trait Key: Clone + Eq + Hash {
    /// The logical cluster.
    fn cluster(&self) -> &Arc<str>;

    /// Whether the key stands for all objects of a namespace. See [`Store::select_keys`](crate::Store::select_keys).
    fn is_wildcard(&self) -> bool {
        false
    }
}

/// Names one object of one kind. Ordered by cluster, namespace and name. Cheap to clone.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ObjectKey {
    /// Logical cluster.
    pub cluster: Arc<str>,
    /// Namespace; empty for cluster-scoped kinds.
    pub namespace: Arc<str>,
    /// Name.
    pub name: Arc<str>,
}

impl ObjectKey {
    /// Creates a key.
    pub fn new(cluster: impl Into<Arc<str>>, namespace: impl Into<Arc<str>>, name: impl Into<Arc<str>>) -> Self {
        Self { cluster: cluster.into(), namespace: namespace.into(), name: name.into() }
    }

    /// The key of the object with that metadata in `cluster`.
    pub fn of(cluster: impl Into<Arc<str>>, metadata: &ObjectMeta) -> Self {
        Self::new(
            cluster,
            metadata.namespace.as_deref().unwrap_or_default(),
            metadata.name.as_deref().unwrap_or_default(),
        )
    }

    /// Another object in the same namespace of the same cluster.
    pub fn sibling(&self, name: &str) -> Self {
        Self { cluster: self.cluster.clone(), namespace: self.namespace.clone(), name: name.into() }
    }
}

impl Key for ObjectKey {
    fn cluster(&self) -> &Arc<str> {
        &self.cluster
    }

    fn is_wildcard(&self) -> bool {
        &*self.name == WILDCARD
    }
}

/// The name of a logical cluster, for controllers that reconcile a whole cluster.
impl Key for Arc<str> {
    fn cluster(&self) -> &Self {
        self
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.namespace.is_empty() {
            write!(f, "{}|{}", self.cluster, self.name)
        } else {
            write!(f, "{}|{}/{}", self.cluster, self.namespace, self.name)
        }
    }
}

impl fmt::Debug for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
