//! Sets up the renting of nodes from other hosts (bidders) on the compute market.
//!
//! The *requester* is the component that rents VMs. It stores one *contract* per VM. It acts with the OAuth tokens of
//! the cluster's owner, who grants them at sign-in to the *gateway* (the public API).
//!
//! Rented VMs connect to this server over iroh, a peer-to-peer transport that needs no open port. The code calls these
//! connections *links*.

mod agent_download;
mod unknown_vms;

use crate::wiring::Core;
use anyhow::{Context, Result, anyhow, ensure};
use api::market::NodeSource;
use applications::{ComponentSpec, Link, RequesterProfile, RequesterSettings, names};
use async_trait::async_trait;
use atproto::http::origin;
use atproto::{AtIdentifier, Did, HttpClient, Resolver, Url, oauth};
use axum::extract::Request;
use axum::response::Response;
use compute_api::{DiskAccess, DiskAttacher, DiskError, MachineId};
use controller_runtime::Informers;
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

/// The console checks the sign-in on every poll, which must not wait for a slow account server.
const SIGN_IN_CHECK_TIMEOUT: Duration = Duration::from_millis(500);

/// The configuration of renting. It is enabled if there is a relay or a bidder.
pub struct RentingConfig {
    /// The AT Protocol relays that list bidders and stream their records.
    pub relays: Vec<Url>,
    /// The Jetstream servers to stream records from, instead of the relays.
    pub jetstreams: Vec<Url>,
    /// The bidders to invite even if no relay lists them.
    pub bidders: Vec<AtIdentifier>,
    /// The source of nodes for accounts' clusters that choose none.
    pub default_node_source: NodeSource,
    /// The timeouts that the operator can change while the server runs.
    pub settings: RequesterSettings,
    /// The timeouts of the auction and of a node's boot.
    pub profile: RequesterProfile,
    /// The time for a winning bidder to confirm. The next bid is tried afterwards.
    pub receipt_timeout_seconds: u32,
    /// The time for a bidder to report the end of a released VM.
    pub release_timeout_seconds: u32,
    /// The lifetime of new contracts.
    pub lifetime_seconds: u32,
    /// The gateway's URL for rented VMs that download the node agent. The default is its public URL.
    pub agent_url: Option<Url>,
    /// The node agent for rented nodes of another architecture than the local ones. The default is the embedded one.
    pub foreign_agent: Option<PathBuf>,
    /// The default relay for the ports of plain VMs.
    pub ingress_relay: Option<ingress_relay::RelayUrl>,
    /// The STUN server for WebRTC terminals.
    pub stun_server: Option<String>,
    /// The maximum number of plain VMs that one account rents at a time.
    pub max_vms_per_account: usize,
    /// Whether to release the VMs that were rented through this gateway's URL but have no contract here.
    pub release_unknown_vms: bool,
}

impl RentingConfig {
    pub(crate) fn is_enabled(&self) -> bool {
        !self.relays.is_empty() || !self.bidders.is_empty()
    }

    pub(crate) fn validate(&self) -> Result<()> {
        ensure!(
            self.is_enabled() || self.default_node_source == NodeSource::Local,
            "--default-node-provider {} needs --market-relay or --market-bidder",
            self.default_node_source.as_str()
        );
        ensure!(
            self.is_enabled() || !self.release_unknown_vms,
            "--release-unknown-vms needs --market-relay or --market-bidder"
        );
        Ok(())
    }

    pub(crate) fn check_foreign_agent(&self, local_architecture: compute_api::Architecture) -> Result<()> {
        let Some(path) = &self.foreign_agent else { return Ok(()) };
        agent_download::open_foreign(path, local_architecture).map(drop)
    }

    /// Returns a lifetime for join tokens that covers every round of the auction, and the VM's boot.
    pub(crate) fn join_token_lifetime(&self) -> Option<Duration> {
        let options = self.auction_options(None);
        let round = (options.write_timeout + options.bid_window + options.receipt_timeout).unsigned_abs();
        self.is_enabled().then_some(round * (options.max_replacements as u32 + 1) + self.join_timeout())
    }

    fn join_timeout(&self) -> Duration {
        Duration::from_secs(self.profile.join_timeout_seconds.into())
    }

    fn auction_options(&self, callback: Option<&Url>) -> market_protocol::requester::Options {
        let mut options = market_protocol::requester::Options::default();
        options.callback = callback.map(origin);
        options.bid_window = SignedDuration::from_secs(self.profile.bid_window_seconds.into());
        options.receipt_timeout = SignedDuration::from_secs(self.receipt_timeout_seconds.into());
        options.release_timeout = SignedDuration::from_secs(self.release_timeout_seconds.into());
        options.lifetime = SignedDuration::from_secs(self.lifetime_seconds.into());
        options
    }
}

/// Returns the AT Protocol event streams on which bidders' records arrive. A Jetstream filters them by type, so it has
/// far less traffic than a relay's full stream (firehose).
pub(crate) fn sources(relays: &[Url], jetstreams: &[Url]) -> Vec<Source> {
    if jetstreams.is_empty() {
        relays.iter().cloned().map(Source::Firehose).collect()
    } else {
        jetstreams.iter().cloned().map(Source::Jetstream).collect()
    }
}

/// The services that rent from the market.
pub(super) struct Market {
    /// Rents nodes.
    pub(super) requester: Arc<Requester>,
    /// Rents plain VMs.
    pub(super) rentals: rental::Rentals,
    /// The part that the gateway calls.
    pub(super) gateway_service: Arc<dyn gateway::Renting>,
}

/// Starts the requester. Returns `None` if renting is disabled.
pub(super) async fn start(
    core: &Core,
    informers: &Informers,
    gateway: &gateway::Options,
    endpoint: &links::Endpoint,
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
    let (server_config, local_agent) = (core.config.clone(), core.nodes.agent.clone());
    let downloads = runtime::spawn_blocking(move || agent_download::open_all(&server_config, &local_agent)).await??;
    let agent_origin = origin(config.agent_url.as_ref().unwrap_or(&gateway.public_url));
    let agents: Vec<_> = downloads.iter().map(|download| download.describe(&agent_origin)).collect();
    let resolver = Resolver::new(HttpClient::new(gateway.http.clone()), gateway.resolver.clone());
    let scopes = format!("{} {}", market::scopes::requester(), infra::scopes());
    let oauth = gateway::oauth_client(gateway, resolver.clone(), session_vault, &scopes).await?;
    let bidders = resolve_bidders(&resolver, &config.bidders).await;
    let role = market::Requester {
        accounts: Arc::new(LinkedAccounts { oauth: oauth.clone(), link: component.link_to(names::REPOSITORY) }),
        vault: vault.clone(),
        options: config.auction_options(Some(&gateway.public_url)),
        relays: config.relays.clone(),
        bidders,
    };
    let sources = sources(&config.relays, &config.jetstreams);
    let driver_options = DriverOptions { sources, public_url: Some(gateway.public_url.clone()) };
    let network = Network::new(resolver, Some(endpoint.clone()));
    warn_about_relays(&network, &config.relays, tasks);
    let contracts = Contracts::open(role, network, client.cluster(api::account::ROOT), driver_options)
        .await
        .context("cannot load the market contracts")?;
    super::monitoring::observe_contracts(&contracts, core.api.server.metrics());
    if config.release_unknown_vms {
        unknown_vms::spawn(contracts.clone(), accounts.clone(), tasks);
    }

    let join_timeout = config.join_timeout();
    let options = requester::Options {
        ticket: endpoint.ticket().to_string(),
        relay_ca_pem: endpoint.options().relay_ca_pem.clone(),
        agent_url: agents[0].url.clone(),
        agent_sha256: agents[0].sha256.clone(),
        timeouts: timeouts(&component.spec(), join_timeout),
    };
    let rentals =
        super::rentals::start(contracts.clone(), vault.clone(), accounts, endpoint, gateway, config, tasks).await?;
    let requester = Requester::start(contracts.clone(), client.clone(), informers, vault, options, tasks).await;
    let requester = requester.map_err(|error| anyhow!(error)).context("cannot start renting nodes")?;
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
    component.report_address(names::REQUESTER, endpoint.ticket());
    endpoint.serve(links::http::ALPN, links::http::server(super::rentals::guest_api(&rentals, requester.guest_api())));
    endpoint.serve(remote_disks::ALPN, core.nodes.rented_disks.handler());
    let infra = super::infra::start(client, informers, rentals.clone(), config, gateway, tasks);
    let gateway_service = Arc::new(GatewayRenting {
        routes: contracts.router().merge(agent_download::router(&downloads)).merge(rentals.guest_api()),
        default_source: config.default_node_source,
        requester: requester.clone(),
        rentals: rentals.clone(),
        infra,
        contracts,
        oauth,
    });
    Ok(Some(Market { requester, rentals, gateway_service }))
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

/// Resolves the handles of `--market-bidder`.
async fn resolve_bidders(resolver: &Resolver, accounts: &[AtIdentifier]) -> Vec<Did> {
    let mut dids = Vec::new();
    for account in accounts {
        match account {
            AtIdentifier::Did(did) => dids.push(did.clone()),
            // Another account's handle must not keep the server from starting.
            AtIdentifier::Handle(_) => match resolver.resolve(account).await {
                Ok(identity) => dids.push(identity.did),
                Err(error) => tracing::error!(
                    %account,
                    error = runtime::error_chain(&error),
                    "cannot resolve a --market-bidder, so it is ignored until the next start; a DID needs no lookup"
                ),
            },
        }
    }
    dids
}
