//! A TCP stream that another task can close, even after a protocol upgrade has moved the stream out of the HTTP server.

use parking_lot::Mutex;
use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use transport::tcp::{ResetSwitch, ResettingSocket};

pub(crate) struct ClosableStream(Arc<Mutex<State>>);

/// Closes a [`ClosableStream`]. It does not keep the stream open.
#[derive(Clone, Debug)]
pub(crate) struct CloseHandle(Weak<Mutex<State>>);

struct State {
    stream: ResettingSocket,
    reset_switch: ResetSwitch,
    closed: bool,
}

impl ClosableStream {
    pub(crate) fn new(stream: TcpStream) -> (Self, CloseHandle) {
        let (stream, reset_switch) = ResettingSocket::with_switch(stream);
        let state = Arc::new(Mutex::new(State { stream, reset_switch, closed: false }));
        let handle = CloseHandle(Arc::downgrade(&state));
        (Self(state), handle)
    }

    pub(crate) fn reset_switch(&self) -> ResetSwitch {
        self.0.lock().reset_switch.clone()
    }

    fn poll<T>(&self, poll: impl FnOnce(Pin<&mut ResettingSocket>) -> Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        let mut state = self.0.lock();
        if state.closed {
            Poll::Ready(Err(ErrorKind::ConnectionAborted.into()))
        } else {
            poll(Pin::new(&mut state.stream))
        }
    }
}

impl CloseHandle {
    /// Whether the stream still exists.
    pub(crate) fn is_alive(&self) -> bool {
        self.0.strong_count() > 0
    }

    /// Fails all pending and future reads and writes.
    pub(crate) fn close(&self) {
        let Some(state) = self.0.upgrade() else { return };
        let mut state = state.lock();
        state.closed = true;
        // This notifies the peer and wakes the waiting tasks. It fails only if the connection has already ended.
        let _ = rustix::net::shutdown(state.stream.get_ref(), rustix::net::Shutdown::Both);
    }
}

impl AsyncRead for ClosableStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.poll(|stream| stream.poll_read(cx, buf))
    }
}

impl AsyncWrite for ClosableStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll(|stream| stream.poll_write(cx, buf))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll(|stream| stream.poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(|stream| stream.poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(|stream| stream.poll_shutdown(cx))
    }
}
