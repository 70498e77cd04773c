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

use super::files;
use super::format::{Filter, Formatter, Stream};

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
const BACKLOG: usize = 4;
const CHUNK_BYTES: usize = 32 << 10;

/// Opens a log. `ended` must become true after the container has exited and its last line is written.
pub async fn read(
    path: &Path,
    options: LogOptions,
    ended: watch::Receiver<bool>,
    follow_interval: Duration,
) -> io::Result<LogStream> {
    let (start, offset) = {
        let (path, tail) = (path.to_owned(), options.tail_lines);
        blocking(move || start(&path, tail)).await?
    };
    let mut file = File::open(&start).await?;
    file.seek(SeekFrom::Start(offset)).await?;
    let (sender, receiver) = mpsc::channel(BACKLOG);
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
        ended,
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
    ended: watch::Receiver<bool>,
    sender: mpsc::Sender<io::Result<Bytes>>,
    follow_interval: Duration,
    follow: bool,
}

impl Reader {
    async fn run(mut self) {
        if let Err(error) = self.copy().await {
            let _ = self.sender.send(Err(error)).await;
        }
    }

    async fn copy(&mut self) -> io::Result<()> {
        loop {
            // Check for exit before draining, so that the last lines are not missed.
            let ended = *self.ended.borrow() || self.ended.has_changed().is_err();
            if !self.drain().await? {
                return Ok(());
            }
            if self.next_file().await? {
                continue;
            }
            if !self.follow || ended {
                return Ok(());
            }
            tokio::select! {
                () = tokio::time::sleep(self.follow_interval) => {}
                _ = self.ended.wait_for(|ended| *ended) => {}
                () = self.sender.closed() => return Ok(()),
            }
        }
    }

    /// Copies to EOF. Returns false if the client has disconnected or the byte limit is reached.
    async fn drain(&mut self) -> io::Result<bool> {
        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            if self.formatter.done() {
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
    async fn next_file(&mut self) -> io::Result<bool> {
        let current = inode(&self.file.metadata().await?);
        let path = self.path.clone();
        let next = blocking(move || next(&path, current)).await?;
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

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    runtime::spawn_blocking(work).await.map_err(io::Error::other)?
}

fn inode(metadata: &std::fs::Metadata) -> (u64, u64) {
    (metadata.dev(), metadata.ino())
}

/// Returns the file that follows the one with this inode, if any.
fn next(path: &Path, current: (u64, u64)) -> io::Result<Option<PathBuf>> {
    let files = match files(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        files => files?,
    };
    let is_current = |file: &PathBuf| std::fs::metadata(file).is_ok_and(|metadata| inode(&metadata) == current);
    Ok(match files.iter().position(is_current) {
        Some(index) => files.into_iter().nth(index + 1),
        // The current file was deleted, so continue with the oldest remaining one.
        None => files.into_iter().next(),
    })
}

/// Returns the file and offset at which the last `tail_lines` lines start.
fn start(path: &Path, tail_lines: Option<u64>) -> io::Result<(PathBuf, u64)> {
    let files = files(path)?;
    let not_found = || io::Error::from(io::ErrorKind::NotFound);
    let Some(mut remaining) = tail_lines else {
        return Ok((files.into_iter().next().ok_or_else(not_found)?, 0));
    };
    for file in files.iter().rev() {
        match tail(file, &mut remaining)? {
            Some(offset) => return Ok((file.clone(), offset)),
            None => continue,
        }
    }
    Ok((files.into_iter().next().ok_or_else(not_found)?, 0))
}

/// Returns the offset of the last `remaining` lines. If the file has fewer, subtracts them and returns `None`.
fn tail(file: &Path, remaining: &mut u64) -> io::Result<Option<u64>> {
    use std::io::{Read, Seek};
    let mut file = std::fs::File::open(file)?;
    let mut end = file.metadata()?.len();
    if *remaining == 0 {
        return Ok(Some(end));
    }
    let size = end;
    let mut chunk = vec![0; CHUNK_BYTES];
    while end > 0 {
        let begin = end.saturating_sub(CHUNK_BYTES as u64);
        let count = usize::try_from(end - begin).unwrap_or(CHUNK_BYTES);
        file.seek(SeekFrom::Start(begin))?;
        file.read_exact(&mut chunk[..count])?;
        for (index, _) in chunk[..count].iter().enumerate().rev().filter(|(_, byte)| **byte == b'\n') {
            let after = begin + index as u64 + 1;
            if after == size {
                continue; // ends the last line
            }
            *remaining -= 1;
            if *remaining == 0 {
                return Ok(Some(after));
            }
        }
        end = begin;
    }
    if size > 0 {
        *remaining -= 1; // the first line of the file
        if *remaining == 0 {
            return Ok(Some(0));
        }
    }
    Ok(None)
}
