//! Accepts and relays the TCP connections of clients, and closes those that stay silent.

use crate::Stream;
use std::io::{self, IoSlice};
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::time::{Instant, Sleep};

const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
const COPY_BUFFER_BYTES: usize = 16 << 10;
/// The first byte of a TLS connection. No HTTP request starts with it.
const TLS_HANDSHAKE_RECORD: u8 = 0x16;

/// A client's connection. Reads and writes fail once no data has moved in either direction for the idle timeout.
pub(crate) struct ClientSocket {
    pub(crate) peer: IpAddr,
    stream: TcpStream,
    idle_timeout: Duration,
    idle_deadline: Pin<Box<Sleep>>,
}

impl ClientSocket {
    /// Waits for the next connection. Errors such as a lack of file descriptors are logged and retried.
    pub(crate) async fn accept(listener: &TcpListener, idle_timeout: Duration) -> Self {
        loop {
            match listener.accept().await {
                Ok((stream, peer)) => {
                    // This fails only on a broken connection, which the first read reports.
                    let _ = stream.set_nodelay(true);
                    let idle_deadline = Box::pin(tokio::time::sleep(idle_timeout));
                    return Self { peer: peer.ip().to_canonical(), stream, idle_timeout, idle_deadline };
                }
                Err(error) => {
                    tracing::warn!(%error, "the ingress cannot accept a connection");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    /// Waits for the first byte without consuming it, and returns whether it begins a TLS handshake.
    pub(crate) async fn starts_with_tls(&self) -> io::Result<bool> {
        let mut first_byte = [0];
        self.stream.peek(&mut first_byte).await?;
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

/// Copies data in both directions until both ends have closed, or neither has sent anything for `idle_timeout`.
///
/// The timeout of [`ClientSocket`] is not enough here, because a half-closed socket is no longer polled.
pub(crate) async fn relay(client: impl Stream, backend: impl Stream, idle_timeout: Duration) -> io::Result<()> {
    let ((from_client, to_client), (from_backend, to_backend)) = (tokio::io::split(client), tokio::io::split(backend));
    let progress = Notify::new();
    let copy_both_ways =
        async { tokio::try_join!(copy(from_client, to_backend, &progress), copy(from_backend, to_client, &progress)) };
    let until_idle = async { while tokio::time::timeout(idle_timeout, progress.notified()).await.is_ok() {} };
    tokio::select! {
        result = copy_both_ways => result.map(drop),
        () = until_idle => Err(io::ErrorKind::TimedOut.into()),
    }
}

async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin, progress: &Notify) -> io::Result<()> {
    let mut buffer = vec![0; COPY_BUFFER_BYTES];
    loop {
        let length = from.read(&mut buffer).await?;
        if length == 0 {
            return to.shutdown().await;
        }
        to.write_all(&buffer[..length]).await?;
        to.flush().await?;
        progress.notify_one();
    }
}
