//! The AT Protocol relay that the leader runs at the gateway's own URL.
//!
//! Any PDS can make the relay write, so its index, cursors and events are in a separate store on the leader's disk. The
//! relay can rebuild them from the list of hosts, which is in the server's store and therefore in its backups.

use crate::config::{Config, GatewayConfig};
use crate::link_endpoint::local_address;
use atproto::{HttpClient, HttpOptions, Resolver, Url};
use atproto_server::{MarketRelay, RelayOptions};
use market::Network;
use runtime::{BackoffOptions, BoxError, Shutdown, TaskPolicy, TaskSet};
use server_base::findings::{Checks, Finding};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use store::{Closable, Store};
use tokio::sync::watch;

const CHECK: &str = "atproto-relay";
const DIRECTORY: &str = "atproto-relay";
const MAX_LOG_BYTES: u64 = 64 << 20;
const HOST_BYTES_PER_SECOND: u32 = 1 << 20;
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub(crate) struct AtprotoRelay {
    url: Url,
    /// The client with which this process reaches `url`.
    own_client: HttpClient,
    resolver: Resolver,
    options: RelayOptions,
    directory: PathBuf,
    /// The methods, while this replica runs the relay.
    pub(crate) router: watch::Sender<Option<axum::Router>>,
}

impl AtprotoRelay {
    /// Returns `None` if the server runs no such relay. Otherwise, registers its check.
    pub(crate) fn new(config: &Config, checks: &Checks) -> Option<Self> {
        let gateway = &config.gateway;
        let url = config.own_atproto_relay()?.clone();
        let mut options = RelayOptions::default();
        options.allowed_hosts.clone_from(&config.atproto_relay_hosts);
        options.max_log_bytes = MAX_LOG_BYTES;
        options.host_bytes_per_second = HOST_BYTES_PER_SECOND;
        options.max_subscribers = options.max_subscribers.min(server_base::file_limit::soft_limit() / 32);
        let relay = Self {
            own_client: HttpClient::new(own_client_options(gateway, &url)),
            resolver: Resolver::new(HttpClient::new(gateway.http.clone()), gateway.resolver.clone()),
            directory: config.state_dir.join(DIRECTORY),
            router: watch::Sender::default(),
            url,
            options,
        };
        let checked = relay.clone();
        checks.register(CHECK, move || checked.clone().check());
        Some(relay)
    }

    /// Lets `network` reach the relay, although the address guard refuses this host's own addresses.
    pub(crate) fn add_to(&self, network: Network) -> Network {
        network.with_own_relay(self.url.clone(), self.own_client.clone())
    }

    async fn check(self) -> Vec<Finding> {
        let Err(error) = self.add_to(Network::new(self.resolver.clone(), None)).check_relay(&self.url).await else {
            return vec![Finding::ok(CHECK, "the server's own AT Protocol relay responds")];
        };
        vec![Finding::error(CHECK, error.message, "fix the findings about certificates, or see the leader's log")]
    }

    /// Runs the relay until `tasks` shuts down. Only the leader calls this.
    pub(crate) fn start(&self, shared_store: Arc<dyn Store>, tasks: &mut TaskSet) {
        let relay = self.clone();
        let shutdown = tasks.shutdown().clone();
        tasks.spawn("AT Protocol relay", TaskPolicy::Restart(BackoffOptions::default()), move || {
            relay.clone().run(shared_store.clone(), shutdown.clone())
        });
    }

    async fn run(self, shared_store: Arc<dyn Store>, shutdown: Shutdown) -> Result<(), BoxError> {
        let Self { directory, resolver, options, router, .. } = self;
        let open = move || store::Embedded::open(directory, server_base::stores::small_store_options());
        let store = Arc::new(Closable::new(Arc::new(runtime::spawn_blocking(open).await??)));
        let relay = MarketRelay::start(store.clone(), Some(shared_store), resolver, options).await?;
        router.send_replace(Some(relay.router()));
        shutdown.triggered().await;
        router.send_replace(None);
        drop(relay);
        // After a handover, this process outlives its tasks, and the next one needs the directory.
        Ok(store.close(CLOSE_TIMEOUT).await?)
    }
}

/// Returns the options of a client that requests only `url`, which the operator has chosen.
fn own_client_options(gateway: &GatewayConfig, url: &Url) -> HttpOptions {
    let mut options = gateway.http.clone();
    options.allowed_networks = ["0.0.0.0/0", "::/0"].map(|all| all.parse().expect("the network is valid")).into();
    // A host behind NAT may not reach its public address. An override cannot replace the URL's explicit port.
    let is_direct = gateway.trusted_proxies.is_empty() && url.port().is_none_or(|port| port == gateway.listen.port());
    if is_direct && let Some(host) = url.domain() {
        options.host_overrides.insert(host.to_owned(), local_address(gateway.listen));
    }
    options
}
