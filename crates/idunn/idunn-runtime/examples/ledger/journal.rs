//! An append-only file of lines. Each entry is fsynced before it is acknowledged.
//!
//! During a deployment, the old and the new process both read this file, but only the holder of the *write lease* may
//! append to it. A `WriteGuard` proves that this process holds the lease.

use idunn_runtime::{Digest, WriteGuard};
use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Size of the read buffer.
const BUFFER_BYTES: usize = 64 << 10;

pub(crate) struct Journal {
    path: PathBuf,
    index: Mutex<Index>,
}

/// An index of the lines that this process has read so far.
#[derive(Default)]
struct Index {
    file: Option<File>,
    /// The end offset of each line.
    line_ends: Vec<u64>,
    /// The lease of this process's last write. If the lease has changed, another process may have written since.
    lease: Option<Digest>,
}

impl Journal {
    /// Creates a handle. The first write creates the file.
    pub(crate) fn new(path: PathBuf) -> Self {
        Self { path, index: Mutex::default() }
    }

    /// Returns the number of entries.
    pub(crate) fn count(&self) -> io::Result<usize> {
        self.refreshed_index().map(|index| index.line_ends.len())
    }

    /// Reads the entry with this 1-based number, including its newline.
    pub(crate) fn read(&self, number: usize) -> io::Result<Option<String>> {
        let index = self.refreshed_index()?;
        let Some(end) = number.checked_sub(1).and_then(|line_index| index.line_ends.get(line_index)) else {
            return Ok(None);
        };
        let start = number.checked_sub(2).map_or(0, |line_index| index.line_ends[line_index]);
        let mut line = vec![0; usize::try_from(end - start).map_err(io::Error::other)?];
        index.file()?.read_exact_at(&mut line, start)?;
        String::from_utf8(line).map(Some).map_err(io::Error::other)
    }

    /// Appends and fsyncs an entry, and returns its number.
    pub(crate) fn append(&self, guard: &WriteGuard, line: &str) -> io::Result<usize> {
        let mut index = self.index();
        // Open for writing only under the guard: without the lease, the state may be mounted read-only.
        let file = OpenOptions::new().write(true).create(true).truncate(false).open(&self.path)?;
        if index.file.is_none() {
            // Fsync the directory, so that the new file survives a crash.
            File::open(self.path.parent().ok_or(ErrorKind::NotFound)?)?.sync_all()?;
            index.file = Some(File::open(&self.path)?);
        }
        // Clear the lease until this write succeeds, so that the next write rescans the file after a failure.
        if index.lease.take() != Some(guard.lease()) {
            index.line_ends.clear();
            index.scan_new_lines()?;
            // Discard any partial last line, which was never acknowledged.
            file.set_len(index.end_offset())?;
        }
        let (line, end) = (format!("{line}\n"), index.end_offset());
        let written = file.write_all_at(line.as_bytes(), end).and_then(|()| file.sync_data());
        if let Err(error) = written {
            // If the truncation also fails, the entry may persist although the client got an error.
            let _ = file.set_len(end);
            return Err(error);
        }
        index.line_ends.push(end + line.len() as u64);
        index.lease = Some(guard.lease());
        Ok(index.line_ends.len())
    }

    fn index(&self) -> MutexGuard<'_, Index> {
        self.index.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Updates the index with any new lines, including those written by other processes.
    fn refreshed_index(&self) -> io::Result<MutexGuard<'_, Index>> {
        let mut index = self.index();
        if index.file.is_none() {
            match File::open(&self.path) {
                Ok(file) => index.file = Some(file),
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(index),
                Err(error) => return Err(error),
            }
        }
        index.scan_new_lines()?;
        Ok(index)
    }
}

impl Index {
    fn file(&self) -> io::Result<&File> {
        self.file.as_ref().ok_or_else(|| ErrorKind::NotFound.into())
    }

    fn scan_new_lines(&mut self) -> io::Result<()> {
        let mut position = self.end_offset();
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            let bytes_read = self.file()?.read_at(&mut buffer, position)?;
            if bytes_read == 0 {
                return Ok(());
            }
            let lines = buffer[..bytes_read].iter().enumerate().filter(|(_, byte)| **byte == b'\n');
            self.line_ends.extend(lines.map(|(offset, _)| position + offset as u64 + 1));
            position += bytes_read as u64;
        }
    }

    fn end_offset(&self) -> u64 {
        self.line_ends.last().copied().unwrap_or(0)
    }
}
