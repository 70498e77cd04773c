//! This process's view of which logical clusters are hibernated, and of when they wake. Performs no I/O.
//!
//! A *marker* is the record in the store that a cluster is hibernated. Keeping a marked cluster in the informers is
//! always safe, whereas evicting one that is in use is not. A cluster with cached objects is therefore evicted only if
//! this process has *approved* the eviction, and nothing has used the cluster since.

use super::Marker;
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Active,
    Hibernated { wake_at: Option<Timestamp> },
    Loading,
}

struct Activity {
    last_used: Instant,
    /// If set, a marker with a later revision evicts the cluster.
    eviction_approved_at: Option<u64>,
}

#[derive(Default)]
pub(super) struct State {
    /// The active clusters that may have cached objects. An empty cluster is active and has no entry.
    active: BTreeMap<Arc<str>, Activity>,
    /// The hibernated and loading clusters.
    inactive: BTreeMap<Arc<str>, Phase>,
    /// The wake times of the hibernated clusters, in order.
    timers: BTreeSet<(Timestamp, Arc<str>)>,
}

impl State {
    pub(super) fn phase(&self, cluster: &str) -> Phase {
        self.inactive.get(cluster).copied().unwrap_or(Phase::Active)
    }

    /// Starts or restarts the idle period of an active cluster.
    pub(super) fn record_change(&mut self, cluster: &Arc<str>, now: Instant) {
        if !self.inactive.contains_key(cluster) {
            self.active.insert(cluster.clone(), Activity { last_used: now, eviction_approved_at: None });
        }
    }

    /// Like [`Self::record_change`], but keeps an existing entry.
    pub(super) fn track(&mut self, cluster: &Arc<str>, now: Instant) {
        if !self.active.contains_key(cluster) {
            self.record_change(cluster, now);
        }
    }

    /// Like [`Self::record_change`], but adds no entry for an empty cluster.
    pub(super) fn record_use(&mut self, cluster: &str, now: Instant) -> Phase {
        if let Some(activity) = self.active.get_mut(cluster) {
            *activity = Activity { last_used: now, eviction_approved_at: None };
        }
        self.phase(cluster)
    }

    /// The active clusters that have been idle for at least `period`, with the time of their last use.
    pub(super) fn idle_clusters(&self, period: Duration, now: Instant) -> Vec<(Arc<str>, Instant)> {
        let idle = self.active.iter().filter(|(_, activity)| now.duration_since(activity.last_used) >= period);
        idle.map(|(cluster, activity)| (cluster.clone(), activity.last_used)).collect()
    }

    /// Removes the entry of an empty cluster, unless it was used after `last_used`.
    pub(super) fn forget(&mut self, cluster: &str, last_used: Instant) {
        if self.active.get(cluster).is_some_and(|activity| activity.last_used == last_used) {
            self.active.remove(cluster);
        }
    }

    /// Lets a marker after `revision` evict the cluster. Returns `false` if the cluster was used after `last_used`.
    pub(super) fn approve_eviction(&mut self, cluster: &str, last_used: Instant, revision: u64) -> bool {
        let activity = self.active.get_mut(cluster).filter(|activity| activity.last_used == last_used);
        activity.map(|activity| activity.eviction_approved_at = Some(revision)).is_some()
    }

    pub(super) fn cancel_eviction(&mut self, cluster: &str) -> Phase {
        if let Some(activity) = self.active.get_mut(cluster) {
            activity.eviction_approved_at = None;
        }
        self.phase(cluster)
    }

    /// Applies a change to a marker. Returns whether the cluster must now be evicted or loaded.
    pub(super) fn apply(&mut self, cluster: &Arc<str>, marker: Option<Marker>) -> bool {
        match (self.phase(cluster), marker) {
            (Phase::Loading, _) | (Phase::Active, None) => return false,
            (Phase::Active, Some(marker)) => {
                let is_approved = |activity: &Activity| {
                    activity.eviction_approved_at.is_some_and(|approved_at| approved_at < marker.revision)
                };
                if !marker.is_staged && !self.active.get(cluster).is_none_or(is_approved) {
                    return false;
                }
                self.active.remove(cluster);
            }
            (Phase::Hibernated { wake_at }, _) => {
                if marker.is_some_and(|marker| marker.wake_at == wake_at) {
                    return false;
                }
                if let Some(wake_at) = wake_at {
                    self.timers.remove(&(wake_at, cluster.clone()));
                }
            }
        }
        self.timers.extend(marker.and_then(|marker| Some((marker.wake_at?, cluster.clone()))));
        let phase = marker.map_or(Phase::Loading, |marker| Phase::Hibernated { wake_at: marker.wake_at });
        self.inactive.insert(cluster.clone(), phase);
        true
    }

    /// Applies a list of all markers. Returns the clusters that must now be evicted or loaded.
    pub(super) fn apply_all(&mut self, markers: &[(Arc<str>, Marker)]) -> Vec<Arc<str>> {
        let marked: BTreeSet<&Arc<str>> = markers.iter().map(|(cluster, _)| cluster).collect();
        let woken: Vec<_> = self.inactive.keys().filter(|cluster| !marked.contains(cluster)).cloned().collect();
        let woken = woken.into_iter().map(|cluster| (cluster, None));
        let changes = woken.chain(markers.iter().map(|(cluster, marker)| (cluster.clone(), Some(*marker))));
        changes.filter(|(cluster, marker)| self.apply(cluster, *marker)).map(|(cluster, _)| cluster).collect()
    }

    /// Removes the hibernated clusters that `is_selected` accepts, with their timers, and returns them.
    pub(super) fn forget_hibernated(&mut self, is_selected: &dyn Fn(&str) -> bool) -> Vec<Arc<str>> {
        self.timers.retain(|(_, cluster)| !is_selected(cluster));
        let mut forgotten = Vec::new();
        self.inactive.retain(|cluster, phase| {
            let is_forgotten = *phase != Phase::Loading && is_selected(cluster);
            if is_forgotten {
                forgotten.push(cluster.clone());
            }
            !is_forgotten
        });
        forgotten
    }

    pub(super) fn finish_loading(&mut self, cluster: &Arc<str>, now: Instant) {
        self.inactive.remove(cluster);
        self.record_change(cluster, now);
    }

    /// The earliest wake time.
    pub(super) fn next_timer(&self) -> Option<Timestamp> {
        self.timers.first().map(|(wake_at, _)| *wake_at)
    }

    /// At most `limit` timers that are due. Each remains until it is removed or its cluster's marker changes.
    pub(super) fn due_timers(&self, now: Timestamp, limit: usize) -> Vec<(Timestamp, Arc<str>)> {
        self.timers.iter().take_while(|(wake_at, _)| *wake_at <= now).take(limit).cloned().collect()
    }

    pub(super) fn remove_timer(&mut self, timer: &(Timestamp, Arc<str>)) {
        self.timers.remove(timer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn marker(revision: u64, wake_second: Option<i64>) -> Marker {
        Marker {
            revision,
            wake_at: wake_second.map(|second| Timestamp::from_second(second).unwrap()),
            is_staged: false,
        }
    }

    #[test]
    fn a_staged_cluster_is_evicted_and_loaded_even_if_its_objects_arrive_before_its_marker() {
        let (mut state, cluster) = (State::default(), Arc::from("a"));
        state.record_change(&cluster, Instant::now());
        assert!(state.apply(&cluster, Some(Marker { is_staged: true, ..marker(5, None) })));
        assert!(state.apply(&cluster, None));
        assert_eq!(state.phase(&cluster), Phase::Loading);
    }

    #[test]
    fn a_marker_evicts_a_used_cluster_only_while_the_approval_stands() {
        let (mut state, cluster, start) = (State::default(), Arc::from("a"), Instant::now());
        let later = start + Duration::from_secs(1);
        state.record_change(&cluster, start);
        assert!(!state.apply(&cluster, Some(marker(5, None))), "no approval");

        assert!(state.approve_eviction(&cluster, start, 10));
        assert!(!state.apply(&cluster, Some(marker(9, None))), "a marker from an earlier attempt");
        state.cancel_eviction(&cluster);
        assert!(!state.apply(&cluster, Some(marker(11, None))), "a reconcile began");

        assert!(state.approve_eviction(&cluster, start, 12));
        state.record_use(&cluster, later);
        assert!(!state.apply(&cluster, Some(marker(13, None))), "a request arrived");
        assert!(!state.approve_eviction(&cluster, start, 14));

        assert!(state.approve_eviction(&cluster, later, 14));
        assert!(state.apply(&cluster, Some(marker(15, None))));
        assert_eq!(state.phase(&cluster), Phase::Hibernated { wake_at: None });
    }

    #[test]
    fn a_new_list_of_markers_wakes_the_missing_clusters_and_moves_timers() {
        let (mut state, [a, b]) = (State::default(), ["a", "b"].map(Arc::<str>::from));
        state.apply_all(&[(a.clone(), marker(1, Some(100))), (b.clone(), marker(2, Some(200)))]);
        assert_eq!(state.next_timer(), marker(0, Some(100)).wake_at);

        assert_eq!(state.apply_all(&[(b.clone(), marker(3, Some(300)))]), [a.clone(), b.clone()]);
        assert_eq!(state.phase(&a), Phase::Loading);
        assert_eq!(state.due_timers(Timestamp::MAX, 10), [(Timestamp::from_second(300).unwrap(), b)]);
        assert!(!state.apply(&a, Some(marker(4, None))), "a load is never interrupted");
        state.finish_loading(&a, Instant::now());
        assert_eq!(state.phase(&a), Phase::Active);
    }
}
