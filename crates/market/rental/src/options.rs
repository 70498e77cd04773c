//! The configuration of the rental service.

use crate::Result;
use async_trait::async_trait;
use atproto::{Did, Url};
use std::sync::Arc;

/// The configuration of [`Rentals`](crate::Rentals).
#[derive(Clone)]
#[non_exhaustive]
pub struct Options {
    /// The ticket at which VMs reach [`Rentals::guest_api`](crate::Rentals::guest_api), if it is served.
    pub ticket: Option<String>,
    /// The CA certificates of the link relays that `ticket` names, if they are not publicly trusted.
    pub relay_ca_pem: Option<String>,
    /// The HTTPS URL under which [`Rentals::guest_api`](crate::Rentals::guest_api) is also served, if any. VMs on
    /// bidders that run other software fetch their secrets there.
    pub public_url: Option<Url>,
    /// The ingress relay of the tunnels that name none.
    pub ingress_relay: Option<ingress_relay::RelayUrl>,
    /// Whether the tunnels that name no server use opentunnel instead of `ingress_relay`, which may carry only text.
    pub default_to_opentunnel: bool,
    /// The `HOST:PORT` of the STUN server at which browsers and VMs learn their public addresses for a terminal.
    pub stun_server: Option<String>,
    /// The servers with which a VM rents further VMs. That also needs `ingress_relay`.
    pub market_servers: Option<crate::MarketServers>,
    /// The number of VMs that one account may rent at a time.
    pub max_per_account: usize,
    /// Decides which accounts may rent. Without it, all may.
    pub admission: Option<Arc<dyn Admission>>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            ticket: None,
            relay_ca_pem: None,
            public_url: None,
            ingress_relay: None,
            default_to_opentunnel: false,
            stun_server: None,
            market_servers: None,
            max_per_account: 10,
            admission: None,
        }
    }
}

/// Decides which accounts may have VMs.
#[async_trait]
pub trait Admission: Send + Sync + 'static {
    /// Runs before each request. An error refuses the request.
    async fn check(&self, owner: &Did) -> Result<()>;

    /// Runs every few seconds while the account has VMs. `Forbidden` releases them, which deletes their disks.
    async fn check_existing(&self, owner: &Did) -> Result<()> {
        self.check(owner).await
    }
}
