//! The markers of hibernated logical clusters, and a scan that skips the objects of those clusters.
//!
//! Controllers do not cache a hibernated cluster. Its *marker* is the key `hibernation/<cluster>`, which every write to
//! one of its objects deletes. An empty value means that hibernation is only being prepared. Such a cluster is active,
//! as is one without the key.

use super::{Storage, keys, store_error};
use apimachinery::status::ApiError;
use bytes::Bytes;
use controller_runtime::{ClusterSpan, Marker, MarkerSnapshot};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::sync::Arc;
use store::keys::KeyKind;
use store::{Commit, Condition, Entry, KeyRange, Op, RangeOptions, Revision, Txn};

/// The JSON value of a marker.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct StoredMarker {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    wake_at: Option<Timestamp>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    staged: bool,
}

pub(crate) fn marker_key(cluster: &str) -> Bytes {
    KeyKind::HibernationMarker.key(cluster).into()
}

/// The operation that hides a fork or import from controllers until [`wake_op`].
pub(crate) fn stage_op(cluster: &str) -> Op {
    Op::Put { key: marker_key(cluster), value: Bytes::from_static(br#"{"staged":true}"#) }
}

/// The operation that wakes a cluster. It changes nothing if the cluster is active.
pub(crate) fn wake_op(cluster: &str) -> Op {
    Op::Delete { key: marker_key(cluster) }
}

/// The cluster that a marker's key names.
pub(crate) fn marked_cluster(key: &[u8]) -> Arc<str> {
    KeyKind::HibernationMarker.cluster_of(key).unwrap_or_default().into()
}

/// Returns `None` if the cluster is active. That includes a value in an unknown format, because it is always safe to
/// treat a cluster as active.
pub(crate) fn decode_marker(entry: &Entry) -> Option<Marker> {
    let stored: StoredMarker = serde_json::from_slice(&entry.value).ok()?;
    Some(Marker { revision: entry.modified.0, wake_at: stored.wake_at, is_staged: stored.staged })
}

/// Reads a key range page by page, at one revision, without the objects of some clusters.
pub(crate) struct Scan<'a> {
    /// The keys that have not been read yet.
    remaining: KeyRange,
    /// The clusters to skip. If there are any, the range must contain only object keys.
    skipped: &'a [ClusterSpan],
    /// If `None`, the first read sets it to the latest revision.
    pub(crate) revision: Option<Revision>,
    is_finished: bool,
}

impl<'a> Scan<'a> {
    pub(crate) fn new(range: KeyRange, skipped: &'a [ClusterSpan], revision: Option<Revision>) -> Self {
        Self { remaining: range, skipped, revision, is_finished: false }
    }

    /// Returns the next page, which may be empty, or `None` at the end.
    pub(crate) async fn next_page(&mut self, storage: &Storage) -> Result<Option<Vec<Entry>>, ApiError> {
        if self.is_finished || self.remaining.is_empty() {
            return Ok(None);
        }
        let mut range = self.remaining.clone();
        let mut resume_at = None;
        if !self.skipped.is_empty() {
            // Seek to the next key, so that a kind with few objects takes few reads however many spans there are.
            let (first, _) = self.read(storage, &range, 1).await?;
            let Some(first) = first.first() else { return Ok(None) };
            let gap = gap_at(&first.key, self.skipped);
            (range, resume_at) = (KeyRange { start: first.key.clone(), end: Some(gap.start) }, gap.end);
            tokio::task::yield_now().await;
        }
        let (entries, has_more) = if range.is_empty() {
            (Vec::new(), false)
        } else {
            self.read(storage, &range, storage.limits().page_entries).await?
        };
        let after_last = entries.last().filter(|_| has_more).map(|last| [&last.key[..], &[0]].concat().into());
        match after_last.or(resume_at) {
            Some(start) => self.remaining.start = start,
            None => self.is_finished = true,
        }
        Ok(Some(entries))
    }

    async fn read(
        &mut self,
        storage: &Storage,
        range: &KeyRange,
        limit: usize,
    ) -> Result<(Vec<Entry>, bool), ApiError> {
        let options = RangeOptions { at: self.revision, limit: NonZeroUsize::new(limit) };
        let page = storage.store().range(range, options).await.map_err(store_error)?;
        self.revision = Some(page.revision);
        Ok((page.entries, page.more))
    }
}

/// The range of skipped keys that contains an object's key, or else the next such range in the object's resource. If
/// there is none, returns the empty range at the end of the resource.
fn gap_at(key: &[u8], skipped: &[ClusterSpan]) -> KeyRange {
    // The key is `r/<group>/<resource>/<cluster>/...`.
    let prefix_length = key.split_inclusive(|byte| *byte == b'/').take(3).map(<[u8]>::len).sum();
    let prefix = &key[..prefix_length];
    let concat = |cluster: &str, suffix: u8| Bytes::from([prefix, cluster.as_bytes(), &[suffix]].concat());
    // `0` is the character after `/`.
    let end_of = |span: &ClusterSpan| concat(&span.last, b'0');
    match skipped.get(skipped.partition_point(|span| end_of(span) <= key)) {
        Some(span) => KeyRange { start: concat(&span.first, b'/'), end: Some(end_of(span)) },
        None => {
            let end = KeyRange::prefix(prefix.to_vec()).end;
            KeyRange { start: end.clone().unwrap_or_default(), end }
        }
    }
}

/// Groups the hibernated clusters into runs that no active cluster interrupts, in the order of their objects' keys.
fn spans(hibernated: impl Iterator<Item = Arc<str>>, active: Vec<Arc<str>>) -> Vec<ClusterSpan> {
    let mut clusters: Vec<_> =
        hibernated.map(|name| (name, true)).chain(active.into_iter().map(|name| (name, false))).collect();
    // The separator matters: `a-b/` sorts before `a/`.
    clusters.sort_by_cached_key(|(name, _)| format!("{name}/"));
    let runs = clusters.chunk_by(|a, b| a.1 == b.1).filter(|run| run[0].1);
    runs.map(|run| ClusterSpan { first: run[0].0.clone(), last: run[run.len() - 1].0.clone() }).collect()
}

impl Storage {
    /// Reads all markers at the latest revision.
    pub(crate) async fn marker_snapshot(&self) -> Result<MarkerSnapshot, ApiError> {
        let (mut scan, mut markers) =
            (Scan::new(KeyRange::prefix(KeyKind::HibernationMarker.prefix()), &[], None), Vec::new());
        while let Some(page) = scan.next_page(self).await? {
            markers.extend(page.iter().filter_map(|entry| Some((marked_cluster(&entry.key), decode_marker(entry)?))));
        }
        let revision = scan.revision.unwrap_or_default();
        let hibernated: BTreeSet<Arc<str>> = markers.iter().map(|(name, _)| Arc::clone(name)).collect();
        let mut active = Vec::new();
        if hibernated.len() > 1 {
            let mut scan = Scan::new(KeyRange::prefix(KeyKind::LogicalCluster.prefix()), &[], Some(revision));
            while let Some(page) = scan.next_page(self).await? {
                let prefix_length = KeyKind::LogicalCluster.prefix().len();
                let names = page.iter().map(|entry| String::from_utf8_lossy(&entry.key[prefix_length..]));
                active.extend(names.filter(|name| !hibernated.contains(&**name)).map(Arc::from));
            }
        }
        Ok(MarkerSnapshot { revision: revision.0, markers, spans: spans(hibernated.into_iter(), active) })
    }

    /// Writes an empty marker, which the next write to the cluster deletes. Returns its revision, or `None` if the
    /// cluster does not exist.
    pub(crate) async fn prepare_hibernation(&self, cluster: &str) -> Result<Option<Revision>, ApiError> {
        self.put_marker(cluster, Bytes::new(), (keys::logical_cluster(cluster), Condition::Present)).await
    }

    /// Completes the empty marker of revision `prepared_at`. Returns `false` if a write has deleted it.
    pub(crate) async fn commit_hibernation(
        &self,
        cluster: &str,
        prepared_at: Revision,
        wake_at: Option<Timestamp>,
    ) -> Result<bool, ApiError> {
        let value = serde_json::to_vec(&StoredMarker { wake_at, staged: false }).map_err(ApiError::internal)?;
        let condition = (marker_key(cluster), Condition::ModifiedAt(prepared_at));
        Ok(self.put_marker(cluster, value.into(), condition).await?.is_some())
    }

    /// Does nothing while a restore replaces the cluster's content, because that restore wakes it at its end.
    pub(crate) async fn wake(&self, cluster: &str) -> Result<(), ApiError> {
        let txn = Txn { conditions: vec![(keys::replacing(cluster), Condition::Absent)], ops: vec![wake_op(cluster)] };
        self.store().commit(txn).await.map(drop).map_err(store_error)
    }

    async fn put_marker(
        &self,
        cluster: &str,
        value: Bytes,
        condition: (Bytes, Condition),
    ) -> Result<Option<Revision>, ApiError> {
        let conditions = vec![condition, (keys::replacing(cluster), Condition::Absent)];
        let txn = Txn { conditions, ops: vec![Op::Put { key: marker_key(cluster), value }] };
        Ok(match self.store().commit(txn).await.map_err(store_error)? {
            Commit::Done { revision } => Some(revision),
            Commit::Conflict { .. } => None,
        })
    }
}
