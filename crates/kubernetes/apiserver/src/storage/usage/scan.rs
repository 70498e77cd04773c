//! Counts the objects of an account that has no meter. The account's writes wait for this scan.
//!
//! Keys are ordered by kind first, so an account has one range for each kind in each cluster, and most are empty.

use super::counts::Usage;
use super::{Meter, metered_account};
use crate::storage::tenancy::Key;
use crate::storage::{Storage, keys, store_error};
use apimachinery::status::ApiError;
use futures_util::future::{try_join, try_join_all};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;
use std::num::NonZeroUsize;
use store::{KeyRange, RangeOptions};

/// The number of entries per read. It is small, because each entry can have several megabytes.
const PAGE_ENTRIES: usize = 32;
/// A scan yields to other tasks after this many bytes.
const YIELD_BYTES: u64 = 256 << 10;
/// The number of logical clusters whose ranges are in memory at a time.
const CLUSTERS_PER_BATCH: usize = 8;
const CONCURRENT_PAGES: usize = 8;

/// The keys of one kind in one logical cluster.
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
        let scans: Vec<_> = ranges.iter().flatten().map(|range| self.scan_range(range, meter)).collect();
        stream::iter(scans).buffer_unordered(CONCURRENT_PAGES).try_collect().await
    }

    async fn metered_ranges<'a>(&self, cluster: &'a str) -> Result<Vec<KindRange<'a>>, ApiError> {
        if !self.has_logical_cluster(cluster).await? {
            return Ok(Vec::new());
        }
        let mut ranges = self.object_ranges(cluster).await?;
        ranges.push(KeyRange::prefix(keys::kept_values_prefix(cluster)));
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
