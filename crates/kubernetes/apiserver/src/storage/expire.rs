//! Deletes expired Events, like kube-apiserver's `--event-ttl`, and obsolete CertificateSigningRequests.
//!
//! The stored header of these objects records their last write time. One sweep covers all clusters, in steps of bounded
//! size. Its only state is a cursor, so a restart loses nothing.

use super::encoding::{Object, Stored};
use super::{Storage, keys, store_error};
use apimachinery::builtin::admission::signers;
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use bytes::Bytes;
use jiff::Timestamp;
use serde_json::Value;
use std::num::NonZeroUsize;
use std::time::Duration;
use store::{Commit, Condition, Entry, KeyRange, Op, RangeOptions, Txn};

/// The header field with the write time. It is moved forward for an object that is retained longer than others of its
/// kind, and omitted for one that never expires.
const WRITE_TIME_FIELD: &str = "written";

/// A kind whose objects expire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExpiringKind {
    Events,
    CertificateRequests,
}

impl ExpiringKind {
    pub(crate) fn of(kind: &GroupResource) -> Option<Self> {
        match (kind.group.as_str(), kind.resource.as_str()) {
            ("", "events") => Some(Self::Events),
            _ => signers::is_request(kind).then_some(Self::CertificateRequests),
        }
    }

    fn resource(self) -> GroupResource {
        let (group, resource) = match self {
            Self::Events => ("", "events"),
            Self::CertificateRequests => (signers::GROUP, signers::REQUESTS),
        };
        GroupResource { group: group.into(), resource: resource.into() }
    }

    /// The header field for an object that is written now.
    pub(crate) fn write_time_field(self, object: &Value) -> Option<(&'static str, String)> {
        let extra_retention = match self {
            Self::Events => Duration::ZERO,
            Self::CertificateRequests => signers::extra_retention(object)?,
        };
        let written_at = Timestamp::now().checked_add(extra_retention).ok()?;
        Some((WRITE_TIME_FIELD, written_at.as_nanosecond().to_string()))
    }
}

/// The cursor of a sweep.
#[derive(Debug)]
pub(crate) struct Sweep {
    kind: ExpiringKind,
    /// The key at which the next step starts. Empty for the first step.
    next_key: Bytes,
    /// The earliest write time among the objects that the sweep has retained.
    oldest: Option<Timestamp>,
}

impl Sweep {
    pub(crate) fn new(kind: ExpiringKind) -> Self {
        Self { kind, next_key: Bytes::new(), oldest: None }
    }
}

/// The result of one step of a sweep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Step {
    /// The number of deleted objects.
    pub(crate) removed: usize,
    /// Whether the sweep is complete. The next step starts a new sweep.
    pub(crate) is_last: bool,
    /// After the last step, the earliest write time among the remaining objects.
    pub(crate) oldest: Option<Timestamp>,
}

fn write_time(object: &Object) -> Option<Timestamp> {
    Timestamp::from_nanosecond(object.field(WRITE_TIME_FIELD)?.parse().ok()?).ok()
}

impl Storage {
    /// Reads at most `expire_entries` objects, and deletes those last written at or before `cutoff`.
    ///
    /// # Errors
    /// If the store fails. The step can be retried.
    pub(crate) async fn expire(&self, sweep: &mut Sweep, cutoff: Timestamp) -> Result<Step, ApiError> {
        let mut range = KeyRange::prefix(keys::resource_prefix(&sweep.kind.resource()));
        if !sweep.next_key.is_empty() {
            range.start = sweep.next_key.clone();
        }
        let limit = NonZeroUsize::new(self.limits().expire_entries.max(1));
        let page = self.store().range(&range, RangeOptions { at: None, limit }).await.map_err(store_error)?;
        let (mut expired, mut oldest) = (Vec::new(), sweep.oldest);
        for entry in &page.entries {
            // `decode` logs a corrupt object. It must not block the sweep.
            let Ok(Some(object)) = Stored::decode(&entry.value).map(Stored::object) else { continue };
            match write_time(&object) {
                Some(written_at) if written_at <= cutoff => expired.push(entry),
                Some(written_at) => oldest = Some(oldest.map_or(written_at, |oldest| oldest.min(written_at))),
                None => {}
            }
        }
        let removed = self.remove_unchanged(sweep.kind, expired).await?;
        let is_last = !page.more;
        *sweep = match page.entries.last().filter(|_| !is_last) {
            // Appending a zero byte gives the next possible key.
            Some(entry) => Sweep { next_key: [&entry.key[..], &[0]].concat().into(), oldest, ..*sweep },
            None => Sweep::new(sweep.kind),
        };
        Ok(Step { removed, is_last, oldest: oldest.filter(|_| is_last) })
    }

    /// Deletes entries in one transaction, skipping any that changed since they were read. Returns the number deleted.
    async fn remove_unchanged(&self, kind: ExpiringKind, mut entries: Vec<&Entry>) -> Result<usize, ApiError> {
        while !entries.is_empty() {
            let txn = Txn {
                conditions: entries.iter().map(|e| (e.key.clone(), Condition::ModifiedAt(e.modified))).collect(),
                ops: entries.iter().map(|entry| Op::Delete { key: entry.key.clone() }).collect(),
            };
            match self.store().commit(txn).await.map_err(store_error)? {
                Commit::Done { revision } => {
                    let prefix = keys::resource_prefix(&kind.resource());
                    for entry in &entries {
                        if let Some(parts) = keys::KeyParts::parse(&entry.key, &prefix) {
                            // Subtract the bytes from the storage usage of the user who owns the cluster.
                            self.refund(parts.cluster, Some(entry), revision).await;
                        }
                    }
                    return Ok(entries.len());
                }
                Commit::Conflict { key, .. } => entries.retain(|entry| entry.key != key),
            }
        }
        Ok(0)
    }
}
