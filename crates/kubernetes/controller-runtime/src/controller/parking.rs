//! Keeps a controller from reconciling logical clusters that the informers do not hold, and reports its pending work
//! so that a busy cluster does not hibernate.
//!
//! A key of a hibernated or loading cluster is *parked*: it leaves the work queue until the cluster is loaded.

use super::{Controller, Runner};
use crate::hibernation::{ControllerHandle, PendingWork};
use crate::key::account_or_operator;
use crate::{Hibernation, Key};
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

type ClustersOfKey<K> = Box<dyn Fn(&K) -> Vec<Arc<str>> + Send + Sync>;

pub(super) struct Parking<K> {
    pub(super) hibernation: Hibernation,
    /// If `None`, a key reads only its own cluster.
    clusters_of_key: Option<ClustersOfKey<K>>,
    is_enabled: bool,
    has_durable_timers: bool,
    parked: Mutex<BTreeMap<Arc<str>, HashSet<K>>>,
}

impl<K> Default for Parking<K> {
    fn default() -> Self {
        Self {
            hibernation: Hibernation::default(),
            clusters_of_key: None,
            is_enabled: true,
            has_durable_timers: true,
            parked: Mutex::default(),
        }
    }
}

impl<K> Controller<K> {
    /// Declares the logical clusters whose objects the reconcile of a key reads. The default is [`Key::cluster`]. The
    /// key waits while one of them is hibernated, and prevents their hibernation while it is queued. `clusters` must
    /// not use the work queue.
    pub fn reads_clusters(mut self, clusters: impl Fn(&K) -> Vec<Arc<str>> + Send + Sync + 'static) -> Self {
        self.parking.clusters_of_key = Some(Box::new(clusters));
        self
    }

    /// Reconciles the keys of hibernated clusters too. The reconciler must check [`Hibernation::is_loaded`] before it
    /// reads a cluster from the caches.
    pub fn reconcile_hibernated(mut self) -> Self {
        self.parking.is_enabled = false;
        self
    }

    /// Declares that the reconciler returns [`Action::After`](crate::Action::After) only to poll. Such a delay neither
    /// prevents hibernation nor wakes a hibernated cluster.
    pub fn without_durable_timers(mut self) -> Self {
        self.parking.has_durable_timers = false;
        self
    }
}

impl<K: Key> Parking<K> {
    /// Parks the key and returns `true`, if it must not be reconciled now.
    pub(super) fn try_park(&self, key: &K) -> bool {
        // Holding this lock keeps `unpark` from running between the check and the insertion.
        let (mut parked, mut is_parked) = (self.parked(), false);
        self.for_each_cluster(key, &mut |cluster| {
            if !self.hibernation.begin_reconcile(cluster) && self.is_enabled && !is_parked {
                parked.entry(cluster.clone()).or_default().insert(key.clone());
                is_parked = true;
            }
        });
        is_parked
    }

    fn for_each_cluster(&self, key: &K, visit: &mut dyn FnMut(&Arc<str>)) {
        match &self.clusters_of_key {
            Some(clusters_of_key) => clusters_of_key(key).iter().for_each(visit),
            None => visit(key.cluster()),
        }
    }

    fn parked(&self) -> MutexGuard<'_, BTreeMap<Arc<str>, HashSet<K>>> {
        self.parked.lock()
    }
}

impl<K: Key + std::fmt::Debug + Send + Sync + 'static> ControllerHandle for Runner<K> {
    fn report_work(&self, clusters: &mut HashMap<Arc<str>, PendingWork>) {
        let resync = self.resync.lock();
        let overflowed = self.queue.inspect(&mut |key, timer| {
            self.parking.for_each_cluster(key, &mut |cluster| {
                let Some(work) = clusters.get_mut(cluster) else { return };
                match timer {
                    None => work.is_busy = true,
                    Some(timer) if self.parking.has_durable_timers => {
                        work.next_timer = Some(work.next_timer.map_or(timer, |earliest| earliest.min(timer)));
                    }
                    Some(_) => {}
                }
            });
        });
        // Dropped keys may belong to any cluster of their account.
        for (cluster, work) in clusters {
            let account = account_or_operator(cluster);
            work.is_busy |= overflowed.contains(account) || resync.is_in_progress(account);
        }
        drop(resync);
        // A worker skips its resync while the lock is held.
        self.resync_after_overflow();
    }

    fn park_delayed_keys(&self) {
        if !self.parking.is_enabled {
            return;
        }
        let keys = self.queue.take_delayed(&|key| {
            let mut is_hibernated = false;
            self.parking.for_each_cluster(key, &mut |cluster| {
                is_hibernated |= self.parking.hibernation.is_hibernated(cluster);
            });
            is_hibernated
        });
        for key in keys {
            if !self.parking.try_park(&key) {
                self.queue.add(key);
            }
        }
    }

    fn reset_backoffs(&self, cluster: &str) {
        self.queue.reset_backoffs(cluster);
    }

    fn unpark(&self, cluster: &str) {
        let keys = self.parking.parked().remove(cluster);
        keys.into_iter().flatten().for_each(|key| _ = self.queue.add(key));
    }
}
