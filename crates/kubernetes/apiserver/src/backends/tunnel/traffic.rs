//! Counts the bytes in the tunnels of the nodes.
//!
//! Every connection from the server to a Pod passes through a tunnel. A tunnel ends in one replica, so traffic that
//! another replica has forwarded counts once.

use super::TunnelHub;
use api::account::Traffic;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The counters by logical cluster. A cluster has one until the bytes of its last tunnel have been taken.
#[derive(Default)]
pub(super) struct Counters(Mutex<BTreeMap<String, Arc<Counter>>>);

#[derive(Default)]
struct Counter {
    inbound_bytes: AtomicU64,
    outbound_bytes: AtomicU64,
}

impl Counters {
    /// Wraps the connection of a node.
    pub(super) fn count<S>(&self, cluster: &str, stream: S) -> CountedStream<S> {
        let counter = self.0.lock().entry(cluster.to_owned()).or_default().clone();
        CountedStream { stream, counter }
    }

    fn take(&self) -> Vec<(String, Traffic)> {
        let mut taken = Vec::new();
        self.0.lock().retain(|cluster, counter| {
            // This comes first, so that a tunnel cannot add bytes to a counter that is removed.
            let has_tunnel = Arc::get_mut(counter).is_none();
            let inbound_bytes = counter.inbound_bytes.swap(0, Ordering::Relaxed);
            let traffic = Traffic::new(inbound_bytes, counter.outbound_bytes.swap(0, Ordering::Relaxed));
            if traffic.total_bytes() > 0 {
                taken.push((cluster.clone(), traffic));
            }
            has_tunnel
        });
        taken
    }
}

impl TunnelHub {
    /// Returns the traffic of the logical clusters since the last call.
    pub fn take_traffic(&self) -> Vec<(String, Traffic)> {
        self.traffic.take()
    }
}

pub(super) struct CountedStream<S> {
    stream: S,
    counter: Arc<Counter>,
}

impl<S: AsyncRead + Unpin> AsyncRead for CountedStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let filled = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        self.counter.outbound_bytes.fetch_add((buffer.filled().len() - filled) as u64, Ordering::Relaxed);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CountedStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, data))?;
        self.counter.inbound_bytes.fetch_add(written as u64, Ordering::Relaxed);
        Poll::Ready(Ok(written))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, slices))?;
        self.counter.inbound_bytes.fetch_add(written as u64, Ordering::Relaxed);
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
