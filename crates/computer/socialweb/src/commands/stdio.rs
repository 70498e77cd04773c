//! Standard input and output for a remote session.
//!
//! Reads and writes run on their own threads. A blocked call cannot be cancelled, and on tokio's blocking pool it would
//! keep the process from exiting.

#[cfg_attr(unix, path = "stdio/unix.rs")]
#[cfg_attr(windows, path = "stdio/windows.rs")]
mod system;
#[cfg(any(windows, test))]
mod utf8;

pub(crate) use system::RawMode;

use bytes::Bytes;
use std::io;
use system::Writer;
use tokio::sync::{mpsc, oneshot};

pub(crate) const CHUNK_BYTES: usize = 32 << 10;
const QUEUED_CHUNKS: usize = 8;
const DEFAULT_WINDOW_SIZE: (u32, u32) = (80, 24);

/// Writes a line to standard error. Unlike `eprintln!`, it does not panic after the terminal has been closed.
pub fn note(line: &str) {
    let _ = Writer::stderr().write_all(format!("{line}\n").as_bytes());
}

/// Starts reading standard input. The channel closes at its end or at an error.
pub(crate) fn read_input() -> mpsc::Receiver<Bytes> {
    let (sender, receiver) = mpsc::channel(QUEUED_CHUNKS);
    std::thread::spawn(move || {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(count @ 1..) = system::read(&mut buffer)
            && sender.blocking_send(Bytes::copy_from_slice(&buffer[..count])).is_ok()
        {}
    });
    receiver
}

/// Data for standard output or standard error.
pub enum Chunk {
    Stdout(Bytes),
    Stderr(Bytes),
}

/// Writes chunks in the order in which they are queued.
pub struct Output {
    chunks: mpsc::Sender<Chunk>,
    result: oneshot::Receiver<io::Result<()>>,
}

impl Output {
    pub(crate) fn new() -> Self {
        let (chunks, mut queue) = mpsc::channel(QUEUED_CHUNKS);
        let (report, result) = oneshot::channel();
        std::thread::spawn(move || {
            let mut stdout = Writer::stdout();
            let mut stderr = Writer::stderr();
            let written = std::iter::from_fn(|| queue.blocking_recv()).try_for_each(|chunk| match chunk {
                Chunk::Stdout(data) => stdout.write_all(&data),
                // As in OpenSSH, a closed standard error does not end the session.
                Chunk::Stderr(data) => stderr.write_all(&data).or(Ok(())),
            });
            let _ = report.send(written);
        });
        Self { chunks, result }
    }

    /// Queues a chunk. Returns false after a write has failed; [`Self::finish`] then returns the error.
    pub async fn write(&self, chunk: Chunk) -> bool {
        self.chunks.send(chunk).await.is_ok()
    }

    /// Waits until all chunks are written.
    pub async fn finish(self) -> io::Result<()> {
        drop(self.chunks);
        self.result.await.map_err(io::Error::other)?
    }
}

/// Returns the terminal's columns and rows.
pub(crate) fn window_size() -> (u32, u32) {
    system::window_size().unwrap_or(DEFAULT_WINDOW_SIZE)
}
