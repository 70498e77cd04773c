//! Standard input and output for a remote session.
//!
//! Reads and writes run on their own threads. A blocked call cannot be cancelled, and on tokio's blocking pool it would
//! keep the process from exiting.

use bytes::Bytes;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::fd::BorrowedFd;
use rustix::io::Errno;
use rustix::stdio::{stderr, stdin, stdout};
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use std::io;
use tokio::sync::{mpsc, oneshot};

pub const CHUNK_BYTES: usize = 32 << 10;
const QUEUED_CHUNKS: usize = 8;
const DEFAULT_WINDOW_SIZE: (u32, u32) = (80, 24);

/// Writes a line to standard error. Unlike `eprintln!`, it does not panic after the terminal has been closed.
pub fn note(line: &str) {
    let _ = write_all(stderr(), format!("{line}\n").as_bytes());
}

/// Starts reading standard input. The channel closes at its end or at an error.
pub fn read_input() -> mpsc::Receiver<Bytes> {
    let (sender, receiver) = mpsc::channel(QUEUED_CHUNKS);
    std::thread::spawn(move || {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(count @ 1..) = blocking(stdin(), PollFlags::IN, || rustix::io::read(stdin(), &mut buffer[..]))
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
            let written = std::iter::from_fn(|| queue.blocking_recv()).try_for_each(|chunk| match chunk {
                Chunk::Stdout(data) => write_all(stdout(), &data),
                // As in OpenSSH, a closed standard error does not end the session.
                Chunk::Stderr(data) => write_all(stderr(), &data).or(Ok(())),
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

fn write_all(file: BorrowedFd<'_>, mut data: &[u8]) -> io::Result<()> {
    while !data.is_empty() {
        data = &data[blocking(file, PollFlags::OUT, || rustix::io::write(file, data))?..];
    }
    Ok(())
}

/// Repeats `call` until it completes. The parent process may have passed a file in non-blocking mode.
fn blocking(
    file: BorrowedFd<'_>,
    event: PollFlags,
    mut call: impl FnMut() -> rustix::io::Result<usize>,
) -> io::Result<usize> {
    loop {
        match call() {
            Err(Errno::INTR) => {}
            Err(Errno::AGAIN) => {
                let _ = poll(&mut [PollFd::new(&file, event)], None);
            }
            result => return Ok(result?),
        }
    }
}

/// Returns the terminal's columns and rows.
pub fn window_size() -> (u32, u32) {
    let size = [stdin(), stdout()].into_iter().filter_map(|file| tcgetwinsize(file).ok()).find(|size| size.ws_col > 0);
    size.map_or(DEFAULT_WINDOW_SIZE, |size| (size.ws_col.into(), size.ws_row.into()))
}

/// Passes every key, including Ctrl-C, to the process until it is dropped.
pub struct RawMode {
    original: Termios,
}

impl RawMode {
    /// Returns `None` if standard input is not a terminal.
    pub fn enter() -> Option<Self> {
        let original = tcgetattr(stdin()).ok()?;
        let mut raw = original.clone();
        raw.make_raw();
        tcsetattr(stdin(), OptionalActions::Now, &raw).ok()?;
        Some(Self { original })
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // This fails only if the terminal has been closed.
        let _ = tcsetattr(stdin(), OptionalActions::Now, &self.original);
    }
}
