//! An in-memory copy of one key range at one revision.

use crate::concurrency::budget::Charge;
use crate::storage::changes::Replay;
use crate::storage::encoding::{Object, Stored};
use crate::storage::keys::KeyParts;
use crate::storage::kinds::Kind;
use crate::storage::list::Item;
use crate::storage::selection::Selection;
use apimachinery::selector::{LabelSelector, Operator};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use store::{Change, Entry, Error, KeyRange, RangeOptions, RangeResult, Revision, Store};

const LOAD_BATCH_ENTRIES: usize = 512;
/// A watch scans the transactions of the whole store. Beyond this many per cached entry, loading the range is cheaper.
const MAX_REVISIONS_PER_ENTRY: u64 = 4;

/// Limits the size of each snapshot and of all snapshots together.
pub(super) struct Budget {
    max_snapshot_bytes: usize,
    max_total_bytes: usize,
    used_bytes: AtomicUsize,
}

impl Budget {
    pub(super) fn new(max_snapshot_bytes: usize, max_total_bytes: usize) -> Self {
        Self { max_snapshot_bytes, max_total_bytes, used_bytes: AtomicUsize::new(0) }
    }

    pub(super) fn used_bytes(&self) -> usize {
        self.used_bytes.load(Ordering::Relaxed)
    }
}

/// The entries of a range. Dropping it returns their size to the budget.
pub(super) struct Snapshot {
    entries: BTreeMap<Bytes, Cached>,
    revision: Revision,
    bytes: usize,
    budget: Arc<Budget>,
    /// The same size, in the budget of the range's account.
    charge: Charge,
}

struct Cached {
    /// A Bloom filter of the labels. It rejects most objects without a memory access to their bytes.
    label_bits: u64,
    entry: Box<Entry>,
}

impl Snapshot {
    /// Reads a range at the newest revision. Returns `None` if it exceeds the budget.
    pub(super) async fn load(
        store: &dyn Store,
        range: &KeyRange,
        budget: &Arc<Budget>,
        charge: Charge,
    ) -> Result<Option<Self>, Error> {
        let mut snapshot =
            Self { entries: BTreeMap::new(), revision: Revision(0), bytes: 0, budget: budget.clone(), charge };
        let (mut range, mut at) = (range.clone(), None);
        loop {
            let batch = store.range(&range, RangeOptions { at, limit: NonZeroUsize::new(LOAD_BATCH_ENTRIES) }).await?;
            (snapshot.revision, at) = (batch.revision, Some(batch.revision));
            let next_key = batch.entries.last().filter(|_| batch.more).map(|last| [&last.key[..], &[0]].concat());
            batch.entries.into_iter().for_each(|entry| snapshot.insert(entry));
            if snapshot.exceeds_budget() {
                return Ok(None);
            }
            match next_key {
                Some(next_key) => range.start = next_key.into(),
                None => return Ok(Some(snapshot)),
            }
        }
    }

    /// Applies the changes up to at least `required`. Returns `false` if the range must be loaded again. If the future
    /// is dropped, the snapshot is still consistent at its revision.
    pub(super) async fn catch_up(&mut self, store: &dyn Store, range: &KeyRange, required: Revision) -> bool {
        if self.revision >= required {
            return true;
        }
        if required.0 - self.revision.0 > MAX_REVISIONS_PER_ENTRY * self.entries.len() as u64 {
            return false;
        }
        let replay = Replay { range, shards: None, after: self.revision, required };
        let apply = |revision: Revision, changes: Vec<Change>| {
            changes.into_iter().for_each(|change| self.apply(change));
            self.revision = revision;
            !self.exceeds_budget()
        };
        replay.run(store, apply).await
    }

    /// Returns up to `limit` entries that `selection` may match or that hide an object of `base`, in key order.
    pub(super) fn select(
        &self,
        kind: &Kind,
        selection: &Selection,
        limit: Option<NonZeroUsize>,
        base: &VecDeque<Item>,
    ) -> RangeResult {
        let filter = LabelFilter::new(&selection.labels);
        let candidates = self.entries.values().filter(|cached| filter.admits(cached.label_bits));
        let matching = candidates.map(|cached| &*cached.entry).filter(|entry| may_match(kind, selection, entry));
        let limit = limit.map_or(usize::MAX, usize::from);
        let mut entries: Vec<&Entry> = matching.take(limit.saturating_add(1)).collect();
        for item in base {
            let key = [kind.key_prefix(), &item.key].concat();
            entries.extend(self.entries.get(key.as_bytes()).map(|cached| &*cached.entry));
        }
        entries.sort_by(|a, b| a.key.cmp(&b.key));
        entries.dedup_by(|a, b| a.key == b.key);
        let more = entries.len() > limit;
        RangeResult { entries: entries.into_iter().take(limit).cloned().collect(), revision: self.revision, more }
    }

    fn apply(&mut self, change: Change) {
        match change {
            Change::Put { entry, .. } => self.insert(entry),
            Change::Delete { previous } => self.remove(&previous.key),
        }
    }

    fn insert(&mut self, entry: Entry) {
        self.remove(&entry.key);
        self.bytes += size(&entry);
        self.budget.used_bytes.fetch_add(size(&entry), Ordering::Relaxed);
        let label_bits = match Stored::decode(&entry.value) {
            Ok(Stored::Object(object)) => object_bits(&object),
            Ok(Stored::Tombstone) => 0,
            // Let every list see a corrupt entry, so that it fails as it does without the cache.
            Err(_) => u64::MAX,
        };
        self.entries.insert(entry.key.clone(), Cached { label_bits, entry: Box::new(entry) });
    }

    fn remove(&mut self, key: &[u8]) {
        if let Some(removed) = self.entries.remove(key) {
            self.bytes -= size(&removed.entry);
            self.budget.used_bytes.fetch_sub(size(&removed.entry), Ordering::Relaxed);
        }
    }

    fn exceeds_budget(&mut self) -> bool {
        self.charge.resize(self.bytes as u64).is_err()
            || self.bytes > self.budget.max_snapshot_bytes
            || self.budget.used_bytes() > self.budget.max_total_bytes
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        self.budget.used_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

fn size(entry: &Entry) -> usize {
    size_of::<(Bytes, Cached, Entry)>() + entry.key.len() + entry.value.len()
}

fn may_match(kind: &Kind, selection: &Selection, entry: &Entry) -> bool {
    match Stored::decode(&entry.value) {
        // Conversion retains the labels, but may change the selectable fields.
        Ok(Stored::Object(object)) if !kind.is_served_as_stored(&object) => selection.labels.matches(&object),
        Ok(Stored::Object(object)) => {
            KeyParts::parse(&entry.key, kind.key_prefix()).is_some_and(|parts| selection.matches(parts, &object))
        }
        Ok(Stored::Tombstone) => false,
        Err(_) => true,
    }
}

/// The Bloom filter bits that the `=` and `in` requirements of a selector need. Each inner list has one mask per value.
struct LabelFilter(Vec<Vec<u64>>);

impl LabelFilter {
    fn new(selector: &LabelSelector) -> Self {
        let requirements = selector.requirements().iter().filter(|requirement| requirement.operator == Operator::In);
        let masks = requirements.map(|requirement| {
            requirement.values.iter().map(|value| label_bits(requirement.key.as_bytes(), value.as_bytes())).collect()
        });
        Self(masks.collect())
    }

    fn admits(&self, bits: u64) -> bool {
        self.0.iter().all(|masks| masks.iter().any(|mask| bits & mask == *mask))
    }
}

fn object_bits(object: &Object) -> u64 {
    object.labels().fold(0, |bits, (key, value)| bits | label_bits(key, value))
}

/// Hashes a label to three of 64 bits.
fn label_bits(key: &[u8], value: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    (key, value).hash(&mut hasher);
    let hash = hasher.finish();
    [0, 6, 12].into_iter().fold(0, |bits, shift| bits | 1 << (hash >> shift & 63))
}
