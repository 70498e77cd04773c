//! HTTP/1.1 over link streams. The link provides the encryption, so there is no TLS.
//!
//! A link is a QUIC connection between two endpoints, each identified by its public key (the endpoint ID).

use std::time::Duration;

use bytes::Bytes;
use http::header::HOST;
use http::{HeaderValue, Request, Response, Uri};
use http_body_util::{Full, LengthLimitError};
use hyper::body::{Body, Incoming};
use hyper::service::{Service as _, service_fn};
use hyper_util::service::TowerToHyperService;
use runtime::BoxError;
use tokio::time::timeout;
use transport::http_server::Config;
use transport::http1;

use crate::{Client, EndpointId, Error, Handler, Stream};

/// The ALPN for HTTP on an endpoint that uses [`dumbpipe::ALPN`](crate::dumbpipe::ALPN) for another service.
pub const ALPN: &[u8] = b"socialweb/http/1";

/// The time limit for [`send`].
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The time limit for the server to read the body of a request and start its response.
const HANDLER_TIMEOUT: Duration = Duration::from_secs(120);

/// A request extension that holds the caller's verified endpoint ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer(pub EndpointId);

/// Returns a handler that serves `service`, such as an axum router. The service must limit the size of request bodies.
pub fn server<S, B>(service: S) -> impl Handler
where
    S: tower_service::Service<Request<Incoming>, Response = Response<B>> + Clone + Send + Sync + 'static,
    S::Future: Send,
    S::Error: Into<BoxError>,
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    move |stream: Stream| {
        let (peer, service) = (Peer(stream.peer()), TowerToHyperService::new(service.clone()));
        let service = service_fn(move |mut request: Request<Incoming>| {
            request.extensions_mut().insert(peer);
            let response = timeout(HANDLER_TIMEOUT, service.call(request));
            async move { response.await?.map_err(std::io::Error::other) }
        });
        let connection = Config::new().half_close().serve_http1(stream, service);
        async move {
            if let Err(error) = connection.await {
                tracing::debug!(%error, "an HTTP connection on a link failed");
            }
        }
    }
}

/// Sends one request on a new stream. The URI may be a path or absolute; its authority only sets the `Host` header.
///
/// # Errors
/// Fails if the peer is unreachable, takes more than 30 seconds, or sends more than `max_response_bytes`.
pub async fn send(
    client: &Client,
    alpn: &'static [u8],
    request: Request<Bytes>,
    max_response_bytes: usize,
) -> Result<Response<Bytes>, Error> {
    send_within(REQUEST_TIMEOUT, client.open(alpn), request, max_response_bytes).await
}

/// Like [`send`], with another time limit, on the stream that `open` returns.
pub(crate) async fn send_within(
    time_limit: Duration,
    open: impl Future<Output = Result<Stream, Error>>,
    request: Request<Bytes>,
    max_response_bytes: usize,
) -> Result<Response<Bytes>, Error> {
    let exchange = async {
        let response = http1::fetch(open.await?, to_origin_form(request).map(Full::new), max_response_bytes);
        response.await.map_err(|error| {
            if error.is::<LengthLimitError>() {
                Error::ResponseTooLarge(max_response_bytes)
            } else {
                Error::Http(runtime::error_chain(&*error))
            }
        })
    };
    timeout(time_limit, exchange).await.map_err(|_| Error::Timeout)?
}

/// Moves the URI's authority to the `Host` header.
fn to_origin_form(mut request: Request<Bytes>) -> Request<Bytes> {
    let host = request.uri().authority().and_then(|authority| authority.as_str().parse().ok());
    request.headers_mut().entry(HOST).or_insert(host.unwrap_or(HeaderValue::from_static("localhost")));
    *request.uri_mut() = request.uri().path_and_query().cloned().map(Uri::from).unwrap_or_default();
    request
}
