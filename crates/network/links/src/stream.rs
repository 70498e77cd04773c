//! A bidirectional byte stream on a QUIC connection between two peers.

use parking_lot::Mutex;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use iroh::EndpointId;
use iroh::endpoint::{Connection, ConnectionError, RecvStream, SendStream, VarInt};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::sync::watch;
use tokio::time::Instant;

/// The first bytes of every stream. QUIC announces a stream only with its first data, so this lets the server speak
/// first. The value is the one that the `dumbpipe` TCP forwarding tool sends, so that the two interoperate.
const HANDSHAKE: [u8; 5] = *b"hello";
/// Replaces [`HANDSHAKE`] in a stream of [`Kind::Http`].
const HTTP_HANDSHAKE: [u8; HANDSHAKE.len()] = *b"http1";
/// Replaces [`HANDSHAKE`] in a stream of [`Kind::Named`].
const NAMED_HANDSHAKE: [u8; HANDSHAKE.len()] = *b"alpn1";

/// The unread bytes that an incoming connection may buffer before its peer is authenticated.
pub(crate) const INITIAL_RECEIVE_WINDOW: VarInt = VarInt::from_u32(512 << 10);
/// The unread bytes that an outgoing or authenticated connection may buffer.
pub(crate) const FULL_RECEIVE_WINDOW: VarInt = VarInt::from_u32(16 << 20);

/// The protocol of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// That of its connection.
    Native,
    /// HTTP, on a connection of [`SHARED_ALPN`](crate::dumbpipe::SHARED_ALPN).
    Http,
    /// The one whose ALPN follows the handshake, on such a connection.
    Named,
}

/// A server's request to migrate the streams of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Notice {
    /// The endpoint at which the streams continue.
    pub(crate) endpoint: EndpointId,
    /// The server's number for the connection.
    pub(crate) connection: u64,
}

impl Notice {
    pub(crate) async fn send(self, connection: &Connection) -> io::Result<()> {
        let (mut send, _) = connection.open_bi().await?;
        send.write_all(self.endpoint.as_bytes()).await?;
        send.write_u64(self.connection).await
    }

    /// Returns `None` if the connection closes or the notice is invalid.
    pub(crate) async fn receive(connection: &Connection) -> Option<Self> {
        let (_, mut receive) = connection.accept_bi().await.ok()?;
        let mut key = [0; EndpointId::LENGTH];
        receive.read_exact(&mut key).await.ok()?;
        Some(Self { endpoint: EndpointId::from_bytes(&key).ok()?, connection: receive.read_u64().await.ok()? })
    }
}

/// A connection that records when it was last used. The task that owns it and each of its streams hold one reference.
#[derive(Debug)]
pub(crate) struct SharedConnection {
    pub(crate) quic: Connection,
    /// Set only on an outgoing connection.
    pub(crate) notice: watch::Sender<Option<Notice>>,
    pub(crate) share: crate::PipeShare,
    last_used: Mutex<Instant>,
}

impl SharedConnection {
    pub(crate) fn new(quic: Connection) -> Arc<Self> {
        Arc::new(Self {
            quic,
            notice: watch::Sender::default(),
            share: crate::PipeShare::new(),
            last_used: Mutex::new(Instant::now()),
        })
    }

    /// Whether the connection accepts streams of [`Kind::Http`] and [`Kind::Named`].
    pub(crate) fn is_shared_pipe(&self) -> bool {
        self.quic.alpn() == crate::dumbpipe::SHARED_ALPN
    }

    /// Whether the caller holds the only reference, and no stream has been open for `duration`.
    pub(crate) fn is_idle_for(self: &Arc<Self>, duration: Duration) -> bool {
        Arc::strong_count(self) == 1 && self.last_used.lock().elapsed() >= duration
    }

    /// Logs why the connection's owner gives it up. That is routine unless it interrupts streams.
    pub(crate) fn log_end(self: &Arc<Self>, cause: &str) {
        let peer = self.quic.remote_id().fmt_short();
        let streams = Arc::strong_count(self) - 1;
        let is_orderly = match self.quic.close_reason() {
            Some(ConnectionError::ApplicationClosed(close)) => close.reason.is_empty(),
            Some(ConnectionError::LocallyClosed) => true,
            _ => false,
        };
        // The peer can choose a part of the text.
        let cause = format!("{cause:.200}");
        if streams == 0 || is_orderly {
            tracing::debug!(%peer, streams, cause, "a link closed");
        } else {
            tracing::info!(%peer, streams, cause, "a link closed with open streams");
        }
    }
}

/// A byte stream to a peer. As with TCP, data that was written is still delivered after the stream is dropped.
#[derive(Debug)]
pub struct Stream {
    send: SendStream,
    receive: RecvStream,
    connection: Arc<SharedConnection>,
    kind: Kind,
}

impl Stream {
    pub(crate) async fn open(connection: Arc<SharedConnection>, kind: Kind) -> io::Result<Self> {
        let handshake = match kind {
            Kind::Native => HANDSHAKE,
            Kind::Http => HTTP_HANDSHAKE,
            Kind::Named => NAMED_HANDSHAKE,
        };
        let (mut send, receive) = connection.quic.open_bi().await?;
        send.write_all(&handshake).await?;
        Ok(Self { send, receive, connection, kind })
    }

    /// Names the protocol of a new stream of [`Kind::Named`].
    pub(crate) async fn write_alpn(&mut self, alpn: &[u8]) -> io::Result<()> {
        let length = u8::try_from(alpn.len()).map_err(io::Error::other)?;
        self.write_u8(length).await?;
        self.write_all(alpn).await
    }

    /// Reads what [`Self::write_alpn`] has sent.
    pub(crate) async fn read_alpn(&mut self) -> io::Result<Vec<u8>> {
        let length = self.read_u8().await?;
        let mut alpn = vec![0; usize::from(length)];
        self.read_exact(&mut alpn).await?;
        Ok(alpn)
    }

    /// Returns `None` if the peer does not begin with a handshake.
    pub(crate) async fn accept(
        connection: Arc<SharedConnection>,
        send: SendStream,
        mut receive: RecvStream,
    ) -> Option<(Self, Kind)> {
        let mut handshake = [0; HANDSHAKE.len()];
        receive.read_exact(&mut handshake).await.ok()?;
        let kind = match handshake {
            HANDSHAKE => Kind::Native,
            HTTP_HANDSHAKE if connection.is_shared_pipe() => Kind::Http,
            NAMED_HANDSHAKE if connection.is_shared_pipe() => Kind::Named,
            _ => return None,
        };
        Some((Self { send, receive, connection, kind }, kind))
    }

    /// The peer's public key, verified by the TLS handshake.
    pub fn peer(&self) -> EndpointId {
        self.connection.quic.remote_id()
    }

    pub(crate) fn connection(&self) -> &SharedConnection {
        &self.connection
    }

    /// Whether the stream belongs to the protocol of its connection. No other stream may carry bulk data.
    pub(crate) fn is_native(&self) -> bool {
        self.kind == Kind::Native
    }

    /// The number of the stream within its connection. It is the same on both sides.
    pub(crate) fn index(&self) -> u64 {
        self.send.id().index()
    }

    /// Ends the outgoing direction.
    pub(crate) fn finish(&mut self) {
        // This fails only if the stream is already finished.
        let _ = self.send.finish();
    }

    /// Aborts the outgoing direction, with the same code as `dumbpipe`. The peer's read fails.
    pub(crate) fn reset(&mut self) {
        // This fails only if the stream is already closed.
        let _ = self.send.reset(VarInt::from_u32(0));
    }

    /// Lets the peer keep more data in flight. A handler that receives bulk data calls this after it has authenticated
    /// the peer.
    pub fn raise_receive_window(&self) {
        if self.is_native() {
            self.connection.quic.set_receive_window(FULL_RECEIVE_WINDOW);
        }
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        *self.connection.last_used.lock() = Instant::now();
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        AsyncRead::poll_read(Pin::new(&mut self.receive), context, buffer)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        AsyncWrite::poll_write(Pin::new(&mut self.send), context, data)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.send).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.finish();
        Poll::Ready(Ok(()))
    }
}
