//! Lists the online bidders and their relation to a requester, for display.

use crate::network::{Reads, Search};
use crate::{Contracts, Result, trust};
use atproto::{Did, Handle};
use futures_util::{StreamExt, stream};
use market_protocol::records::Offering;
use market_protocol::{RecordUri, rkey};
use serde::Serialize;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

const CONCURRENT_LOOKUPS: usize = 8;
/// The time limit for looking up the bidders. The remaining ones are listed without a handle and `vouches_back`.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(8);
/// A bidder chooses this text.
const MAX_SIZE_CHARS: usize = 16;

/// A bidder with a recent heartbeat.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct OnlineBidder {
    /// The bidder's account.
    pub did: Did,
    /// Its verified handle.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub handle: Option<Handle>,
    /// The maximum number of CPUs of one VM.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_cpus: Option<u32>,
    /// The maximum memory of one VM, such as `16G`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_memory: Option<String>,
    /// Whether its offering is open for new requests.
    pub accepting: bool,
    /// Whether the requester vouches for it.
    pub vouched: bool,
    /// Whether the default policy lets it trust the requester. `None` if its PDS did not respond.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vouches_back: Option<bool>,
}

impl Contracts {
    /// Lists the bidders that an auction of `requester` would find.
    pub async fn list_online_bidders(&self, requester: &Did) -> Result<Vec<OnlineBidder>> {
        let (network, sources) = (self.network(), self.sources());
        let search = Search { relays: &sources.relays, configured: &sources.bidders, requester };
        let mut reads = Reads::new(network);
        let (online, vouches) =
            tokio::try_join!(network.online_bidders(search, &mut reads), trust::vouches(network, requester))?;
        let from_offering = |did: Did| {
            let record = reads.snapshot.records.remove(&RecordUri::new::<Offering>(&did, rkey::singleton()));
            let offering: Offering = record?.ok()??.parse().ok()?;
            Some(OnlineBidder {
                handle: None,
                max_cpus: offering.max_cpus,
                max_memory: offering.max_mem.filter(|size| size.len() <= MAX_SIZE_CHARS),
                accepting: offering.withdrawn_at.is_none() && !offering.applies_to.is_empty(),
                vouched: vouches.contains(&did),
                vouches_back: None,
                did,
            })
        };
        let bidders: Vec<_> = online.into_iter().filter(|did| did != requester).filter_map(from_offering).collect();
        let deadline = Instant::now() + LOOKUP_TIMEOUT;
        let look_up = |mut bidder: OnlineBidder| async move {
            let did = bidder.did.clone();
            let add_details = async {
                bidder.handle =
                    network.resolver().resolve(&did.clone().into()).await.ok().and_then(|found| found.handle);
                bidder.vouches_back = network.evaluate(|facts| trust::trusts(facts, &did, requester)).await;
            };
            let _ = timeout_at(deadline, add_details).await;
            bidder
        };
        Ok(stream::iter(bidders).map(look_up).buffered(CONCURRENT_LOOKUPS).collect().await)
    }
}
