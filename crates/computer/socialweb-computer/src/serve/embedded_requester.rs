//! Rents VMs for one account without a gateway.
//!
//! A *requester* is the renting side of the compute market's protocol. This one keeps its contracts in an API server
//! that has no listener, on its own encrypted store. It has no callback address, so it learns of bids and events from
//! the event streams of AT Protocol relays, and by polling.

use super::{encryption, link, wiring};
use crate::paths::private_directory;
use anyhow::{Context, Result};
use apiserver::ServerBuilder;
use apiserver::request::ROOT_CLUSTER;
use atproto::{Did, Resolver, Url};
use controller_runtime::Client;
use jiff::SignedDuration;
use market::{Contracts, DriverOptions, Network, Repository, Source};
use rental::Rentals;
use runtime::TaskSet;
use std::path::Path;
use std::sync::Arc;
use vault::Vault;

/// The time for a winning bidder to confirm. The next bid is tried afterwards.
const RECEIPT_TIMEOUT: SignedDuration = SignedDuration::from_secs(60);
/// Without an event stream, this is the delay with which a booted VM is noticed.
const POLL_INTERVAL: SignedDuration = SignedDuration::from_secs(1);
/// Without an event stream, this is the delay with which a stopped VM is noticed.
const HELD_POLL_INTERVAL: SignedDuration = SignedDuration::from_secs(15);

/// The servers that the requester contacts.
pub(crate) struct Options {
    pub(crate) resolver: Resolver,
    /// AT Protocol relays that list bidders and stream their records.
    pub(crate) relays: Vec<Url>,
    /// Jetstream servers to stream records from, instead of the relays.
    pub(crate) jetstreams: Vec<Url>,
    /// Bidders to invite even if no relay lists them.
    pub(crate) bidders: Vec<Did>,
    /// The options of the iroh endpoint. VMs can fetch their secrets only if it has a relay.
    pub(crate) links: links::Options,
}

pub(crate) struct EmbeddedRequester {
    pub(crate) rentals: Rentals,
    /// Calls bidders and serves VMs. Close it when the tasks stop.
    pub(crate) endpoint: links::Endpoint,
}

impl EmbeddedRequester {
    /// Opens or creates the store in `directory`, and continues its rentals until `tasks` shuts down.
    pub(crate) async fn start(
        directory: &Path,
        repository: Repository,
        Options { resolver, relays, jetstreams, bidders, links }: Options,
        tasks: &mut TaskSet,
    ) -> Result<Self> {
        private_directory(directory)?;
        let store = encryption::open_store_with(directory, None, store_options()).await?;
        let vault: Arc<dyn Vault> = Arc::new(vault::Embedded::new(store.clone()));
        let definitions = [apimachinery::builtin::definitions(), market::definitions()].concat();
        let server = ServerBuilder::open(store, definitions, |_| Vec::new(), Default::default(), Default::default());
        let server = server.await.context("cannot open the API server")?.build();
        let client = Client::new(Arc::new(server.local(wiring::controller_user())), ROOT_CLUSTER);
        let endpoint = link::bind(&*vault, links).await?;

        let sources = if jetstreams.is_empty() {
            relays.iter().cloned().map(Source::Firehose).collect()
        } else {
            jetstreams.into_iter().map(Source::Jetstream).collect()
        };
        let mut options = market_protocol::requester::Options::default();
        options.receipt_timeout = RECEIPT_TIMEOUT;
        options.poll_interval = POLL_INTERVAL;
        options.held_poll_interval = HELD_POLL_INTERVAL;
        let role = market::Requester { accounts: Arc::new(repository), vault: vault.clone(), options, relays, bidders };
        let network = Network::new(resolver, Some(endpoint.clone()));
        let contracts = Contracts::open(role, network, client, DriverOptions { sources, public_url: None }).await;
        let contracts = contracts.context("cannot load the market contracts")?;
        contracts.start(tasks);

        let mut options = rental::Options::default();
        options.ticket = (!endpoint.options().relays.is_empty()).then(|| endpoint.ticket().to_string());
        options.relay_ca_pem.clone_from(&endpoint.options().relay_ca_pem);
        let rentals = Rentals::start(contracts, vault, options, tasks).await.context("cannot load the rentals")?;
        endpoint.serve(links::http::ALPN, links::http::server(rentals.guest_api()));
        Ok(Self { rentals, endpoint })
    }
}

/// The store's default buffers are sized for thousands of clusters and their watches.
fn store_options() -> store::embedded::Options {
    let watch = store::WatchOptions { ring_bytes: 256 << 10, ..Default::default() };
    store::embedded::Options { watch, cache_bytes: 1 << 20, history_bytes: 4 << 20, ..Default::default() }
}
