//! Reclaims disk space by copying the data into a new file that replaces the old one.
//!
//! Readers and watches use the old file during the copy, and a crash leaves one of the two files intact. The copy is
//! aborted when a write arrives and retried when the store is next idle.

use super::file::{Directory, OpenFile, store_error};
use super::schema::{HISTORY, LIVE, LOG, META, State};
use super::shared::Shared;
use crate::Error;
use redb::{Key, ReadTransaction, ReadableDatabase, ReadableTable, TableDefinition, Value, WriteTransaction};

/// Page cache size for the new file. A sequential copy needs few pages at a time.
const COPY_CACHE_BYTES: usize = 8 << 20;
/// Number of entries copied between checks for pending writes.
const INTERRUPT_CHECK_ENTRIES: usize = 256;

/// Decides when shrinking is worthwhile.
#[derive(Default)]
pub(super) struct Shrinker {
    /// A file that has grown beyond this size allows the next attempt.
    threshold_bytes: u64,
    /// The size of the content at the last attempt. Content of less than half this size also allows the next attempt.
    last_content_bytes: u64,
}

impl Shrinker {
    /// Returns whether the file or its content has changed enough since the last attempt.
    fn allows_attempt(&self, file_bytes: u64, content_bytes: u64) -> bool {
        file_bytes > self.threshold_bytes || content_bytes < self.last_content_bytes / 2
    }

    /// Shrinks the file if it is much larger than its content.
    pub(super) fn run(
        &mut self,
        shared: &Shared,
        directory: &Directory,
        interrupted: impl Fn() -> bool,
    ) -> Result<(), Error> {
        let options = &shared.options;
        let Ok(old_file) = shared.file() else { return Ok(()) };
        let file_bytes = old_file.disk_bytes()?;
        if file_bytes <= options.shrink_min_bytes {
            return Ok(());
        }
        let read_txn = old_file.db.begin_read().map_err(|cause| copy_error(cause.into()))?;
        let state = read_txn
            .open_table(META)
            .map_err(redb::Error::from)
            .and_then(|meta| State::load(&meta))
            .map_err(copy_error)?;
        let content = state.content_bytes();
        if file_bytes <= content.saturating_mul(options.shrink_ratio) || !self.allows_attempt(file_bytes, content) {
            return Ok(());
        }
        // Do not retry at the same size if the copy fails.
        self.threshold_bytes = file_bytes;
        self.last_content_bytes = content;
        // The label is a file header that describes how the values are encoded, so the copy must keep it.
        let copied = directory
            .open_temp(COPY_CACHE_BYTES.min(options.cache_bytes), old_file.label.as_deref())
            .and_then(|new_file| copy(&read_txn, &new_file, &interrupted).map_err(copy_error));
        drop(read_txn);
        match copied {
            Ok(true) => {}
            Ok(false) => {
                self.threshold_bytes = 0;
                return directory.remove_temp();
            }
            Err(error) => {
                directory.remove_temp()?;
                return Err(error);
            }
        }
        let replaced = directory.replace_data();
        // Even if the rename failed or is not durable, continue with the file that now has the data file's name. This
        // thread holds the write lock, so the copy missed no write.
        old_file.disable_writes();
        let new_file = directory.open_data(options);
        let shrunk_bytes = new_file.as_ref().map_err(Error::clone).and_then(OpenFile::disk_bytes);
        shared.replace_file(new_file);
        replaced?;
        let shrunk_bytes = shrunk_bytes?;
        self.threshold_bytes = shrunk_bytes.saturating_mul(2);
        tracing::debug!(from = file_bytes, to = shrunk_bytes, content, "shrank the data file");
        Ok(())
    }
}

fn copy_error(cause: redb::Error) -> Error {
    store_error("cannot copy the data file", cause)
}

/// Copies all tables. Returns `false` if interrupted.
fn copy(from: &ReadTransaction, to: &OpenFile, interrupted: &impl Fn() -> bool) -> Result<bool, redb::Error> {
    let txn = to.begin_write()?;
    let complete = copy_table(from, &txn, LIVE, interrupted)?
        && copy_table(from, &txn, LOG, interrupted)?
        && copy_table(from, &txn, HISTORY, interrupted)?
        && copy_table(from, &txn, META, interrupted)?;
    if complete {
        txn.commit()?;
    } else {
        txn.abort()?;
    }
    Ok(complete)
}

pub(super) fn copy_table<K: Key + 'static, V: Value + 'static>(
    from: &ReadTransaction,
    to: &WriteTransaction,
    table: TableDefinition<'static, K, V>,
    interrupted: &impl Fn() -> bool,
) -> Result<bool, redb::Error> {
    let source = from.open_table(table)?;
    let mut target = to.open_table(table)?;
    for (count, item) in source.iter()?.enumerate() {
        if count % INTERRUPT_CHECK_ENTRIES == 0 && interrupted() {
            return Ok(false);
        }
        let (key, value) = item?;
        target.insert(key.value(), value.value())?;
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::Shrinker;

    #[test]
    fn growth_or_deletion_allows_another_attempt() {
        let shrinker = Shrinker { threshold_bytes: 200, last_content_bytes: 40 };
        assert!(!shrinker.allows_attempt(100, 40));
        assert!(!shrinker.allows_attempt(200, 20));
        assert!(shrinker.allows_attempt(201, 40));
        assert!(shrinker.allows_attempt(100, 19));
    }
}
