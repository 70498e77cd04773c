//! Calls the online bidders over their links, as a rental would, to find out whether the link relays route.

use super::Network;
use crate::{ErrorKind, Result};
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
    /// bidders that are offline, have withdrawn their offering or have no link. It has an error for each configured bidder
    /// whose records are unreadable.
    pub async fn probe_bidders(&self) -> Vec<Result<BidderProbe>> {
        let configured = self.sources().unwrap_or_default().bidders;
        let mut discovered = self.last_online_bidders();
        discovered.retain(|bidder| !configured.contains(bidder));
        let of_configured = configured.into_iter().take(MAX_CONFIGURED_PROBES).map(|bidder| self.probe(bidder, true));
        let of_discovered = discovered.into_iter().take(MAX_DISCOVERED_PROBES).map(|bidder| self.probe(bidder, false));
        join_all(of_configured.chain(of_discovered)).await.into_iter().flatten().collect()
    }

    async fn probe(&self, bidder: Did, is_configured: bool) -> Option<Result<BidderProbe>> {
        match self.call_if_open(&bidder, is_configured).await {
            Ok(probe) => probe.map(Ok),
            Err(error) if is_configured => {
                Some(Err(error.kind.error(format!("cannot read the records of {bidder}: {error}"))))
            }
            Err(_) => None,
        }
    }

    async fn call_if_open(&self, bidder: &Did, is_configured: bool) -> Result<Option<BidderProbe>> {
        let Some((mut heartbeat_at, offering)) = self.read_open_offering(bidder).await? else { return Ok(None) };
        let failure = match timeout(CALL_TIMEOUT, self.call_over_link(&offering)).await {
            Ok(Some(result)) => result.err().map(|error| error.message),
            Ok(None) => return Ok(None),
            Err(_) => Some(format!("no response within {} s", CALL_TIMEOUT.as_secs())),
        };
        if failure.is_some() {
            // The bidder may have left during the call.
            let Some((latest, _)) = self.read_open_offering(bidder).await? else { return Ok(None) };
            heartbeat_at = latest;
        }
        Ok(Some(BidderProbe { bidder: bidder.clone(), is_configured, heartbeat_at, failure }))
    }

    /// Returns the time of the heartbeat and the offering, if the bidder is online and bids.
    async fn read_open_offering(&self, bidder: &Did) -> Result<Option<(Timestamp, Offering)>> {
        let Ok(records) = timeout(READ_TIMEOUT, self.online_records(bidder)).await else {
            return Err(ErrorKind::Unavailable.error(format!("no response within {} s", READ_TIMEOUT.as_secs())));
        };
        let Some([heartbeat, offering]) = records.map_err(|failure| failure.error)? else { return Ok(None) };
        let offering = offering.parse::<Offering>().ok().filter(|offering| !offering.applies_to.is_empty());
        Ok(heartbeat.created_at().zip(offering))
    }
}
