//! Accepts the connections of a relay, and limits those whose endpoint has not authenticated yet.

use std::collections::{HashMap, VecDeque};
use std::net::{IpAddr, Shutdown};
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderValue, Method, Request, Response};
use hyper::body::Incoming;
use hyper::service::{Service as _, service_fn};
use iroh_relay::server::RelayService;
use iroh_relay::server::http_server::{BytesBody, HyperResult, RelayServiceWithNotify};
use iroh_relay::server::streams::MaybeTlsStream;
use runtime::{BoxError, address_key};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;
use transport::certificates::{self, CertificateSource, Holder};
use transport::drain;
use transport::http_server::Config;
use transport::tcp::Listener;

use super::clients::ADDRESS_HEADER;
use super::gateways::Gateways;
use super::{announcement, routes};

/// [`HandshakeLimits::timeout`] replaces the header timeout.
const HTTP: Config = Config::new().without_header_timeout().max_header_bytes(16 << 10);
/// An address with this many handshakes may be a NAT, and does not lose them before older ones of other addresses.
const ORDINARY_HANDSHAKES_PER_ADDRESS: usize = 8;

/// The limits on connections whose endpoint has not authenticated yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct HandshakeLimits {
    pub(super) total: usize,
    pub(super) per_address: usize,
    pub(super) timeout: Duration,
}

/// The source of a relay's certificate.
#[derive(Clone, Debug)]
pub(super) enum Encryption {
    None,
    Config(Arc<rustls::ServerConfig>),
    Source { host: Arc<str>, certificates: Arc<dyn CertificateSource> },
}

/// Passes connections to iroh's relay service. Clones share the connected endpoints.
#[derive(Clone, Debug)]
pub(super) struct Connections {
    pub(super) service: RelayService,
    pub(super) encryption: Encryption,
    pub(super) limits: HandshakeLimits,
    pub(super) gateways: Arc<Gateways>,
}

impl Connections {
    /// Serves the connections of `listener` until `shutdown`, and then disconnects all endpoints. Dropping the future
    /// disconnects them too.
    pub(super) async fn serve(&self, listener: &Listener, shutdown: &runtime::Shutdown) {
        // The tasks of iroh keep an endpoint connected until the service shuts down, so a separate task does that.
        let shutdown = shutdown.child();
        let _guard = shutdown.trigger_on_drop();
        let service = self.service.clone();
        let stopped = shutdown.clone();
        let disconnected = runtime::spawn(async move {
            stopped.triggered().await;
            service.shutdown().await;
        });
        let mut handshakes: VecDeque<(IpAddr, runtime::Shutdown)> = VecDeque::new();
        while let Some((stream, peer)) = shutdown.unless_triggered(listener.acceptor("the link relay").accept()).await {
            let address = address_key(peer.ip());
            if handshakes.len() >= self.limits.total.min(self.limits.per_address) {
                handshakes.retain(|(_, ended)| !ended.is_triggered());
                let addresses: Vec<IpAddr> = handshakes.iter().map(|(address, _)| *address).collect();
                if let Some(index) = self.limits.choose_eviction(&addresses, address) {
                    handshakes[index].1.trigger();
                }
            }
            let relay = self.clone();
            let ended = shutdown.child();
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

    /// Closes the connection unless an endpoint authenticates on it in time, and before `shutdown`.
    async fn admit(
        &self,
        stream: TcpStream,
        address: IpAddr,
        tracked: &drain::Connection,
        shutdown: &runtime::Shutdown,
    ) -> Result<(), BoxError> {
        // After the WebSocket upgrade, a task of iroh owns the stream, and only its socket can close it.
        let duplicate = std::net::TcpStream::from(stream.as_fd().try_clone_to_owned()?);
        let handshake = Box::pin(self.handshake(stream, address, tracked));
        let handshake = tokio::time::timeout(self.limits.timeout, tracked.run(handshake));
        match shutdown.unless_triggered(handshake).await {
            Some(Ok(result)) => result,
            Some(Err(_)) | None => Ok(duplicate.shutdown(Shutdown::Both)?),
        }
    }

    /// Completes when the connection has closed, or when iroh has admitted or refused its endpoint.
    async fn handshake(&self, stream: TcpStream, address: IpAddr, tracked: &drain::Connection) -> Result<(), BoxError> {
        let stream = self.encryption.accept(stream).await?;

        // iroh notifies only of an admission, but it keeps the request until either outcome.
        let relay = RelayServiceWithNotify::new(self.service.clone(), Arc::default());
        let (request_guard, mut requests) = mpsc::channel::<()>(1);
        let address = HeaderValue::try_from(address.to_string())?;
        let service = service_fn(|mut request: Request<Incoming>| {
            request.headers_mut().insert(ADDRESS_HEADER, address.clone());
            request.extensions_mut().insert(request_guard.clone());
            tracked.begin_request(request.version());
            let response = self.respond(&relay, request);
            async move {
                let mut response = response.await;
                if let Ok(response) = &mut response {
                    tracked.finish_response(response);
                }
                response
            }
        });
        HTTP.serve_http1(stream, service).with_graceful_shutdown(tracked.closing()).await?;
        drop(request_guard);
        requests.recv().await;
        Ok(())
    }

    async fn respond(
        &self,
        relay: &RelayServiceWithNotify,
        request: Request<Incoming>,
    ) -> HyperResult<Response<BytesBody>> {
        if request.method() == Method::PUT && request.uri().path() == announcement::PATH {
            return routes::respond_to_announcement(self.gateways.receive(request).await);
        }
        relay.call(request).into_inner()
    }
}

impl Encryption {
    async fn accept(&self, stream: TcpStream) -> Result<MaybeTlsStream, BoxError> {
        let config = match self {
            Self::None => return Ok(MaybeTlsStream::Plain(stream)),
            Self::Config(config) => Arc::clone(config),
            Self::Source { host, certificates } => {
                let certificate = certificates.certificate(host, Holder::Operator).await?;
                Arc::new(certificates::server_config(certificate))
            }
        };
        Ok(MaybeTlsStream::Tls(TlsAcceptor::from(config).accept(stream).await?))
    }
}

impl HandshakeLimits {
    /// Returns the index of the handshake that must end for a new one of `address`. `open` has the address of each
    /// handshake, oldest first.
    ///
    /// Refusing the new one would let silent clients lock out the others, including the server's own endpoint, whose
    /// address the Pods on its host share.
    fn choose_eviction(&self, open: &[IpAddr], address: IpAddr) -> Option<usize> {
        if open.iter().filter(|other| **other == address).count() >= self.per_address {
            return open.iter().position(|other| *other == address);
        }
        if open.len() < self.total {
            return None;
        }
        let mut counts: HashMap<IpAddr, usize> = HashMap::new();
        for other in open {
            *counts.entry(*other).or_default() += 1;
        }
        let largest_count = *counts.values().max()?;
        if largest_count <= ORDINARY_HANDSHAKES_PER_ADDRESS {
            return Some(0);
        }
        open.iter().position(|other| counts[other] == largest_count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_with_many_handshakes_loses_its_oldest() {
        let limits = HandshakeLimits { total: 12, per_address: 10, timeout: Duration::MAX };
        let address = |host: char| IpAddr::from([192, 0, 2, host as u8]);
        for (open, new, expected) in [
            ("", 'a', None),
            ("abbbbbbbbb", 'b', None),
            ("abbbbbbbbbb", 'a', None),
            ("abbbbbbbbbb", 'b', Some(1)),
            ("acdbbbbbbbbb", 'a', Some(3)),
            ("acdebbbbbbbb", 'b', Some(0)),
        ] {
            let addresses: Vec<IpAddr> = open.chars().map(address).collect();
            assert_eq!(limits.choose_eviction(&addresses, address(new)), expected, "{new} after {open}");
        }
    }
}
