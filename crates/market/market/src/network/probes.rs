//! Calls the online bidders over their links, as a rental would, to find out whether the link relays route.

use super::Network;
use atproto::Did;
use futures_util::future::join_all;
use jiff::Timestamp;
use market_protocol::records::Offering;
use std::time::Duration;
use tokio::time::timeout;

const MAX_CONFIGURED_PROBES: usize = 16;
const MAX_DISCOVERED_PROBES: usize = 4;
const READ_TIMEOUT: Duration = Duration::from_secs(4);
const CALL_TIMEOUT: Duration = Duration::from_secs(8);

/// The result of calling one bidder. A bidder writes heartbeats only while it is connected to its link relay.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct BidderProbe {
    /// The bidder's account.
    pub bidder: Did,
    /// Whether it is among the configured bidders. A search has found the others.
    pub is_configured: bool,
    /// The time of its latest heartbeat, by its own clock. After a failure, it was read after the call.
    pub heartbeat_at: Timestamp,
    /// The reason why it did not respond.
    pub failure: Option<String>,
}

impl Network {
    /// Calls the configured bidders, and a few that the last search has found, within 16 seconds. The result lacks the
    /// bidders that are offline, have withdrawn their offering or have no link, and those whose records are unreadable.
    pub async fn probe_bidders(&self) -> Vec<BidderProbe> {
        let configured = self.sources().unwrap_or_default().bidders;
        let mut discovered = self.last_online_bidders();
        discovered.retain(|bidder| !configured.contains(bidder));
        let of_configured = configured.into_iter().take(MAX_CONFIGURED_PROBES).map(|bidder| self.probe(bidder, true));
        let of_discovered = discovered.into_iter().take(MAX_DISCOVERED_PROBES).map(|bidder| self.probe(bidder, false));
        join_all(of_configured.chain(of_discovered)).await.into_iter().flatten().collect()
    }

    async fn probe(&self, bidder: Did, is_configured: bool) -> Option<BidderProbe> {
        let (mut heartbeat_at, offering) = self.read_open_offering(&bidder).await?;
        let failure = match timeout(CALL_TIMEOUT, self.call_over_link(&offering)).await {
            Ok(result) => result?.err().map(|error| error.message),
            Err(_) => Some(format!("no response within {} s", CALL_TIMEOUT.as_secs())),
        };
        if failure.is_some() {
            // The bidder may have left during the call.
            (heartbeat_at, _) = self.read_open_offering(&bidder).await?;
        }
        Some(BidderProbe { bidder, is_configured, heartbeat_at, failure })
    }

    /// Returns the time of the heartbeat and the offering, if the bidder is online and bids.
    async fn read_open_offering(&self, bidder: &Did) -> Option<(Timestamp, Offering)> {
        let [heartbeat, offering] = timeout(READ_TIMEOUT, self.online_records(bidder)).await.ok()?.ok()??;
        let offering: Offering = offering.parse().ok()?;
        if offering.applies_to.is_empty() {
            return None;
        }
        Some((heartbeat.created_at()?, offering))
    }
}
