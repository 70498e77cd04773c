//! Caches large key ranges for lists with a selector.
//!
//! Such a list returns few of the entries that it reads, so most of its time goes into copying the others out of the
//! store. A range is cached on its second list, and evicted when it is idle.
//!
//! The cache is never stale, even if other processes write to the store. Each list reads the store's current revision.
//! If the cached range is older, the list first replays the changes from a short-lived watch. Between lists, a cached
//! range has no watch, task or timer.

mod snapshot;

use super::Storage;
use super::kinds::Kind;
use super::list::Item;
use super::selection::Selection;
use crate::cache::IdleCache;
use crate::concurrency::budget::{Charge, Purpose};
use snapshot::{Budget, Snapshot};
use std::collections::VecDeque;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;
use store::{Error, KeyRange, RangeOptions, RangeResult, Store};
use tokio::sync::Mutex;
use tokio::time::Instant;

/// Reading a smaller range from the store is about as fast as replaying its changes.
const MIN_ENTRIES: usize = 256;
const MAX_RANGES: usize = 64;
const MAX_RANGE_BYTES: usize = 32 << 20;
const MAX_TOTAL_BYTES: usize = 128 << 20;
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a range is read from the store after it did not fit in the cache.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// The cached ranges, by their key prefix.
pub(super) struct ListCache {
    slots: IdleCache<Arc<Mutex<Slot>>>,
    budget: Arc<Budget>,
}

enum Slot {
    /// The next list loads the range.
    Empty,
    Loaded(Snapshot),
    TooLarge {
        retry_at: Instant,
    },
}

impl Default for ListCache {
    fn default() -> Self {
        Self { slots: IdleCache::new(MAX_RANGES), budget: Arc::new(Budget::new(MAX_RANGE_BYTES, MAX_TOTAL_BYTES)) }
    }
}

impl ListCache {
    pub(super) fn sweep(&self) {
        self.slots.sweep(IDLE_TIMEOUT);
    }
}

impl Slot {
    /// Returns the range at revision `required` or later, or `None` if the caller must read the store. `charge`
    /// reserves room for the range in its account's memory budget.
    async fn refresh(
        &mut self,
        store: &dyn Store,
        range: &KeyRange,
        required: store::Revision,
        budget: &Arc<Budget>,
        charge: impl FnOnce() -> Option<Charge>,
    ) -> Result<Option<&Snapshot>, Error> {
        let is_current = match self {
            Self::Empty => false,
            Self::Loaded(snapshot) => snapshot.catch_up(store, range, required).await,
            Self::TooLarge { retry_at } if Instant::now() < *retry_at => return Ok(None),
            Self::TooLarge { .. } => false,
        };
        if !is_current {
            // Return the old snapshot's bytes to the budget first.
            *self = Self::Empty;
            let snapshot = match charge() {
                Some(charge) => Snapshot::load(store, range, budget, charge).await?,
                None => None,
            };
            *self = match snapshot {
                Some(snapshot) => Self::Loaded(snapshot),
                None => Self::TooLarge { retry_at: Instant::now() + RETRY_DELAY },
            };
        }
        Ok(if let Self::Loaded(snapshot) = self { Some(snapshot) } else { None })
    }
}

impl Storage {
    /// Reads the first batch of a list in one cluster, at the newest revision.
    ///
    /// The batch may omit entries that `selection` does not match. It retains those that hide an object of `base`, so
    /// the caller can merge and filter it like any other batch.
    pub(super) async fn read_selected(
        &self,
        kind: &Kind,
        selection: &Selection,
        range: &KeyRange,
        limit: Option<NonZeroUsize>,
        base: &VecDeque<Item>,
    ) -> Result<RangeResult, Error> {
        let (cache, options) = (&self.0.list_cache, RangeOptions { at: None, limit });
        // A conversion webhook may change the labels.
        let is_cacheable = !selection.is_everything() && !kind.has_conversion_webhook();
        let Some(prefix) = std::str::from_utf8(&range.start).ok().filter(|_| is_cacheable) else {
            return self.store_range(range, options).await;
        };
        let slot = cache.slots.get(prefix);
        if let Some(slot) = &slot {
            let required = self.latest_revision().await?;
            let cluster = prefix.strip_prefix(kind.key_prefix()).and_then(|rest| rest.split('/').next());
            let cluster = cluster.unwrap_or_default();
            let sizes = self.object_sizes(cluster, kind).await.ok();
            let charge =
                || self.budgets().charge(cluster, Purpose::ListCache, sizes?.unwrap_or_default().total_bytes).ok();
            let mut slot = slot.lock().await;
            // Boxed, so that the futures of all other lists stay small.
            if let Some(snapshot) =
                Box::pin(slot.refresh(&**self.store(), range, required, &cache.budget, charge)).await?
            {
                self.metrics().list_cache.increment("hit");
                return Ok(snapshot.select(kind, selection, limit, base));
            }
        }
        let batch = self.store_range(range, options).await?;
        if batch.entries.len() >= MIN_ENTRIES {
            self.metrics().list_cache.increment("miss");
            if slot.is_none() {
                cache.slots.insert(prefix, Arc::new(Mutex::new(Slot::Empty)));
            }
        }
        Ok(batch)
    }

    /// The size of the cached entries.
    pub(crate) fn list_cache_bytes(&self) -> usize {
        self.0.list_cache.budget.used_bytes()
    }
}
