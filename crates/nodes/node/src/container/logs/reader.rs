//! Reads a log, following appends and rotations.

use std::io::{self, SeekFrom};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use jiff::Timestamp;
use tokio::fs::File;
use tokio::io::{AsyncReadExt, AsyncSeekExt};
use tokio::sync::{mpsc, watch};

use super::format::{Filter, Formatter, Stream};
use super::list_files;

/// Options for reading a log, as in `PodLogOptions`.
#[derive(Debug, Clone, Default)]
pub struct LogOptions {
    /// Keep streaming until the container exits.
    pub follow: bool,
    /// Number of lines to return from the end of the log.
    pub tail_lines: Option<u64>,
    /// Skip lines written before this time.
    pub since: Option<Timestamp>,
    /// Prefix each line with its timestamp.
    pub timestamps: bool,
    /// Maximum number of bytes to return.
    pub limit_bytes: Option<u64>,
    /// Only this stream.
    pub stream: Option<Stream>,
}

/// A stream of log output. Dropping it stops the reader task.
pub struct LogStream(mpsc::Receiver<io::Result<Bytes>>);

impl futures_util::Stream for LogStream {
    type Item = io::Result<Bytes>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_recv(context)
    }
}

/// Number of chunks buffered for a slow client.
const MAX_BUFFERED_CHUNKS: usize = 4;
const CHUNK_BYTES: usize = 32 << 10;

/// Opens a log. `log_complete` must become true after the container has exited and its last line is written.
pub(crate) async fn read(
    path: &Path,
    options: LogOptions,
    log_complete: watch::Receiver<bool>,
    follow_interval: Duration,
) -> io::Result<LogStream> {
    let Start { file, offset, bytes_to_end } = {
        let (path, tail_lines) = (path.to_owned(), options.tail_lines);
        run_blocking(move || find_start(&path, tail_lines)).await?
    };
    let mut file = File::from_std(file);
    file.seek(SeekFrom::Start(offset)).await?;
    let (sender, receiver) = mpsc::channel(MAX_BUFFERED_CHUNKS);
    let filter = Filter {
        since: options.since,
        timestamps: options.timestamps,
        stream: options.stream,
        limit_bytes: options.limit_bytes,
    };
    let reader = Reader {
        path: path.to_owned(),
        file,
        formatter: Formatter::new(filter),
        log_complete,
        sender,
        follow_interval,
        follow: options.follow,
        remaining_bytes: if options.follow { u64::MAX } else { bytes_to_end },
    };
    runtime::spawn(reader.run());
    Ok(LogStream(receiver))
}

struct Reader {
    path: PathBuf,
    file: File,
    formatter: Formatter,
    log_complete: watch::Receiver<bool>,
    sender: mpsc::Sender<io::Result<Bytes>>,
    follow_interval: Duration,
    follow: bool,
    /// Ends the stream at the size that the log had when it was opened, unless it is followed.
    remaining_bytes: u64,
}

impl Reader {
    async fn run(mut self) {
        if let Err(error) = self.copy_to_client().await {
            let _ = self.sender.send(Err(error)).await;
        }
    }

    async fn copy_to_client(&mut self) -> io::Result<()> {
        loop {
            // Check for exit before draining, so that the last lines are not missed.
            let log_complete = *self.log_complete.borrow() || self.log_complete.has_changed().is_err();
            if !self.drain().await? {
                return Ok(());
            }
            if self.switch_to_next_file().await? {
                continue;
            }
            if !self.follow || log_complete {
                return Ok(());
            }
            tokio::select! {
                () = tokio::time::sleep(self.follow_interval) => {}
                _ = self.log_complete.wait_for(|log_complete| *log_complete) => {}
                () = self.sender.closed() => return Ok(()),
            }
        }
    }

    /// Copies to EOF. Returns false if the client has disconnected or the byte limit is reached.
    async fn drain(&mut self) -> io::Result<bool> {
        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            if self.formatter.is_limit_reached() || self.remaining_bytes == 0 {
                return Ok(false);
            }
            let count = (&mut self.file).take(self.remaining_bytes).read(&mut chunk).await?;
            self.remaining_bytes -= count as u64;
            if count == 0 {
                return Ok(true);
            }
            let mut out = Vec::new();
            self.formatter.feed(&chunk[..count], &mut out);
            if !out.is_empty() && self.sender.send(Ok(out.into())).await.is_err() {
                return Ok(false);
            }
        }
    }

    /// Switches to the next file if the current one has been rotated.
    async fn switch_to_next_file(&mut self) -> io::Result<bool> {
        let current_id = file_id(&self.file.metadata().await?);
        let path = self.path.clone();
        let next = run_blocking(move || find_next_file(&path, current_id)).await?;
        let Some(next) = next else { return Ok(false) };
        // Drain the lines written between the last read and the rotation.
        if !self.drain().await? {
            return Ok(true);
        }
        match File::open(next).await {
            Ok(file) => {
                self.file = file;
                Ok(true)
            }
            // The log was rotated again; retry.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
            Err(error) => Err(error),
        }
    }
}

async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    runtime::spawn_blocking(work).await.map_err(io::Error::other)?
}

fn file_id(metadata: &std::fs::Metadata) -> (u64, u64) {
    (metadata.dev(), metadata.ino())
}

/// Returns the file that follows the one with this inode, if any.
fn find_next_file(path: &Path, current_id: (u64, u64)) -> io::Result<Option<PathBuf>> {
    let files = match list_files(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        files => files?,
    };
    let is_current = |file: &PathBuf| std::fs::metadata(file).is_ok_and(|metadata| file_id(&metadata) == current_id);
    Ok(match files.iter().position(is_current) {
        Some(index) => files.into_iter().nth(index + 1),
        // The current file was deleted, so continue with the oldest remaining one.
        None => files.into_iter().next(),
    })
}

/// The position at which reading starts.
struct Start {
    file: std::fs::File,
    offset: u64,
    /// The distance to the current end of the log, across all files.
    bytes_to_end: u64,
}

/// Finds the start of the last `tail_lines` complete lines, or of the whole log.
fn find_start(path: &Path, tail_lines: Option<u64>) -> io::Result<Start> {
    let (mut start, mut bytes_to_end, mut remaining_lines) = (None, 0, tail_lines);
    for path in list_files(path)?.iter().rev() {
        let file = match std::fs::File::open(path) {
            // The log has been rotated since it was listed.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            file => file?,
        };
        let size = file.metadata()?.len();
        let tail_offset = remaining_lines.as_mut().map_or(Ok(None), |lines| find_tail_offset(&file, size, lines))?;
        let offset = tail_offset.unwrap_or(0);
        bytes_to_end += size - offset;
        start = Some(Start { file, offset, bytes_to_end });
        if tail_offset.is_some() {
            break;
        }
    }
    start.ok_or_else(|| io::ErrorKind::NotFound.into())
}

/// Returns the offset of the last `remaining_lines` complete lines before `end`. If the file has fewer, subtracts them
/// and returns `None`.
fn find_tail_offset(file: &std::fs::File, mut end: u64, remaining_lines: &mut u64) -> io::Result<Option<u64>> {
    let mut chunk = vec![0; CHUNK_BYTES];
    while end > 0 {
        let begin = end.saturating_sub(CHUNK_BYTES as u64);
        let count = usize::try_from(end - begin).unwrap_or(CHUNK_BYTES);
        file.read_exact_at(&mut chunk[..count], begin)?;
        for (index, _) in chunk[..count].iter().enumerate().rev().filter(|(_, byte)| **byte == b'\n') {
            if *remaining_lines == 0 {
                return Ok(Some(begin + index as u64 + 1));
            }
            *remaining_lines -= 1;
        }
        end = begin;
    }
    Ok((*remaining_lines == 0).then_some(0))
}
