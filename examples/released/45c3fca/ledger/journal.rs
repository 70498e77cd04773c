//! The journal: a file of lines that only grows. What was acknowledged is on the disk.

use idunn_runtime::{Digest, WriteGuard};
use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// How much is read at once.
const PIECE: usize = 64 << 10;

pub(crate) struct Journal {
    path: PathBuf,
    known: Mutex<Known>,
}

/// What this process has seen of the file so far.
#[derive(Default)]
struct Known {
    file: Option<File>,
    /// Where each line ends.
    ends: Vec<u64>,
    /// The lease under which this process wrote last. Under another one, somebody else may have written between.
    lease: Option<Digest>,
}

impl Journal {
    /// The journal at `path`, which the first write makes.
    pub(crate) fn new(path: PathBuf) -> Self {
        Self { path, known: Mutex::default() }
    }

    /// How many entries there are.
    pub(crate) fn count(&self) -> io::Result<usize> {
        self.caught_up().map(|known| known.ends.len())
    }

    /// Entry number `number`, counted from 1, with its newline.
    pub(crate) fn read(&self, number: usize) -> io::Result<Option<String>> {
        let known = self.caught_up()?;
        let Some(end) = number.checked_sub(1).and_then(|at| known.ends.get(at)) else { return Ok(None) };
        let start = number.checked_sub(2).map_or(0, |at| known.ends[at]);
        let mut line = vec![0; usize::try_from(end - start).map_err(io::Error::other)?];
        known.file()?.read_exact_at(&mut line, start)?;
        String::from_utf8(line).map(Some).map_err(io::Error::other)
    }

    /// Appends an entry and returns its number when it is on the disk. The guard is held until then.
    pub(crate) fn append(&self, guard: &WriteGuard, line: &str) -> io::Result<usize> {
        let mut known = self.known();
        if known.file.is_none() {
            let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&self.path)?;
            // The file's name must be as durable as what it holds.
            File::open(self.path.parent().ok_or(ErrorKind::NotFound)?)?.sync_all()?;
            known.file = Some(file);
        }
        // Forgotten until this write has succeeded, so that the next one looks at what it left.
        if known.lease.take() != Some(guard.lease()) {
            known.ends.clear();
            known.catch_up()?;
            // Half a line is an entry that nobody was told of.
            known.file()?.set_len(known.end())?;
        }
        let (line, end) = (format!("{line}\n"), known.end());
        let written = known.file()?.write_all_at(line.as_bytes(), end).and_then(|()| known.file()?.sync_data());
        if let Err(error) = written {
            // If this fails too, the entry may be there although its client was told otherwise.
            let _ = known.file()?.set_len(end);
            return Err(error);
        }
        known.ends.push(end + line.len() as u64);
        known.lease = Some(guard.lease());
        Ok(known.ends.len())
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What the file holds now, whoever wrote it.
    fn caught_up(&self) -> io::Result<MutexGuard<'_, Known>> {
        let mut known = self.known();
        if known.file.is_none() {
            match OpenOptions::new().read(true).write(true).open(&self.path) {
                Ok(file) => known.file = Some(file),
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(known),
                Err(error) => return Err(error),
            }
        }
        known.catch_up()?;
        Ok(known)
    }
}

impl Known {
    fn file(&self) -> io::Result<&File> {
        self.file.as_ref().ok_or_else(|| ErrorKind::NotFound.into())
    }

    fn catch_up(&mut self) -> io::Result<()> {
        let mut at = self.end();
        let mut piece = vec![0; PIECE];
        loop {
            let count = self.file()?.read_at(&mut piece, at)?;
            if count == 0 {
                return Ok(());
            }
            let lines = piece[..count].iter().enumerate().filter(|(_, byte)| **byte == b'\n');
            self.ends.extend(lines.map(|(offset, _)| at + offset as u64 + 1));
            at += count as u64;
        }
    }

    fn end(&self) -> u64 {
        self.ends.last().copied().unwrap_or(0)
    }
}
