//! Sets up the renting of nodes from other hosts (bidders) on the compute market.
//!
//! The *requester* is the component that rents VMs. It stores one *contract* per VM. It acts with the OAuth tokens of
//! the cluster's owner, who grants them at sign-in to the *gateway* (the public API).
//!
//! Rented VMs connect to this server over iroh, a peer-to-peer transport that needs no open port. The code calls these
//! connections *links*.
//!
//! With several replicas, the owner of an account's shard runs its contracts and serves its nodes' disks.

pub(crate) mod agent_download;
mod bidder_check;
pub(crate) mod disks;
mod guest_calls;
mod sharding;
mod unknown_vms;

use self::agent_download::Downloads;
use self::guest_calls::GuestCalls;
use self::sharding::ContractSharding;
use crate::components::Core;
use crate::config::Config;
use anyhow::{Context, Result, anyhow};
use api::market::NodeSource;
use applications::{ComponentSpec, Link, names};
use async_trait::async_trait;
use atproto::{Did, HttpClient, Resolver, Url, oauth};
use axum::extract::Request;
use axum::response::Response;
use controller_runtime::Informers;
use market::{Contracts, DriverOptions, ErrorKind, Network, Repository};
use replicas::Shards;
use requester::{Requester, Timeouts};
use runtime::TaskSet;
use server_base::accounts::OwnedAccounts;
use server_base::ownership::Ownership;
use std::sync::Arc;
use std::time::Duration;
use tower_service::Service;
use transfers::backups::ReplacementGuard;

/// The console checks the sign-in on every poll, which must not wait for a slow account server.
const SIGN_IN_CHECK_TIMEOUT: Duration = Duration::from_millis(500);

/// The services that rent from the market.
#[derive(Clone)]
pub(super) struct Market {
    /// Rents nodes.
    pub(super) requester: Arc<Requester>,
    /// Rents plain VMs.
    pub(super) rentals: rental::Rentals,
    /// The part that the gateway calls.
    pub(super) gateway_service: Arc<dyn gateway::Renting>,
    guest_calls: GuestCalls,
}

impl Market {
    /// Returns the routes that rented VMs call at the server's ticket.
    pub(super) fn link_routes(&self) -> axum::Router {
        self.guest_calls.link_routes()
    }

    /// On a replica, loads and continues the contracts of the shards that `shards` adds.
    pub(super) async fn grow(&self, shards: Shards) -> Result<()> {
        self.rentals.contracts().grow(sharding::numbers(shards)).await.context("cannot load the market contracts")
    }

    /// On a replica, stops the contracts outside of `shards`.
    pub(super) async fn shrink(&self, shards: Shards) {
        self.rentals.contracts().shrink(sharding::numbers(shards)).await;
        self.requester.forget_moved_nodes();
    }
}

/// Starts the requester. Returns `None` if renting is disabled.
pub(super) async fn start(
    core: &Core,
    informers: &Informers,
    gateway: &gateway::Options,
    downloads: &Downloads,
    link: &crate::link::Link,
    tasks: &mut TaskSet,
) -> Result<Option<Market>> {
    let (Some(component), Some(gateway_component)) =
        (core.application.component(names::REQUESTER), core.application.component(names::GATEWAY))
    else {
        return Ok(None);
    };
    let (config, client, accounts) = (&core.config.renting, &core.api.client, core.api.server.accounts());
    let vault = component.vault(core.storage.vault.clone());
    // The users' OAuth sessions belong to the gateway.
    let session_vault = gateway_component.vault(core.storage.vault.clone());
    let agents = downloads.agents();
    let resolver = Resolver::new(HttpClient::new(gateway.http.clone()), gateway.resolver.clone());
    let scopes =
        format!("{} {}", market::scopes::requester(), server_base::infra::scopes(&core.config.record_collections)?);
    let oauth = gateway::oauth_client(gateway, resolver.clone(), session_vault, &scopes).await?;
    let role = market::Requester {
        accounts: Arc::new(LinkedAccounts {
            oauth: oauth.clone(),
            link: component.link_to(names::REPOSITORY),
            ownership: core.ownership.clone(),
            replacement: core.transfers.replacement_guard(),
        }),
        vault: vault.clone(),
        options: config.auction_options(Some(&gateway.public_url)),
        // The network has the current relays, streams and bidders.
        relays: Vec::new(),
        bidders: Vec::new(),
    };
    let driver_options = DriverOptions { sources: Vec::new(), public_url: Some(gateway.public_url.clone()) };
    let mut network = Network::new(resolver, Some(link.endpoint.clone()));
    if let Some(relay) = &core.atproto_relay {
        network = relay.add_to(network);
    }
    network.set_stun_server(config.stun_server.clone());
    let omission = server_base::requester_root::follow_sources(&core.application, &network, tasks).await;
    warn_about_relays(&network, &network.sources().unwrap_or_default().relays, tasks);
    bidder_check::register(&core.checks, &network, omission, tasks);
    let root = client.cluster(api::account::ROOT);
    let contracts = match core.ownership.replica() {
        Some(replica) => {
            let sharding = ContractSharding { replica_name: replica.options().name.clone(), peers: core.peers.clone() };
            Contracts::open_sharded(role, network, root, driver_options, Arc::new(sharding))
        }
        None => {
            Contracts::open(role, network, root, driver_options).await.context("cannot load the market contracts")?
        }
    };
    sharding::serve(contracts.clone(), &core.peers, tasks);
    super::monitoring::observe_contracts(&contracts, core.api.server.metrics());
    if config.release_unknown_vms {
        unknown_vms::spawn(contracts.clone(), OwnedAccounts::new(informers), tasks);
    }

    let join_timeout = config.join_timeout();
    let options = requester::Options {
        ticket: link.ticket.to_string(),
        relay_ca_pem: link.endpoint.options().relay_ca_pem.clone(),
        agent_url: agents[0].url.clone(),
        agent_sha256: agents[0].sha256.clone(),
        timeouts: timeouts(&component.spec(), join_timeout),
    };
    let rentals = super::rentals::start(contracts.clone(), vault.clone(), accounts, link, gateway, core, tasks).await?;
    let requester = Requester::start(contracts.clone(), client.clone(), informers, vault, options, tasks).await;
    let mut requester = requester.map_err(|error| anyhow!(error)).context("cannot start renting nodes")?;
    if let Some(reachability) = link.reachability.clone() {
        requester = requester.with_reachability_check(move || reachability.is_reachable());
    }
    let requester = Arc::new(requester.with_agents(agents));
    requester.set_suspended(component.spec().suspend);
    rentals.set_suspended(component.spec().suspend);
    component.follow(tasks, {
        let (requester, rentals) = (requester.clone(), rentals.clone());
        move |spec| {
            requester.set_suspended(spec.suspend);
            rentals.set_suspended(spec.suspend);
            requester.set_timeouts(timeouts(&spec, join_timeout));
            std::future::ready(Ok(()))
        }
    });
    crate::settings::renting::follow_defaults(&core.application, requester.clone(), rentals.clone(), tasks);
    component.report_address(names::REQUESTER, &link.ticket);
    let public_url = atproto::http::origin(&gateway.public_url);
    let infra = server_base::infra::start(
        client,
        informers,
        rentals.clone(),
        Some(core.api.secrets.vaults.clone()),
        public_url,
        tasks,
    );
    server_base::requester_root::follow_infra(&core.application, infra.clone(), tasks).await;
    let guest_calls =
        GuestCalls::start(contracts.clone(), requester.guest_api(), rentals.guest_api(), core.peers.clone(), tasks);
    let gateway_service = Arc::new(GatewayRenting {
        routes: contracts.router().merge(downloads.router()).merge(guest_calls.public_routes()),
        requester: requester.clone(),
        rentals: rentals.clone(),
        infra,
        contracts,
        oauth,
    });
    Ok(Some(Market { requester, rentals, gateway_service, guest_calls }))
}

pub(crate) fn check_foreign_agent(config: &Config) -> Result<()> {
    let Some(path) = &config.renting.foreign_agent else { return Ok(()) };
    agent_download::open_foreign(path, config.machines.architecture).map(drop)
}

/// Reports the relays that cannot list bidders, without delaying the start.
fn warn_about_relays(network: &Network, relays: &[Url], tasks: &TaskSet) {
    for relay in relays {
        let (network, relay, shutdown) = (network.clone(), relay.clone(), tasks.shutdown().clone());
        runtime::spawn(async move {
            if let Some(Err(error)) = shutdown.unless_triggered(network.check_relay(&relay)).await
                && !error.is_retryable()
            {
                tracing::warn!("{error}");
            }
        });
    }
}

fn timeouts(spec: &ComponentSpec, join: Duration) -> Timeouts {
    let settings = spec.requester.expect("a Requester is rendered with its settings");
    Timeouts {
        join,
        grace_period: Duration::from_secs(settings.grace_period_seconds.into()),
        bidder_cooldown: Duration::from_secs(settings.bidder_cooldown_seconds.into()),
    }
}

/// The users' repositories. Each call to one needs a ComponentLink and, on a replica, the lease. A server that has been
/// replaced makes none, so it neither rents nor releases a VM.
struct LinkedAccounts {
    oauth: oauth::Client,
    link: Link,
    ownership: Ownership,
    replacement: ReplacementGuard,
}

#[async_trait]
impl market::Accounts for LinkedAccounts {
    async fn repository(&self, did: &Did) -> market::Result<Repository> {
        self.ownership.confirm_lease().await.map_err(|error| ErrorKind::Unavailable.error(error))?;
        self.replacement.check().await.map_err(|error| ErrorKind::Unavailable.error(error))?;
        let (link, ownership) = (self.link.clone(), self.ownership.clone());
        Ok(Repository::oauth(self.oauth.clone(), did.clone()).with_guard(move || {
            if !ownership.has_lease() {
                return Err(replicas::Error::Deposed.to_string());
            }
            link.check().map_err(|denied| denied.to_string())
        }))
    }
}

struct GatewayRenting {
    routes: axum::Router,
    requester: Arc<Requester>,
    rentals: rental::Rentals,
    infra: infra::Handle,
    contracts: Contracts,
    oauth: oauth::Client,
}

#[async_trait]
impl gateway::Renting for GatewayRenting {
    fn oauth_client(&self) -> oauth::Client {
        self.oauth.clone()
    }

    fn default_source(&self) -> NodeSource {
        self.requester.default_source().unwrap_or_default()
    }

    fn check_policy(&self, policy: &str) -> Result<(), String> {
        requester::parse_policy(policy).map(drop)
    }

    async fn needs_sign_in(&self, account: &Did) -> bool {
        // No sign-in lets such an account rent.
        if account.is_from_issuer() {
            return false;
        }
        let (repository, scopes) =
            (Repository::oauth(self.oauth.clone(), account.clone()), market::scopes::required_of_requester());
        let access = tokio::time::timeout(SIGN_IN_CHECK_TIMEOUT, repository.check_access(&scopes)).await;
        matches!(access, Ok(Err(error)) if !error.is_retryable())
    }

    fn has_contracts(&self, account: &Did) -> bool {
        self.requester.has_contracts(account) || self.rentals.needs_repository(account)
    }

    async fn has_contracts_elsewhere(&self, account: &Did) -> market::Result<bool> {
        self.contracts.has_unfinished_elsewhere(account).await
    }

    fn syncs_records(&self, account: &Did) -> bool {
        self.infra.needs_repository(account)
    }

    async fn forget_account(&self, account: &Did) -> Result<(), String> {
        self.rentals.forget_ended(account).await.map_err(|error| error.message)?;
        self.contracts.forget_account(account).await.map_err(|error| error.message)
    }

    async fn online_bidders(&self, account: &Did) -> market::Result<Vec<market::OnlineBidder>> {
        self.contracts.list_online_bidders(account).await
    }

    fn rentals(&self) -> Option<rental::Rentals> {
        Some(self.rentals.clone())
    }

    async fn serve(&self, request: Request) -> Response {
        let Ok(response) = self.routes.clone().call(request).await;
        response
    }
}
