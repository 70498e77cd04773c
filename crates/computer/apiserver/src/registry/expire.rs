//! Expiry: Events go some time after they were last written, as with kube-apiserver's `--event-ttl`, and
//! CertificateSigningRequests when nobody needs them any more.
//!
//! The stored form of such an object says when it was written. A sweep reads all of a kind in steps of bounded
//! size and removes those that are too old; nothing is kept in memory but where it is, so a restart
//! loses nothing, and there is one sweep for all clusters.

use super::value::{Object, Stored};
use super::{Registry, failure, keys};
use apimachinery::builtin::admission::signers;
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use bytes::Bytes;
use jiff::Timestamp;
use serde_json::Value;
use std::num::NonZeroUsize;
use std::time::Duration;
use store::{Commit, Condition, Entry, KeyRange, Op, RangeOptions, Txn};

/// The stored field, beside those that selectors read, of when an object was written; later for one that is kept
/// longer than others of its kind, and absent for one that is kept for ever.
const WRITTEN: &str = "written";

/// A kind whose objects expire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expiring {
    Events,
    Requests,
}

impl Expiring {
    /// The one that a kind is.
    pub(super) fn of(kind: &GroupResource) -> Option<Self> {
        match (kind.group.as_str(), kind.resource.as_str()) {
            ("", "events") => Some(Self::Events),
            _ => signers::is_request(kind).then_some(Self::Requests),
        }
    }

    fn resource(self) -> GroupResource {
        let (group, resource) = match self {
            Self::Events => ("", "events"),
            Self::Requests => (signers::GROUP, signers::REQUESTS),
        };
        GroupResource { group: group.into(), resource: resource.into() }
    }

    /// The stored field of an object that is written now.
    pub(super) fn written_now(self, object: &Value) -> Option<(&'static str, String)> {
        let longer = match self {
            Self::Events => Duration::ZERO,
            Self::Requests => signers::kept_longer(object)?,
        };
        let at = Timestamp::now().checked_add(longer).ok()?;
        Some((WRITTEN, at.as_nanosecond().to_string()))
    }
}

/// How far a sweep is.
#[derive(Debug)]
pub(crate) struct Sweep {
    kind: Expiring,
    /// Where the next step begins; at the first key if empty.
    from: Bytes,
    /// When the oldest of the objects was written that were read and stay.
    oldest: Option<Timestamp>,
}

impl Sweep {
    /// A sweep through all objects of a kind, from the first one.
    pub(crate) fn of(kind: Expiring) -> Self {
        Self { kind, from: Bytes::new(), oldest: None }
    }
}

/// What a step did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Step {
    /// Objects removed.
    pub(crate) removed: usize,
    /// Whether the step was the sweep's last; the next one begins anew.
    pub(crate) last: bool,
    /// After the last step: when the oldest object that stays was written.
    pub(crate) oldest: Option<Timestamp>,
}

fn written(object: &Object) -> Option<Timestamp> {
    Timestamp::from_nanosecond(object.field(WRITTEN)?.parse().ok()?).ok()
}

impl Registry {
    /// One step of a sweep: reads at most the options' `expire_entries` objects and removes those that
    /// were last written at `until` or before.
    ///
    /// # Errors
    /// When the store fails; the same step can be tried again.
    pub(crate) async fn expire(&self, sweep: &mut Sweep, until: Timestamp) -> Result<Step, ApiError> {
        let mut range = KeyRange::prefix(keys::kind(&sweep.kind.resource()));
        if !sweep.from.is_empty() {
            range.start = sweep.from.clone();
        }
        let limit = NonZeroUsize::new(self.options().expire_entries.max(1));
        let found = self.store().range(&range, RangeOptions { at: None, limit }).await.map_err(failure)?;
        let (mut old, mut oldest) = (Vec::new(), sweep.oldest);
        for entry in &found.entries {
            // One that is damaged is told, and must not stop the others.
            let Ok(Some(object)) = Stored::decode(&entry.value).map(Stored::object) else { continue };
            match written(&object) {
                Some(at) if at <= until => old.push(entry),
                Some(at) => oldest = Some(oldest.map_or(at, |oldest| oldest.min(at))),
                None => {}
            }
        }
        let removed = self.remove_unchanged(old).await?;
        let last = !found.more;
        *sweep = match found.entries.last().filter(|_| !last) {
            // The key after it.
            Some(entry) => Sweep { from: [&entry.key[..], &[0]].concat().into(), oldest, ..*sweep },
            None => Sweep::of(sweep.kind),
        };
        Ok(Step { removed, last, oldest: oldest.filter(|_| last) })
    }

    /// Removes entries at once, but none that was written since it was read. Returns how many went.
    async fn remove_unchanged(&self, mut entries: Vec<&Entry>) -> Result<usize, ApiError> {
        while !entries.is_empty() {
            let txn = Txn {
                conditions: entries.iter().map(|e| (e.key.clone(), Condition::ModifiedAt(e.modified))).collect(),
                ops: entries.iter().map(|entry| Op::Delete { key: entry.key.clone() }).collect(),
            };
            match self.store().commit(txn).await.map_err(failure)? {
                Commit::Done { .. } => return Ok(entries.len()),
                Commit::Conflict { key, .. } => entries.retain(|entry| entry.key != key),
            }
        }
        Ok(0)
    }
}
