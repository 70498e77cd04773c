//! Caches the service tokens and the offerings with which invitations are sent.
//!
//! An auction repeats its calls. Without the cache, each would cost a request to both parties' PDSes.

use crate::Result;
use atproto::Secret;
use market_protocol::records::Offering;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::Instant;

/// A PDS issues service tokens for 60 seconds. Receivers of market calls accept a token more than once.
const TTL: Duration = Duration::from_secs(30);
const MAX_ENTRIES: usize = 4096;

#[derive(Default)]
pub(super) struct InvitationCache {
    /// By sender and bidder.
    pub(super) tokens: Cache<Secret>,
    /// By RFP and bidder, so that each auction uses the bidder's current addresses.
    pub(super) offerings: Cache<Offering>,
}

pub(super) struct Cache<T>(Mutex<HashMap<String, Entry<T>>>);

struct Entry<T> {
    expires_at: Instant,
    value: Arc<OnceCell<T>>,
}

impl<T> Default for Cache<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Clone> Cache<T> {
    /// Returns the cached value, or else the result of `fetch`. Concurrent callers share a successful fetch.
    pub(super) async fn get(&self, key: String, fetch: impl Future<Output = Result<T>>) -> Result<T> {
        self.cell(key).get_or_try_init(|| fetch).await.cloned()
    }

    fn cell(&self, key: String) -> Arc<OnceCell<T>> {
        let now = Instant::now();
        let mut entries = self.0.lock();
        entries.retain(|_, entry| now < entry.expires_at);
        if entries.len() >= MAX_ENTRIES && !entries.contains_key(&key) {
            return Arc::default();
        }
        entries.entry(key).or_insert_with(|| Entry { expires_at: now + TTL, value: Arc::default() }).value.clone()
    }
}
