//! Sets up the renting of plain VMs. It shares the market contracts and the users' sign-ins with the renting
//! of nodes.

use crate::components::Core;
use crate::link::Link;
use anyhow::{Context, Result};
use api::account::Denial;
use async_trait::async_trait;
use atproto::{Did, HandleResolution};
use market::Contracts;
use rental::{ErrorKind, MarketServers, Rentals};
use runtime::TaskSet;
use std::sync::Arc;
use vault::Vault;

/// Starts the service. The node requester starts `contracts`.
pub(super) async fn start(
    contracts: Contracts,
    vault: Arc<dyn Vault>,
    accounts: apiserver::Accounts,
    link: &Link,
    gateway: &gateway::Options,
    core: &Core,
    tasks: &mut TaskSet,
) -> Result<Rentals> {
    let config = &core.config.renting;
    let mut options = rental::Options::default();
    options.ticket = Some(link.ticket.to_string());
    options.relay_ca_pem.clone_from(&link.endpoint.options().relay_ca_pem);
    options.public_url = (gateway.public_url.scheme() == "https").then(|| gateway.public_url.clone());
    options.market_servers = Some(MarketServers {
        plc_url: gateway.resolver.plc_url.clone(),
        handle_resolver: match &gateway.resolver.handles {
            HandleResolution::Service(url) => Some(url.clone()),
            HandleResolution::DnsAndHttps => None,
        },
        // The contracts' network has the current values.
        relays: Vec::new(),
        jetstreams: Vec::new(),
        bidders: Vec::new(),
    });
    options.ingress_relay.clone_from(&config.ingress_relay);
    options.default_to_opentunnel = core.config.default_to_opentunnel;
    options.stun_server.clone_from(&config.stun_server);
    options.admission = Some(Arc::new(AccountAdmission(accounts)));
    Rentals::start(contracts, vault, options, tasks).await.context("cannot start renting VMs")
}

/// Allows VMs only to accounts that exist and are not blocked.
struct AccountAdmission(apiserver::Accounts);

#[async_trait]
impl rental::Admission for AccountAdmission {
    async fn check(&self, owner: &Did) -> rental::Result<()> {
        self.check_except(owner, None).await
    }

    /// An owner who has signed out everywhere keeps the VMs and their disks.
    async fn check_existing(&self, owner: &Did) -> rental::Result<()> {
        self.check_except(owner, Some(Denial::User)).await
    }
}

impl AccountAdmission {
    async fn check_except(&self, owner: &Did, ignored: Option<Denial>) -> rental::Result<()> {
        let unavailable = |error| ErrorKind::Unavailable.error(error);
        let workspace = self.0.get(owner.as_str()).await.map_err(unavailable)?;
        let denial = self.0.denial(owner.as_str()).await.map_err(unavailable)?;
        let reason = match denial.filter(|denial| Some(*denial) != ignored) {
            Some(Denial::User) => "the account's credentials were revoked",
            Some(Denial::Operator) => "the account is suspended",
            Some(Denial::Tombstone) => "the account's DID has been deleted",
            None if workspace.is_some_and(|workspace| workspace.metadata.deletion_timestamp.is_none()) => return Ok(()),
            None => "the account does not exist on this gateway",
        };
        Err(ErrorKind::Forbidden.error(reason))
    }
}
