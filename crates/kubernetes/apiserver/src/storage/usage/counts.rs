//! The counts in an account's meter.

use super::sizes::SizeClasses;
use crate::storage::keys;
use std::collections::BTreeMap;
use std::ops::Add;

/// The bytes that objects take in the store, and in the controllers' caches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Footprint {
    pub(crate) stored: u64,
    pub(crate) cached: u64,
}

impl Add for Footprint {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { stored: self.stored + other.stored, cached: self.cached + other.cached }
    }
}

impl Footprint {
    pub(super) fn saturating_sub(self, other: Self) -> Self {
        Self { stored: self.stored.saturating_sub(other.stored), cached: self.cached.saturating_sub(other.cached) }
    }
}

/// The counts of an account, including the growth of writes in flight.
#[derive(Default)]
pub(super) struct Usage {
    clusters: BTreeMap<String, ClusterUsage>,
    pub(super) total: Footprint,
    pub(super) workspaces: u64,
}

#[derive(Default)]
struct ClusterUsage {
    footprint: Footprint,
    /// The sizes of the stored entries, by their `r/<group>/<resource>/<cluster>/` prefix.
    resources: BTreeMap<String, SizeClasses>,
}

impl Usage {
    pub(super) fn add(&mut self, cluster: &str, footprint: Footprint) {
        if footprint != Footprint::default() {
            let usage = self.clusters.entry(cluster.to_owned()).or_default();
            (usage.footprint, self.total) = (usage.footprint + footprint, self.total + footprint);
        }
    }

    pub(super) fn subtract(&mut self, cluster: &str, footprint: Footprint) {
        let Some(usage) = self.clusters.get_mut(cluster) else { return };
        let remaining = usage.footprint.saturating_sub(footprint);
        self.total = (self.total + remaining).saturating_sub(usage.footprint);
        usage.footprint = remaining;
    }

    pub(super) fn footprint(&self, cluster: &str) -> Footprint {
        self.clusters.get(cluster).map(|usage| usage.footprint).unwrap_or_default()
    }

    pub(super) fn stored_by_cluster(&self) -> BTreeMap<String, u64> {
        self.clusters.iter().map(|(cluster, usage)| (cluster.clone(), usage.footprint.stored)).collect()
    }

    pub(super) fn remove_cluster(&mut self, cluster: &str) {
        if let Some(usage) = self.clusters.remove(cluster) {
            self.total = self.total.saturating_sub(usage.footprint);
        }
    }

    /// Records the change in the stored size of the object at `key`, which the cluster's footprint already includes.
    pub(super) fn resize_entry(&mut self, cluster: &str, key: &[u8], before: u64, after: u64) {
        let Some(usage) = self.clusters.get_mut(cluster).filter(|_| before != after) else { return };
        let prefix = keys::cluster_prefix_of(key);
        let mut sizes = usage.resources.remove(&prefix).unwrap_or_default();
        sizes.replace(before, after);
        if sizes.total_bytes > 0 {
            usage.resources.insert(prefix, sizes);
        }
    }

    /// The sizes of the entries of one resource, given by its prefix in the cluster.
    pub(super) fn sizes(&self, cluster: &str, prefix: &str) -> SizeClasses {
        self.clusters.get(cluster).and_then(|usage| usage.resources.get(prefix)).copied().unwrap_or_default()
    }
}
