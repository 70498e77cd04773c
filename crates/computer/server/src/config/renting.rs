//! The configuration of renting from the compute market.

use anyhow::{Result, ensure};
use api::market::NodeSource;
use applications::{MarketSources, RequesterProfile, RequesterSettings};
use atproto::Url;
use atproto::http::origin;
use jiff::SignedDuration;
use std::path::PathBuf;
use std::time::Duration;

/// The configuration of renting. It is enabled if there is a relay or a bidder.
pub struct RentingConfig {
    /// The servers and accounts through which auctions find bidders. With a domain, the gateway's public URL stands for
    /// a relay that the server runs itself.
    pub sources: MarketSources,
    /// The source of nodes for accounts' clusters that choose none.
    pub default_node_source: NodeSource,
    /// The timeouts that the operator can change while the server runs.
    pub settings: RequesterSettings,
    /// The timeouts of the auction and of a node's boot.
    pub profile: RequesterProfile,
    /// The timeouts and the lifetime of contracts. The profile has the bid window.
    pub contracts: market_protocol::requester::Options,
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
        !self.sources.relays.is_empty() || !self.sources.bidders.is_empty()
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

    /// Returns a lifetime for join tokens that covers every round of the auction, and the VM's boot.
    pub(crate) fn join_token_lifetime(&self) -> Option<Duration> {
        let options = self.auction_options(None);
        let round = (options.write_timeout + options.bid_window + options.receipt_timeout).unsigned_abs();
        self.is_enabled().then_some(round * (options.max_replacements as u32 + 1) + self.join_timeout())
    }

    pub(crate) fn join_timeout(&self) -> Duration {
        Duration::from_secs(self.profile.join_timeout_seconds.into())
    }

    pub(crate) fn auction_options(&self, callback: Option<&Url>) -> market_protocol::requester::Options {
        market_protocol::requester::Options {
            callback: callback.map(origin),
            bid_window: SignedDuration::from_secs(self.profile.bid_window_seconds.into()),
            ..self.contracts.clone()
        }
    }
}
