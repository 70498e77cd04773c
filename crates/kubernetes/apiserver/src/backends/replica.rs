//! Connects to another replica of this server, and passes on the requests of one client.

use super::forward::forward;
use crate::concurrency::socket::{ClosableStream, CloseHandle};
use crate::http_util::headers;
use crate::routing::{ALPN, Hello};
use controller_runtime::{Body, BoxError};
use http::{HeaderValue, Request, Response, Uri, Version, header};
use http_body_util::BodyExt as _;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use transport::{roots, tls};

/// Every serving certificate has this name, so a replica can be verified at any address.
const SERVER_NAME: &str = "kubernetes";
/// This is only a fallback. The other replica applies the server's limits to the stream.
const UPGRADE_IDLE_TIMEOUT: Duration = Duration::from_secs(86_400);
/// The HTTP/2 receive window of one stream, which limits the data that is buffered for a slow client.
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
/// Large enough that a client's stalled watches do not block its other requests.
const CONNECTION_WINDOW_BYTES: u32 = 4096 * STREAM_WINDOW_BYTES;

pub(crate) type Connection = TlsStream<ClosableStream>;

/// Connects to a replica whose certificate is signed by `ca_pem`.
pub(crate) async fn connect(address: &str, ca_pem: &str, hello: &Hello) -> Result<(Connection, CloseHandle), BoxError> {
    let mut config = tls::client(roots::from_pem_lossy(ca_pem.as_bytes()));
    config.alpn_protocols = vec![ALPN.to_vec()];
    let socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    let (socket, close_handle) = ClosableStream::new(socket);
    let mut connection = tls::connect(config, SERVER_NAME, socket).await?;
    hello.send(&mut connection).await?;
    Ok((connection, close_handle))
}

/// Starts HTTP/2 on a connection. It closes when the result and all responses have been dropped.
pub(crate) async fn multiplex(connection: Connection) -> Result<SendRequest<Body>, BoxError> {
    let (sender, connection) = http2::Builder::new(TokioExecutor::new())
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .handshake(TokioIo::new(connection))
        .await?;
    runtime::spawn(connection);
    Ok(sender)
}

/// Sends a request over HTTP/2. Returns `None` and leaves the request in place if the connection was closing, so that
/// nothing was sent.
pub(crate) async fn send(
    mut sender: SendRequest<Body>,
    original: &mut Request<Body>,
) -> Result<Option<Response<Body>>, BoxError> {
    let mut request = std::mem::take(original);
    let version = std::mem::replace(request.version_mut(), Version::HTTP_2);
    let host = headers::host(&request);
    *request.uri_mut() = Uri::builder().scheme("https").authority(host).path_and_query(path(&request)).build()?;
    headers::remove_hop_by_hop(request.headers_mut());
    request.headers_mut().remove(header::HOST);
    request.headers_mut().remove(header::EXPECT);
    match sender.try_send_request(request).await {
        Ok(mut response) => {
            *response.version_mut() = version;
            Ok(Some(response.map(|body| Body::new(body.map_err(BoxError::from)))))
        }
        Err(mut failure) => {
            let Some(unsent) = failure.take_message() else { return Err(failure.into_error().into()) };
            *original = unsent;
            *original.version_mut() = version;
            Ok(None)
        }
    }
}

/// Sends a request over HTTP/1.1, which supports protocol upgrades.
pub(crate) async fn send_once(connection: Connection, mut request: Request<Body>) -> Result<Response<Body>, BoxError> {
    let host = HeaderValue::try_from(headers::host(&request))?;
    request.headers_mut().insert(header::HOST, host);
    *request.uri_mut() = path(&request).parse()?;
    *request.version_mut() = Version::HTTP_11;
    let reset_switch = connection.get_ref().0.reset_switch();
    let response = forward(connection, request, UPGRADE_IDLE_TIMEOUT, None).await.map_err(|error| error.message)?;
    if response.status() == http::StatusCode::SWITCHING_PROTOCOLS {
        reset_switch.enable();
    }
    Ok(response)
}

fn path(request: &Request<Body>) -> &str {
    request.uri().path_and_query().map_or("/", |path| path.as_str())
}
