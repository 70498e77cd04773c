//! How transactions ended: the last of them, newest last.

use super::StoreError;
use cultcache::{CommitError, File, Record};
use idunn_promotion::{Time, Transaction};
use idunn_runtime::Name;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// A transaction that is over.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Past {
    /// Its target.
    pub target: Name,
    /// When it left the target's state.
    pub ended: Time,
    /// What it was then.
    pub transaction: Transaction,
}

impl Record for Past {
    const TYPE: &'static str = "idunn.past_transaction";
    const SCHEMA: &'static str = "idunn.past_transaction.v1";
}

/// The file `history.cc`.
#[derive(Debug)]
pub struct History {
    file: File,
    most: usize,
}

impl History {
    /// The file in Idunn's state directory, which keeps `most` transactions. Nothing is opened.
    #[must_use]
    pub fn new(state: &Path, most: usize) -> Self {
        Self { file: File::new(state.join("history.cc"), cultcache::Options::default()), most }
    }

    /// Those that are remembered, the oldest first. What cannot be read is left out.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn list(&self) -> Result<Vec<Past>, StoreError> {
        Ok(self.file.read()?.list::<Past>().records.into_values().collect())
    }

    /// Remembers one more, and forgets the oldest when there are too many. Doing so twice is doing so once.
    ///
    /// # Errors
    /// When it cannot be written.
    pub fn add(&self, past: &Past) -> Result<(), StoreError> {
        // The key begins with what never changes of a transaction that is over, in the order of time.
        let key = format!("{:020}.{}.{}", past.transaction.since.unix_millis, past.target, past.transaction.id);
        loop {
            let snapshot = self.file.read()?;
            let mut change = snapshot.change();
            let known = snapshot.list::<Past>().records;
            if known.contains_key(&key) {
                return Ok(());
            }
            for oldest in known.keys().take((known.len() + 1).saturating_sub(self.most)) {
                change.remove::<Past>(oldest)?;
            }
            change.put(&key, past)?;
            match self.file.commit(change) {
                Err(CommitError::Conflict(_)) => {}
                result => return Ok(result.map(drop)?),
            }
        }
    }
}
