//! Follows the link keys of the bidders of `--market-bidder`, which may use this server's relays.
//!
//! A bidder that a full relay refuses gets no invitation, so no node could be rented. Its offering has its key, and stays
//! in its repository while it is offline.

use atproto::Did;
use futures_util::future::join_all;
use links::admission::ExpectedNodes;
use links::{EndpointId, Ticket};
use market::Network;
use market_protocol::records::Offering;
use market_protocol::{RecordUri, rkey};
use parking_lot::Mutex;
use runtime::TaskSet;
use server_base::tasks::spawn_until_shutdown;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

/// A bidder keeps its key across restarts.
const READ_INTERVAL: Duration = Duration::from_secs(600);
/// The delay after a read without a key, and the longest until a newly configured bidder is read.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Clone, Default)]
pub(super) struct BidderKeys(Arc<Mutex<HashMap<Did, KnownKey>>>);

struct KnownKey {
    key: EndpointId,
    read_at: Instant,
}

impl BidderKeys {
    /// Reads the offerings until `tasks` shuts down.
    pub(super) fn watch(network: Network, changed: Arc<Notify>, tasks: &mut TaskSet) -> Self {
        let keys = Self::default();
        let task_keys = keys.clone();
        spawn_until_shutdown(tasks, "bidder keys", move || {
            let keys = task_keys.clone();
            let network = network.clone();
            let changed = changed.clone();
            async move {
                loop {
                    keys.refresh(&network, &changed).await;
                    sleep(RETRY_INTERVAL).await;
                }
            }
        });
        keys
    }

    /// A key stays after a failed read.
    async fn refresh(&self, network: &Network, changed: &Notify) {
        let mut bidders = network.sources().unwrap_or_default().bidders;
        let removed_count = self.0.lock().extract_if(|bidder, _| !bidders.contains(bidder)).count();
        if removed_count > 0 {
            changed.notify_one();
        }
        bidders.retain(|bidder| self.0.lock().get(bidder).is_none_or(|known| known.read_at.elapsed() >= READ_INTERVAL));
        let reads = bidders.into_iter().map(|bidder| async move {
            if let Some(key) = read_key(network, &bidder).await {
                self.0.lock().insert(bidder, KnownKey { key, read_at: Instant::now() });
                changed.notify_one();
            }
        });
        join_all(reads).await;
    }

    /// Each bidder counts as an account.
    pub(super) fn add_to(&self, expected: &mut ExpectedNodes) {
        for (bidder, known) in self.0.lock().iter() {
            expected.add_key(known.key, bidder.as_str());
        }
    }
}

/// The check `bidders` of `doctor` reports unreadable records.
async fn read_key(network: &Network, bidder: &Did) -> Option<EndpointId> {
    let record = network.record(&RecordUri::new::<Offering>(bidder, rkey::singleton())).await.ok()??;
    let endpoints = record.parse::<Offering>().ok()?.endpoints;
    let link = endpoints.into_iter().find(|endpoint| endpoint.kind == "iroh")?;
    Some(link.address.parse::<Ticket>().ok()?.id())
}
