//! A byte stream that continues on a replacement. [`super::migration`] describes the protocol.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Fuse};
use runtime::Shutdown;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::Stream;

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
            released: Shutdown::new(),
        }
    }

    /// Returns a signal that is triggered once the original stream is no longer in use.
    pub(super) fn released(&self) -> Shutdown {
        self.released.clone()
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
