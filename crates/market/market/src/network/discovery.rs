//! Finds the bidders that are online, among those whose offering an AT Protocol relay lists.

use super::{Network, Reads, pds_url};
use crate::{Result, unavailable};
use atproto::xrpc::{self, Call};
use atproto::{Did, Url};
use futures_util::{StreamExt, future, stream};
use jiff::Timestamp;
use market_protocol::records::{Heartbeat, Offering};
use market_protocol::{Record, RecordType, RecordUri, rkey};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::HashSet;
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

const MAX_CANDIDATES_PER_RELAY: usize = 1000;
const MAX_ONLINE_BIDDERS: usize = 64;
const CONCURRENT_READS: usize = 32;
/// The time limit for querying the relays, and again for reading the bidders' records.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Once one bidder is known to be online, unresponsive servers delay the search by at most this time.
const TIMEOUT_AFTER_FIRST_RESULT: Duration = Duration::from_secs(1);

impl Network {
    /// Asks an AT Protocol relay to crawl the PDS of `account`.
    pub async fn request_crawl(&self, relay: &Url, account: &Did) -> Result<()> {
        let pds = pds_url(&self.resolver, account).await.map_err(unavailable)?;
        let call = Call::procedure("com.atproto.sync.requestCrawl").json(&json!({"hostname": pds.authority()}));
        self.relay_client(relay).call_bytes(&call).await.map(drop).map_err(unavailable)
    }

    /// Returns the bidders with a recent heartbeat, among the `configured` ones and those that the relays list.
    ///
    /// Adds their records to `reads`, so that a bidder cannot stall a request by answering only the first read.
    /// Fails only if a relay fails and no bidder is found.
    pub(crate) async fn online_bidders(
        &self,
        relays: &[Url],
        configured: &[Did],
        reads: &mut Reads,
    ) -> Result<Vec<Did>> {
        let mut listings = future::join_all(relays.iter().map(|relay| self.list_bidders(relay))).await;
        let mut candidates = configured.to_vec();
        listings.iter_mut().flatten().for_each(|listed| candidates.append(listed));
        let mut seen = HashSet::new();
        candidates.retain(|did| seen.insert(did.clone()));

        let mut checks =
            stream::iter(candidates).map(|did| self.read_if_online(did)).buffer_unordered(CONCURRENT_READS);
        let mut online = Vec::new();
        let mut deadline = Instant::now() + TIMEOUT;
        while online.len() < MAX_ONLINE_BIDDERS
            && let Ok(Some(result)) = timeout_at(deadline, checks.next()).await
        {
            if let Some((bidder, records)) = result {
                reads.snapshot.records.extend(records.map(|record| (record.uri.clone(), Ok(Some(record)))));
                online.push(bidder);
                deadline = deadline.min(Instant::now() + TIMEOUT_AFTER_FIRST_RESULT);
            }
        }
        match listings.into_iter().find_map(Result::err) {
            Some(error) if online.is_empty() => {
                Err(error.kind.error(format!("cannot list the bidders on an AT Protocol relay: {error}")))
            }
            _ => Ok(online),
        }
    }

    async fn list_bidders(&self, relay: &Url) -> Result<Vec<Did>> {
        let call = Call::query("com.atproto.sync.listReposByCollection")
            .param("collection", Offering::NSID)
            .param("limit", MAX_CANDIDATES_PER_RELAY);
        let output: Value =
            timeout(TIMEOUT, self.relay_client(relay).call(&call)).await.map_err(unavailable)?.map_err(unavailable)?;
        let repos = output["repos"].as_array().into_iter().flatten().take(MAX_CANDIDATES_PER_RELAY);
        Ok(repos.filter_map(|repo| Did::deserialize(&repo["did"]).ok()).collect())
    }

    /// Returns a bidder with its heartbeat and offering, if both are valid and the heartbeat is recent.
    async fn read_if_online(&self, bidder: Did) -> Option<(Did, [Record; 2])> {
        let (heartbeat, offering) =
            tokio::join!(self.read_valid::<Heartbeat>(&bidder), self.read_valid::<Offering>(&bidder));
        let age = Timestamp::now().duration_since(heartbeat.as_ref()?.created_at()?);
        (age.abs() <= Heartbeat::MAX_AGE).then_some((bidder, [heartbeat?, offering?]))
    }

    async fn read_valid<T: RecordType>(&self, bidder: &Did) -> Option<Record> {
        let record = self.record(&RecordUri::new::<T>(bidder, rkey::singleton())).await.ok()?;
        record.filter(|record| record.parse::<T>().is_ok())
    }

    fn relay_client(&self, relay: &Url) -> xrpc::Client {
        xrpc::Client::new(self.resolver.http().clone(), relay.clone())
    }
}
