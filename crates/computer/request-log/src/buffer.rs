//! Holds the log entries and counts that have not been written to a file yet.

use api::requests::{LogEntry, RequestReport};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The clusters are divided among this many locks.
const LOCK_COUNT: usize = 64;
/// The number of entries that a cluster gets even if other clusters have filled the buffer.
const RESERVED_ENTRIES: usize = 8;

type Reports = HashMap<Arc<str>, RequestReport>;

pub(super) struct Buffer {
    reports: [Mutex<Reports>; LOCK_COUNT],
    hasher: RandomState,
    entry_count: AtomicUsize,
    max_per_cluster: usize,
    max_total: usize,
}

impl Buffer {
    pub(super) fn new(max_per_cluster: usize, max_total: usize) -> Self {
        Self {
            reports: std::array::from_fn(|_| Mutex::default()),
            hasher: RandomState::new(),
            entry_count: AtomicUsize::new(0),
            max_per_cluster,
            max_total,
        }
    }

    /// Counts and logs an entry. At a limit, it replaces the oldest entry of the same cluster.
    pub(super) fn add(&self, cluster: &Arc<str>, entry: LogEntry) {
        let mut reports = self.reports_of(cluster).lock();
        let report = reports.entry(cluster.clone()).or_default();
        report.count(&entry);
        let has_room = report.log.len() < RESERVED_ENTRIES || self.entry_count.load(Ordering::Relaxed) < self.max_total;
        if has_room && report.log.len() < self.max_per_cluster {
            self.entry_count.fetch_add(1, Ordering::Relaxed);
            report.log.push_back(entry);
        } else if report.log.pop_front().is_some() {
            report.log.push_back(entry);
        }
    }

    pub(super) fn get(&self, cluster: &str) -> RequestReport {
        self.reports_of(cluster).lock().get(cluster).cloned().unwrap_or_default()
    }

    pub(super) fn take(&self, cluster: &str) -> Option<RequestReport> {
        let report = self.reports_of(cluster).lock().remove(cluster)?;
        self.entry_count.fetch_sub(report.log.len(), Ordering::Relaxed);
        Some(report)
    }

    /// Returns the clusters that have had traffic since their last flush.
    pub(super) fn clusters(&self) -> Vec<Arc<str>> {
        let mut clusters = Vec::new();
        for reports in &self.reports {
            clusters.extend(reports.lock().keys().cloned());
        }
        clusters
    }

    fn reports_of(&self, cluster: &str) -> &Mutex<Reports> {
        &self.reports[self.hasher.hash_one(cluster) as usize % LOCK_COUNT]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add_requests(buffer: &Buffer, cluster: &str, count: usize) {
        for number in 1..=count {
            let path = format!("/{number}");
            let mut entry = LogEntry::new(jiff::Timestamp::UNIX_EPOCH, [192, 0, 2, 1].into(), "GET", "a.test", &path);
            entry.status = Some(200);
            buffer.add(&cluster.into(), entry);
        }
    }

    #[test]
    fn a_full_buffer_counts_every_request_and_keeps_the_latest_of_each_cluster() {
        let buffer = Buffer::new(20, 30);
        for (cluster, expected_entries) in [("first", 20), ("second", 10), ("third", RESERVED_ENTRIES)] {
            add_requests(&buffer, cluster, 100);
            let report = buffer.get(cluster);
            assert_eq!((report.log.len(), report.hours[0].requests), (expected_entries, 100), "{cluster}");
            assert_eq!(report.log.back().unwrap().path, "/100");
        }
        for cluster in buffer.clusters() {
            buffer.take(&cluster).unwrap();
        }
        assert_eq!((buffer.entry_count.load(Ordering::Relaxed), buffer.clusters().len()), (0, 0));
    }

    #[test]
    fn requests_are_counted_without_a_log() {
        let buffer = Buffer::new(0, 30);
        add_requests(&buffer, "first", 3);
        let report = buffer.get("first");
        assert_eq!((report.log.len(), report.hours[0].requests), (0, 3));
    }
}
