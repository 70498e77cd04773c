//! A bounded cache of resolved handles and DID documents. Concurrent lookups of one key share a fetch.

use super::{ResolveError, ResolverOptions};
use lru::LruCache;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Whether a lookup may use a cached result.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Freshness {
    Cached,
    Refresh,
}

pub(super) struct Cache<V> {
    entries: Mutex<LruCache<String, Entry<V>>>,
    ttl: Duration,
    error_ttl: Duration,
}

struct Entry<V> {
    /// The result and its expiry.
    result: Option<(Result<V, ResolveError>, Instant)>,
    fetch_lock: Arc<tokio::sync::Mutex<()>>,
    /// When `limit_refresh` last allowed a refresh.
    last_limited_refresh: Option<Instant>,
}

impl<V: Clone> Cache<V> {
    pub(super) fn new(options: &ResolverOptions) -> Self {
        Self {
            entries: Mutex::new(LruCache::new(options.cache_capacity)),
            ttl: options.cache_ttl,
            error_ttl: options.error_ttl,
        }
    }

    pub(super) async fn get(
        &self,
        key: &str,
        freshness: Freshness,
        fetch: impl Future<Output = Result<V, ResolveError>>,
    ) -> Result<V, ResolveError> {
        let usable = || if freshness == Freshness::Cached { self.unexpired(key) } else { None };
        if let Some(result) = usable() {
            return result;
        }
        let _fetching = self.with_entry(key, |entry| entry.fetch_lock.clone()).lock_owned().await;
        if let Some(result) = usable() {
            return result;
        }
        let result = fetch.await;
        // An outage during a refresh must not discard an unexpired result.
        if !matches!(result, Err(ResolveError::Unavailable { .. })) || self.unexpired(key).is_none() {
            let expiry = Instant::now() + if result.is_ok() { self.ttl } else { self.error_ttl };
            self.with_entry(key, |entry| entry.result = Some((result.clone(), expiry)));
        }
        result
    }

    /// Returns `Refresh` at most once per `interval` for each key.
    pub(super) fn limit_refresh(&self, key: &str, interval: Duration) -> Freshness {
        self.with_entry(key, |entry| {
            if entry.last_limited_refresh.is_some_and(|last| last.elapsed() < interval) {
                return Freshness::Cached;
            }
            entry.last_limited_refresh = Some(Instant::now());
            Freshness::Refresh
        })
    }

    /// Removes the entries that have no usable result and no fetch in progress.
    pub(super) fn remove_expired(&self) {
        let mut entries = self.entries.lock();
        let now = Instant::now();
        let is_unused = |entry: &Entry<V>| {
            entry.result.as_ref().is_none_or(|(_, expiry)| *expiry <= now) && Arc::strong_count(&entry.fetch_lock) == 1
        };
        let keys: Vec<_> = entries.iter().filter(|(_, entry)| is_unused(entry)).map(|(key, _)| key.clone()).collect();
        for key in keys {
            entries.pop(&key);
        }
    }

    fn unexpired(&self, key: &str) -> Option<Result<V, ResolveError>> {
        let (result, expiry) = self.with_entry(key, |entry| entry.result.clone())?;
        (Instant::now() < expiry).then_some(result)
    }

    fn with_entry<T>(&self, key: &str, access: impl FnOnce(&mut Entry<V>) -> T) -> T {
        let mut entries = self.entries.lock();
        access(entries.get_or_insert_mut(key.to_owned(), || Entry {
            result: None,
            fetch_lock: Arc::default(),
            last_limited_refresh: None,
        }))
    }
}
