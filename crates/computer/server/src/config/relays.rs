//! The configuration of the relays that the server hosts.

use super::Config;
use anyhow::{Result, ensure};

/// The relays that the server runs itself. The default is none.
#[derive(Clone, Debug, Default)]
pub struct RelayConfig {
    /// The HTTPS URL of the link relay.
    pub link: Option<links::RelayUrl>,
    /// The HTTPS URL of the ingress relay.
    pub ingress: Option<ingress_relay::RelayUrl>,
}

impl RelayConfig {
    pub(crate) fn validate(&self, config: &Config) -> Result<()> {
        ensure!(
            self.hosts().is_empty() || config.gateway.listen.port() != 0,
            "the server's own relays need --gateway-listen with a port other than 0, because they share that port"
        );
        Ok(())
    }

    pub(crate) fn link_host(&self) -> Option<&str> {
        self.link.as_ref()?.host_str()
    }

    pub(crate) fn hosts(&self) -> Vec<String> {
        let ingress_host = self.ingress.as_ref().map(ingress_relay::RelayUrl::domain);
        self.link_host().into_iter().chain(ingress_host).map(str::to_owned).collect()
    }
}

impl Config {
    /// Returns the gateway's URL if that is among the market's relays. The server then runs that relay itself.
    pub(crate) fn own_atproto_relay(&self) -> Option<&atproto::Url> {
        self.domain.as_ref()?;
        self.gateway.public_url.as_ref().filter(|url| self.renting.sources.relays.contains(url))
    }
}
