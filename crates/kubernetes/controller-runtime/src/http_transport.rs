//! A `Transport` over TLS. Uses one multiplexed HTTP/2 connection, or a small pool if the server supports only
//! HTTP/1.1.

use crate::{Body, BoxError, Transport};
use async_trait::async_trait;
use bytes::Bytes;
use http::{HeaderValue, Request, Response, Uri, header};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use transport::{roots, tls};

/// HTTP/2 flow control window of a stream.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
/// HTTP/2 flow control window of a connection.
const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;
/// Large frames reduce the overhead of large lists.
const MAX_FRAME_BYTES: u32 = 256 << 10;

/// The address, credentials and timeouts for an API server.
#[derive(Clone)]
pub struct HttpOptions {
    /// `https://host:port`.
    pub server: String,
    /// CA certificates that verify the server, PEM.
    pub certificate_authority: String,
    /// Name to expect in the server's certificate, if not the host of `server`.
    pub server_name: Option<String>,
    /// Client certificate chain and key, PEM.
    pub client_certificate: Option<(String, String)>,
    /// Bearer token.
    pub token: Option<String>,
    /// Timeout for connecting, including the TLS handshake.
    pub connect_timeout: Duration,
    /// Interval between HTTP/2 keep-alive pings.
    pub keep_alive_interval: Duration,
    /// The connection is closed if a ping is not acknowledged within this time.
    pub keep_alive_timeout: Duration,
    /// Maximum number of idle HTTP/1.1 connections.
    pub max_idle_connections: usize,
}

impl HttpOptions {
    /// Creates options with default limits and no credentials.
    pub fn new(server: impl Into<String>, certificate_authority: impl Into<String>) -> Self {
        Self {
            server: server.into(),
            certificate_authority: certificate_authority.into(),
            server_name: None,
            client_certificate: None,
            token: None,
            connect_timeout: Duration::from_secs(5),
            keep_alive_interval: Duration::from_secs(15),
            keep_alive_timeout: Duration::from_secs(10),
            max_idle_connections: 4,
        }
    }
}

impl std::fmt::Debug for HttpOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HttpOptions").field("server", &self.server).finish_non_exhaustive()
    }
}

/// A configuration or connection error.
#[derive(Debug, thiserror::Error)]
pub enum HttpTransportError {
    /// The server URL is invalid.
    #[error("{0:?} is not a usable server address: expected https://host:port")]
    Server(String),
    /// A credential is malformed, or the certificate does not match the key.
    #[error("the {what} cannot be used: {reason}")]
    Credential {
        /// The type of credential.
        what: &'static str,
        /// The cause.
        reason: String,
    },
    /// The connection failed.
    #[error("cannot connect to {server}")]
    Connect {
        /// `host:port`.
        server: String,
        /// The underlying error.
        #[source]
        source: std::io::Error,
    },
    /// The connection attempt timed out.
    #[error("cannot connect to {server} within {limit:?}")]
    ConnectTimeout {
        /// `host:port`.
        server: String,
        /// The timeout.
        limit: Duration,
    },
}

/// Sends requests over TLS. After a connection fails, the next request reconnects.
pub struct HttpTransport {
    options: HttpOptions,
    authority: String,
    host: String,
    port: u16,
    server_name: ServerName<'static>,
    tls: tokio_rustls::TlsConnector,
    authorization: Option<HeaderValue>,
    http2_sender: tokio::sync::Mutex<Option<http2::SendRequest<Full<Bytes>>>>,
    idle_http1_senders: Arc<Mutex<Vec<http1::SendRequest<Full<Bytes>>>>>,
}

impl std::fmt::Debug for HttpTransport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HttpTransport").field("server", &self.authority).finish_non_exhaustive()
    }
}

enum Connection {
    Http2(http2::SendRequest<Full<Bytes>>),
    Http1(http1::SendRequest<Full<Bytes>>),
}

impl HttpTransport {
    /// Creates a transport, which connects on the first request.
    pub fn new(options: HttpOptions) -> Result<Self, HttpTransportError> {
        let invalid = || HttpTransportError::Server(options.server.clone());
        let uri: Uri = options.server.parse().map_err(|_| invalid())?;
        let host = uri.host().filter(|_| uri.scheme_str() == Some("https")).ok_or_else(invalid)?;
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let name = options.server_name.clone().unwrap_or_else(|| host.clone());
        let server_name = ServerName::try_from(name).map_err(|_| invalid())?;
        let authorization = options.token.as_ref().map(|token| {
            let mut value = HeaderValue::try_from(format!("Bearer {token}"))
                .map_err(|error| HttpTransportError::Credential { what: "bearer token", reason: error.to_string() })?;
            value.set_sensitive(true);
            Ok(value)
        });
        Ok(Self {
            authority: uri.authority().map(ToString::to_string).unwrap_or_default(),
            port: uri.port_u16().unwrap_or(443),
            host,
            server_name,
            tls: Arc::new(tls_config(&options)?).into(),
            authorization: authorization.transpose()?,
            http2_sender: tokio::sync::Mutex::new(None),
            idle_http1_senders: Arc::default(),
            options,
        })
    }

    /// Reuses an open connection or opens a new one.
    async fn connection(&self) -> Result<Connection, HttpTransportError> {
        let mut http2_sender = self.http2_sender.lock().await;
        if let Some(sender) = http2_sender.as_ref().filter(|sender| !sender.is_closed()) {
            return Ok(Connection::Http2(sender.clone()));
        }
        *http2_sender = None;
        {
            let mut idle_http1_senders = self.idle_http1_senders.lock();
            while let Some(sender) = idle_http1_senders.pop() {
                if sender.is_ready() {
                    return Ok(Connection::Http1(sender));
                }
            }
        }
        let connected = tokio::time::timeout(self.options.connect_timeout, self.connect());
        let connection = match connected.await {
            Ok(result) => {
                result.map_err(|source| HttpTransportError::Connect { server: self.authority.clone(), source })?
            }
            Err(_) => {
                return Err(HttpTransportError::ConnectTimeout {
                    server: self.authority.clone(),
                    limit: self.options.connect_timeout,
                });
            }
        };
        if let Connection::Http2(sender) = &connection {
            *http2_sender = Some(sender.clone());
        }
        Ok(connection)
    }

    async fn connect(&self) -> std::io::Result<Connection> {
        let tcp = TcpStream::connect((self.host.as_str(), self.port)).await?;
        tcp.set_nodelay(true)?;
        let tls = self.tls.connect(self.server_name.clone(), tcp).await?;
        let is_http2 = tls.get_ref().1.alpn_protocol() == Some(b"h2");
        if is_http2 {
            let (sender, connection) = http2::Builder::new(TokioExecutor::new())
                .timer(TokioTimer::new())
                .initial_stream_window_size(STREAM_WINDOW_BYTES)
                .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
                .max_frame_size(MAX_FRAME_BYTES)
                .keep_alive_interval(self.options.keep_alive_interval)
                .keep_alive_timeout(self.options.keep_alive_timeout)
                .handshake(TokioIo::new(tls))
                .await
                .map_err(std::io::Error::other)?;
            // The task exits when all senders and streams are dropped, or the connection fails.
            runtime::spawn(async move {
                if let Err(error) = connection.await {
                    tracing::debug!(error = runtime::error_chain(&error), "a connection to the API server ended");
                }
            });
            Ok(Connection::Http2(sender))
        } else {
            Ok(Connection::Http1(transport::http1::handshake(tls).await.map_err(std::io::Error::other)?))
        }
    }

    /// Adds the server's authority to a request: in the URI for HTTP/2, or as the Host header for HTTP/1.1.
    fn with_authority(
        &self,
        mut request: Request<Full<Bytes>>,
        is_http2: bool,
    ) -> Result<Request<Full<Bytes>>, BoxError> {
        if is_http2 {
            let path =
                request.uri().path_and_query().cloned().unwrap_or_else(|| http::uri::PathAndQuery::from_static("/"));
            *request.uri_mut() =
                Uri::builder().scheme("https").authority(self.authority.as_str()).path_and_query(path).build()?;
        } else {
            request.headers_mut().insert(header::HOST, HeaderValue::try_from(self.authority.as_str())?);
        }
        Ok(request)
    }

    /// Returns an HTTP/1.1 connection to the pool once its response has been read.
    fn return_to_pool(&self, mut sender: http1::SendRequest<Full<Bytes>>) {
        let (idle_http1_senders, max_idle) =
            (Arc::downgrade(&self.idle_http1_senders), self.options.max_idle_connections);
        runtime::spawn(async move {
            if sender.ready().await.is_err() {
                return;
            }
            if let Some(idle_http1_senders) = idle_http1_senders.upgrade() {
                let mut idle_http1_senders = idle_http1_senders.lock();
                if idle_http1_senders.len() < max_idle {
                    idle_http1_senders.push(sender);
                }
            }
        });
    }
}

#[async_trait]
impl Transport for HttpTransport {
    async fn send(&self, request: Request<Bytes>) -> Result<Response<Body>, BoxError> {
        let mut request = request.map(Full::new);
        if let Some(authorization) = &self.authorization {
            request.headers_mut().insert(header::AUTHORIZATION, authorization.clone());
        }
        // A pooled connection may have been closed. Retry a request that was never sent, often enough to try every idle
        // connection and then a new one.
        let mut attempts_left = self.options.max_idle_connections + 2;
        loop {
            attempts_left -= 1;
            let send_error = match self.connection().await? {
                Connection::Http2(mut sender) => {
                    match sender.try_send_request(self.with_authority(request, true)?).await {
                        Ok(response) => return Ok(response.map(boxed)),
                        Err(send_error) => send_error,
                    }
                }
                Connection::Http1(mut sender) => {
                    match sender.try_send_request(self.with_authority(request, false)?).await {
                        Ok(response) => {
                            self.return_to_pool(sender);
                            return Ok(response.map(boxed));
                        }
                        Err(send_error) => send_error,
                    }
                }
            };
            let mut send_error = send_error;
            match send_error.take_message() {
                Some(unsent) if attempts_left > 0 => request = unsent,
                _ => return Err(send_error.into_error().into()),
            }
        }
    }
}

fn boxed(body: hyper::body::Incoming) -> Body {
    Body::new(body.map_err(BoxError::from))
}

fn tls_config(options: &HttpOptions) -> Result<rustls::ClientConfig, HttpTransportError> {
    fn invalid<E: std::fmt::Display>(what: &'static str) -> impl Fn(E) -> HttpTransportError {
        move |error| HttpTransportError::Credential { what, reason: error.to_string() }
    }
    let roots = roots::from_pem(options.certificate_authority.as_bytes()).map_err(invalid("certificate authority"))?;
    if roots.is_empty() {
        return Err(invalid("certificate authority")("it holds no certificate"));
    }
    let mut config = match &options.client_certificate {
        None => tls::client(roots),
        Some((chain, key)) => tls::client_with_certificate(roots, chain.as_bytes(), key.as_bytes())
            .map_err(invalid("client certificate"))?,
    };
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(config)
}
