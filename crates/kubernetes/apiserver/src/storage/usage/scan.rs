//! Counts the objects of an account that has no meter. The account's writes wait for this scan.
//!
//! Keys are ordered by kind first, so an account has one range for each kind in each cluster, and most are empty. A
//! *probe* reads the first key at or after the start of a range, which shows that all ranges before that key are empty.

use super::counts::Usage;
use super::{Meter, metered_account};
use crate::storage::tenancy::Key;
use crate::storage::{Storage, store_error};
use apimachinery::status::ApiError;
use futures_util::future::{join_all, try_join, try_join_all};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;
use std::num::NonZeroUsize;
use store::{KeyRange, RangeOptions, Revision, Store};

/// The number of entries per read. It is small, because each entry can have several megabytes.
const PAGE_ENTRIES: usize = 64;
/// A scan yields to other tasks after this many bytes.
const YIELD_BYTES: u64 = 256 << 10;
/// The number of logical clusters whose ranges are in memory at a time.
const CLUSTERS_PER_BATCH: usize = 8;
const CONCURRENT_PROBES: usize = 8;
const CONCURRENT_PAGES: usize = 4;

/// The keys of one kind in one logical cluster.
#[derive(Debug, PartialEq)]
struct KindRange<'a> {
    cluster: &'a str,
    keys: KeyRange,
}

impl Storage {
    pub(super) async fn scan_account(&self, account: &str) -> Result<Meter, ApiError> {
        let scanned_at = self.store().revision();
        let members = Key::Member { account, workspace: "" };
        let prefix_length = members.bytes().len();
        // Boxed, so that the futures of writes stay small.
        let lookups = Box::pin(try_join(self.tenancy_entries(members), self.account_clusters(account)));
        let (entries, mut clusters) = lookups.await?;
        clusters.extend(entries.iter().map(|entry| String::from_utf8_lossy(&entry.key[prefix_length..]).into_owned()));
        clusters.push(account.to_owned());
        let meter = Meter { scanned_at, usage: Mutex::new(Usage::default()) };
        meter.usage.lock().workspaces = entries.len() as u64;
        for batch in clusters.chunks(CLUSTERS_PER_BATCH) {
            self.scan_clusters(batch, &meter).await?;
        }
        Ok(meter)
    }

    async fn scan_clusters(&self, clusters: &[String], meter: &Meter) -> Result<(), ApiError> {
        let ranges = try_join_all(clusters.iter().map(|cluster| self.metered_ranges(cluster))).await?;
        let mut ranges: Vec<_> = ranges.into_iter().flatten().collect();
        ranges.sort_by(|a, b| a.keys.start.cmp(&b.keys.start));
        let parts = ranges.chunks(ranges.len().div_ceil(CONCURRENT_PROBES).max(1));
        let occupied = join_all(parts.map(|part| skip_empty(&**self.store(), part, meter.scanned_at))).await;
        let scans: Vec<_> = occupied.into_iter().flatten().map(|range| self.scan_range(range, meter)).collect();
        stream::iter(scans).buffer_unordered(CONCURRENT_PAGES).try_collect().await
    }

    async fn metered_ranges<'a>(&self, cluster: &'a str) -> Result<Vec<KindRange<'a>>, ApiError> {
        if !self.has_logical_cluster(cluster).await? {
            return Ok(Vec::new());
        }
        let mut ranges = self.object_ranges(cluster).await?;
        ranges.retain(|range| metered_account(cluster, &range.start).is_some());
        Ok(ranges.into_iter().map(|keys| KindRange { cluster, keys }).collect())
    }

    async fn scan_range(&self, range: &KindRange<'_>, meter: &Meter) -> Result<(), ApiError> {
        let mut remaining = range.keys.clone();
        let mut options = RangeOptions { at: Some(meter.scanned_at), limit: NonZeroUsize::new(PAGE_ENTRIES) };
        loop {
            let page = match self.store().range(&remaining, options).await {
                // Other accounts' writes can discard the revision. This account's own writes wait for the scan.
                Err(store::Error::Compacted { .. }) if options.at.is_some() => {
                    options.at = None;
                    continue;
                }
                page => page.map_err(store_error)?,
            };
            let mut bytes_since_yield = 0;
            for entry in &page.entries {
                let (footprint, _) = self.measure(&entry.key, &entry.value);
                {
                    let mut usage = meter.usage.lock();
                    usage.add(range.cluster, footprint);
                    usage.resize_entry(range.cluster, &entry.key, 0, footprint.stored);
                }
                bytes_since_yield += footprint.stored;
                if bytes_since_yield >= YIELD_BYTES {
                    bytes_since_yield = 0;
                    tokio::task::yield_now().await;
                }
            }
            match page.entries.last() {
                Some(last) if page.more => remaining.start = [&last.key[..], &[0]].concat().into(),
                _ => return Ok(()),
            }
            tokio::task::yield_now().await;
        }
    }
}

/// Returns the ranges that may have a key at a revision. `ranges` must be sorted by their starts.
async fn skip_empty<'a>(store: &dyn Store, mut ranges: &'a [KindRange<'a>], at: Revision) -> Vec<&'a KindRange<'a>> {
    let options = RangeOptions { at: Some(at), limit: Some(NonZeroUsize::MIN) };
    let mut occupied = Vec::new();
    while let Some(first) = ranges.first() {
        let probe = KeyRange { start: first.keys.start.clone(), end: None };
        // A probe can fail on another account's corrupt entry. The reads of the ranges report any other error.
        let Ok(page) = store.range(&probe, options).await else {
            occupied.extend(ranges);
            break;
        };
        let Some(entry) = page.entries.first() else { break };
        let (probed, rest) = ranges.split_at(ranges.partition_point(|range| range.keys.start <= entry.key));
        occupied.extend(probed.iter().filter(|range| range.keys.contains(&entry.key)));
        ranges = rest;
    }
    occupied
}

#[cfg(test)]
mod tests {
    use super::*;
    use store::{Memory, Op, Txn};

    #[tokio::test]
    async fn only_ranges_that_a_probe_has_shown_to_be_empty_are_skipped() {
        let store = Memory::default();
        let keys = ["1/other/x", "2/own/x", "2/own/y", "2/third/x", "5/third/x", "6/own/x"];
        let ops = keys.map(|key| Op::Put { key: key.into(), value: "value".into() }).into();
        store.commit(Txn { conditions: Vec::new(), ops }).await.unwrap();
        let range_of = |kind| KindRange { cluster: "own", keys: KeyRange::prefix(format!("{kind}/own/")) };
        let ranges: Vec<_> = (0..9).map(range_of).collect();
        assert_eq!(skip_empty(&store, &ranges, store.revision()).await, [&ranges[2], &ranges[6]]);

        let unreadable = Revision(store.revision().0 + 1);
        assert_eq!(skip_empty(&store, &ranges, unreadable).await.len(), ranges.len());
    }
}
