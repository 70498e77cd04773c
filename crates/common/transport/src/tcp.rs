//! Accepts TCP connections, and copies data between connections.

mod close_notify;
mod copying;
mod framed;
mod resetting;
#[cfg(test)]
mod tests;

pub use close_notify::OptionalCloseNotify;
pub use copying::copy_until_idle;
pub use copying::{copy_until_backend_ends, copy_with_resets};
pub use framed::FramedStream;
pub use resetting::{ResetSwitch, ResettingSocket};

use crate::drain::Drain;
use std::convert::Infallible;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
const FORWARD_BUFFER_BYTES: usize = 64 << 10;

/// A connection of any type, such as TCP, TLS or a stream of a tunnel.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for T {}

/// A connection and the address of its client.
pub type Connection = (TcpStream, SocketAddr);

/// The source of a server's connections: a socket of its own, or its part of a shared socket. Clones accept from the
/// same source.
#[derive(Clone, Debug)]
pub struct Listener {
    source: Source,
    drain: Drain,
}

#[derive(Clone, Debug)]
enum Source {
    Socket(Arc<TcpListener>),
    Queue(SocketAddr, Arc<Queue>),
}

type Queue = tokio::sync::Mutex<mpsc::Receiver<Connection>>;

impl Listener {
    /// Returns a listener for the connections that the owner of the socket at `address` sends to it. At most `backlog`
    /// connections wait to be accepted.
    pub fn shared(address: SocketAddr, backlog: usize) -> (mpsc::Sender<Connection>, Self) {
        let (sender, receiver) = mpsc::channel(backlog);
        (sender, Self { source: Source::Queue(address, Arc::new(Queue::new(receiver))), drain: Drain::default() })
    }

    /// Makes the listener stop accepting from its socket when `drain` closes. The connections that the owner of a
    /// shared socket has accepted are still delivered.
    pub fn with_drain(self, drain: Drain) -> Self {
        Self { drain, ..self }
    }

    /// The drain in which the server registers the work of these connections.
    pub fn drain(&self) -> &Drain {
        &self.drain
    }

    /// Returns the address of the socket.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match &self.source {
            Source::Socket(socket) => socket.local_addr(),
            Source::Queue(address, _) => Ok(*address),
        }
    }

    /// Returns an acceptor. `name` identifies the server in the log, as in "the gateway".
    pub fn acceptor(&self, name: &'static str) -> Acceptor<'_> {
        match &self.source {
            Source::Socket(socket) => Acceptor::new(socket, name).with_drain(&self.drain),
            Source::Queue(_, queue) => {
                Acceptor { source: SourceRef::Queue(queue), name, retry_delay: ACCEPT_RETRY_DELAY, drain: None }
            }
        }
    }
}

impl From<TcpListener> for Listener {
    fn from(socket: TcpListener) -> Self {
        Self { source: Source::Socket(Arc::new(socket)), drain: Drain::default() }
    }
}

#[derive(Clone, Copy, Debug)]
enum SourceRef<'a> {
    Socket(&'a TcpListener),
    Queue(&'a Queue),
}

/// Accepts connections and sets `TCP_NODELAY` on them. It logs an error, such as a lack of file descriptors, and retries
/// after a delay. All methods are cancel safe, so a server stops accepting by dropping the future.
#[derive(Clone, Copy, Debug)]
pub struct Acceptor<'a> {
    source: SourceRef<'a>,
    name: &'static str,
    retry_delay: Duration,
    drain: Option<&'a Drain>,
}

impl<'a> Acceptor<'a> {
    /// Creates an acceptor. `name` identifies the server in the log, as in "the gateway".
    pub fn new(listener: &'a TcpListener, name: &'static str) -> Self {
        Self { source: SourceRef::Socket(listener), name, retry_delay: ACCEPT_RETRY_DELAY, drain: None }
    }

    /// Sets the delay after an error. The default is 100 ms.
    pub fn retry_delay(self, retry_delay: Duration) -> Self {
        Self { retry_delay, ..self }
    }

    /// Accepts nothing from the socket once `drain` has closed, so that connections wait for the next process.
    pub fn with_drain(self, drain: &'a Drain) -> Self {
        Self { drain: Some(drain), ..self }
    }

    /// Waits for the next connection.
    pub async fn accept(self) -> Connection {
        match self.source {
            SourceRef::Socket(socket) => self.accept_until_closed(socket).await,
            SourceRef::Queue(queue) => match queue.lock().await.recv().await {
                Some(connection) => connection,
                // The shared socket closes only at shutdown.
                None => std::future::pending().await,
            },
        }
    }

    async fn accept_until_closed(self, socket: &TcpListener) -> Connection {
        let Some(drain) = self.drain else { return self.accept_from_socket(socket).await };
        tokio::select! {
            biased;
            () = drain.closed() => std::future::pending().await,
            connection = self.accept_from_socket(socket) => connection,
        }
    }

    #[expect(clippy::disallowed_methods, reason = "the shared implementation")]
    async fn accept_from_socket(self, socket: &TcpListener) -> Connection {
        loop {
            match socket.accept().await {
                Ok((stream, peer)) => {
                    // With Nagle's algorithm, a response of several packets would wait for the client's delayed ACK.
                    // The call fails only on a broken connection, which the first read reports.
                    let _ = stream.set_nodelay(true);
                    return (stream, peer);
                }
                Err(error) => {
                    tracing::warn!(%error, "{} cannot accept a connection", self.name);
                    tokio::time::sleep(self.retry_delay).await;
                }
            }
        }
    }

    /// Waits for a permit, and then for a connection. Clients above the limit wait in the listener's backlog.
    ///
    /// # Panics
    /// If `limit` is closed.
    pub async fn accept_within(self, limit: &Arc<Semaphore>) -> (TcpStream, SocketAddr, OwnedSemaphorePermit) {
        let permit = Arc::clone(limit).acquire_owned().await.expect("the semaphore is never closed");
        let (stream, peer) = self.accept().await;
        (stream, peer, permit)
    }

    /// Runs `handle` in a new task for each connection, with no limit. The tasks outlive this future.
    pub async fn serve<F>(self, mut handle: impl FnMut(TcpStream, SocketAddr) -> F) -> Infallible
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        loop {
            let (stream, peer) = self.accept().await;
            runtime::spawn(handle(stream, peer));
        }
    }
}

/// Forwards each connection of `listener` to `target`. A reset of either side resets the other.
pub async fn forward(listener: TcpListener, target: SocketAddr) -> Infallible {
    let forward_connection = move |client: TcpStream, _| async move {
        let server = TcpStream::connect(target).await?;
        server.set_nodelay(true)?;
        let client = ResettingSocket::new(client);
        let server = ResettingSocket::new(server);
        copying::copy_both_ways(client, server, Duration::MAX, None, FORWARD_BUFFER_BYTES, copying::OnReadError::Abort)
            .await
    };
    Acceptor::new(&listener, "a port forwarder").serve(forward_connection).await
}

/// A stream that owns the permit of a connection limit, so that it still counts after a protocol upgrade.
#[derive(Debug)]
pub struct CountedStream<S, P> {
    stream: S,
    _permit: P,
}

impl<S, P> CountedStream<S, P> {
    /// Holds `permit` until the stream is dropped.
    pub fn new(stream: S, permit: P) -> Self {
        Self { stream, _permit: permit }
    }
}

impl<S: AsyncRead + Unpin, P: Unpin> AsyncRead for CountedStream<S, P> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin, P: Unpin> AsyncWrite for CountedStream<S, P> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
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
