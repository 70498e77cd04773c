//! The relay: accepts connections, and routes each request by its host to the relay's own API or to a subscriber.

mod base_protocol;
mod control;
mod hosted;
mod issuers;
mod listener;
mod proxy;
mod respond;
mod subscribers;

pub use hosted::Owners;

use crate::registration::Nonces;
use crate::{RelayUrl, headers};
use atproto::{PublicKey, Resolver};
use hosted::Host;
use http::uri::Authority;
use http::{StatusCode, header};
use issuers::Issuers;
use parking_lot::Mutex;
use respond::{Failure, Request, Response};
use runtime::Shutdown;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use subscribers::Subscribers;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use transport::certificates::CertificateSource;
use transport::drain::Drain;
use transport::tcp::Listener;
use transport::tls::ReloadingConfig;

/// Configuration of a [`Server`].
#[derive(Clone, Debug)]
pub struct ServerOptions {
    /// The address to listen on.
    pub listen: SocketAddr,
    /// The URL at which subscribers and visitors reach the relay. Defaults to `localhost` with the bound port.
    pub url: Option<RelayUrl>,
    /// The certificate for the URL's host and its subdomains. Without it, the listener speaks plain HTTP.
    pub tls: Option<TlsFiles>,
    /// If not empty, only these keys may register.
    pub allowed_keys: Vec<PublicKey>,
    /// Resolves the accounts that issue service tokens for their keys. Without it, only a key can issue its token.
    pub resolver: Option<Resolver>,
    /// The limits.
    pub limits: Limits,
}

impl ServerOptions {
    /// Returns the options of a plain HTTP relay for `localhost` that accepts any key.
    pub fn new(listen: SocketAddr) -> Self {
        Self { listen, url: None, tls: None, allowed_keys: Vec::new(), resolver: None, limits: Limits::default() }
    }
}

/// PEM files, which the relay reads again every minute so that a renewal needs no restart.
#[derive(Clone, Debug)]
pub struct TlsFiles {
    /// The certificate chain.
    pub certificate: PathBuf,
    /// The private key.
    pub key: PathBuf,
}

/// The limits of a [`Server`].
#[derive(Clone, Debug)]
pub struct Limits {
    /// Open connections, of visitors and subscribers together. Further ones wait in the listener's backlog.
    pub connections: usize,
    /// Open connections of one address or IPv6 /64. Further ones are closed. The default is unlimited, because a
    /// reverse proxy has one address.
    pub connections_per_address: usize,
    /// Registered subscribers.
    pub subscribers: usize,
    /// Requests and WebSockets in flight for one subscriber.
    pub requests_per_subscriber: usize,
    /// How long a subscriber may take to start its response.
    pub response_timeout: Duration,
    /// The interval between keepalive requests.
    pub keepalive_interval: Duration,
    /// A subscriber that sends nothing for this long is disconnected.
    pub silence_timeout: Duration,
    /// With [`Owners`], a subscriber that has no owner this long after its registration is disconnected.
    pub claim_timeout: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 4096,
            connections_per_address: usize::MAX,
            subscribers: 1024,
            requests_per_subscriber: 256,
            response_timeout: Duration::from_secs(30),
            keepalive_interval: Duration::from_secs(5),
            silence_timeout: Duration::from_secs(30),
            claim_timeout: Duration::from_secs(60),
        }
    }
}

/// The relay cannot start.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The address cannot be bound.
    #[error("cannot listen on {0}")]
    Listen(SocketAddr, #[source] std::io::Error),
    /// A certificate or key file cannot be used.
    #[error("cannot use {} for TLS: {reason}", path.display())]
    Tls {
        /// The file.
        path: PathBuf,
        /// The cause.
        reason: String,
    },
    /// The listener has a certificate, but the URL is not HTTPS.
    #[error("a relay that has a TLS certificate needs an https URL")]
    PlainUrl,
}

/// A running relay. Dropping it stops the relay.
#[derive(Debug)]
pub struct Server {
    url: RelayUrl,
    address: SocketAddr,
    /// `None` if the listener belongs to another server, which drains it.
    drain: Option<Drain>,
    shutdown: Shutdown,
    task: JoinHandle<()>,
}

impl Server {
    /// Binds the address and serves in the background. Port 0 in the URL stands for the bound port.
    pub async fn start(options: ServerOptions) -> Result<Self, ServerError> {
        let ServerOptions { listen, url, tls, allowed_keys, resolver, limits } = options;
        let url = url.unwrap_or_else(|| RelayUrl::localhost(0));
        if tls.is_some() && !url.is_https() {
            return Err(ServerError::PlainUrl);
        }
        let tls = tls.map(listener::load_tls).transpose()?;
        let failed = |error| ServerError::Listen(listen, error);
        let socket = TcpListener::bind(listen).await.map_err(failed)?;
        let address = socket.local_addr().map_err(failed)?;
        let url = if url.port() == 0 { url.with_port(address.port()) } else { url };
        let listener = Listener::from(socket);
        let drain = listener.drain().clone();
        let mut server = Self::spawn(Relay::new(url, allowed_keys, resolver, limits, None), listener, address, tls);
        server.drain = Some(drain);
        Ok(server)
    }

    /// Serves HTTPS on the connections of another server, and passes visitors only to subscribers that have an owner.
    /// A subscriber's certificate is requested for its owner.
    pub fn start_hosted(
        listener: Listener,
        url: RelayUrl,
        limits: Limits,
        certificates: Arc<dyn CertificateSource>,
        owners: Arc<dyn Owners>,
    ) -> std::io::Result<Self> {
        let (address, host) = (listener.local_addr()?, Host { certificates, owners });
        Ok(Self::spawn(Relay::new(url, Vec::new(), None, limits, Some(host)), listener, address, None))
    }

    fn spawn(relay: Relay, listener: Listener, address: SocketAddr, tls: Option<ReloadingConfig>) -> Self {
        let (url, shutdown) = (relay.url.clone(), relay.shutdown.clone());
        let task = runtime::spawn(listener::serve(Arc::new(relay), listener, tls));
        Self { url, address, drain: None, shutdown, task }
    }

    /// Returns the URL for clients.
    pub fn url(&self) -> &RelayUrl {
        &self.url
    }

    /// Returns the bound address.
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// Closes the listener and disconnects the subscribers. A relay with a socket of its own first gives the requests
    /// in flight five seconds to finish.
    pub async fn shutdown(mut self) {
        if let Some(drain) = &self.drain {
            drain.complete().await;
        }
        self.shutdown.trigger();
        let _ = (&mut self.task).await;
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.shutdown.trigger();
    }
}

/// The state that all connections share.
struct Relay {
    url: RelayUrl,
    allowed_keys: Vec<PublicKey>,
    issuers: Issuers,
    limits: Limits,
    host: Option<Host>,
    started: Instant,
    nonces: Mutex<Nonces>,
    subscribers: Subscribers,
    shutdown: Shutdown,
}

impl Relay {
    fn new(
        url: RelayUrl,
        allowed_keys: Vec<PublicKey>,
        resolver: Option<Resolver>,
        limits: Limits,
        host: Option<Host>,
    ) -> Self {
        Self {
            url,
            allowed_keys,
            issuers: Issuers::new(resolver),
            limits,
            host,
            started: Instant::now(),
            nonces: Mutex::new(Nonces::new()),
            subscribers: Subscribers::default(),
            shutdown: Shutdown::new(),
        }
    }

    fn subdomain_of<'a>(&self, host: &'a str) -> Option<&'a str> {
        host.strip_suffix(self.url.domain())?.strip_suffix('.')
    }

    /// Whether the subscriber of `subdomain` may get visitors.
    fn serves(&self, subdomain: &str) -> bool {
        let has_owner = |host: &Host| host.owners.owner(&format!("{subdomain}.{}", self.url.domain())).is_some();
        self.host.as_ref().is_none_or(has_owner)
    }

    async fn handle(self: &Arc<Self>, request: Request, visitor: IpAddr) -> Response {
        let host = request.headers().get(header::HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
        let host = host.map(|host| host.host().trim_end_matches('.').to_ascii_lowercase()).unwrap_or_default();
        if host == self.url.domain() {
            return control::handle(self, request).await;
        }
        let result = match self.subdomain_of(&host) {
            Some(subdomain) => self.forward(subdomain, request, visitor).await,
            None => Err(Failure::not_found(format!("this relay serves only {} and its subdomains", self.url.domain()))),
        };
        result.unwrap_or_else(Failure::into_response)
    }

    async fn forward(&self, subdomain: &str, mut request: Request, visitor: IpAddr) -> Result<Response, Failure> {
        if request.method() == http::Method::CONNECT || !request.uri().path().starts_with('/') {
            return Err(Failure::invalid("the request must have a path"));
        }
        let websocket_key = respond::websocket_key(&request);
        let Some(subscriber) = self.subscribers.get(subdomain).filter(|_| self.serves(subdomain)) else {
            return base_protocol::no_subscriber(request, websocket_key);
        };
        let call = subscriber.begin_call().ok_or_else(|| {
            let message = format!("this address has {} requests in flight", self.limits.requests_per_subscriber);
            Failure::new(StatusCode::SERVICE_UNAVAILABLE, "Overloaded", message)
        })?;
        let (scheme, host) = (self.url.scheme(), format!("{subdomain}.{}", self.url.authority()));
        headers::filter_request(request.headers_mut(), scheme, &host, visitor);

        let timeout = self.limits.response_timeout;
        let mut response = match websocket_key {
            _ if subscriber.supports_streams => proxy::forward(call, request, websocket_key.is_some(), timeout).await?,
            Some(key) => base_protocol::subscribe(call, request, &key)?,
            None => base_protocol::call(call, request, timeout).await?,
        };
        headers::filter_response(response.headers_mut(), scheme, &host);
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            headers::add_websocket_upgrade(response.headers_mut());
        }
        Ok(response)
    }
}
