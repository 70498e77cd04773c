//! An uncommitted redb write transaction, together with the store metadata that it will write.
//!
//! The metadata (`State`) holds the store's current revision, its oldest readable revision and its size totals.

use super::file::OpenFile;
use super::schema::{META, State};
use super::write::Tables;
use redb::{Durability, WriteTransaction};

pub(super) struct WriteTxn {
    txn: WriteTransaction,
    /// The metadata at the start of the transaction.
    initial: State,
    pub(super) state: State,
}

impl WriteTxn {
    pub(super) fn begin(file: &OpenFile) -> Result<Self, redb::Error> {
        let txn = file.begin_write()?;
        let state = State::load(&txn.open_table(META)?)?;
        Ok(Self { txn, initial: state, state })
    }

    pub(super) fn with_tables<T>(
        &mut self,
        change: impl FnOnce(&mut Tables<'_>) -> Result<T, redb::Error>,
    ) -> Result<T, redb::Error> {
        let mut tables = Tables::open(&self.txn, self.state)?;
        let result = change(&mut tables)?;
        self.state = tables.state;
        Ok(result)
    }

    /// Returns whether there is nothing to commit. Every change to the data also changes the metadata.
    pub(super) fn is_empty(&self) -> bool {
        self.state == self.initial
    }

    /// Writes the metadata and commits, which makes the changes visible to readers.
    pub(super) fn commit(mut self, durability: Durability) -> Result<State, redb::Error> {
        self.txn.open_table(META)?.insert("", self.state.encode())?;
        self.txn.set_durability(durability)?;
        self.txn.commit()?;
        Ok(self.state)
    }
}
