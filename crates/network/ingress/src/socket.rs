//! Accepts the TCP connections of clients, and closes those that stay silent.

use crate::access::local_user::LocalClient;
use std::io::{self, IoSlice};
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};
use transport::tcp::{Acceptor, ResetSwitch, ResettingSocket};

/// The first byte of a TLS connection. No HTTP request starts with it.
const TLS_HANDSHAKE_RECORD: u8 = 0x16;

/// A client's connection. Reads and writes fail once no data has moved in either direction for the idle timeout.
pub(crate) struct ClientSocket {
    pub(crate) peer: IpAddr,
    pub(crate) reset_switch: ResetSwitch,
    stream: ResettingSocket,
    idle_timeout: Duration,
    idle_deadline: Pin<Box<Sleep>>,
}

impl ClientSocket {
    /// Waits for the next connection.
    pub(crate) async fn accept(acceptor: Acceptor<'_>, idle_timeout: Duration) -> Self {
        let (stream, peer) = acceptor.accept().await;
        let (stream, reset_switch) = ResettingSocket::with_switch(stream);
        let idle_deadline = Box::pin(tokio::time::sleep(idle_timeout));
        Self { peer: peer.ip().to_canonical(), reset_switch, stream, idle_timeout, idle_deadline }
    }

    /// Returns the client's end of the connection, if that is on loopback.
    pub(crate) fn local_client(&self) -> Option<LocalClient> {
        let stream = self.stream.get_ref();
        LocalClient::new(stream.peer_addr().ok()?, stream.local_addr().ok()?)
    }

    /// Waits for the first byte without consuming it, and returns whether it begins a TLS handshake.
    pub(crate) async fn starts_with_tls(&self) -> io::Result<bool> {
        let mut first_byte = [0];
        self.stream.get_ref().peek(&mut first_byte).await?;
        Ok(first_byte == [TLS_HANDSHAKE_RECORD])
    }

    fn apply_idle_timeout<T>(&mut self, cx: &mut Context<'_>, poll: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if poll.is_ready() {
            self.idle_deadline.as_mut().reset(Instant::now() + self.idle_timeout);
            return poll;
        }
        ready!(self.idle_deadline.as_mut().poll(cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl AsyncRead for ClientSocket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let poll = Pin::new(&mut self.stream).poll_read(cx, buffer);
        self.apply_idle_timeout(cx, poll)
    }
}

impl AsyncWrite for ClientSocket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(data)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        self.apply_idle_timeout(cx, poll)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
