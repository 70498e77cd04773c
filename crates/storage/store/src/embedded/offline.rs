//! Maintenance of a store that is not serving: rewriting all values into a new data file.
//!
//! A rewrite changes the encoding of the stored values, for example to encrypt them. The caller describes the new
//! encoding in a label, which is stored in the data file's header. The journal is the store's write-ahead log.

use super::file::{self, Directory, OpenFile, store_error};
use super::schema::{HISTORY, LIVE, LOG, META, Record, State, decode_live, encode_live, history_cost, live_cost};
use super::shrink::copy_table;
use super::{Embedded, Options, recovery};
use crate::{Error, Revision};
use bytes::Bytes;
use redb::{ReadableDatabase, ReadableTable};
use std::path::Path;

/// Returns the label that [`Offline::rewrite`] gave the store in `directory`, or `None` if it has none or does not
/// exist. Changes no file, and works while the store is open.
///
/// # Errors
/// [`Error::Failed`] if the data file is unreadable, damaged or in an unknown format.
pub fn read_label(directory: impl AsRef<Path>) -> Result<Option<Vec<u8>>, Error> {
    file::read_label(directory.as_ref())
}

/// A store that is locked but not open. Dropping it releases the lock.
#[derive(Debug)]
pub struct Offline {
    directory: Directory,
    options: Options,
}

impl Offline {
    /// Locks the store in `directory`, creating both if they do not exist. Changes no file of an existing store.
    ///
    /// # Errors
    /// [`Error::Locked`] if the store is in use, or [`Error::Failed`] if a file is missing or in an unknown format.
    pub fn lock(directory: impl AsRef<Path>, options: Options) -> Result<Self, Error> {
        let path = directory.as_ref();
        let directory = Directory::lock(path)?;
        directory.check_journal_format()?;
        file::read_label(path)?;
        directory.ensure_files_exist()?;
        Ok(Self { directory, options })
    }

    /// Opens the store without releasing the lock.
    pub fn open(self) -> Result<Embedded, Error> {
        Embedded::open_locked(self.directory, self.options)
    }

    /// Sets the revision of a new store, so that it can continue the revisions of another. Older revisions count as
    /// compacted.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the store has ever been written to.
    pub fn start_at(&mut self, revision: Revision) -> Result<(), Error> {
        let mut journal = self.directory.open_journal(&self.options)?;
        let file = recovery::open(&self.directory, &self.options, &mut journal)?;
        let state = recovery::prepare(&file)?;
        if state.revision != 0 {
            return Err(Error::Invalid(format!("the store is already at revision {}", state.revision)));
        }
        let state = State { revision: revision.0, compacted: revision.0, ..state };
        let write_txn = file.begin_write().map_err(rewrite_error)?;
        write_txn.open_table(META).map_err(rewrite_error)?.insert("", state.encode()).map_err(rewrite_error)?;
        write_txn.commit().map_err(rewrite_error)
    }

    /// Replaces every value, current or historical, with `transform(key, value)`, and sets the store's label. Keys and
    /// revisions do not change. The label is up to 4,000 opaque bytes that describe the encoding of the values.
    ///
    /// The change is atomic: after a crash or an error, the store has either the old values and label or the new ones.
    /// The data is copied into a new file, so no old value remains in a free page or in the journal.
    ///
    /// # Errors
    /// [`Error::OutOfSpace`] if the disk cannot hold the copy, or the first error of `transform`.
    pub fn rewrite(
        &mut self,
        label: &[u8],
        mut transform: impl FnMut(&[u8], Bytes) -> Result<Bytes, Error>,
    ) -> Result<(), Error> {
        self.directory.remove_temp()?;
        let mut journal = self.directory.open_journal(&self.options)?;
        let old_file = recovery::open(&self.directory, &self.options, &mut journal)?;
        let state = recovery::prepare(&old_file)?;
        // Recovery has truncated the journal. Its old values must not reappear after a power failure.
        journal.sync().map_err(|cause| rewrite_error(redb::Error::Io(cause)))?;
        let copied = self
            .directory
            .open_temp(self.options.cache_bytes, Some(label))
            .and_then(|new_file| copy(&old_file, &new_file, state, &mut transform));
        drop(old_file);
        match copied {
            Ok(()) => self.directory.replace_data(),
            Err(error) => self.directory.remove_temp().and(Err(error)),
        }
    }
}

/// Copies all tables to `new_file`, transforming the current values in `LIVE` and the replaced values in `LOG`, and
/// recomputes the size totals in `state`. `HISTORY` is only an index of `LOG`, so it is copied unchanged.
fn copy(
    old_file: &OpenFile,
    new_file: &OpenFile,
    state: State,
    transform: &mut impl FnMut(&[u8], Bytes) -> Result<Bytes, Error>,
) -> Result<(), Error> {
    let read_txn = old_file.db.begin_read().map_err(rewrite_error)?;
    let write_txn = new_file.begin_write().map_err(rewrite_error)?;
    let mut state = State { live_bytes: 0, history_bytes: 0, ..state };

    let mut live = write_txn.open_table(LIVE).map_err(rewrite_error)?;
    for item in read_txn.open_table(LIVE).map_err(rewrite_error)?.iter().map_err(rewrite_error)? {
        let (key, bytes) = item.map_err(rewrite_error)?;
        let entry = decode_live(Bytes::copy_from_slice(key.value()), bytes.value()).map_err(rewrite_error)?;
        let value = transform(&entry.key, entry.value)?;
        state.live_bytes += live_cost(&entry.key, &value);
        live.insert(key.value(), &encode_live(entry.created, entry.modified, &value)[..]).map_err(rewrite_error)?;
    }

    let mut log = write_txn.open_table(LOG).map_err(rewrite_error)?;
    for item in read_txn.open_table(LOG).map_err(rewrite_error)?.iter().map_err(rewrite_error)? {
        let (position, bytes) = item.map_err(rewrite_error)?;
        let mut record = Record::decode(bytes.value()).map_err(rewrite_error)?;
        if let Some(previous) = &mut record.previous {
            previous.value = transform(&previous.key, std::mem::take(&mut previous.value))?;
        }
        let bytes = record.encode();
        state.history_bytes += history_cost(&bytes, &record.key);
        log.insert(position.value(), &bytes[..]).map_err(rewrite_error)?;
    }

    drop((live, log));
    copy_table(&read_txn, &write_txn, HISTORY, &|| false).map_err(rewrite_error)?;
    write_txn.open_table(META).map_err(rewrite_error)?.insert("", state.encode()).map_err(rewrite_error)?;
    write_txn.commit().map_err(rewrite_error)
}

fn rewrite_error(cause: impl Into<redb::Error>) -> Error {
    store_error("cannot rewrite the data file", cause.into())
}
