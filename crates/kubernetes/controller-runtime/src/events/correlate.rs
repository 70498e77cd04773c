//! Deduplicates and rate-limits events. Performs no I/O.

use super::{EventType, NewEvent};
use runtime::{BackoffOptions, Rate, Shrink, TokenBucket};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Limits of an event recorder.
#[derive(Clone, Copy, Debug)]
pub struct EventOptions {
    /// Maximum number of events waiting to be written.
    pub max_pending: usize,
    /// Maximum entries in the deduplication cache, and in the rate limiter.
    pub max_remembered: usize,
    /// Time to live of a deduplication cache entry.
    pub remembered_for: Duration,
    /// Size of each object's token bucket.
    pub burst: u32,
    /// Time to refill one token.
    pub refill: Duration,
    /// Longer messages are truncated.
    pub max_message_bytes: usize,
    /// Maximum attempts to write one event.
    pub max_attempts: u32,
    /// Backoff between attempts.
    pub backoff: BackoffOptions,
}

impl Default for EventOptions {
    fn default() -> Self {
        Self {
            max_pending: 1024,
            max_remembered: 4096,
            remembered_for: Duration::from_secs(600),
            burst: 25,
            refill: Duration::from_secs(60),
            max_message_bytes: 1024,
            max_attempts: 4,
            backoff: BackoffOptions { initial: Duration::from_millis(100), ..BackoffOptions::default() },
        }
    }
}

/// How to write an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// Create a new Event.
    Create { name: String },
    /// Increment the count of an existing Event.
    IncrementCount { name: String, count: i32, first_seen: jiff::Timestamp },
    /// Drop the event, because its object exceeded the rate limit.
    Drop,
}

/// Leaves room for the timestamp suffix within the 253 characters of an Event's name.
const MAX_NAME_PREFIX_CHARS: usize = 200;

/// The cluster, `kind/uid`, namespace and name of an involved object.
type ObjectId = (Arc<str>, String, String, String);

#[derive(Clone, PartialEq, Eq, Hash)]
struct EventKey {
    object_id: ObjectId,
    type_: EventType,
    reason: String,
    message: String,
}

struct CachedEvent {
    name: String,
    count: i32,
    first_seen: jiff::Timestamp,
    updated_at: Instant,
}

struct Allowance {
    tokens: TokenBucket,
    updated_at: Instant,
}

pub(super) struct Correlator {
    options: EventOptions,
    cache: HashMap<EventKey, CachedEvent>,
    buckets: HashMap<ObjectId, Allowance>,
    /// When expired entries were last removed.
    last_sweep: Instant,
}

impl Correlator {
    pub(super) fn new(options: EventOptions) -> Self {
        Self { options, cache: HashMap::new(), buckets: HashMap::new(), last_sweep: Instant::now() }
    }

    pub(super) fn decide(&mut self, event: &NewEvent, now: Instant) -> Decision {
        if now.saturating_duration_since(self.last_sweep) >= self.options.remembered_for {
            self.sweep(now);
        }
        let object_id = object_id(event);
        if !self.try_take_token(&object_id, now) {
            return Decision::Drop;
        }
        let event_key = event_key(event, object_id);
        let is_fresh =
            |cached: &CachedEvent| now.saturating_duration_since(cached.updated_at) < self.options.remembered_for;
        if let Some(cached) = self.cache.get_mut(&event_key)
            && is_fresh(cached)
        {
            cached.count = cached.count.saturating_add(1);
            cached.updated_at = now;
            return Decision::IncrementCount {
                name: cached.name.clone(),
                count: cached.count,
                first_seen: cached.first_seen,
            };
        }
        let prefix = event.about.name.as_deref().unwrap_or("unknown");
        let prefix: String = prefix.chars().take(MAX_NAME_PREFIX_CHARS).collect();
        let name = format!("{}.{:016x}", prefix.trim_end_matches(['.', '-']), event.at.as_nanosecond());
        evict(&mut self.cache, self.options.max_remembered, now, self.options.remembered_for, |cached| {
            cached.updated_at
        });
        self.cache
            .insert(event_key, CachedEvent { name: name.clone(), count: 1, first_seen: event.at, updated_at: now });
        Decision::Create { name }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.cache.is_empty() && self.buckets.is_empty()
    }

    /// Removes expired entries, so that deleted objects and clusters use no memory.
    pub(super) fn sweep(&mut self, now: Instant) {
        self.cache.retain(|_, cached| now.saturating_duration_since(cached.updated_at) < self.options.remembered_for);
        self.buckets.retain(|_, bucket| !bucket.tokens.is_full(now.into_std()));
        self.cache.shrink_if_sparse();
        self.buckets.shrink_if_sparse();
        self.last_sweep = now;
    }

    /// The number of entries in the larger of the two maps.
    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.cache.len().max(self.buckets.len())
    }

    /// The allocated capacity of both maps.
    #[cfg(test)]
    pub(super) fn capacity(&self) -> usize {
        self.cache.capacity() + self.buckets.capacity()
    }

    /// Removes the cache entry of an event that could not be written.
    pub(super) fn invalidate(&mut self, event: &NewEvent) {
        self.cache.remove(&event_key(event, object_id(event)));
    }

    fn try_take_token(&mut self, object_id: &ObjectId, now: Instant) -> bool {
        let options = self.options;
        let full_refill_time = options.refill * options.burst;
        if !self.buckets.contains_key(object_id) {
            evict(&mut self.buckets, options.max_remembered, now, full_refill_time, |bucket| bucket.updated_at);
        }
        let full = Allowance { tokens: TokenBucket::new(now.into_std()), updated_at: now };
        let bucket = self.buckets.entry(object_id.clone()).or_insert(full);
        bucket.updated_at = now;
        bucket.tokens.try_take(Rate::new(options.refill, options.burst), 1, now.into_std())
    }
}

/// If the map is full, evicts expired entries and then, if necessary, the older half.
fn evict<K: std::hash::Hash + Eq, V>(
    map: &mut HashMap<K, V>,
    max_entries: usize,
    now: Instant,
    ttl: Duration,
    updated_at: impl Fn(&V) -> Instant,
) {
    if map.len() < max_entries {
        return;
    }
    map.retain(|_, value| now.saturating_duration_since(updated_at(value)) < ttl);
    if map.len() < max_entries {
        return;
    }
    let mut times: Vec<Instant> = map.values().map(&updated_at).collect();
    let middle = times.len() / 2;
    let (_, median, _) = times.select_nth_unstable(middle);
    let median = *median;
    map.retain(|_, value| updated_at(value) > median);
}

fn object_id(event: &NewEvent) -> ObjectId {
    let or_empty = |part: &Option<String>| part.clone().unwrap_or_default();
    let kind = format!("{}/{}", or_empty(&event.about.kind), or_empty(&event.about.uid));
    (event.cluster.clone(), kind, or_empty(&event.about.namespace), or_empty(&event.about.name))
}

fn event_key(event: &NewEvent, object_id: ObjectId) -> EventKey {
    EventKey { object_id, type_: event.type_, reason: event.reason.clone(), message: event.message.clone() }
}
