//! A bounded log of finished transactions.
//!
//! A transaction is one deployment, restart or other operation on a service or site (target). The daemon appends to the
//! log; `idunn status` and rollbacks read it.

use super::StoreError;
use cultcache::{CommitError, File, Record};
use idunn_promotion::{Time, Transaction};
use idunn_runtime::Name;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// A finished transaction.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HistoryEntry {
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
pub struct History {
    file: File,
    capacity: usize,
}

impl History {
    /// Creates a handle that retains `capacity` transactions, without opening the file.
    #[must_use]
    pub fn new(state_dir: &Path, capacity: usize) -> Self {
        Self { file: File::new(state_dir.join("history.cc"), cultcache::Options::default()), capacity }
    }

    /// Lists the entries, oldest first. Skips unreadable ones.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn list(&self) -> Result<Vec<HistoryEntry>, StoreError> {
        Ok(self.file.read()?.list::<HistoryEntry>().records.into_values().collect())
    }

    /// Adds an entry and evicts the oldest ones beyond the capacity. Idempotent.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn add(&self, entry: &HistoryEntry) -> Result<(), StoreError> {
        // The key sorts by time, and uses only fields that are fixed once a transaction has finished.
        let key = format!(
            "{:020}.{}.{}",
            entry.transaction.phase_started_at().unix_millis,
            entry.target,
            entry.transaction.id
        );
        loop {
            let snapshot = self.file.read()?;
            let mut change = snapshot.change();
            let existing = snapshot.list::<HistoryEntry>().records;
            if existing.contains_key(&key) {
                return Ok(());
            }
            for oldest in existing.keys().take((existing.len() + 1).saturating_sub(self.capacity)) {
                change.remove::<HistoryEntry>(oldest)?;
            }
            change.put(&key, entry)?;
            match self.file.commit(change) {
                Err(CommitError::Conflict(_)) => {}
                result => return Ok(result.map(drop)?),
            }
        }
    }
}
