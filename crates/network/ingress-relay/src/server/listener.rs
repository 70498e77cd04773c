//! Accepts connections, terminates TLS and serves HTTP/1.1.

use super::{Relay, ServerError, TlsFiles};
use crate::Io;
use crate::stream::WRITE_TIMEOUT;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use rustix::net::sockopt;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

/// The time limit for the TLS handshake and for each request's headers. It also closes idle connections.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// The size of a connection's buffers, which limits a request's headers.
const BUFFER_BYTES: usize = 64 << 10;
const RELOAD_INTERVAL: Duration = Duration::from_secs(60);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// The TLS configuration and the files that it came from.
pub(super) struct Tls {
    files: TlsFiles,
    acceptor: TlsAcceptor,
    loaded: Instant,
}

impl Tls {
    pub(super) fn load(files: TlsFiles) -> Result<Self, ServerError> {
        let invalid = |path: &Path, reason: String| ServerError::Tls { path: path.to_owned(), reason };
        let chain: Vec<_> = CertificateDer::pem_file_iter(&files.certificate)
            .and_then(Iterator::collect)
            .map_err(|error| invalid(&files.certificate, error.to_string()))?;
        if chain.is_empty() {
            return Err(invalid(&files.certificate, "the file contains no PEM certificate".into()));
        }
        let key = PrivateKeyDer::from_pem_file(&files.key).map_err(|error| invalid(&files.key, error.to_string()))?;
        let config = rustls::ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()
            .expect("ring supports the default TLS versions")
            .with_no_client_auth()
            .with_single_cert(chain, key)
            .map_err(|error| invalid(&files.key, error.to_string()))?;
        Ok(Self { files, acceptor: Arc::new(config).into(), loaded: Instant::now() })
    }

    /// Returns the acceptor for a new connection, after reading the files again if that is due.
    fn acceptor(&mut self) -> TlsAcceptor {
        if self.loaded.elapsed() >= RELOAD_INTERVAL {
            self.loaded = Instant::now();
            match Self::load(self.files.clone()) {
                Ok(renewed) => *self = renewed,
                Err(error) => tracing::warn!(%error, "keeping the ingress relay's previous certificate"),
            }
        }
        self.acceptor.clone()
    }
}

/// Serves until the relay shuts down, and then waits briefly for the connections to close.
pub(super) async fn serve(relay: Arc<Relay>, listener: TcpListener, mut tls: Option<Tls>) {
    let limit = u32::try_from(relay.limits.connections).unwrap_or(u32::MAX);
    let slots = Arc::new(Semaphore::new(limit as usize));
    let accept = async {
        while let Ok(slot) = slots.clone().acquire_owned().await {
            match listener.accept().await {
                Ok((stream, peer)) => {
                    let (relay, tls) = (relay.clone(), tls.as_mut().map(Tls::acceptor));
                    runtime::spawn(async move {
                        let connection = Connection::new(stream, slot);
                        relay.shutdown.unless_triggered(serve_connection(&relay, connection, peer.ip(), tls)).await
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "the ingress relay cannot accept a connection");
                    sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    };
    relay.shutdown.unless_triggered(accept).await;
    drop(listener);
    let _ = timeout(SHUTDOWN_TIMEOUT, slots.acquire_many(limit)).await;
}

async fn serve_connection(relay: &Arc<Relay>, connection: Connection, peer: IpAddr, tls: Option<TlsAcceptor>) {
    let connection: Box<dyn Io> = match tls {
        Some(tls) => match timeout(HEADER_TIMEOUT, tls.accept(connection)).await {
            Ok(Ok(connection)) => Box::new(connection),
            _ => return,
        },
        None => Box::new(connection),
    };
    let service = service_fn(|request| {
        let relay = relay.clone();
        async move { Ok::<_, Infallible>(relay.handle(request, peer).await) }
    });
    // An error here concerns only the peer, which has sent a malformed request or disconnected.
    let _ = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(BUFFER_BYTES)
        .serve_connection(TokioIo::new(connection), service)
        .with_upgrades()
        .await;
}

/// A TCP connection that counts towards the limit until it is closed, even after an upgrade to a WebSocket.
struct Connection {
    stream: TcpStream,
    _slot: OwnedSemaphorePermit,
}

impl Connection {
    fn new(stream: TcpStream, slot: OwnedSemaphorePermit) -> Self {
        // The options fail only if the connection is already closed, which the first read reports.
        let _ = stream.set_nodelay(true);
        // The kernel closes the connection of a peer that has stopped reading.
        let _ = sockopt::set_tcp_user_timeout(&stream, WRITE_TIMEOUT.as_millis() as u32);
        Self { stream, _slot: slot }
    }
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, data)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
