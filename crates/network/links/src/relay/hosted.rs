//! A relay inside another server, which provides its connections and its certificate.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use http::HeaderMap;
use transport::certificates::CertificateSource;
use transport::tcp::Listener;

use super::clients::{ClientLimit, OwnEndpoints};
use super::connections::{Connections, Encryption, HandshakeLimits};
use super::gateways::Gateways;
use super::{DEFAULT_MAX_CLIENTS, new_service, routes};

/// The configuration of a [`HostedRelay`]. An IPv6 /64 counts as one address.
#[derive(Clone, Debug)]
pub struct HostedOptions {
    /// The relay's host name.
    pub host: String,
    /// The source of the host name's certificate.
    pub certificates: Arc<dyn CertificateSource>,
    /// The server's own endpoints, which the limits on the number of endpoints do not count.
    pub own_endpoints: Option<OwnEndpoints>,
    /// The nodes that this expects are admitted even if the relay is full.
    pub admission: Option<crate::admission::Admission>,
    /// So are the endpoints that this gateway's processes announce.
    pub gateway: Option<crate::EndpointId>,
    /// The maximum number of connected endpoints.
    pub max_clients: usize,
    /// The maximum number of connected endpoints of one address.
    pub max_clients_per_address: usize,
    /// The maximum number of connections whose endpoint has not authenticated yet. A further one closes the oldest,
    /// or that of an address with many.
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
            gateway: None,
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
    connections: Connections,
}

impl HostedRelay {
    /// Creates a relay, which does nothing until [`serve`](Self::serve) runs.
    pub fn new(options: HostedOptions) -> Self {
        let gateways = Arc::new(Gateways::new(options.gateway.into_iter().collect()));
        let clients = ClientLimit::new(options.max_clients, options.max_clients_per_address, options.own_endpoints)
            .with_admission(options.admission)
            .with_gateways(Arc::clone(&gateways));
        let connections = Connections {
            service: new_service(routes::hosted(), HeaderMap::new(), clients, options.client_bytes_per_second),
            encryption: Encryption::Source { host: options.host.into(), certificates: options.certificates },
            limits: HandshakeLimits {
                total: options.max_handshakes,
                per_address: options.max_handshakes_per_address,
                timeout: options.handshake_timeout,
            },
            gateways,
        };
        Self { connections }
    }

    /// Serves the connections of `listener` until `shutdown`, and then disconnects all endpoints. Dropping the future
    /// disconnects them too.
    pub async fn serve(&self, listener: &Listener, shutdown: &runtime::Shutdown) {
        self.connections.serve(listener, shutdown).await;
    }
}
