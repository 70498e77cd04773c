//! The settings with which the command dials VMs over iroh, a peer-to-peer transport.
//!
//! A VM's address (its *ticket*) names the relay servers that forward packets to it. The command uses those relays and
//! no default ones. The VM chooses its ticket, so a relay at a private address must be allowed explicitly.

use crate::arguments::vm::DialFlags;
use anyhow::{Context, Result};
use atproto::{Network, Url};
use links::{Endpoint, SecretKey, Udp};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// The link flags, in a form that can be stored.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LinkSettings {
    pub relays: Vec<Url>,
    pub relay_ca_pem: Option<String>,
    pub discovery: Option<Url>,
    pub udp: Option<SocketAddr>,
    /// Private networks that may be dialed, in CIDR notation.
    pub allowed_networks: Vec<String>,
}

impl LinkSettings {
    pub fn from_flags(flags: &DialFlags) -> Result<Self> {
        let options = flags.link.options(&flags.allowed_networks)?;
        Ok(Self {
            relays: options.relays.into_iter().map(Url::from).collect(),
            relay_ca_pem: options.relay_ca_pem,
            discovery: options.discovery,
            udp: if let Udp::Bind(address) = options.udp { Some(address) } else { None },
            allowed_networks: flags.allowed_networks.iter().map(Network::to_string).collect(),
        })
    }

    pub fn networks(&self) -> Result<Vec<Network>> {
        self.allowed_networks.iter().map(|text| Ok(text.parse()?)).collect()
    }

    pub fn options(&self) -> Result<links::Options> {
        Ok(links::Options {
            relays: self.relays.iter().cloned().map(Into::into).collect(),
            relay_ca_pem: self.relay_ca_pem.clone(),
            discovery: self.discovery.clone(),
            udp: self.udp.map_or(Udp::Off, Udp::Bind),
            guard: Some(self.networks()?),
            ..links::Options::default()
        })
    }

    /// Binds an endpoint with a new key.
    pub async fn bind(&self) -> Result<Endpoint> {
        Endpoint::bind(SecretKey::generate(), self.options()?).await.context("cannot start the link endpoint")
    }
}
