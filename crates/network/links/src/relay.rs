//! The relay server, which forwards encrypted packets between the endpoints that are connected to it.
//!
//! Endpoints are peers that use iroh (a peer-to-peer QUIC library). They need a relay when they cannot reach each other
//! directly.

mod clients;
mod hosted;

use std::net::{Ipv4Addr, SocketAddr};
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::Arc;

use iroh_relay::server::{CertConfig, ClientRateLimit, QuicConfig, RelayConfig, Server, ServerConfig, TlsConfig};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use transport::certificates::server_config;
use transport::key_pair;
use transport::tls::ReloadingConfig;

use self::clients::ClientLimit;
use crate::error::describe;
use crate::{Error, RelayUrl};

pub use self::clients::OwnEndpoints;
pub use self::hosted::{HostedOptions, HostedRelay};

/// The default of [`Options::max_clients`].
pub const DEFAULT_MAX_CLIENTS: u32 = 4096;
/// The UDP port on which endpoints expect [`Tls::address_discovery`].
pub const ADDRESS_DISCOVERY_PORT: u16 = iroh_relay::defaults::DEFAULT_RELAY_QUIC_PORT;

/// The number of parsed public keys that the relay caches. iroh's default reserves memory for a million.
const KEY_CACHE_CAPACITY: usize = 4096;

/// The configuration of a [`Relay`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Options {
    /// The TCP address to listen on.
    pub listen: SocketAddr,
    /// Serves HTTPS instead of HTTP.
    pub tls: Option<Tls>,
    /// The maximum number of connected endpoints.
    pub max_clients: u32,
    /// The rate at which each endpoint may send. `None` is unlimited.
    pub client_bytes_per_second: Option<NonZeroU32>,
}

impl Options {
    /// Returns the options of an HTTP relay on `listen`.
    pub fn new(listen: SocketAddr) -> Self {
        Self { listen, tls: None, max_clients: DEFAULT_MAX_CLIENTS, client_bytes_per_second: None }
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
    server: Server,
    address: SocketAddr,
    url: RelayUrl,
}

impl Relay {
    /// Starts a relay.
    ///
    /// # Errors
    /// Fails if an address cannot be bound or the certificate cannot be loaded.
    pub async fn start(options: Options) -> Result<Self, Error> {
        let mut config = ServerConfig::default();
        let mut relay = RelayConfig::new(options.listen);
        relay.key_cache_capacity = Some(KEY_CACHE_CAPACITY);
        relay.access = Arc::new(ClientLimit::new(options.max_clients as usize, usize::MAX, None));
        relay.limits.client_rx = options.client_bytes_per_second.map(ClientRateLimit::new);
        if let Some(tls) = &options.tls {
            relay.tls =
                Some(TlsConfig::new(options.listen, CertConfig::Manual { server_config: load_tls(tls.clone())? }));
            // With TLS, iroh also opens an HTTP port for captive portal detection, which our endpoints do not use.
            relay.http_bind_addr = (Ipv4Addr::LOCALHOST, 0).into();
            config.quic = tls.address_discovery.map(QuicConfig::new);
        }
        config.relay = Some(relay);
        let server = Server::spawn(config).await.map_err(|error| Error::Bind(describe(error)))?;
        let address = server.https_addr().or(server.http_addr()).unwrap_or(options.listen);
        let scheme = if options.tls.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{address}").parse::<RelayUrl>().map_err(|error| Error::Bind(describe(error)))?;
        Ok(Self { server, address, url })
    }

    /// The TCP address that the relay listens on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The URL of [`Self::address`].
    pub fn url(&self) -> RelayUrl {
        self.url.clone()
    }

    /// Disconnects all endpoints and stops listening.
    pub async fn shutdown(self) {
        if let Err(error) = self.server.shutdown().await {
            tracing::warn!(%error, "the relay did not stop cleanly");
        }
    }
}

fn load_tls(tls: Tls) -> Result<rustls::ServerConfig, Error> {
    let load = move || key_pair::read(&tls.certificate_file, &tls.key_file).map(server_config);
    let config = ReloadingConfig::new("the link relay", load).map_err(|error| Error::Tls(error.to_string()))?;
    Ok(transport::tls::server_builder().with_no_client_auth().with_cert_resolver(Arc::new(ReloadingResolver(config))))
}

/// Provides the current certificate to iroh, which keeps one configuration for all connections.
#[derive(Debug)]
struct ReloadingResolver(ReloadingConfig);

impl ResolvesServerCert for ReloadingResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0.current().cert_resolver.resolve(hello)
    }
}
