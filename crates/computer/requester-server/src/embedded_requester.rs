//! Rents VMs for one account without a gateway.
//!
//! A *requester* is the renting side of the compute market's protocol. This one keeps its contracts in an API server
//! that has no listener, on its own encrypted store. It has no callback address, so it learns of bids and events from
//! the event streams of AT Protocol relays, and by polling.

use anyhow::{Context, Result};
use atproto::{Did, Resolver, Url};
use jiff::SignedDuration;
use market::{Contracts, DriverOptions, Network, Repository};
use rental::Rentals;
use runtime::TaskSet;
use server_base::api_profile::{self, Profile};
use server_base::files::private_directory;
use server_base::{encryption, link_key, stores};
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
pub struct Options {
    /// Resolves handles and DIDs.
    pub resolver: Resolver,
    /// AT Protocol relays that list bidders and stream their records.
    pub relays: Vec<Url>,
    /// Jetstream servers to stream records from, instead of the relays.
    pub jetstreams: Vec<Url>,
    /// Bidders to invite even if no relay lists them.
    pub bidders: Vec<Did>,
    /// The options of the iroh endpoint. VMs can fetch their secrets only if it has a relay.
    pub links: links::Options,
}

/// A running requester.
pub struct EmbeddedRequester {
    /// The rentals of the account.
    pub rentals: Rentals,
    /// Calls bidders and serves VMs. Close it when the tasks stop.
    pub endpoint: links::Endpoint,
}

impl EmbeddedRequester {
    /// Opens or creates the store in `directory`, and continues its rentals until `tasks` shuts down.
    pub async fn start(
        directory: &Path,
        repository: Repository,
        options: Options,
        tasks: &mut TaskSet,
    ) -> Result<Self> {
        private_directory(directory)?;
        let store = encryption::open_store(directory, None, stores::small_store_options()).await?;
        let vault: Arc<dyn Vault> = Arc::new(vault::Embedded::new(store.clone()));
        let client = api_profile::root_client(
            &Profile::new([apimachinery::builtin::definitions(), market::definitions()].concat())
                .open(store)
                .await?
                .build(),
        );
        Self::start_on(client, vault, repository, options, rental::Options::default(), tasks).await
    }

    /// Like [`Self::start`], with the contracts in the API server of `client`.
    pub(crate) async fn start_on(
        client: controller_runtime::Client,
        vault: Arc<dyn Vault>,
        repository: Repository,
        Options { resolver, relays, jetstreams, bidders, links }: Options,
        rental_options: rental::Options,
        tasks: &mut TaskSet,
    ) -> Result<Self> {
        let endpoint = link_key::bind(&*vault, links).await?;

        let sources = market::Sources::new(relays.clone(), jetstreams, Vec::new()).streams();
        let options = market_protocol::requester::Options {
            receipt_timeout: RECEIPT_TIMEOUT,
            poll_interval: POLL_INTERVAL,
            held_poll_interval: HELD_POLL_INTERVAL,
            ..market_protocol::requester::Options::default()
        };
        let role = market::Requester { accounts: Arc::new(repository), vault: vault.clone(), options, relays, bidders };
        let network = Network::new(resolver, Some(endpoint.clone()));
        let contracts = Contracts::open(role, network, client, DriverOptions { sources, public_url: None }).await;
        let contracts = contracts.context("cannot load the market contracts")?;
        contracts.start(tasks);

        let mut options = rental_options;
        options.ticket = (!endpoint.options().relays.is_empty()).then(|| endpoint.ticket().to_string());
        options.relay_ca_pem.clone_from(&endpoint.options().relay_ca_pem);
        let rentals = Rentals::start(contracts, vault, options, tasks).await.context("cannot load the rentals")?;
        // A guest on another implementation's bidder has only the `dumbpipe` program.
        for alpn in [links::http::ALPN, links::dumbpipe::ALPN] {
            endpoint.serve(alpn, links::http::server(rentals.guest_api()));
        }
        Ok(Self { rentals, endpoint })
    }
}
