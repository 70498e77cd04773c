//! Sets up the renting of nodes from other hosts (bidders) on the compute market.
//!
//! The *requester* is the component that rents VMs. It stores one *contract* per VM. It acts with the OAuth tokens of
//! the cluster's owner, who grants them at sign-in to the *gateway* (the public API).
//!
//! Rented VMs connect to this server over iroh, a peer-to-peer transport that needs no open port. The code calls these
//! connections *links*.

mod agent_download;
mod unknown_vms;

use crate::arguments::ServeOptions;
use crate::arguments::renting::RentingFlags;
use agent_download::AgentDownload;
use anyhow::{Context, Result, anyhow, ensure};
use api::market::NodeSource;
use applications::{ComponentHandle, ComponentSpec, Link, names};
use async_trait::async_trait;
use atproto::http::origin;
use atproto::{Did, HttpClient, Resolver, Url, oauth};
use axum::extract::Request;
use axum::response::Response;
use compute_api::{DiskAccess, DiskAttacher, DiskError, MachineId};
use controller_runtime::{Client, Informers};
use jiff::SignedDuration;
use market::{Contracts, DriverOptions, Network, Repository, Source};
use node_api::disk::DiskAddress;
use remote_disks::RemoteDisks;
use requester::{Requester, RevocableDisks, Timeouts};
use runtime::TaskSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tower_service::Service;
use vault::Vault;

/// The time for a winning bidder to confirm. The next bid is tried afterwards.
const RECEIPT_TIMEOUT: SignedDuration = SignedDuration::from_secs(60);
/// The console checks the sign-in on every poll, which must not wait for a slow account server.
const SIGN_IN_CHECK_TIMEOUT: Duration = Duration::from_millis(500);

/// Rejects flags that cannot work together.
pub(super) fn check_flags(options: &ServeOptions) -> Result<()> {
    let flags = &options.renting;
    ensure!(
        flags.is_enabled() || flags.default_node_provider == NodeSource::Local,
        "--default-node-provider {} needs --market-relay or --market-bidder",
        flags.default_node_provider.as_str()
    );
    ensure!(
        flags.is_enabled() || !flags.release_unknown_vms,
        "--release-unknown-vms needs --market-relay or --market-bidder"
    );
    ensure!(
        !flags.is_enabled() || options.link.is_configured(),
        "renting needs --link-relay, through which nodes reach this server. `socialweb-computer run relay` starts one"
    );
    Ok(())
}

/// Returns a lifetime for join tokens that covers every round of the auction, and the VM's boot.
pub(super) fn join_token_lifetime(flags: &RentingFlags) -> Option<Duration> {
    let options = auction_options(flags, None);
    let round = (options.write_timeout + options.bid_window + options.receipt_timeout).unsigned_abs();
    let lifetime =
        round * (options.max_replacements as u32 + 1) + Duration::from_secs(flags.market_join_timeout.into());
    flags.is_enabled().then_some(lifetime)
}

fn auction_options(flags: &RentingFlags, callback: Option<&Url>) -> market_protocol::requester::Options {
    let mut options = market_protocol::requester::Options::default();
    options.callback = callback.map(origin);
    options.bid_window = SignedDuration::from_secs(flags.market_bid_window.into());
    options.receipt_timeout = RECEIPT_TIMEOUT;
    options
}

/// The parts of the server that the requester uses.
pub(super) struct Dependencies<'a> {
    pub(super) component: ComponentHandle,
    /// The gateway's handle to the vault, which holds the users' OAuth sessions.
    pub(super) session_vault: Arc<dyn Vault>,
    pub(super) client: &'a Client,
    pub(super) informers: &'a Informers,
    pub(super) vault: Arc<dyn Vault>,
    pub(super) endpoint: &'a links::Endpoint,
    pub(super) disks: &'a RemoteDisks,
    pub(super) agent: PathBuf,
    pub(super) metrics: Arc<metrics::Metrics>,
    pub(super) accounts: apiserver::Accounts,
}

/// Starts the requester, and adds it to the options of the gateway.
pub(super) async fn start(
    dependencies: Dependencies<'_>,
    flags: &RentingFlags,
    gateway: &mut gateway::Options,
    tasks: &mut TaskSet,
) -> Result<Arc<Requester>> {
    let Dependencies { component, session_vault, client, informers, vault, endpoint, disks, agent, metrics, accounts } =
        dependencies;
    let vault = component.vault(vault);
    let agent = runtime::spawn_blocking(move || AgentDownload::open(&agent)).await??;
    let resolver = Resolver::new(HttpClient::new(gateway.http.clone()), gateway.resolver.clone());
    let scopes = format!("{} {}", market::scopes::requester(), infra::scopes());
    let oauth = gateway::oauth_client(gateway, resolver.clone(), session_vault, &scopes).await?;
    let role = market::Requester {
        accounts: Arc::new(LinkedAccounts { oauth: oauth.clone(), link: component.link_to(names::REPOSITORY) }),
        vault: vault.clone(),
        options: auction_options(flags, Some(&gateway.public_url)),
        relays: flags.market_relays.clone(),
        bidders: flags.market_bidders.clone(),
    };
    // Bidders' records arrive on AT Protocol event streams. A Jetstream filters them by type, so it has far less
    // traffic than a relay's full stream (firehose).
    let sources: Vec<_> = if flags.market_jetstreams.is_empty() {
        flags.market_relays.iter().cloned().map(Source::Firehose).collect()
    } else {
        flags.market_jetstreams.iter().cloned().map(Source::Jetstream).collect()
    };
    let driver_options = DriverOptions { sources: sources.clone(), public_url: Some(gateway.public_url.clone()) };
    let network = Network::new(resolver, Some(endpoint.clone()));
    let contracts = Contracts::open(role, network, client.cluster(api::account::ROOT), driver_options)
        .await
        .context("cannot load the market contracts")?;
    super::monitoring::observe_contracts(&contracts, metrics);
    if flags.release_unknown_vms {
        unknown_vms::spawn(contracts.clone(), accounts.clone(), tasks);
    }

    let join_timeout = Duration::from_secs(flags.market_join_timeout.into());
    let options = requester::Options {
        ticket: endpoint.ticket().to_string(),
        relay_ca_pem: endpoint.options().relay_ca_pem.clone(),
        agent_url: origin(flags.market_agent_url.as_ref().unwrap_or(&gateway.public_url)) + &agent.url_path(),
        agent_sha256: agent.sha256.clone(),
        timeouts: timeouts(&component.spec(), join_timeout),
    };
    let rentals =
        super::rentals::start(contracts.clone(), vault.clone(), accounts, endpoint, gateway, flags, tasks).await?;
    let requester = Requester::start(contracts.clone(), client.clone(), informers, vault, options, tasks).await;
    let requester = Arc::new(requester.map_err(|error| anyhow!(error)).context("cannot start renting nodes")?);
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
    component.report_address(names::REQUESTER, endpoint.ticket());
    endpoint.serve(links::http::ALPN, links::http::server(super::rentals::guest_api(&rentals, requester.guest_api())));
    endpoint.serve(remote_disks::ALPN, disks.handler());
    let infra = super::infra::start(client, informers, rentals.clone(), sources, flags, gateway, tasks);
    gateway.renting = Some(Arc::new(GatewayRenting {
        routes: contracts.router().merge(agent.router()).merge(rentals.guest_api()),
        default_source: flags.default_node_provider,
        requester: requester.clone(),
        rentals,
        infra,
        contracts,
        oauth,
    }));
    Ok(requester)
}

fn timeouts(spec: &ComponentSpec, join: Duration) -> Timeouts {
    let settings = spec.requester.expect("a Requester is rendered with its settings");
    Timeouts {
        join,
        grace_period: Duration::from_secs(settings.grace_period_seconds.into()),
        bidder_cooldown: Duration::from_secs(settings.bidder_cooldown_seconds.into()),
    }
}

/// The users' repositories. Each call to one needs a ComponentLink.
struct LinkedAccounts {
    oauth: oauth::Client,
    link: Link,
}

#[async_trait]
impl market::Accounts for LinkedAccounts {
    async fn repository(&self, did: &Did) -> market::Result<Repository> {
        Ok(super::application::linked_repository(Repository::oauth(self.oauth.clone(), did.clone()), self.link.clone()))
    }
}

struct GatewayRenting {
    routes: axum::Router,
    default_source: NodeSource,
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
        self.default_source
    }

    fn check_policy(&self, policy: &str) -> Result<(), String> {
        requester::parse_policy(policy).map(drop)
    }

    async fn needs_sign_in(&self, account: &Did) -> bool {
        let (repository, scopes) =
            (Repository::oauth(self.oauth.clone(), account.clone()), market::scopes::required_of_requester());
        let access = tokio::time::timeout(SIGN_IN_CHECK_TIMEOUT, repository.check_access(&scopes)).await;
        matches!(access, Ok(Err(error)) if !error.is_retryable())
    }

    fn has_contracts(&self, account: &Did) -> bool {
        self.requester.has_contracts(account) || self.rentals.needs_repository(account)
    }

    fn syncs_records(&self, account: &Did) -> bool {
        self.infra.needs_repository(account)
    }

    async fn forget_account(&self, account: &Did) -> Result<(), String> {
        self.rentals.forget_ended(account).await.map_err(|error| error.message)?;
        self.contracts.forget_account(account).await.map_err(|error| error.message)
    }

    fn rentals(&self) -> Option<rental::Rentals> {
        Some(self.rentals.clone())
    }

    async fn serve(&self, request: Request) -> Response {
        let Ok(response) = self.routes.clone().call(request).await;
        response
    }
}

/// Adapts the server of network block devices to the requester's trait.
pub(super) struct RentedDisks(pub(super) RemoteDisks);

#[async_trait]
impl DiskAttacher for RentedDisks {
    async fn attach(&self, machine: &MachineId, file: &Path, access: DiskAccess) -> Result<DiskAddress, DiskError> {
        self.0.attach(machine, file, access).await
    }

    async fn detach(&self, machine: &MachineId, file: &Path) -> Result<(), DiskError> {
        self.0.detach(machine, file).await
    }
}

#[async_trait]
impl RevocableDisks for RentedDisks {
    async fn revoke(&self, machine: &MachineId) -> std::io::Result<()> {
        self.0.revoke(machine).await
    }
}
