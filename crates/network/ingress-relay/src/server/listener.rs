//! Accepts connections, terminates TLS and serves HTTP/1.1.

use super::respond::Request;
use super::{Relay, ServerError, TlsFiles};
use crate::stream::WRITE_TIMEOUT;
use hyper::service::service_fn;
use runtime::{BoxError, KeyedRefs, address_key};
use rustix::net::sockopt;
use rustls::ServerConfig;
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use transport::certificates::server_config;
use transport::http_server::Config;
use transport::tcp::{CountedStream, Listener, ResetSwitch, ResettingSocket, Stream};
use transport::tls::{self, ReloadingConfig};
use transport::{drain, key_pair};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// Loads the certificate.
pub(super) fn load_tls(files: TlsFiles) -> Result<ReloadingConfig, ServerError> {
    ReloadingConfig::new("the ingress relay", move || {
        key_pair::read(&files.certificate, &files.key)
            .map(server_config)
            .map_err(|error| ServerError::Tls { path: error.path, reason: error.reason })
    })
}

/// Serves until the relay shuts down, and then waits briefly for the connections to close.
pub(super) async fn serve(relay: Arc<Relay>, listener: Listener, tls: Option<ReloadingConfig>) {
    let limit = u32::try_from(relay.limits.connections).unwrap_or(u32::MAX);
    let slots = Arc::new(Semaphore::new(limit as usize));
    let addresses = KeyedRefs::<IpAddr>::default();
    let accept = async {
        loop {
            let (stream, peer, slot) = listener.acceptor("the ingress relay").accept_within(&slots).await;
            let (address, max_per_address) =
                (address_key(peer.ip().to_canonical()), relay.limits.connections_per_address);
            let Some(address_slot) = addresses.try_acquire(address, |counts| counts.of_key < max_per_address) else {
                continue;
            };
            // The kernel closes the connection of a peer that has stopped reading. The call fails only if the
            // connection is already closed, which the first read reports.
            let _ = sockopt::set_tcp_user_timeout(&stream, WRITE_TIMEOUT.as_millis() as u32);
            let (relay, tls) = (relay.clone(), tls.as_ref().map(ReloadingConfig::current));
            let tracked = listener.drain().connection();
            runtime::spawn(async move {
                let (stream, reset_switch) = ResettingSocket::with_switch(stream);
                let connection = CountedStream::new(stream, (slot, address_slot));
                let serving = Box::pin(serve_connection(&relay, connection, peer.ip(), tls, &tracked, reset_switch));
                relay.shutdown.unless_triggered(tracked.run(serving)).await
            });
        }
    };
    relay.shutdown.unless_triggered(accept).await;
    drop(listener);
    let _ = timeout(SHUTDOWN_TIMEOUT, slots.acquire_many(limit)).await;
}

async fn accept_tls(
    relay: &Relay,
    connection: impl Stream,
    tls: Option<Arc<ServerConfig>>,
) -> Result<Box<dyn Stream>, BoxError> {
    match &relay.host {
        Some(host) => timeout(HANDSHAKE_TIMEOUT, host.accept_tls(relay, connection)).await?,
        None => Ok(tls::accept(tls, connection, HANDSHAKE_TIMEOUT).await?),
    }
}

async fn serve_connection(
    relay: &Arc<Relay>,
    connection: impl Stream,
    peer: IpAddr,
    tls: Option<Arc<ServerConfig>>,
    tracked: &drain::Connection,
    reset_switch: ResetSwitch,
) {
    let Ok(connection) = accept_tls(relay, connection, tls).await else { return };
    let service = service_fn(|request: Request| {
        let (relay, reset_switch, version) = (relay.clone(), reset_switch.clone(), request.version());
        tracked.exchange(version, async move {
            let response = relay.handle(request, peer).await;
            // A WebSocket marks its own end, and those of the relay close without a shutdown.
            if response.status() != http::StatusCode::SWITCHING_PROTOCOLS {
                reset_switch.enable_for(version, &response);
            }
            Ok::<_, Infallible>(response)
        })
    });
    // An error here concerns only the peer, which has sent a malformed request or disconnected.
    let _ = Config::new().serve_http1(connection, service).with_graceful_shutdown(tracked.closing()).await;
}
