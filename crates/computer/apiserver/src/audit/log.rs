//! The file that audit events go to: written by a thread of its own, renamed when it is full, old ones removed.

use super::Options;
use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// Lines written before the file is synchronised with its buffer.
const GROUP: usize = 256;

/// Takes lines for the file. Dropped, it lets the thread write what is left and end.
#[derive(Debug)]
pub(crate) struct Log {
    lines: mpsc::UnboundedSender<Line>,
    /// Bytes that may wait to be written; this is what bounds the channel.
    room: Arc<Semaphore>,
    capacity: u32,
    patience: Duration,
    lost: Arc<AtomicU64>,
}

#[derive(Debug)]
struct Line {
    text: Vec<u8>,
    _room: OwnedSemaphorePermit,
}

impl Log {
    /// Opens the file, to append to it.
    pub(crate) fn open(options: &Options) -> io::Result<Self> {
        let mut file = Rotating::open(options)?;
        let (lines, mut waiting) = mpsc::unbounded_channel::<Line>();
        let capacity = u32::try_from(options.queue_bytes).unwrap_or(u32::MAX >> 3).max(1);
        let lost = Arc::new(AtomicU64::new(0));
        let missed = Arc::clone(&lost);
        std::thread::Builder::new().name("audit log".into()).spawn(move || {
            let mut group = Vec::with_capacity(GROUP);
            while waiting.blocking_recv_many(&mut group, GROUP) > 0 {
                let failed = file.write(&group).err();
                let unwritten = if failed.is_some() { group.len() as u64 } else { 0 };
                let lost = missed.swap(0, Ordering::Relaxed) + unwritten;
                if lost > 0 {
                    let error = failed.map(|error| error.to_string()).unwrap_or_default();
                    tracing::error!(lost, error, "audit events could not be written");
                }
                group.clear();
            }
        })?;
        let room = Arc::new(Semaphore::new(capacity as usize));
        Ok(Self { lines, room, capacity, patience: options.patience, lost })
    }

    /// Hands a line over, and waits for room if there is none. One that waits too long is lost, and counted.
    pub(crate) async fn write(&self, text: Vec<u8>) {
        let room = Arc::clone(&self.room).acquire_many_owned(self.size(&text));
        let room = tokio::time::timeout(self.patience, room).await.ok().and_then(Result::ok);
        self.send(text, room);
    }

    /// Hands a line over where nothing can wait; without room it is lost, and counted.
    pub(crate) fn offer(&self, text: Vec<u8>) {
        let room = Arc::clone(&self.room).try_acquire_many_owned(self.size(&text)).ok();
        self.send(text, room);
    }

    /// Waits until everything is written, but not for ever.
    pub(crate) async fn flush(&self) {
        let _ = tokio::time::timeout(self.patience, self.room.acquire_many(self.capacity)).await;
    }

    fn size(&self, text: &[u8]) -> u32 {
        u32::try_from(text.len()).unwrap_or(u32::MAX).min(self.capacity)
    }

    fn send(&self, text: Vec<u8>, room: Option<OwnedSemaphorePermit>) {
        let sent = room.is_some_and(|room| self.lines.send(Line { text, _room: room }).is_ok());
        if !sent {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// A file that is renamed when it is full.
#[derive(Debug)]
struct Rotating {
    path: PathBuf,
    file: File,
    size: u64,
    max_bytes: u64,
    max_backups: usize,
}

impl Rotating {
    fn open(options: &Options) -> io::Result<Self> {
        let file = open(&options.log)?;
        let size = file.metadata()?.len();
        let (max_bytes, max_backups) = (options.max_bytes.max(1), options.max_backups);
        Ok(Self { path: options.log.clone(), file, size, max_bytes, max_backups })
    }

    fn write(&mut self, lines: &[Line]) -> io::Result<()> {
        let mut buffer = Vec::new();
        for line in lines {
            let size = (buffer.len() + line.text.len()) as u64;
            if self.size + size > self.max_bytes && self.size + buffer.len() as u64 > 0 {
                self.append(&buffer)?;
                buffer.clear();
                self.rotate()?;
            }
            buffer.extend_from_slice(&line.text);
        }
        self.append(&buffer)
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;
        self.size += bytes.len() as u64;
        Ok(())
    }

    /// Renames the file after the time and begins a new one: `audit.log` becomes `audit-<time>.log`.
    fn rotate(&mut self) -> io::Result<()> {
        let time = jiff::Timestamp::now().strftime("%Y-%m-%dT%H-%M-%S%.6f").to_string();
        let (stem, extension) = self.name();
        std::fs::rename(&self.path, self.path.with_file_name(format!("{stem}-{time}{extension}")))?;
        self.file = open(&self.path)?;
        self.size = 0;
        let mut backups = self.backups()?;
        backups.sort();
        let surplus = backups.len().saturating_sub(self.max_backups);
        backups.into_iter().take(surplus).try_for_each(std::fs::remove_file)
    }

    /// The parts of the file's name around the time of a backup.
    fn name(&self) -> (String, String) {
        let text = |part: Option<&std::ffi::OsStr>| part.unwrap_or_default().to_string_lossy().into_owned();
        let extension = text(self.path.extension());
        let extension = if extension.is_empty() { extension } else { format!(".{extension}") };
        (text(self.path.file_stem()), extension)
    }

    fn backups(&self) -> io::Result<Vec<PathBuf>> {
        let directory = self.path.parent().filter(|path| !path.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let (stem, extension) = self.name();
        let is_backup = |name: &str| {
            let time = name.strip_prefix(&stem).and_then(|rest| rest.strip_prefix('-')?.strip_suffix(&extension));
            time.is_some_and(|time| time.len() == 26 && time.bytes().all(|byte| !byte.is_ascii_lowercase()))
        };
        let entries = std::fs::read_dir(directory)?.collect::<io::Result<Vec<_>>>()?;
        Ok(entries.into_iter().filter(|e| is_backup(&e.file_name().to_string_lossy())).map(|e| e.path()).collect())
    }
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).mode(0o600).open(path)
}

#[cfg(test)]
mod tests;
