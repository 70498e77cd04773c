//! Crash recovery: opens the data file and replays the journal into it.
//!
//! The data file is the embedded store's redb database, and the journal is its write-ahead log. If the disk is too full
//! for the replay, recovery retries without recording history (the old values kept for reads at past revisions), and
//! finally lets the data file grow as a sparse file.

use super::Options;
use super::file::{Allocation, Directory, OpenFile, store_error};
use super::journal::Journal;
use super::schema::{META, State, corrupt};
use super::write_txn::WriteTxn;
use crate::Error;
use redb::{Durability, ReadableDatabase, TableError};

/// Opens the data file and replays the journal. On success the data file is fsynced and the journal is empty.
pub(super) fn open(directory: &Directory, options: &Options, journal: &mut Journal) -> Result<OpenFile, Error> {
    let replay_error = |cause| store_error("cannot replay the journal", cause);
    let mut attempt = |history, allocation| {
        let file = directory.open_data_with(allocation, options)?;
        // A redb handle is unusable after an error.
        replay(&file, journal, history).inspect_err(|_| file.disable_writes()).map_err(replay_error)?;
        Ok(file)
    };
    let mut opened = attempt(History::Retain, Allocation::Preallocate);
    for allocation in [Allocation::Preallocate, Allocation::AllowSparse] {
        if !matches!(opened, Err(Error::OutOfSpace)) {
            break;
        }
        opened = attempt(History::Discard, allocation);
    }
    opened
}

/// Creates the tables of a new store and returns the store's metadata.
pub(super) fn prepare(file: &OpenFile) -> Result<State, Error> {
    let prepare = || {
        // Do not write to an existing store: on a full disk, a file without free pages could not be opened.
        match file.db.begin_read()?.open_table(META) {
            Err(TableError::TableDoesNotExist(_)) => {}
            meta => return State::load(&meta?),
        }
        let mut write_txn = WriteTxn::begin(file)?;
        write_txn.with_tables(|_| Ok(()))?;
        write_txn.commit(Durability::Immediate)
    };
    prepare().map_err(|cause| store_error("cannot prepare the data file", cause))
}

/// Whether replayed transactions record history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum History {
    Retain,
    /// Used when the disk is full.
    Discard,
}

fn replay(file: &OpenFile, journal: &mut Journal, history: History) -> Result<(), redb::Error> {
    let records = journal.read().map_err(redb::Error::Io)?;
    // Committing one record at a time needs less space, because each commit frees pages for the next.
    let records_per_commit = if history == History::Discard { 1 } else { records.len().max(1) };
    for records in records.chunks(records_per_commit) {
        let mut write_txn = WriteTxn::begin(file)?;
        write_txn.with_tables(|tables| {
            if history == History::Discard {
                tables.disable_history();
            }
            for (base_revision, transactions) in records {
                if *base_revision > tables.state.revision {
                    return Err(corrupt(&gap_message(tables.state.revision, *base_revision)));
                }
                // Skip older records, which are already checkpointed.
                if *base_revision == tables.state.revision {
                    for transaction in transactions {
                        tables.apply(transaction)?;
                    }
                }
            }
            Ok(())
        })?;
        if !write_txn.is_empty() {
            write_txn.commit(Durability::Immediate)?;
        }
    }
    journal.truncate().map_err(redb::Error::Io)
}

fn gap_message(newest: u64, base_revision: u64) -> String {
    format!(
        "the journal is missing records between revisions {newest} and {base_revision}: it is damaged, or belongs to \
         another data file. Restore the correct journal, or empty it (`truncate --size=0`) to continue without its writes"
    )
}
