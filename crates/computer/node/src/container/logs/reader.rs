//! Reads a log, following appends and rotations.

use std::io::{self, SeekFrom};
use std::os::unix::fs::MetadataExt;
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
pub async fn read(
    path: &Path,
    options: LogOptions,
    log_complete: watch::Receiver<bool>,
    follow_interval: Duration,
) -> io::Result<LogStream> {
    let (first_file, offset) = {
        let (path, tail_lines) = (path.to_owned(), options.tail_lines);
        run_blocking(move || find_start(&path, tail_lines)).await?
    };
    let mut file = File::open(&first_file).await?;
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
            if self.formatter.is_limit_reached() {
                return Ok(false);
            }
            let count = self.file.read(&mut chunk).await?;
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

/// Returns the file and offset at which the last `tail_lines` lines start.
fn find_start(path: &Path, tail_lines: Option<u64>) -> io::Result<(PathBuf, u64)> {
    let files = list_files(path)?;
    let not_found = || io::Error::from(io::ErrorKind::NotFound);
    let Some(mut remaining_lines) = tail_lines else {
        return Ok((files.into_iter().next().ok_or_else(not_found)?, 0));
    };
    for file in files.iter().rev() {
        match find_tail_offset(file, &mut remaining_lines)? {
            Some(offset) => return Ok((file.clone(), offset)),
            None => continue,
        }
    }
    Ok((files.into_iter().next().ok_or_else(not_found)?, 0))
}

/// Returns the offset of the last `remaining_lines` lines. If the file has fewer, subtracts them and returns `None`.
fn find_tail_offset(file: &Path, remaining_lines: &mut u64) -> io::Result<Option<u64>> {
    use std::io::{Read, Seek};
    let mut file = std::fs::File::open(file)?;
    let mut end = file.metadata()?.len();
    if *remaining_lines == 0 {
        return Ok(Some(end));
    }
    let file_size = end;
    let mut chunk = vec![0; CHUNK_BYTES];
    while end > 0 {
        let begin = end.saturating_sub(CHUNK_BYTES as u64);
        let count = usize::try_from(end - begin).unwrap_or(CHUNK_BYTES);
        file.seek(SeekFrom::Start(begin))?;
        file.read_exact(&mut chunk[..count])?;
        for (index, _) in chunk[..count].iter().enumerate().rev().filter(|(_, byte)| **byte == b'\n') {
            let line_start = begin + index as u64 + 1;
            if line_start == file_size {
                continue; // The final newline does not start another line.
            }
            *remaining_lines -= 1;
            if *remaining_lines == 0 {
                return Ok(Some(line_start));
            }
        }
        end = begin;
    }
    if file_size > 0 {
        *remaining_lines -= 1; // Count the first line, which follows no newline.
        if *remaining_lines == 0 {
            return Ok(Some(0));
        }
    }
    Ok(None)
}
