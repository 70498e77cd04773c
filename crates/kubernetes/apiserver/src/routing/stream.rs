//! A byte stream between two replicas, for the services of the embedding program.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use transport::tcp::Stream;

/// Takes one stream. It must not block.
pub type StreamHandler = Box<dyn FnOnce(ReplicaStream) + Send>;

/// An encrypted stream whose other end is an authenticated replica.
pub struct ReplicaStream {
    inner: Box<dyn Stream>,
    client_address: Option<IpAddr>,
}

impl ReplicaStream {
    pub(crate) fn new(inner: impl Stream, client_address: Option<IpAddr>) -> Self {
        Self { inner: Box::new(inner), client_address }
    }

    /// The address of the client on whose behalf the stream was opened.
    pub fn client_address(&self) -> Option<IpAddr> {
        self.client_address
    }
}

impl std::fmt::Debug for ReplicaStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReplicaStream").field("client_address", &self.client_address).finish_non_exhaustive()
    }
}

impl AsyncRead for ReplicaStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_read(cx, buf)
    }
}

impl AsyncWrite for ReplicaStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
