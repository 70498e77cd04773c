//! Evaluates a transaction against the current state, without modifying that state.

use crate::watch::Event;
use crate::{Change, Commit, Condition, Entry, KeyRange, Op, Revision, Txn};
use bytes::Bytes;

/// Read access to the current state of the store.
pub(super) trait StateView {
    /// Returns the entry for `key`.
    fn get(&self, key: &Bytes) -> Result<Option<Entry>, redb::Error>;

    /// Returns the entries in `range`, in key order.
    fn range(&self, range: &KeyRange) -> Result<Vec<Entry>, redb::Error>;
}

/// Returns the outcome of a validated transaction and its changes, if any. `newest` is the current revision.
pub(super) fn evaluate(
    txn: &Txn,
    newest: Revision,
    view: &impl StateView,
) -> Result<(Commit, Option<Event>), redb::Error> {
    for (key, condition) in &txn.conditions {
        let current = view.get(key)?;
        let holds = match condition {
            Condition::Absent => current.is_none(),
            Condition::Present => current.is_some(),
            Condition::ModifiedAt(revision) => current.as_ref().is_some_and(|entry| entry.modified == *revision),
        };
        if !holds {
            return Ok((Commit::Conflict { key: key.clone(), current }, None));
        }
    }
    let revision = Revision(newest.0 + 1);
    let mut changes = Vec::with_capacity(txn.ops.len());
    for op in &txn.ops {
        match op {
            Op::Put { key, value } => {
                let previous = view.get(key)?;
                let created = previous.as_ref().map_or(revision, |entry| entry.created);
                let entry = Entry { key: key.clone(), value: value.clone(), created, modified: revision };
                changes.push(Change::Put { entry, previous });
            }
            Op::Delete { key } => changes.extend(view.get(key)?.map(|previous| Change::Delete { previous })),
            Op::DeleteRange { range } => {
                changes.extend(view.range(range)?.into_iter().map(|previous| Change::Delete { previous }));
            }
        }
    }
    if changes.is_empty() {
        return Ok((Commit::Done { revision: newest }, None));
    }
    Ok((Commit::Done { revision }, Some(Event::new(revision, changes))))
}
