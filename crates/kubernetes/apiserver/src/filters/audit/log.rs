//! The audit log file, with a dedicated writer thread and size-based rotation.

use super::Options;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// Maximum number of lines per write to the file.
const MAX_BATCH_LINES: usize = 256;

/// Queues lines for the writer thread. When this is dropped, the thread drains the queue and exits.
#[derive(Debug)]
pub(crate) struct Log {
    lines: mpsc::UnboundedSender<Line>,
    /// One permit per byte of free queue capacity. This bounds the channel.
    free_bytes: Arc<Semaphore>,
    capacity_bytes: u32,
    queue_timeout: Duration,
    lost: Arc<AtomicU64>,
}

#[derive(Debug)]
struct Line {
    text: Vec<u8>,
    _permit: OwnedSemaphorePermit,
}

impl Log {
    /// Opens the file for appending and starts the writer thread.
    pub(crate) fn open(options: &Options) -> io::Result<Self> {
        let mut file = RotatingFile::new(options);
        file.file = Some(file.open()?);
        Self::start(file, options)
    }

    /// Like [`Self::open`], but the writer thread opens the file.
    pub(crate) fn open_later(options: &Options) -> io::Result<Self> {
        Self::start(RotatingFile::new(options), options)
    }

    fn start(mut file: RotatingFile, options: &Options) -> io::Result<Self> {
        let (lines, mut receiver) = mpsc::unbounded_channel::<Line>();
        let capacity_bytes = u32::try_from(options.queue_bytes).unwrap_or(u32::MAX >> 3).max(1);
        let lost = Arc::new(AtomicU64::new(0));
        let lost_counter = Arc::clone(&lost);
        std::thread::Builder::new().name("audit log".into()).spawn(move || {
            let mut batch = Vec::with_capacity(MAX_BATCH_LINES);
            while receiver.blocking_recv_many(&mut batch, MAX_BATCH_LINES) > 0 {
                let write_error = file.write(&batch).err();
                let unwritten = if write_error.is_some() { batch.len() as u64 } else { 0 };
                let lost = lost_counter.swap(0, Ordering::Relaxed) + unwritten;
                if lost > 0 {
                    let error = write_error.map(|error| error.to_string()).unwrap_or_default();
                    tracing::error!(lost, error, "audit events could not be written");
                }
                batch.clear();
            }
        })?;
        let free_bytes = Arc::new(Semaphore::new(capacity_bytes as usize));
        let queue_timeout = options.patience;
        Ok(Self { lines, free_bytes, capacity_bytes, queue_timeout, lost })
    }

    /// Queues a line, waiting for capacity. On timeout, the line is dropped and counted as lost.
    pub(crate) async fn write(&self, text: Vec<u8>) {
        let permit = Arc::clone(&self.free_bytes).acquire_many_owned(self.permits_for(&text));
        let permit = tokio::time::timeout(self.queue_timeout, permit).await.ok().and_then(Result::ok);
        self.send(text, permit);
    }

    /// Queues a line without waiting. If the queue is full, the line is dropped and counted as lost.
    pub(crate) fn try_write(&self, text: Vec<u8>) {
        let permit = Arc::clone(&self.free_bytes).try_acquire_many_owned(self.permits_for(&text)).ok();
        self.send(text, permit);
    }

    /// Waits until the queue is empty or the timeout expires.
    pub(crate) async fn flush(&self) {
        let _ = tokio::time::timeout(self.queue_timeout, self.free_bytes.acquire_many(self.capacity_bytes)).await;
    }

    fn permits_for(&self, text: &[u8]) -> u32 {
        u32::try_from(text.len()).unwrap_or(u32::MAX).min(self.capacity_bytes)
    }

    fn send(&self, text: Vec<u8>, permit: Option<OwnedSemaphorePermit>) {
        let sent = permit.is_some_and(|permit| self.lines.send(Line { text, _permit: permit }).is_ok());
        if !sent {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// A file that is rotated when it reaches `max_bytes`.
#[derive(Debug)]
struct RotatingFile {
    path: PathBuf,
    /// `None` after an error, so that the next write opens the path again.
    file: Option<File>,
    size_bytes: u64,
    max_bytes: u64,
    max_backups: usize,
}

impl RotatingFile {
    fn new(options: &Options) -> Self {
        let (max_bytes, max_backups) = (options.max_bytes.max(1), options.max_backups);
        Self { path: options.log.clone(), file: None, size_bytes: 0, max_bytes, max_backups }
    }

    /// Opens the path for appending, and reads its size.
    fn open(&mut self) -> io::Result<File> {
        let file = OpenOptions::new().create(true).append(true).mode(0o600).open(&self.path)?;
        self.size_bytes = file.metadata()?.len();
        Ok(file)
    }

    fn write(&mut self, lines: &[Line]) -> io::Result<()> {
        let mut file = match self.file.take() {
            Some(file) => file,
            None => {
                DirBuilder::new().recursive(true).mode(0o700).create(self.directory())?;
                self.open()?
            }
        };
        let mut buffer = Vec::new();
        for line in lines {
            let size_bytes = (buffer.len() + line.text.len()) as u64;
            if self.size_bytes + size_bytes > self.max_bytes && self.size_bytes + buffer.len() as u64 > 0 {
                file.write_all(&buffer)?;
                buffer.clear();
                file = self.rotate()?;
            }
            buffer.extend_from_slice(&line.text);
        }
        file.write_all(&buffer)?;
        self.size_bytes += buffer.len() as u64;
        self.file = Some(file);
        Ok(())
    }

    fn directory(&self) -> &Path {
        self.path.parent().filter(|path| !path.as_os_str().is_empty()).unwrap_or(Path::new("."))
    }

    /// Renames `audit.log` to `audit-<time>.log`, opens a new file, and deletes the oldest backups.
    fn rotate(&mut self) -> io::Result<File> {
        let time = jiff::Timestamp::now().strftime("%Y-%m-%dT%H-%M-%S%.6f").to_string();
        let (stem, extension) = self.stem_and_extension();
        std::fs::rename(&self.path, self.path.with_file_name(format!("{stem}-{time}{extension}")))?;
        let file = self.open()?;
        let mut backups = self.backups()?;
        backups.sort();
        let surplus = backups.len().saturating_sub(self.max_backups);
        backups.into_iter().take(surplus).try_for_each(std::fs::remove_file)?;
        Ok(file)
    }

    /// The file's stem and extension. A backup has its timestamp between them.
    fn stem_and_extension(&self) -> (String, String) {
        let text = |part: Option<&std::ffi::OsStr>| part.unwrap_or_default().to_string_lossy().into_owned();
        let extension = text(self.path.extension());
        let extension = if extension.is_empty() { extension } else { format!(".{extension}") };
        (text(self.path.file_stem()), extension)
    }

    fn backups(&self) -> io::Result<Vec<PathBuf>> {
        let (stem, extension) = self.stem_and_extension();
        let is_backup = |name: &str| {
            let time = name.strip_prefix(&stem).and_then(|rest| rest.strip_prefix('-')?.strip_suffix(&extension));
            // The timestamp that `rotate` writes has 26 characters.
            time.is_some_and(|time| time.len() == 26 && time.bytes().all(|byte| !byte.is_ascii_lowercase()))
        };
        let entries = std::fs::read_dir(self.directory())?.collect::<io::Result<Vec<_>>>()?;
        Ok(entries.into_iter().filter(|e| is_backup(&e.file_name().to_string_lossy())).map(|e| e.path()).collect())
    }
}

#[cfg(test)]
mod tests;
