//! A relay inside another server, which provides its connections and its certificate.

use std::collections::VecDeque;
use std::net::{IpAddr, Shutdown};
use std::num::NonZeroU32;
use std::os::fd::AsFd as _;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode};
use http_body_util::Empty;
use hyper::body::Incoming;
use hyper::service::{Service as _, service_fn};
use iroh_relay::KeyCache;
use iroh_relay::server::http_server::{BytesBody, HyperResult, RelayServiceWithNotify};
use iroh_relay::server::streams::MaybeTlsStream;
use iroh_relay::server::{ClientRateLimit, Handlers, RelayService};
use runtime::{BoxError, address_key};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio_rustls::TlsAcceptor;
use transport::certificates::{self, CertificateSource, Holder};
use transport::drain;
use transport::http_server::Config;
use transport::tcp::Listener;

use super::clients::{ADDRESS_HEADER, ClientLimit, OwnEndpoints};
use super::{DEFAULT_MAX_CLIENTS, KEY_CACHE_CAPACITY};

/// The path at which clients measure their latency to the relay.
const RELAY_PROBE_PATH: &str = "/ping";
/// [`HostedOptions::handshake_timeout`] replaces the header timeout.
const HTTP: Config = Config::new().without_header_timeout().max_header_bytes(16 << 10);

/// The configuration of a [`HostedRelay`]. An IPv6 /64 counts as one address.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct HostedOptions {
    /// The relay's host name.
    pub host: String,
    /// The source of the host name's certificate.
    pub certificates: Arc<dyn CertificateSource>,
    /// The server's own endpoints, which the limits on the number of endpoints do not count.
    pub own_endpoints: Option<OwnEndpoints>,
    /// The nodes that this expects are admitted even if the relay is full.
    #[doc(hidden)]
    pub admission: Option<crate::admission::Admission>,
    /// The maximum number of connected endpoints.
    pub max_clients: usize,
    /// The maximum number of connected endpoints of one address.
    pub max_clients_per_address: usize,
    /// The maximum number of connections whose endpoint has not authenticated yet. A further one closes the oldest.
    pub max_handshakes: usize,
    /// The maximum number of such connections of one address. A further one closes that address's oldest.
    pub max_handshakes_per_address: usize,
    /// How long an endpoint may take to authenticate.
    pub handshake_timeout: Duration,
    /// The rate at which each endpoint may send. `None` is unlimited.
    pub client_bytes_per_second: Option<NonZeroU32>,
}

impl HostedOptions {
    /// Returns the limits for a relay that anyone can reach.
    pub fn new(host: String, certificates: Arc<dyn CertificateSource>) -> Self {
        Self {
            host,
            certificates,
            own_endpoints: None,
            admission: None,
            max_clients: DEFAULT_MAX_CLIENTS as usize,
            max_clients_per_address: 256,
            max_handshakes: 1024,
            max_handshakes_per_address: 64,
            handshake_timeout: Duration::from_secs(10),
            client_bytes_per_second: NonZeroU32::new(64 << 20),
        }
    }
}

/// An HTTPS relay without a socket of its own. Clones share the connected endpoints.
#[derive(Clone, Debug)]
pub struct HostedRelay {
    options: Arc<HostedOptions>,
    service: RelayService,
}

impl HostedRelay {
    /// Creates a relay, which does nothing until [`serve`](Self::serve) runs.
    pub fn new(options: HostedOptions) -> Self {
        let mut handlers = Handlers::default();
        // Endpoints measure their latency to each relay before they connect to one.
        handlers.insert((Method::GET, RELAY_PROBE_PATH), Box::new(respond_to_probe));
        let clients =
            ClientLimit::new(options.max_clients, options.max_clients_per_address, options.own_endpoints.clone())
                .with_admission(options.admission.clone());
        let service = RelayService::new(
            handlers,
            HeaderMap::new(),
            options.client_bytes_per_second.map(ClientRateLimit::new),
            KeyCache::new(KEY_CACHE_CAPACITY),
            Arc::new(clients),
            Arc::default(),
        );
        Self { options: Arc::new(options), service }
    }

    /// Serves the connections of `listener` until `shutdown`, and then disconnects all endpoints. Dropping the future
    /// disconnects them too.
    pub async fn serve(&self, listener: &Listener, shutdown: &runtime::Shutdown) {
        // The tasks of iroh keep an endpoint connected until the service shuts down, so a separate task does that.
        let shutdown = shutdown.child();
        let _guard = shutdown.trigger_on_drop();
        let service = self.service.clone();
        let stopped = shutdown.clone();
        let disconnected = runtime::spawn(async move {
            stopped.triggered().await;
            service.shutdown().await;
        });
        let mut handshakes = VecDeque::new();
        while let Some((stream, peer)) = shutdown.unless_triggered(listener.acceptor("the link relay").accept()).await {
            let address = address_key(peer.ip().to_canonical());
            self.evict_if_full(&mut handshakes, address);
            let (relay, ended) = (self.clone(), shutdown.child());
            handshakes.push_back((address, ended.clone()));
            let tracked = listener.drain().connection();
            runtime::spawn(async move {
                if let Err(error) = relay.admit(stream, address, &tracked, &ended).await {
                    tracing::debug!(%peer, %error, "a connection to the link relay failed");
                }
                ended.trigger();
            });
        }
        let _ = disconnected.await;
    }

    /// Makes room for a handshake of `address`. Refusing it would let silent clients lock out the others, including the
    /// server's own endpoint, whose address the Pods on its host share.
    fn evict_if_full(&self, handshakes: &mut VecDeque<(IpAddr, runtime::Shutdown)>, address: IpAddr) {
        handshakes.retain(|(_, ended)| !ended.is_triggered());
        let of_address = || handshakes.iter().filter(|(other, _)| *other == address);
        let oldest = if of_address().count() >= self.options.max_handshakes_per_address {
            of_address().next()
        } else {
            handshakes.front().filter(|_| handshakes.len() >= self.options.max_handshakes)
        };
        if let Some((_, ended)) = oldest {
            ended.trigger();
        }
    }

    /// Closes the connection unless an endpoint authenticates on it in time, and before `shutdown`.
    async fn admit(
        &self,
        stream: TcpStream,
        address: IpAddr,
        tracked: &drain::Connection,
        shutdown: &runtime::Shutdown,
    ) -> Result<(), BoxError> {
        // After the WebSocket upgrade, a task of iroh owns the stream and waits for the endpoint without a time limit.
        let duplicate = std::net::TcpStream::from(stream.as_fd().try_clone_to_owned()?);
        let handshake = Box::pin(self.handshake(stream, address, tracked));
        let handshake = tokio::time::timeout(self.options.handshake_timeout, tracked.run(handshake));
        match shutdown.unless_triggered(handshake).await {
            Some(Ok(result)) => result,
            Some(Err(_)) | None => Ok(duplicate.shutdown(Shutdown::Both)?),
        }
    }

    /// Completes when the connection has closed, or when iroh has admitted its endpoint.
    async fn handshake(&self, stream: TcpStream, address: IpAddr, tracked: &drain::Connection) -> Result<(), BoxError> {
        let certificate = self.options.certificates.certificate(&self.options.host, Holder::Operator).await?;
        let stream = TlsAcceptor::from(Arc::new(certificates::server_config(certificate))).accept(stream).await?;

        let on_admission = Arc::new(Notify::new());
        let admitted = pin!(on_admission.notified());
        let relay = RelayServiceWithNotify::new(self.service.clone(), Arc::clone(&on_admission));
        let (address, is_upgraded) = (HeaderValue::try_from(address.to_string())?, AtomicBool::new(false));
        let service = service_fn(|mut request: Request<Incoming>| {
            request.headers_mut().insert(ADDRESS_HEADER, address.clone());
            tracked.begin_request(request.version());
            let mut response = relay.call(request).into_inner();
            if let Ok(response) = &mut response {
                tracked.finish_response(response);
                is_upgraded.fetch_or(response.status() == StatusCode::SWITCHING_PROTOCOLS, Ordering::Relaxed);
            }
            std::future::ready(response)
        });
        HTTP.serve_http1(MaybeTlsStream::Tls(stream), service).with_graceful_shutdown(tracked.closing()).await?;
        if is_upgraded.load(Ordering::Relaxed) {
            admitted.await;
        }
        Ok(())
    }
}

fn respond_to_probe(_: Request<Incoming>, response: http::response::Builder) -> HyperResult<http::Response<BytesBody>> {
    Ok(response.body(Box::new(Empty::<Bytes>::new()) as BytesBody)?)
}
