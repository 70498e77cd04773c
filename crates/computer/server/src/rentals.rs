//! Sets up the renting of plain VMs. It shares the market contracts and the users' sign-ins with the renting
//! of nodes.

use crate::renting::RentingConfig;
use anyhow::{Context, Result};
use api::account::Denial;
use async_trait::async_trait;
use atproto::{Did, HandleResolution};
use axum::Router;
use axum::extract::Request;
use market::Contracts;
use rental::{ErrorKind, MarketServers, Rentals};
use runtime::TaskSet;
use std::sync::Arc;
use tower_service::Service;
use vault::Vault;

/// Starts the service. The node requester starts `contracts`.
pub(super) async fn start(
    contracts: Contracts,
    vault: Arc<dyn Vault>,
    accounts: apiserver::Accounts,
    endpoint: &links::Endpoint,
    gateway: &gateway::Options,
    config: &RentingConfig,
    tasks: &mut TaskSet,
) -> Result<Rentals> {
    let mut options = rental::Options::default();
    options.ticket = Some(endpoint.ticket().to_string());
    options.relay_ca_pem.clone_from(&endpoint.options().relay_ca_pem);
    options.public_url = (gateway.public_url.scheme() == "https").then(|| gateway.public_url.clone());
    options.market_servers = Some(MarketServers {
        plc_url: gateway.resolver.plc_url.clone(),
        handle_resolver: match &gateway.resolver.handles {
            HandleResolution::Service(url) => Some(url.clone()),
            HandleResolution::DnsAndHttps => None,
        },
        relays: config.relays.clone(),
        jetstreams: config.jetstreams.clone(),
        bidders: contracts.role().bidders.clone(),
    });
    options.ingress_relay.clone_from(&config.ingress_relay);
    options.stun_server.clone_from(&config.stun_server);
    options.max_per_account = config.max_vms_per_account;
    options.admission = Some(Arc::new(AccountAdmission(accounts)));
    Rentals::start(contracts, vault, options, tasks).await.context("cannot start renting VMs")
}

/// Combines the APIs that rented VMs call. Both use the same paths, which end with the contract's name.
pub(super) fn guest_api(rentals: &Rentals, nodes: Router) -> Router {
    let vms = rentals.guest_api();
    Router::new().fallback(move |request: Request| {
        let is_vm = request.uri().path().rsplit('/').next().is_some_and(|name| name.starts_with(rental::ID_PREFIX));
        if is_vm { vms.clone() } else { nodes.clone() }.call(request)
    })
}

/// Allows VMs only to accounts that exist and are not blocked.
struct AccountAdmission(apiserver::Accounts);

#[async_trait]
impl rental::Admission for AccountAdmission {
    async fn check(&self, owner: &Did) -> rental::Result<()> {
        let unavailable = |error| ErrorKind::Unavailable.error(error);
        let workspace = self.0.get(owner.as_str()).await.map_err(unavailable)?;
        let reason = match self.0.denial(owner.as_str()).await.map_err(unavailable)? {
            Some(Denial::User) => "the account's credentials were revoked",
            Some(Denial::Operator) => "the account is suspended",
            Some(Denial::Tombstone) => "the account's DID has been deleted",
            None if workspace.is_some_and(|workspace| workspace.metadata.deletion_timestamp.is_none()) => return Ok(()),
            None => "the account does not exist on this gateway",
        };
        Err(ErrorKind::Forbidden.error(reason))
    }
}
