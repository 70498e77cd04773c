//! The relay server, which forwards encrypted packets between the endpoints that are connected to it.
//!
//! Endpoints are peers that use iroh (a peer-to-peer QUIC library). They need a relay when they cannot reach each other
//! directly.

mod announcement;
mod announcer;
mod clients;
mod connections;
mod gateways;
mod hosted;
mod routes;

use std::io;
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use http::header::STRICT_TRANSPORT_SECURITY;
use http::{HeaderMap, HeaderValue};
use iroh_relay::KeyCache;
use iroh_relay::server::{ClientRateLimit, Handlers, QuicConfig, RelayService, Server, ServerConfig};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::net::{TcpListener, TcpSocket};
use tokio::task::JoinHandle;
use transport::certificates::server_config;
use transport::drain::Drain;
use transport::key_pair;
use transport::tcp::Listener;
use transport::tls::ReloadingConfig;

use self::clients::ClientLimit;
use self::connections::{Connections, Encryption, HandshakeLimits};
use self::gateways::Gateways;
use crate::error::describe;
use crate::{EndpointId, Error, RelayUrl};

pub use self::announcer::{Announcer, Outcome};
pub use self::clients::OwnEndpoints;
pub use self::hosted::{HostedOptions, HostedRelay};

/// The default of [`Options::max_clients`].
pub const DEFAULT_MAX_CLIENTS: u32 = 4096;
/// The UDP port on which endpoints expect [`Tls::address_discovery`].
pub const ADDRESS_DISCOVERY_PORT: u16 = iroh_relay::defaults::DEFAULT_RELAY_QUIC_PORT;

/// The number of parsed public keys that the relay caches. iroh's default reserves memory for a million.
const KEY_CACHE_CAPACITY: usize = 4096;
const LISTEN_BACKLOG: u32 = 1024;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
/// The lowest limit on handshakes, whatever [`Options::max_clients`] is.
const MIN_HANDSHAKE_LIMIT: usize = 1024;

/// The configuration of a [`Relay`].
#[derive(Clone, Debug)]
pub struct Options {
    /// The TCP address to listen on.
    pub listen: SocketAddr,
    /// Serves HTTPS instead of HTTP.
    pub tls: Option<Tls>,
    /// The maximum number of connected endpoints. A public address with 64 endpoints gets none of the last quarter.
    pub max_clients: u32,
    /// The endpoints that are admitted above `max_clients`. A gateway's replicas and expected nodes are too.
    pub admitted: Vec<EndpointId>,
    /// The rate at which each endpoint may send. `None` is unlimited.
    pub client_bytes_per_second: Option<NonZeroU32>,
}

impl Options {
    /// Returns the options of an HTTP relay on `listen`.
    pub fn new(listen: SocketAddr) -> Self {
        Self {
            listen,
            tls: None,
            max_clients: DEFAULT_MAX_CLIENTS,
            admitted: Vec::new(),
            client_bytes_per_second: None,
        }
    }
}

/// The TLS configuration of a relay. The files are reloaded every minute.
#[derive(Clone, Debug)]
pub struct Tls {
    /// The PEM certificate chain.
    pub certificate_file: PathBuf,
    /// The PEM private key.
    pub key_file: PathBuf,
    /// A UDP address on which the relay tells endpoints their public addresses, which NAT traversal needs.
    pub address_discovery: Option<SocketAddr>,
}

/// A running relay. It stops when dropped.
#[derive(Debug)]
pub struct Relay {
    address: SocketAddr,
    url: RelayUrl,
    drain: Drain,
    shutdown: runtime::Shutdown,
    task: JoinHandle<()>,
    address_discovery: Option<Server>,
}

impl Relay {
    /// Starts a relay.
    pub async fn start(options: Options) -> Result<Self, Error> {
        let mut encryption = Encryption::None;
        let mut headers = HeaderMap::new();
        let mut address_discovery = None;
        if let Some(tls) = &options.tls {
            let config = load_tls(tls.clone())?;
            if let Some(address) = tls.address_discovery {
                address_discovery = Some(start_address_discovery(address, config.clone()).await?);
            }
            encryption = Encryption::Config(Arc::new(config));
            headers.insert(STRICT_TRANSPORT_SECURITY, HeaderValue::from_static("max-age=63072000; includeSubDomains"));
        }
        let bind_error = |error: io::Error| Error::Bind(format!("{}: {error}", options.listen));
        let socket = bind(options.listen).map_err(bind_error)?;
        let address = socket.local_addr().map_err(bind_error)?;
        let scheme = if options.tls.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{address}").parse::<RelayUrl>().map_err(|error| Error::Bind(describe(error)))?;

        // All clients may share the address of a proxy, and they reconnect together after a restart.
        let max_clients = options.max_clients as usize;
        let limits = HandshakeLimits {
            total: max_clients.max(MIN_HANDSHAKE_LIMIT),
            per_address: usize::MAX,
            timeout: HANDSHAKE_TIMEOUT,
        };
        let gateways = Arc::new(Gateways::new(options.admitted));
        let clients = ClientLimit::new(max_clients, usize::MAX, None)
            .with_reserve(max_clients / 4)
            .with_gateways(Arc::clone(&gateways));
        let service = new_service(routes::standalone(), headers, clients, options.client_bytes_per_second);
        let connections = Connections { service, encryption, limits, gateways };
        let drain = Drain::default();
        let listener = Listener::from(socket).with_drain(drain.clone());
        let shutdown = runtime::Shutdown::new();
        let stopped = shutdown.clone();
        let task = runtime::spawn(async move { connections.serve(&listener, &stopped).await });
        Ok(Self { address, url, drain, shutdown, task, address_discovery })
    }

    /// The TCP address that the relay listens on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The URL of [`Self::address`].
    pub fn url(&self) -> RelayUrl {
        self.url.clone()
    }

    /// Lets the HTTP requests finish, and then disconnects all endpoints and stops listening.
    pub async fn shutdown(mut self) {
        self.drain.complete().await;
        self.shutdown.trigger();
        if let Err(error) = (&mut self.task).await {
            tracing::warn!(%error, "the relay did not stop cleanly");
        }
        if let Some(server) = self.address_discovery.take()
            && let Err(error) = server.shutdown().await
        {
            tracing::warn!(%error, "the relay's address discovery did not stop cleanly");
        }
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.shutdown.trigger();
    }
}

fn new_service(
    routes: Handlers,
    headers: HeaderMap,
    clients: ClientLimit,
    client_bytes_per_second: Option<NonZeroU32>,
) -> RelayService {
    let rate_limit = client_bytes_per_second.map(ClientRateLimit::new);
    RelayService::new(routes, headers, rate_limit, KeyCache::new(KEY_CACHE_CAPACITY), Arc::new(clients), Arc::default())
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(LISTEN_BACKLOG)
}

async fn start_address_discovery(address: SocketAddr, tls: rustls::ServerConfig) -> Result<Server, Error> {
    let mut quic = QuicConfig::new(address);
    quic.server_config = Some(tls);
    let mut config = ServerConfig::default();
    config.quic = Some(quic);
    Server::spawn(config).await.map_err(|error| Error::Bind(describe(error)))
}

fn load_tls(tls: Tls) -> Result<rustls::ServerConfig, Error> {
    let load = move || key_pair::read(&tls.certificate_file, &tls.key_file).map(server_config);
    let config = ReloadingConfig::new("the link relay", load).map_err(|error| Error::Tls(error.to_string()))?;
    Ok(transport::tls::server_builder().with_no_client_auth().with_cert_resolver(Arc::new(ReloadingResolver(config))))
}

/// Provides the current certificate to a configuration that all connections share.
#[derive(Debug)]
struct ReloadingResolver(ReloadingConfig);

impl ResolvesServerCert for ReloadingResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0.current().cert_resolver.resolve(hello)
    }
}
