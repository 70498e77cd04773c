//! Keeps the streams of remote nodes open while the next process takes over the endpoints' keys and port.

use super::bind;
use crate::config::Config;
use anyhow::{Context, Result};
use links::dumbpipe::{self, Forwarder};
use links::relay::Announcer;
use links::{Endpoint, SecretKey, Udp};
use runtime::{Shutdown, TaskSet};
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

/// How long the nodes may take to migrate their streams. The server serves normally meanwhile.
const MIGRATION_TIMEOUT: Duration = Duration::from_secs(3);
/// The time in which the last packets pass the server's own relay, which stops with the server's tasks.
const RELAY_FLUSH_PERIOD: Duration = Duration::from_millis(50);

/// The streams and the port that the endpoints of this process must give up.
pub(crate) struct LinkHandover {
    config: Arc<Config>,
    forwarder: Forwarder,
    disconnect: Shutdown,
    closed: Shutdown,
    /// The key of the server's ticket, once it is loaded.
    pub(crate) gateway_key: OnceLock<SecretKey>,
    /// The address of `--link-udp`, once an endpoint of this process has bound it.
    pub(crate) udp_address: OnceLock<SocketAddr>,
    /// Has a random key and no port, and carries the streams from a handover until the process exits.
    temporary_endpoint: OnceLock<Endpoint>,
}

impl LinkHandover {
    pub(crate) fn new(config: Arc<Config>) -> Arc<Self> {
        Arc::new(Self {
            config,
            forwarder: Forwarder::default(),
            disconnect: Shutdown::new(),
            closed: Shutdown::new(),
            gateway_key: OnceLock::new(),
            udp_address: OnceLock::new(),
            temporary_endpoint: OnceLock::new(),
        })
    }

    /// Forwards each dumbpipe stream of `endpoint` to the API as a TCP connection.
    pub(crate) fn serve(&self, endpoint: Endpoint, api_address: SocketAddr, tasks: &TaskSet) {
        endpoint.serve(dumbpipe::ALPN, self.forwarder.handler(api_address));
        let disconnect = self.disconnect.clone();
        let shutdown = tasks.shutdown().clone();
        runtime::spawn(async move {
            let requested = shutdown.unless_triggered(disconnect.triggered()).await;
            if requested.is_some() {
                endpoint.disconnect_clients();
            }
        });
    }

    /// Migrates the open streams to the temporary endpoint. The server's own relay must still accept connections.
    pub(crate) async fn migrate(&self) {
        let Some(options) = &self.config.link else { return };
        if !self.forwarder.has_streams() {
            return;
        }
        match self.try_migrate(options.clone()).await {
            Ok(()) => tracing::info!("migrated the streams of the remote nodes"),
            Err(error) => {
                tracing::warn!(error = format!("{error:#}"), "streams of remote nodes may end at the handover")
            }
        }
    }

    async fn try_migrate(&self, mut options: links::Options) -> Result<()> {
        let deadline = Instant::now() + MIGRATION_TIMEOUT;
        options.udp = Udp::Off;
        // All nodes dial at once.
        options.limits.handshakes = options.limits.connections;
        let endpoint = bind(&self.config, SecretKey::generate(), options).await?;
        let endpoint = self.temporary_endpoint.get_or_init(|| endpoint);
        self.announce(endpoint);
        timeout_at(deadline, endpoint.online()).await.context("the link relay is unreachable or full")?;
        let migrated = timeout_at(deadline, self.forwarder.migrate_to(endpoint)).await;
        migrated.context("a node does not respond")
    }

    /// Lets `endpoint` connect to a relay that is full.
    fn announce(&self, endpoint: &Endpoint) {
        let Some(gateway_key) = self.gateway_key.get() else { return };
        for relay in endpoint.options().relays.iter().cloned() {
            let announcer =
                Announcer { endpoint: endpoint.clone(), gateway_key: gateway_key.clone(), admission: None, relay };
            let closed = self.closed.clone();
            runtime::spawn(async move { closed.unless_triggered(announcer.run(drop)).await });
        }
    }

    /// Makes the nodes dial again. Without this, they would need several seconds to notice the restart.
    pub(crate) async fn disconnect_nodes(&self) {
        self.disconnect.trigger();
        if self.config.relays.link.is_some() {
            sleep(RELAY_FLUSH_PERIOD).await;
        }
    }

    /// Ends the migrated streams.
    pub(crate) async fn close(&self) {
        self.closed.trigger();
        if let Some(endpoint) = self.temporary_endpoint.get() {
            endpoint.close().await;
        }
    }
}
