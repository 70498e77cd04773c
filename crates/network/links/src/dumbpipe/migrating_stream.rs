//! A byte stream that continues on a replacement. [`super::migration`] describes the protocol.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Fuse};
use runtime::Shutdown;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

use crate::Stream;

/// The least time between a write and a reset, with which QUIC discards all that the peer has not read. A server that
/// responds without reading the whole request ends with a reset, and its client must still get that response.
const RESET_DELAY: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    /// Writes to the replacement as soon as it has one.
    Server,
    /// Writes to the replacement once the server does.
    Client,
}

/// Reading drives the migration. One task must poll both directions.
pub(super) struct MigratingStream {
    current: Stream,
    side: Side,
    future_replacement: Fuse<BoxFuture<'static, Option<Stream>>>,
    replacement: Option<Stream>,
    is_shut_down: bool,
    is_reset_enabled: bool,
    last_write: Option<Instant>,
    released: Shutdown,
}

impl MigratingStream {
    pub(super) fn new(current: Stream, side: Side, replacement: BoxFuture<'static, Option<Stream>>) -> Self {
        Self {
            current,
            side,
            future_replacement: replacement.fuse(),
            replacement: None,
            is_shut_down: false,
            is_reset_enabled: false,
            last_write: None,
            released: Shutdown::new(),
        }
    }

    /// Returns a signal that is triggered once the original stream is no longer in use.
    pub(super) fn released(&self) -> Shutdown {
        self.released.clone()
    }

    /// From now on, dropping the stream without a shutdown resets it.
    pub(super) fn enable_reset(&mut self) {
        self.is_reset_enabled = true;
    }

    /// Drops the stream. If that resets it, the peer first gets time to read the data.
    pub(super) async fn close(self) {
        if self.resets_on_drop()
            && let Some(last_write) = self.last_write
        {
            tokio::time::sleep_until(last_write + RESET_DELAY).await;
        }
    }

    fn resets_on_drop(&self) -> bool {
        self.is_reset_enabled && !self.is_shut_down
    }

    fn writer(&mut self) -> &mut Stream {
        match &mut self.replacement {
            Some(replacement) if self.side == Side::Server => replacement,
            _ => &mut self.current,
        }
    }

    /// Repeats a shutdown or a pending write on the new writer.
    fn resume_writing(&mut self, context: &Context<'_>) {
        if self.is_shut_down {
            self.writer().finish();
        }
        context.waker().wake_by_ref();
    }
}

impl Drop for MigratingStream {
    fn drop(&mut self) {
        if self.resets_on_drop() {
            self.writer().reset();
        }
        self.released.trigger();
    }
}

impl AsyncRead for MigratingStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let arrival = self.future_replacement.poll_unpin(context);
        if let Poll::Ready(Some(replacement)) = arrival {
            self.replacement = Some(replacement);
            if self.side == Side::Server {
                self.current.finish();
                self.resume_writing(context);
            }
        }
        let space = buffer.remaining();
        ready!(Pin::new(&mut self.current).poll_read(context, buffer))?;
        let is_at_end = space > 0 && buffer.remaining() == space;
        if !is_at_end {
            return Poll::Ready(Ok(()));
        }
        let Some(replacement) = self.replacement.take() else { return Poll::Ready(Ok(())) };
        // Dropping the original stream finishes it.
        self.current = replacement;
        self.released.trigger();
        self.resume_writing(context);
        Pin::new(&mut self.current).poll_read(context, buffer)
    }
}

impl AsyncWrite for MigratingStream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        self.last_write = Some(Instant::now());
        Pin::new(self.writer()).poll_write(context, data)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(self.writer()).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_shut_down = true;
        self.writer().finish();
        Poll::Ready(Ok(()))
    }
}
