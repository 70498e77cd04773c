//! Forwards one TCP connection until it closes or its drain timeout expires.

use super::Limits;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::copy_bidirectional;
use tokio::net::TcpStream;
use tokio::sync::watch;

const CONNECT_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The address to which new connections are forwarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Backend(Option<SocketAddr>);

impl Backend {
    pub(super) fn to(backend: SocketAddr) -> Self {
        Self(Some(backend))
    }

    pub(super) fn address(self) -> Option<SocketAddr> {
        self.0
    }

    /// The proxy is shutting down and has no backend.
    pub(super) fn none() -> Self {
        Self(None)
    }
}

/// Serves one client. Closes the connection if no backend accepts it within `limits.wait`.
pub(super) async fn forward(mut client: TcpStream, mut backend_rx: watch::Receiver<Backend>, limits: Limits) {
    let Ok(Some((mut upstream, address))) = tokio::time::timeout(limits.wait, connect(&mut backend_rx)).await else {
        return;
    };
    // A failure to disable Nagle's algorithm only adds latency.
    let _ = (client.set_nodelay(true), upstream.set_nodelay(true));
    tokio::select! {
        _ = copy_bidirectional(&mut client, &mut upstream) => {}
        () = drain_expired(backend_rx, address, limits.drain) => {}
    }
}

/// Connects to the current backend, retrying until it listens.
async fn connect(backend_rx: &mut watch::Receiver<Backend>) -> Option<(TcpStream, SocketAddr)> {
    loop {
        let Backend(Some(address)) = *backend_rx.borrow_and_update() else { return None };
        tokio::select! {
            connected = TcpStream::connect(address) => match connected {
                Ok(upstream) => return Some((upstream, address)),
                Err(_) => tokio::time::sleep(CONNECT_RETRY_INTERVAL).await,
            },
            changed = backend_rx.changed() => changed.ok()?,
        }
    }
}

/// Completes once `address` has not been the route's backend for a continuous period of `drain_timeout`.
async fn drain_expired(mut backend_rx: watch::Receiver<Backend>, address: SocketAddr, drain_timeout: Duration) {
    let connected = Backend::to(address);
    loop {
        if backend_rx.wait_for(|backend| *backend != connected).await.is_err() {
            return; // The proxy is exiting, after its own drain.
        }
        match tokio::time::timeout(drain_timeout, backend_rx.wait_for(|backend| *backend == connected)).await {
            Ok(Ok(_)) => {}
            _ => return,
        }
    }
}
