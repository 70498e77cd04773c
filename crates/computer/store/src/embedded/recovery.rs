//! Opens the data file and brings it up to what the journal says.

use super::Options;
use super::draft::Draft;
use super::file::{Directory, OpenFile, Room, store_error};
use super::journal::Journal;
use super::schema::{State, corrupt};
use crate::Error;
use redb::Durability;

/// Opens the data file, whole. After that it is durable, and the journal is empty.
pub(super) fn open(directory: &Directory, options: &Options, journal: &mut Journal) -> Result<OpenFile, Error> {
    let failed = |cause| store_error("cannot bring the data file up to its journal", cause);
    let mut attempt = |history, room| {
        let file = directory.open_data_in(room, options)?;
        // redb refuses everything after an error.
        replay(&file, journal, history).inspect_err(|_| file.retire()).map_err(failed)?;
        Ok(file)
    };
    let mut opened = attempt(History::Kept, Room::Ample);
    for room in [Room::Ample, Room::Scarce] {
        if !matches!(opened, Err(Error::OutOfSpace)) {
            break;
        }
        opened = attempt(History::GivenUp, room);
    }
    opened
}

/// Creates the tables of a new file, and tells the state of an old one.
pub(super) fn prepare(file: &OpenFile) -> Result<State, Error> {
    let prepare = || {
        let mut draft = Draft::begin(file)?;
        draft.change(|_| Ok(()))?;
        draft.commit(Durability::Immediate)
    };
    prepare().map_err(|cause| store_error("cannot prepare the data file", cause))
}

/// What becomes of the history of what is replayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum History {
    Kept,
    /// There is no room for it.
    GivenUp,
}

fn replay(file: &OpenFile, journal: &mut Journal, history: History) -> Result<(), redb::Error> {
    let records = journal.read().map_err(redb::Error::Io)?;
    // One by one they need less room, because what a step replaces is free for the next.
    let step = if history == History::GivenUp { 1 } else { records.len().max(1) };
    for records in records.chunks(step) {
        let mut draft = Draft::begin(file)?;
        draft.change(|tables| {
            if history == History::GivenUp {
                tables.without_history();
            }
            for (after, transactions) in records {
                if *after > tables.state.revision {
                    return Err(corrupt(&gap(tables.state.revision, *after)));
                }
                // What is older is from before the file was last synchronised.
                if *after == tables.state.revision {
                    for transaction in transactions {
                        tables.apply(transaction)?;
                    }
                }
            }
            Ok(())
        })?;
        if !draft.is_empty() {
            draft.commit(Durability::Immediate)?;
        }
    }
    journal.release().map_err(redb::Error::Io)
}

fn gap(newest: u64, after: u64) -> String {
    format!(
        "its journal has what follows revision {after}, but not all that follows {newest}: it is damaged, or belongs to \
         another data file. Bring back the right one, or empty it (`truncate --size=0`) to go on without what it has"
    )
}
