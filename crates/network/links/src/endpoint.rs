//! Binds an iroh endpoint and connects its accepting and dialing sides.
//!
//! iroh is a peer-to-peer QUIC library. Its connections, called links here, run directly over UDP or through a relay
//! server. A ticket holds a peer's public key and addresses. The optional guard keeps untrusted tickets from reaching
//! private addresses.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use iroh::address_lookup::PkarrResolver;
use iroh::dns::{DnsResolver, NameserverConfig};
use iroh::endpoint::{QuicTransportConfig, presets};
use iroh::tls::CaTlsConfig;
use iroh::{EndpointId, NetReportConfig, RelayConfig, RelayMap, RelayMode, SecretKey, TransportAddr, Watcher};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use crate::admission::{Admission, pass_for};
use crate::client::Pool;
use crate::error::describe;
use crate::guard::Guard;
use crate::liveness::PingRate;
use crate::packet_runtime::PacketRuntime;
use crate::server::{Protocol, Server};
use crate::socket::Socket;
use crate::stream::INITIAL_RECEIVE_WINDOW;
use crate::{AbortOnDrop, Client, Error, Handler, Options, Ticket, Udp, Usage};

/// The longest time that [`Endpoint::close`] waits for peers to acknowledge.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The unacknowledged stream data that one connection may buffer.
const SEND_WINDOW_BYTES: u64 = 2 << 20;
/// The datagrams that one connection may buffer in each direction.
const DATAGRAM_BUFFER_BYTES: usize = 256 << 10;
/// The address that an endpoint without UDP offers for NAT traversal. With no address, iroh retries the traversal to each
/// peer ten times a second for as long as they are connected. The peer's probes stay on its host, at the discard port.
const PLACEHOLDER_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V6(Ipv6Addr::LOCALHOST), 9);

/// One end of any number of links. Clones share the endpoint.
#[derive(Clone)]
pub struct Endpoint(Arc<Inner>);

struct Inner {
    socket: Socket,
    ticket: Ticket,
    options: Options,
    server: Arc<Server>,
    pool: Arc<Pool>,
    _accept_task: AbortOnDrop,
}

impl Endpoint {
    /// Binds an endpoint whose tasks run on the current runtime. It connects to its relay in the background.
    pub async fn bind(key: SecretKey, options: Options) -> Result<Self, Error> {
        Self::bind_with_guard(key, Guard::new(&options), options, None, None).await
    }

    /// Like [`bind`](Self::bind). A server that expects the holder of `secret` admits this endpoint before strangers.
    pub async fn bind_with_secret(key: SecretKey, options: Options, secret: Option<&str>) -> Result<Self, Error> {
        Self::bind_with_guard(key, Guard::new(&options), options, None, secret.map(pass_for)).await
    }

    /// Binds an endpoint for many peers, whose packets are processed on threads of their own. Handlers run on the current
    /// runtime. With `local_relay`, it reaches the relay of that name at that address, because many hosts cannot connect
    /// to their own public address. That needs [`Options::guard`].
    pub async fn bind_server(
        key: SecretKey,
        options: Options,
        local_relay: Option<(&str, IpAddr)>,
    ) -> Result<Self, Error> {
        let mut guard = Guard::new(&options);
        if let Some((host, address)) = local_relay {
            guard = guard.map(|guard| guard.with_local_relay(host, address));
        }
        let packet_runtime = PacketRuntime::start().map_err(|error| Error::Bind(error.to_string()))?;
        Self::bind_with_guard(key, guard, options, Some(packet_runtime), None).await
    }

    async fn bind_with_guard(
        key: SecretKey,
        guard: Option<Guard>,
        options: Options,
        packet_runtime: Option<PacketRuntime>,
        pass: Option<String>,
    ) -> Result<Self, Error> {
        let resolver = guard.clone().map_or_else(|| unguarded_resolver(&options), DnsResolver::custom);
        let mut net_report = NetReportConfig::default();
        net_report.captive_portal_check = false;
        let builder = iroh::Endpoint::builder(presets::Minimal)
            // With iroh's provider, a ClientHello exceeds the first packet, from which a server reads the node's pass.
            .crypto_provider(transport::tls::provider())
            .secret_key(key)
            .relay_mode(relay_mode(&options, pass.as_deref()))
            .ca_tls_config(trusted_roots(&options)?)
            .dns_resolver(resolver.clone())
            .net_report_config(net_report)
            .transport_config(transport_config(&options, PingRate::Low));
        let builder = match options.udp {
            Udp::Auto if options.prefers_udp() => builder,
            Udp::Auto | Udp::Off => builder.clear_ip_transports().external_addr(PLACEHOLDER_ADDRESS),
            Udp::Bind(address) => {
                builder.clear_ip_transports().bind_addr(address).map_err(|error| Error::Bind(describe(error)))?
            }
        };
        let iroh = match &packet_runtime {
            Some(runtime) => {
                let bound = runtime.handle().spawn(bind_boxed(builder)).await;
                bound.map_err(|error| Error::Bind(error.to_string()))??
            }
            None => bind_boxed(builder).await?,
        };
        let discovery = options.discovery.clone().map(PkarrResolver::builder);
        let discovery = discovery.map(|builder| builder.dns_resolver(resolver).build(iroh.tls_config().clone()));
        let ticket = ticket_of(&iroh, &options);
        let socket = Socket::new(iroh, packet_runtime);
        let pool =
            Pool::new(socket.clone(), guard, discovery, transport_config(&options, PingRate::High), pass.as_deref());
        let server = Server::new(socket.clone(), &options);
        let accept_task = AbortOnDrop(runtime::spawn(Arc::clone(&server).run()));
        Ok(Self(Arc::new(Inner { socket, ticket, options, server, pool, _accept_task: accept_task })))
    }

    /// The endpoint's public key.
    pub fn id(&self) -> EndpointId {
        self.0.ticket.id()
    }

    /// The options that the endpoint was bound with.
    pub fn options(&self) -> &Options {
        &self.0.options
    }

    /// The ticket that peers dial. It depends only on the key and the relays, so it survives restarts. The ticket of an
    /// endpoint without relays holds its UDP address instead.
    pub fn ticket(&self) -> Ticket {
        self.0.ticket.clone()
    }

    /// Waits until the endpoint is connected to one of its relays, if it has any. Dialing does not require this.
    pub async fn online(&self) {
        if self.options().relays.is_empty() {
            return;
        }
        match self.0.socket.get() {
            Some(iroh) => iroh.online().await,
            None => std::future::pending().await,
        }
    }

    /// Waits until the endpoint is connected to none of its relays.
    pub async fn offline(&self) {
        let Some(mut relays) = self.0.socket.get().map(|iroh| iroh.home_relay_status()) else { return };
        while relays.get().iter().any(|relay| relay.is_connected()) && relays.updated().await.is_ok() {}
    }

    /// Passes the streams of new connections for the protocol `alpn` to `handler`.
    pub fn serve(&self, alpn: &'static [u8], handler: impl Handler) {
        self.register(alpn, Protocol::Streams(Arc::new(handler)));
    }

    /// Subjects further incoming connections to `admission`. Only the first call has an effect.
    pub fn set_admission(&self, admission: Admission) {
        self.0.server.admission.get_or_init(|| admission);
    }

    /// Returns a client without connecting. Clients with equal tickets share connections.
    pub fn client(&self, ticket: Ticket) -> Client {
        Client::new(self.clone(), ticket)
    }

    /// The incoming connections and streams that count against the endpoint's limits.
    pub fn usage(&self) -> Usage {
        self.0.server.usage()
    }

    /// Closes the incoming connections, and ignores further ones. The endpoint can still dial.
    pub fn disconnect_clients(&self) {
        self.0.server.disconnect.trigger();
    }

    /// Closes all connections and notifies the peers. The UDP port is free once their streams are dropped.
    pub async fn close(&self) {
        if let Some(iroh) = self.0.socket.get() {
            let _ = tokio::time::timeout(CLOSE_TIMEOUT, iroh.close()).await;
        }
        self.0.socket.release();
        self.0.server.clear();
    }

    pub(crate) fn register(&self, alpn: &'static [u8], protocol: Protocol) {
        self.0.server.register(alpn, protocol);
    }

    /// Returns `None` after [`close`](Self::close).
    #[cfg(feature = "relay")]
    pub(crate) fn iroh(&self) -> Option<iroh::Endpoint> {
        self.0.socket.get()
    }

    pub(crate) fn pool(&self) -> &Arc<Pool> {
        &self.0.pool
    }

    /// The port of the endpoint's IPv4 socket, if it has one.
    pub(crate) fn udp_port(&self) -> Option<u16> {
        self.0.socket.get()?.bound_sockets().iter().find(|socket| socket.is_ipv4()).map(|socket| socket.port())
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Endpoint").field(&self.id()).finish()
    }
}

/// Boxes iroh's very large `bind` future, so that it is compiled once instead of in every calling crate.
fn bind_boxed(
    builder: iroh::endpoint::Builder,
) -> futures_util::future::BoxFuture<'static, Result<iroh::Endpoint, Error>> {
    Box::pin(async { builder.bind().await.map_err(|error| Error::Bind(describe(error))) })
}

fn ticket_of(iroh: &iroh::Endpoint, options: &Options) -> Ticket {
    let mut ticket = Ticket::new(iroh.id(), options.relays.iter().cloned());
    if ticket.0.is_empty() {
        let sockets = iroh.bound_sockets().into_iter().filter(|socket| !socket.ip().is_unspecified());
        ticket.0.addrs.extend(sockets.map(TransportAddr::Ip));
    }
    ticket
}

fn relay_mode(options: &Options, pass: Option<&str>) -> RelayMode {
    // Only a relay with a certificate can report an endpoint's public UDP address over QUIC.
    let relays = options.relays.iter().cloned().map(|url| match url.scheme() {
        "https" => RelayConfig::from(url),
        _ => RelayConfig::new(url, None),
    });
    let relays: RelayMap = relays.collect();
    RelayMode::Custom(match pass {
        Some(pass) => relays.with_auth_token(pass),
        None => relays,
    })
}

/// Returns a resolver that, unlike iroh's default, never falls back to public DNS servers.
fn unguarded_resolver(options: &Options) -> DnsResolver {
    let builder = DnsResolver::builder().disable_fallback();
    if options.nameservers.is_empty() {
        return builder.with_system_defaults().build();
    }
    builder.add_nameserver_configs(options.nameservers.iter().copied().map(NameserverConfig::udp)).build()
}

fn trusted_roots(options: &Options) -> Result<CaTlsConfig, Error> {
    let Some(pem) = &options.relay_ca_pem else { return Ok(CaTlsConfig::embedded()) };
    match CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>() {
        Ok(roots) if !roots.is_empty() => Ok(CaTlsConfig::embedded().with_extra_roots(roots)),
        _ => Err(Error::Tls("the relay CA is not a PEM certificate".to_owned())),
    }
}

fn transport_config(options: &Options, ping_rate: PingRate) -> QuicTransportConfig {
    QuicTransportConfig::builder()
        .keep_alive_interval(ping_rate.ping_interval())
        .max_concurrent_bidi_streams(options.limits.streams_per_connection.into())
        .max_concurrent_uni_streams(0_u32.into())
        .receive_window(INITIAL_RECEIVE_WINDOW)
        .send_window(SEND_WINDOW_BYTES)
        .datagram_receive_buffer_size(Some(DATAGRAM_BUFFER_BYTES))
        .datagram_send_buffer_size(DATAGRAM_BUFFER_BYTES)
        .build()
}
