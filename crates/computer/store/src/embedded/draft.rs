//! Changes of the data file that its readers do not see yet.

use super::file::OpenFile;
use super::schema::{META, State};
use super::write::Tables;
use redb::{Durability, WriteTransaction};

pub(super) struct Draft {
    txn: WriteTransaction,
    /// What the file's readers see.
    shown: State,
    pub(super) state: State,
}

impl Draft {
    pub(super) fn begin(file: &OpenFile) -> Result<Self, redb::Error> {
        let txn = file.begin_write()?;
        let state = State::load(&txn.open_table(META)?)?;
        Ok(Self { txn, shown: state, state })
    }

    pub(super) fn change<T>(
        &mut self,
        change: impl FnOnce(&mut Tables<'_>) -> Result<T, redb::Error>,
    ) -> Result<T, redb::Error> {
        let mut tables = Tables::open(&self.txn, self.state)?;
        let answer = change(&mut tables)?;
        self.state = tables.state;
        Ok(answer)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.state == self.shown
    }

    /// Shows it to the file's readers.
    pub(super) fn commit(mut self, durability: Durability) -> Result<State, redb::Error> {
        self.txn.open_table(META)?.insert("", self.state.encode())?;
        self.txn.set_durability(durability)?;
        self.txn.commit()?;
        Ok(self.state)
    }
}
