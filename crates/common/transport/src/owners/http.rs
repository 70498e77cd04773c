//! Forwards HTTP requests to the owners of clusters.
//!
//! The requests of one client connection share an HTTP/2 connection to each owner. A protocol upgrade gets an HTTP/1.1
//! connection of its own. A request that an owner may have received is repeated only if it is safe and has no body.

use super::stream::OwnerStream;
use super::{Attempts, Error, Location, Owners};
use crate::http1::{self, RequestBody};
use crate::proxy;
use http_body_util::{Either, Empty};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::{self, TrySendError, http2};
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::http::uri::{Authority, PathAndQuery};
use hyper::{Request, Response, StatusCode, Uri, Version};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use runtime::{Shutdown, error_chain};
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// Holds the number of hops, a space and the note.
const FORWARDED_HEADER: HeaderName = HeaderName::from_static("socialweb-forwarded");
/// After a handover, two replicas name each other as the owner until the new one has read the table, which it does every
/// second. Each then waits briefly and returns the request to the other.
const MAX_HOPS: u8 = 32;
/// How often a safe request is sent again after an owner has failed.
const MAX_REPLAYS: u8 = 2;
/// While a request is open, pings detect an owner that is frozen or cut off.
const PING_INTERVAL: Duration = Duration::from_secs(1);
const PING_TIMEOUT: Duration = Duration::from_secs(6);
/// Limits the response data that is buffered for one request, and the headers of a response.
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
/// Large enough that a client's stalled responses do not block its other requests.
const CONNECTION_WINDOW_BYTES: u32 = 256 * STREAM_WINDOW_BYTES;

/// The client's body, or no body.
type Body<B> = Either<B, Empty<Bytes>>;
/// The HTTP/2 connection to one replica. It is locked while it is being opened.
type Slot<B> = Arc<tokio::sync::Mutex<Option<http2::SendRequest<Body<B>>>>>;

/// The extension of a request that another replica has forwarded.
#[derive(Clone, Debug)]
pub struct Forwarded {
    hops: u8,
    note: String,
}

impl Forwarded {
    /// Turns the forwarding header into this extension. Call it only for a request on a stream from another replica.
    pub fn receive<B>(request: &mut Request<B>) {
        let value = request.headers_mut().remove(FORWARDED_HEADER);
        let text = value.as_ref().and_then(|value| value.to_str().ok()).unwrap_or_default();
        let (hops, note) = text.split_once(' ').unwrap_or((text, ""));
        request.extensions_mut().insert(Self { hops: hops.parse().unwrap_or(MAX_HOPS), note: note.to_owned() });
    }

    /// The text that the other replica has passed to [`Upstreams::forward`]. A client cannot set it.
    pub fn note(&self) -> &str {
        &self.note
    }
}

/// The result of [`Upstreams::forward`].
#[derive(Debug)]
pub enum Outcome<B> {
    /// This replica owns the cluster, and must serve the request.
    Local(Request<B>),
    /// The owner's response. After a protocol upgrade, the caller connects the two sides.
    Response(Response<Incoming>),
}

/// The connections to other replicas that carry the requests of one client connection.
pub struct Upstreams<B> {
    owners: Arc<dyn Owners>,
    service: &'static str,
    client: IpAddr,
    /// By the replica's address.
    slots: Mutex<BTreeMap<Arc<str>, Slot<B>>>,
}

impl<B> std::fmt::Debug for Upstreams<B> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Upstreams").field("service", &self.service).finish_non_exhaustive()
    }
}

enum Sender<B> {
    Shared(http2::SendRequest<Body<B>>),
    Dedicated(conn::http1::SendRequest<Body<B>>),
}

impl<B: RequestBody + Unpin> Upstreams<B> {
    /// Creates the set, without connections. The other replicas must serve HTTP/1.1 and HTTP/2 as `service`.
    pub fn new(owners: Arc<dyn Owners>, service: &'static str, client: IpAddr) -> Self {
        Self { owners, service, client, slots: Mutex::default() }
    }

    /// Sends a request to the owner of `cluster`, and waits during a failover. `note` must be printable ASCII.
    ///
    /// # Errors
    /// If no owner can be reached in time, or the owner fails before it responds.
    pub async fn forward(&self, cluster: &str, note: &str, request: Request<B>) -> Result<Outcome<B>, Error> {
        let (head, body) = request.into_parts();
        let mut body = Some(body);
        match self.exchange(cluster, note, &head, &mut body).await? {
            Some(response) => Ok(Outcome::Response(response)),
            None => Ok(Outcome::Local(Request::from_parts(head, body.ok_or(Error::Interrupted)?))),
        }
    }

    /// Sends a GET request of this replica's own to the owner of `cluster`. Returns `None` if this replica is the owner.
    pub async fn get(&self, cluster: &str, note: &str, uri: Uri) -> Result<Option<Response<Incoming>>, Error> {
        let (mut head, ()) = Request::new(()).into_parts();
        head.uri = uri;
        self.exchange(cluster, note, &head, &mut None).await
    }

    /// Returns `None`, and leaves `body` in place, if this replica is the owner.
    async fn exchange(
        &self,
        cluster: &str,
        note: &str,
        head: &Parts,
        body: &mut Option<B>,
    ) -> Result<Option<Response<Incoming>>, Error> {
        let hops = head.extensions.get::<Forwarded>().map_or(0, |forwarded| forwarded.hops);
        let is_upgrade = proxy::upgrade_protocol(&head.headers).is_some();
        let has_body = body.as_ref().is_some_and(|body| !body.is_end_stream());
        let mut replays_left = if head.method.is_safe() && !has_body { MAX_REPLAYS } else { 0 };
        let attempts = Attempts::start();
        if hops > 0 && !matches!(self.owners.locate(cluster), Location::Local) {
            attempts.pause().await?;
        }
        loop {
            match self.owners.locate(cluster) {
                Location::Local => return Ok(None),
                Location::Remote { address, ended } if hops < MAX_HOPS => {
                    if let Some(sender) = attempts.connect(&ended, self.connect(&address, &ended, is_upgrade)).await {
                        let mut request = outgoing(head, hops + 1, note).ok_or(Error::Unreachable)?;
                        if has_body {
                            *request.body_mut() = Either::Left(body.take().ok_or(Error::Interrupted)?);
                        }
                        let mut failure = match sender.send(request).await {
                            Ok(response) => return Ok(Some(for_client(response))),
                            Err(failure) => failure,
                        };
                        self.slots.lock().remove(&address);
                        match failure.take_message().map(Request::into_body) {
                            Some(Either::Left(unsent)) => *body = Some(unsent),
                            Some(Either::Right(_)) => {}
                            None => {
                                let error = error_chain(&failure.into_error());
                                tracing::debug!(cluster, %address, error, "a forwarded request failed");
                                replays_left = replays_left.checked_sub(1).ok_or(Error::Interrupted)?;
                            }
                        }
                    }
                }
                Location::Remote { .. } | Location::Unknown => {}
            }
            attempts.pause().await?;
        }
    }

    async fn connect(&self, address: &Arc<str>, ended: &Shutdown, is_upgrade: bool) -> io::Result<Sender<B>> {
        if is_upgrade {
            let stream =
                OwnerStream::new(self.owners.connect(address, self.service, self.client).await?, ended.clone());
            return Ok(Sender::Dedicated(http1::handshake(stream).await.map_err(io::Error::other)?));
        }
        let slot = self.slots.lock().entry(address.clone()).or_default().clone();
        let mut slot = slot.lock().await;
        if let Some(sender) = slot.as_ref().filter(|sender| !sender.is_closed()) {
            return Ok(Sender::Shared(sender.clone()));
        }
        let stream = self.owners.connect(address, self.service, self.client).await?;
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder
            .timer(TokioTimer::new())
            .keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT)
            .max_header_list_size(STREAM_WINDOW_BYTES)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
        let (sender, connection) = builder.handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        runtime::spawn(connection);
        Ok(Sender::Shared(slot.insert(sender).clone()))
    }
}

impl<B: RequestBody + Unpin> Sender<B> {
    /// The error contains the request if none of it was written.
    #[expect(clippy::result_large_err, reason = "hyper returns the request in its error")]
    async fn send(self, request: Request<Body<B>>) -> Result<Response<Incoming>, TrySendError<Request<Body<B>>>> {
        match self {
            Self::Shared(mut sender) => sender.try_send_request(request).await,
            Self::Dedicated(mut sender) => sender.try_send_request(request).await,
        }
    }
}

/// Returns the request for the owner, without a body. Fails if the note is not a valid header value.
fn outgoing<B>(head: &Parts, hops: u8, note: &str) -> Option<Request<Body<B>>> {
    let mut request = Request::new(Either::Right(Empty::new()));
    *request.method_mut() = head.method.clone();
    let mut headers = head.headers.clone();
    proxy::remove_hop_by_hop(&mut headers);
    headers.remove(header::EXPECT);
    if proxy::has_token(&head.headers, &header::TE, "trailers") {
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
    }
    headers.insert(FORWARDED_HEADER, HeaderValue::try_from(format!("{hops} {note}").trim_end()).ok()?);
    if let Some(protocol) = proxy::upgrade_protocol(&head.headers) {
        proxy::set_upgrade(&mut headers, protocol);
        *request.uri_mut() = head.uri.clone();
    } else {
        *request.version_mut() = Version::HTTP_2;
        *request.uri_mut() = absolute_uri(head)?;
    }
    *request.headers_mut() = headers;
    Some(request)
}

/// HTTP/2 needs an authority. The owner rejects a request whose Host header is missing or invalid.
fn absolute_uri(head: &Parts) -> Option<Uri> {
    let from_header = || Authority::try_from(head.headers.get(header::HOST)?.as_bytes()).ok();
    let authority = head.uri.authority().cloned().or_else(from_header).unwrap_or(Authority::from_static("invalid"));
    let path = head.uri.path_and_query().cloned().unwrap_or(PathAndQuery::from_static("/"));
    Uri::builder().scheme("http").authority(authority).path_and_query(path).build().ok()
}

fn for_client(mut response: Response<Incoming>) -> Response<Incoming> {
    *response.version_mut() = Version::HTTP_11;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        proxy::remove_hop_by_hop(response.headers_mut());
    }
    response
}
