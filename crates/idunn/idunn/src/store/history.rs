//! A bounded log of finished transactions.
//!
//! A transaction is one deployment, restart or other operation on a service or site (target). The daemon appends to the
//! log; `idunn status` and rollbacks read it.

use super::StoreError;
use cultcache::{CommitError, File, Record};
use idunn_promotion::{Outcome, Time, Transaction};
use idunn_runtime::Name;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// How many changes of release are kept for each target beyond the capacity, because a rollback needs them.
const RETAINED_CHANGES: usize = 8;

/// A finished transaction.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct HistoryEntry {
    /// Its target.
    pub target: Name,
    /// When it was removed from the target's state.
    pub ended: Time,
    /// Its final value.
    pub transaction: Transaction,
}

impl Record for HistoryEntry {
    const TYPE: &'static str = "idunn.past_transaction";
    const SCHEMA: &'static str = "idunn.past_transaction.v1";
}

/// The file `history.cc`, a key-value file of the `cultcache` library.
#[derive(Debug)]
pub(crate) struct History {
    file: File,
    capacity: usize,
}

impl History {
    /// Creates a handle that retains `capacity` transactions, without opening the file.
    pub(crate) fn new(state_dir: &Path, capacity: usize) -> Self {
        Self { file: File::new(state_dir.join("history.cc"), cultcache::Options::default()), capacity }
    }

    /// Lists the entries, oldest first. Skips unreadable ones.
    pub(crate) fn list(&self) -> Result<Vec<HistoryEntry>, StoreError> {
        Ok(self.file.read()?.list::<HistoryEntry>().records.into_values().collect())
    }

    /// Adds an entry and evicts the oldest ones beyond the capacity, except each target's last changes of release.
    /// Idempotent.
    pub(crate) fn add(&self, entry: &HistoryEntry) -> Result<(), StoreError> {
        // The key sorts by time, and uses only fields that are fixed once a transaction has finished.
        let key =
            format!("{:020}.{}.{}", entry.transaction.phase_started_at.unix_millis, entry.target, entry.transaction.id);
        loop {
            let snapshot = self.file.read()?;
            let mut change = snapshot.change();
            let existing = snapshot.list::<HistoryEntry>().records;
            if existing.contains_key(&key) {
                return Ok(());
            }
            let retained = last_changes(existing.values().chain([entry]));
            for (key, oldest) in existing.iter().take((existing.len() + 1).saturating_sub(self.capacity)) {
                if !retained.contains(&(&oldest.target, &oldest.transaction.id)) {
                    change.remove::<HistoryEntry>(key)?;
                }
            }
            change.put(&key, entry)?;
            match self.file.commit(change) {
                Err(CommitError::Conflict(_)) => {}
                result => return Ok(result.map(drop)?),
            }
        }
    }
}

/// Selects those of a target's transactions, given oldest first, that put another release in service. A restart or a
/// backup does not.
pub(crate) fn release_changes<'a>(
    transactions: impl IntoIterator<Item = &'a Transaction>,
) -> impl Iterator<Item = &'a Transaction> {
    let mut current = None;
    transactions
        .into_iter()
        .filter(|tx| tx.outcome == Some(Outcome::Succeeded))
        .filter(move |tx| tx.release.is_some_and(|release| current.replace(release.id) != Some(release.id)))
}

/// Returns the target and ID of each target's last changes of release.
fn last_changes<'a>(entries: impl Iterator<Item = &'a HistoryEntry>) -> BTreeSet<(&'a Name, &'a Name)> {
    let mut by_target: BTreeMap<&Name, Vec<&Transaction>> = BTreeMap::new();
    for entry in entries {
        by_target.entry(&entry.target).or_default().push(&entry.transaction);
    }
    let mut retained = BTreeSet::new();
    for (target, transactions) in by_target {
        let changes: Vec<_> = release_changes(transactions).collect();
        retained.extend(changes.into_iter().rev().take(RETAINED_CHANGES).map(|tx| (target, &tx.id)));
    }
    retained
}
