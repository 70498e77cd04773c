//! The storage operations behind hibernation, which the API server implements.
//!
//! A hibernated logical cluster has a *marker* in the store. Every write to the cluster deletes the marker in the same
//! transaction. Revisions are those of the store, and equal resource versions.

use crate::{ApiKind, BoxError};
use async_trait::async_trait;
use futures_util::stream::BoxStream;
use jiff::Timestamp;
use std::sync::Arc;

/// The durable record that a cluster is hibernated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marker {
    /// The revision at which the marker was written.
    pub revision: u64,
    /// When the cluster must wake for its next timer.
    pub wake_at: Option<Timestamp>,
    /// Whether the cluster is a fork or import that is still being written. Such a cluster is evicted even if it seems
    /// to be in use, because an informer can receive its first objects before the marker arrives.
    pub is_staged: bool,
}

/// A logical cluster and its new marker, which is `None` if the cluster is not hibernated.
pub type MarkerChange = (Arc<str>, Option<Marker>);

/// A run of hibernated clusters that are adjacent in the store's key order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterSpan {
    /// The first cluster.
    pub first: Arc<str>,
    /// The last cluster, inclusive.
    pub last: Arc<str>,
}

/// All markers at one revision.
#[derive(Clone, Debug, Default)]
pub struct MarkerSnapshot {
    /// The revision.
    pub revision: u64,
    /// The hibernated clusters.
    pub markers: Vec<(Arc<str>, Marker)>,
    /// The same clusters as runs in key order. A list skips each run with one seek.
    pub spans: Vec<ClusterSpan>,
}

/// The clusters that [`HibernationStore::list`] covers.
#[derive(Clone, Copy, Debug)]
pub enum ListScope<'a> {
    /// All clusters that have no marker in the snapshot, at its revision.
    Active(&'a MarkerSnapshot),
    /// One cluster, whether or not it is hibernated.
    Cluster {
        /// The logical cluster.
        name: &'a str,
        /// The revision to read at, or `None` for the latest.
        revision: Option<u64>,
    },
}

/// Stores the markers, and lists objects by cluster. Every method fails if the store does.
#[async_trait]
pub trait HibernationStore: Send + Sync + 'static {
    /// Reads all markers.
    async fn snapshot(&self) -> Result<MarkerSnapshot, BoxError>;

    /// Streams the changes to markers after a revision, in order and without gaps.
    async fn watch(&self, after: u64) -> Result<BoxStream<'static, Result<MarkerChange, BoxError>>, BoxError>;

    /// Begins to detect writes to a cluster, which stays active. Returns the revision to pass to
    /// [`commit`](Self::commit), or `None` if the cluster does not exist.
    async fn prepare(&self, cluster: &str) -> Result<Option<u64>, BoxError>;

    /// Writes the marker, unless the cluster was written to or woken after `prepared_at`. Returns whether it did.
    async fn commit(&self, cluster: &str, prepared_at: u64, wake_at: Option<Timestamp>) -> Result<bool, BoxError>;

    /// Deletes the marker. Idempotent.
    async fn wake(&self, cluster: &str) -> Result<(), BoxError>;

    /// Calls `visit` with the JSON of each stored object of a kind, in the format of a wildcard list. Returns the
    /// revision of the list.
    async fn list(
        &self,
        kind: &ApiKind,
        scope: ListScope<'_>,
        visit: &mut (dyn for<'json> FnMut(&'json [u8]) + Send),
    ) -> Result<u64, BoxError>;
}
