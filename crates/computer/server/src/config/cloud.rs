//! The configuration of nodes from the operator's cloud account.

use super::Config;
use anyhow::{Result, anyhow, ensure};
use atproto::{Did, Url};
use cloud::DriverOptions;
use compute_api::Secret;
use std::net::IpAddr;

/// The cloud account, its caps, and who may use it.
#[derive(Clone, Debug)]
pub struct CloudConfig {
    /// The driver.
    pub driver: DriverOptions,
    /// The API token, which replaces the one in the vault.
    pub token: Option<Secret>,
    /// The provider's settings. The server adds its ticket and its agents.
    pub nodes: cloud::Options,
    /// The accounts whose clusters may use the cloud, besides the operator's.
    pub accounts: Vec<Did>,
    /// Whether all accounts may.
    pub allows_all_accounts: bool,
}

impl CloudConfig {
    /// Checks the settings, and that a VM could reach this server.
    pub(crate) fn validate(&self, config: &Config) -> Result<()> {
        self.driver.validate().map_err(|error| anyhow!(error))?;
        let name = self.driver.driver.as_str();
        let is_command = self.driver.program.is_some();
        ensure!(is_command || self.driver.region.is_some(), "--cloud {name} needs --cloud-region");
        let has_relay = config.link.as_ref().is_some_and(|link| !link.relays.is_empty());
        ensure!(
            has_relay,
            "--cloud needs a link relay, through which VMs reach this server. Pass --domain or --link-relay"
        );
        // Each VM that cannot join costs money.
        let is_vendors_api = !is_command && self.driver.endpoint.is_none();
        let agent_url = config.renting.agent_url.as_ref().or(config.gateway.public_url.as_ref());
        ensure!(
            !is_vendors_api || agent_url.is_some_and(|url| !is_loopback(url)),
            "a VM at {name} cannot download the node agent from a loopback address; pass --domain or --public-url"
        );
        Ok(())
    }
}

fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default();
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || host.ends_with(".localhost") || address.is_ok_and(|address| address.is_loopback())
}
