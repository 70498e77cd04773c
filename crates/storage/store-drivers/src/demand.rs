//! Tracks the keys that this process's watches cover, so that the change feed can omit the others.
//!
//! The feed always has the shared keys of [`store::shards`]. A watch registers the further *parts* that it needs, and the
//! feed adds them before its next read. The watch reads their earlier changes from the database.

#[cfg(test)]
mod tests;

use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use store::shards::{self, ShardMask};
use store::{KeyRange, Revision};
use tokio::sync::{Notify, watch};

/// With more separate ranges than this, the feed has all keys.
const MAX_RANGES: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Shard(u8),
    /// The keys `[start, end)` of all shards.
    Range {
        start: Bytes,
        end: Bytes,
    },
}

#[derive(Default)]
struct Usage {
    watches: usize,
    /// The feed has all changes of the part after this revision. `None` until the feed has added the part.
    complete_after: Option<Revision>,
}

/// The keys that a read selects, in addition to the shared ones.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Filter {
    pub(crate) shards: ShardMask,
    /// The starts and ends of disjoint ranges, in ascending order.
    pub(crate) bounds: Vec<Bytes>,
}

impl Filter {
    pub(crate) fn of_shards(shards: ShardMask) -> Self {
        Self { shards, bounds: Vec::new() }
    }

    /// Returns the union of `parts`, which must be sorted.
    fn of_parts<'a>(parts: impl Iterator<Item = &'a Part>) -> Self {
        let mut filter = Self::default();
        for part in parts {
            match part {
                Part::Shard(shard) => filter.shards.0 |= 1 << shard,
                Part::Range { start, end } => match filter.bounds.last_mut() {
                    Some(last_end) if *start <= *last_end => *last_end = end.max(last_end).clone(),
                    _ => filter.bounds.extend([start.clone(), end.clone()]),
                },
            }
        }
        if filter.bounds.len() > 2 * MAX_RANGES { Self::of_shards(ShardMask::ALL) } else { filter }
    }
}

/// The parts that the watches of one change feed need.
#[derive(Default)]
pub(crate) struct Demand {
    parts: watch::Sender<BTreeMap<Part, Usage>>,
    /// Notified when a watch waits for the feed to add a part.
    pub(crate) widened: Notify,
    /// Notified when this process has committed, or waits for a revision.
    pub(crate) awaited: Notify,
}

impl Demand {
    /// Registers a watch of `range`, in the given shards or in all.
    pub(crate) fn register(self: &Arc<Self>, range: &KeyRange, shards: Option<ShardMask>) -> Registration {
        let needed = parts_of(range, shards);
        self.parts.send_if_modified(|parts| {
            for part in &needed {
                let usage = parts.entry(part.clone()).or_default();
                usage.watches += 1;
                if usage.complete_after.is_none() {
                    self.widened.notify_one();
                }
            }
            false
        });
        Registration { demand: self.clone(), needed }
    }

    /// Returns the filter for the feed's next read. The feed must have published no revision above `after`.
    pub(crate) fn begin_read(&self, after: Revision) -> Filter {
        let mut filter = Filter::default();
        self.parts.send_if_modified(|parts| {
            parts.retain(|_, usage| usage.watches > 0);
            filter = Filter::of_parts(parts.keys());
            let mut has_widened = false;
            for usage in parts.values_mut().filter(|usage| usage.complete_after.is_none()) {
                usage.complete_after = Some(after);
                has_widened = true;
            }
            has_widened
        });
        filter
    }
}

/// Keeps the keys of one watch in the feed, until it is dropped.
pub(crate) struct Registration {
    demand: Arc<Demand>,
    needed: Vec<Part>,
}

impl Registration {
    /// Waits until the feed has added the watch's keys. Returns the revision after which it has all of their changes.
    pub(crate) async fn complete_after(&self) -> Revision {
        let mut parts = self.demand.parts.subscribe();
        loop {
            let revision = self.newest_addition(&parts.borrow_and_update());
            if let Some(revision) = revision {
                return revision;
            }
            parts.changed().await.expect("`self` holds the sender");
        }
    }

    fn newest_addition(&self, parts: &BTreeMap<Part, Usage>) -> Option<Revision> {
        let mut newest = Revision(0);
        for part in &self.needed {
            newest = newest.max(parts.get(part)?.complete_after?);
        }
        Some(newest)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.demand.parts.send_if_modified(|parts| {
            for part in &self.needed {
                parts.get_mut(part).expect("a part outlives its watches").watches -= 1;
            }
            false
        });
    }
}

/// Returns the parts that cover a watch. One of a single cluster needs its whole shard, which keeps the parts few.
fn parts_of(range: &KeyRange, shards: Option<ShardMask>) -> Vec<Part> {
    if shards::is_in_one_cluster(range) {
        return shards::of_key(&range.start).map(Part::Shard).into_iter().collect();
    }
    let sharded = KeyRange::prefix(shards::PREFIX);
    let start = range.start.clone().max(sharded.start);
    let end = range.end.iter().chain(&sharded.end).min().expect("the prefix has an end").clone();
    if start >= end {
        return Vec::new();
    }
    match shards {
        Some(shards) => shards.iter().map(Part::Shard).collect(),
        None => vec![Part::Range { start, end }],
    }
}
