//! Buffers records on disk, so that a slow client does not keep them in memory.

use crate::archive::{Kind, Reader, Record, RecordSource, Writer, random_failed};
use crate::{Disk, Result};
use ring::rand::{SecureRandom, SystemRandom};
use std::io::{self, Seek, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tempfile::SpooledTempFile;
use vault::Key;

/// A smaller spool stays in memory, so that it works on a full disk.
const MAX_MEMORY_BYTES: u64 = 256 << 10;

/// Receives records, and stores them in a file without a name. The records can hold secrets, so the file is encrypted
/// with a key that is never stored. All methods block.
pub struct Spool {
    writer: Writer<Output>,
    key: Key,
    written_bytes: Arc<AtomicU64>,
}

impl Spool {
    /// Creates an empty spool in the state directory.
    pub fn new(disk: &Disk) -> Result<Self> {
        let mut key_bytes = [0; 32];
        SystemRandom::new().fill(&mut key_bytes).map_err(|_| random_failed())?;
        let key = Key::new(&key_bytes);
        let written_bytes = Arc::<AtomicU64>::default();
        let file = tempfile::spooled_tempfile_in(MAX_MEMORY_BYTES as usize, &disk.state_dir);
        let output = Output { disk: disk.clone(), file, written_bytes: written_bytes.clone() };
        Ok(Self { writer: Writer::new(output, Kind::Cluster, Some(key.clone()))?, key, written_bytes })
    }

    /// Appends a record.
    ///
    /// # Errors
    /// If the disk is full or the record is too large.
    pub fn write(&mut self, record: &Record) -> Result<()> {
        self.writer.write(record)
    }

    /// The disk space that the spool takes so far.
    pub fn disk_bytes(&self) -> u64 {
        disk_bytes(self.written_bytes.load(Ordering::Relaxed))
    }

    /// Returns the records, and the disk space that they take until they are dropped.
    pub fn finish(self) -> Result<(impl RecordSource + Send + use<>, u64)> {
        let mut file = self.writer.finish()?.file;
        file.rewind()?;
        let mut reader = Reader::open(file)?;
        reader.decrypt_with(&[self.key])?;
        Ok((reader, disk_bytes(self.written_bytes.load(Ordering::Relaxed))))
    }
}

fn disk_bytes(written_bytes: u64) -> u64 {
    if written_bytes > MAX_MEMORY_BYTES { written_bytes } else { 0 }
}

struct Output {
    disk: Disk,
    file: SpooledTempFile,
    written_bytes: Arc<AtomicU64>,
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.written_bytes.load(Ordering::Relaxed) + bytes.len() as u64 > MAX_MEMORY_BYTES {
            self.disk.reserve(bytes.len())?;
        }
        let count = self.file.write(bytes)?;
        self.written_bytes.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Error;

    /// Spools one object of random bytes, checks that it can be read back, and returns its disk space.
    fn round_trip(disk: &Disk, length: usize) -> Result<u64> {
        let mut json = vec![0; length];
        SystemRandom::new().fill(&mut json).map_err(|_| random_failed())?;
        let mut spool = Spool::new(disk)?;
        spool.write(&Record::Object { path: "a".to_owned(), json: json.clone().into() })?;
        let (mut records, disk_bytes) = spool.finish()?;
        assert!(matches!(records.next_record()?, Some(Record::Object { json: read, .. }) if read == json));
        assert!(records.next_record()?.is_none());
        Ok(disk_bytes)
    }

    #[test]
    fn only_a_large_spool_needs_free_space() -> Result<()> {
        let state = tempfile::tempdir()?;
        let disk = Disk { state_dir: state.path().to_owned(), min_free_bytes: 0, shutdown: runtime::Shutdown::new() };
        assert!(round_trip(&disk, 1 << 20)? > 1 << 20);
        let full = Disk { min_free_bytes: u64::MAX, ..disk };
        assert_eq!(round_trip(&full, 1000)?, 0);
        assert!(
            matches!(round_trip(&full, 1 << 20), Err(Error::Io(error)) if error.kind() == io::ErrorKind::StorageFull)
        );
        Ok(())
    }
}
