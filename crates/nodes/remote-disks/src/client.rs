//! Forwards the requests of the kernel's NBD driver to the server, and hides connection failures from the kernel.

mod block_cache;
mod image;
mod placement;
mod profile;
mod queue;

pub use block_cache::BlockCache;

use crate::protocol::{ALPN, Command, ExportInfo, Request, STATUS_READ_ONLY, STATUS_READ_WRITE, STATUS_UNKNOWN_EXPORT};
use bytes::{Buf, Bytes, BytesMut};
use image::ImageReader;
use placement::Placement;
use queue::{CacheMode, Queue};
use runtime::{Backoff, BackoffOptions};
use std::collections::VecDeque;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::Instant;

/// The pause after a stream has failed. A new one costs no dial while the link works, and the link has its own backoff.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(500);
/// Applies while the server accepts streams but does not serve the disk. Each of them costs it a read of the store. With
/// this factor, the average delay is a tenth of the time that has passed, so an ordinary failover stays short.
const UNAVAILABLE_BACKOFF: BackoffOptions =
    BackoffOptions { initial: RECONNECT_INTERVAL, max: Duration::from_secs(60), factor: 1.1, jitter: 1.0 };
/// The backoff starts over after a session of this length.
const HEALTHY_PERIOD: Duration = Duration::from_secs(60);
/// The longest time for which a cached write or a change to a start profile waits for a flush.
const FLUSH_INTERVAL: Duration = Duration::from_secs(5);
const READ_BUFFER_BYTES: usize = 64 << 10;

/// Selects an export on a new stream, and closes the export's previous stream. Returns `None` if the server does not
/// know the token, which means that it has detached the disk.
pub async fn handshake(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    token: &str,
) -> io::Result<Option<ExportInfo>> {
    stream.write_all(token.as_bytes()).await?;
    let read_only = match stream.read_u8().await? {
        STATUS_UNKNOWN_EXPORT => return Ok(None),
        STATUS_READ_ONLY => true,
        STATUS_READ_WRITE => false,
        status => return Err(io::Error::other(format!("the disk server sent the unknown status {status}"))),
    };
    Ok(Some(ExportInfo { size_bytes: stream.read_u64().await?, read_only }))
}

/// How a disk is forwarded.
pub enum Mode {
    /// Every write is durable when it completes.
    WriteThrough,
    /// A write completes without a round trip, and is durable after the next flush. The kernel must send flushes,
    /// including one before it disconnects.
    WriteBack,
    /// The content never changes. The blocks that the cluster's last node read after it mounted the image are read ahead.
    Image {
        /// The size of the image.
        size_bytes: u64,
        /// Keeps its blocks.
        cache: BlockCache,
    },
}

/// Forwards requests from `kernel` to the export `token` until the kernel disconnects. `connect` opens a stream to the
/// server, and is called again after each failure. The kernel's queue depth limits the number of buffered requests.
///
/// # Errors
/// Also when the server cannot store a cached write, or the kernel disconnects while the cache has writes. The kernel's
/// socket is closed then, so that all further I/O fails.
pub async fn forward<S, F>(
    kernel: impl AsyncRead + AsyncWrite + Unpin,
    token: &str,
    mode: Mode,
    connect: impl FnMut() -> F,
) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin,
    F: Future<Output = io::Result<S>>,
{
    run_forwarder(kernel, token, mode, Placement::new(None), connect).await
}

/// Like [`forward`], to a `server` that also serves pipes. While the disk is quiet, it uses the connection of the pipes.
pub async fn forward_over_link(
    kernel: impl AsyncRead + AsyncWrite + Unpin,
    token: &str,
    mode: Mode,
    server: &links::Client,
) -> io::Result<()> {
    let mut placement = Placement::new(Some(server.clone()));
    if matches!(mode, Mode::Image { .. }) {
        // A move would delay the read-ahead.
        placement.start_busy();
    }
    run_forwarder(kernel, token, mode, placement, || open_stream(server.clone())).await
}

async fn run_forwarder<S, F>(
    kernel: impl AsyncRead + AsyncWrite + Unpin,
    token: &str,
    mode: Mode,
    placement: Placement,
    connect: impl FnMut() -> F,
) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin,
    F: Future<Output = io::Result<S>>,
{
    let cache_mode = match mode {
        Mode::WriteThrough => CacheMode::WriteThrough,
        Mode::WriteBack => CacheMode::WriteBack,
        Mode::Image { size_bytes, cache } => {
            return Forwarder::new(kernel, ImageReader::new(size_bytes, cache), placement).run(token, connect).await;
        }
    };
    Forwarder::new(kernel, Queue::new(cache_mode), placement).run(token, connect).await
}

async fn open_stream(server: links::Client) -> io::Result<links::Stream> {
    Ok(server.open(ALPN).await?)
}

/// Turns the kernel's requests and the server's replies into [`Output`].
trait Pipeline {
    fn output(&mut self) -> &mut Output;
    /// Adds a request of the kernel. Its queue depth limits the requests that have not completed.
    fn push(&mut self, request: Request);
    /// Removes the server's complete replies from `buffer`. An error closes the disk.
    fn take_replies(&mut self, buffer: &mut BytesMut) -> io::Result<()>;
    /// Replaces the data for the server with the requests that a new stream must start with.
    fn resend_all(&mut self);
    /// The requests without a reply from the server, including those that have not been sent. They are in the order of
    /// [`Output::to_server`], which has one entry for each of the latter.
    fn in_flight(&self) -> impl Iterator<Item = &Request>;
    /// Whether a completed write is not known to be durable.
    fn has_cached_writes(&self) -> bool;
    /// Whether [`Self::flush`] must be called within [`FLUSH_INTERVAL`].
    fn needs_flush(&self) -> bool;
    /// Makes the server store the data that only this node is known to have.
    fn flush(&mut self);
}

#[derive(Default)]
struct Output {
    /// The data for the current stream.
    to_server: VecDeque<Bytes>,
    /// Complete replies. The kernel must never receive part of one, because the stream may fail before the rest arrives.
    to_kernel: BytesMut,
}

enum Failure {
    Retryable(io::Error),
    /// The server has not begun a session.
    Unavailable(io::Error),
    Fatal(io::Error),
    /// The next session uses the other connection.
    Moved,
}

/// The state that survives a reconnect.
struct Forwarder<K, P> {
    kernel: K,
    /// An incomplete request.
    from_kernel: BytesMut,
    pipeline: P,
    placement: Placement,
}

impl<K: AsyncRead + AsyncWrite + Unpin, P: Pipeline> Forwarder<K, P> {
    fn new(kernel: K, pipeline: P, placement: Placement) -> Self {
        Self { kernel, from_kernel: BytesMut::new(), pipeline, placement }
    }

    async fn run<S, F>(mut self, token: &str, mut connect: impl FnMut() -> F) -> io::Result<()>
    where
        S: AsyncRead + AsyncWrite + Unpin,
        F: Future<Output = io::Result<S>>,
    {
        let mut backoff = Backoff::new(UNAVAILABLE_BACKOFF);
        loop {
            let result = match self.placement.open_on_pipe().await {
                Ok(Some(stream)) => self.use_stream(stream, token, &mut backoff).await,
                Ok(None) => match connect().await {
                    Ok(stream) => self.use_stream(stream, token, &mut backoff).await,
                    Err(error) => Err(Failure::Retryable(error)),
                },
                Err(error) => Err(Failure::Retryable(error)),
            };
            self.placement.end_session();
            let (error, delay) = match result {
                Ok(()) if self.pipeline.has_cached_writes() => {
                    return Err(io::Error::other("the disk was disconnected with unflushed writes"));
                }
                Ok(()) => return Ok(()),
                Err(Failure::Fatal(error)) => return Err(error),
                Err(Failure::Moved) => continue,
                Err(Failure::Retryable(error)) => (error, RECONNECT_INTERVAL),
                Err(Failure::Unavailable(error)) => (error, backoff.next_delay()),
            };
            tracing::debug!(%error, "reconnecting to the disk server");
            tokio::time::sleep(delay).await;
        }
    }

    async fn use_stream(
        &mut self,
        mut stream: impl AsyncRead + AsyncWrite + Unpin,
        token: &str,
        backoff: &mut Backoff,
    ) -> Result<(), Failure> {
        if handshake(&mut stream, token).await.map_err(Failure::Unavailable)?.is_none() {
            return Err(Failure::Fatal(io::Error::other("the control plane has detached the disk")));
        }
        let started_at = Instant::now();
        let result = self.run_session(stream).await;
        if started_at.elapsed() >= HEALTHY_PERIOD {
            backoff.reset();
        }
        result
    }

    /// Resends the queued requests, and then forwards in both directions until the kernel disconnects.
    async fn run_session(&mut self, stream: impl AsyncRead + AsyncWrite) -> Result<(), Failure> {
        let (mut server_reader, mut server_writer) = tokio::io::split(stream);
        let mut from_server = BytesMut::new();
        let pipeline = &mut self.pipeline;
        let mut flush_timer = std::pin::pin!(tokio::time::sleep(FLUSH_INTERVAL));
        pipeline.resend_all();
        loop {
            let may_send = self.placement.admit(&mut *pipeline);
            self.from_kernel.reserve(READ_BUFFER_BYTES);
            from_server.reserve(READ_BUFFER_BYTES);
            let next_unsent = pipeline.output().to_server.front().cloned().unwrap_or_default();
            let needed_flush = pipeline.needs_flush();
            tokio::select! {
                read = self.kernel.read_buf(&mut self.from_kernel) => {
                    if read.map_err(Failure::Fatal)? == 0 {
                        return Ok(());
                    }
                    while let Some(request) = Request::decode(&mut self.from_kernel).map_err(Failure::Fatal)? {
                        if request.command == Command::Disconnect {
                            return Ok(());
                        }
                        pipeline.push(request);
                    }
                }
                written = server_writer.write(&next_unsent), if may_send && !next_unsent.is_empty() => {
                    match written.map_err(Failure::Retryable)? {
                        count if count == next_unsent.len() => {
                            pipeline.output().to_server.pop_front();
                            self.placement.record_request();
                        }
                        count => pipeline.output().to_server[0].advance(count),
                    }
                }
                read = server_reader.read_buf(&mut from_server) => {
                    if read.map_err(Failure::Retryable)? == 0 {
                        return Err(Failure::Retryable(io::ErrorKind::UnexpectedEof.into()));
                    }
                    self.placement.record_reply();
                    pipeline.take_replies(&mut from_server).map_err(Failure::Fatal)?;
                }
                () = &mut flush_timer, if needed_flush => pipeline.flush(),
                must_move = self.placement.until_change() => {
                    if must_move {
                        return Err(Failure::Moved);
                    }
                }
            }
            if pipeline.needs_flush() && !needed_flush {
                flush_timer.as_mut().reset(Instant::now() + FLUSH_INTERVAL);
            }
            self.kernel.write_all(&pipeline.output().to_kernel.split()).await.map_err(Failure::Fatal)?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_server_that_does_not_serve_the_disk_is_asked_less_and_less_often() {
        let (_kernel, client_end) = tokio::io::duplex(1);
        let started_at = Instant::now();
        let mut attempts = Vec::new();
        let connect = || {
            attempts.push(started_at.elapsed().as_secs());
            std::future::ready(Ok(tokio::io::empty()))
        };
        let forwarder = forward(client_end, "token", Mode::WriteThrough, connect);
        tokio::time::timeout(Duration::from_secs(600), forwarder).await.unwrap_err();
        assert!(attempts.iter().filter(|seconds| **seconds < 5).count() >= 8, "{attempts:?}");
        assert!(attempts.len() < 120, "{attempts:?}");
    }
}
