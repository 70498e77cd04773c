//! Finds idle logical clusters and writes their *markers*, the records in the store that they are hibernated.
//!
//! A marker asserts that the controllers have processed every write to the cluster. These steps establish that:
//!
//! 1. Prepare: from now on, a write to the cluster makes step 4 fail.
//! 2. List the cluster into the informers. This delivers any earlier write that their watches have not.
//! 3. Check that no controller has a key of the cluster, apart from distant timers.
//! 4. Commit the marker, with a wake time shortly before the earliest timer.
//!
//! A crash before step 4 leaves the cluster active.

use super::{Hibernation, Shared};
use crate::BoxError;
use futures_util::future::try_join_all;
use jiff::Timestamp;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The number of clusters that share one scan of the work queues.
const BATCH_SIZE: usize = 32;
/// A cluster wakes this long before its timer, so that it is loaded in time. A shorter idle period takes precedence.
const WAKE_LEAD: Duration = Duration::from_secs(5);
/// Limits a further, random lead. It spreads out the loads of the many clusters whose timers are on the hour.
const MAX_WAKE_JITTER: Duration = Duration::from_secs(60);

/// The keys of one cluster in all work queues.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PendingWork {
    /// Whether a key is ready, being reconciled, or waiting for a retry.
    pub(crate) is_busy: bool,
    /// The earliest time for which a reconciler has requeued a key.
    pub(crate) next_timer: Option<Instant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Decision {
    StayActive,
    Hibernate { wake_after: Option<Duration> },
}

/// A cluster and the time of its last use.
type Candidate = (Arc<str>, Instant);

impl Hibernation {
    /// Hibernates the clusters that have been unused for `idle_period`, have no pending work, and pass `is_eligible`.
    /// Returns their number. The informers evict them shortly afterwards. Calls must not overlap.
    ///
    /// A cluster without objects is skipped, because it occupies no cache.
    ///
    /// # Errors
    /// If the store fails. The next call tries the remaining clusters again.
    pub async fn hibernate_idle(
        &self,
        idle_period: Duration,
        is_eligible: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<usize, BoxError> {
        let Some(shared) = &self.0 else { return Ok(0) };
        // The keys of a cluster that is joining or leaving the partition do not show its pending work.
        let is_eligible = &|cluster: &str| shared.gate.is_settled(cluster) && is_eligible(cluster);
        let reflectors = shared.reflectors();
        if !reflectors.iter().all(|reflector| reflector.has_synced()) {
            return Ok(0);
        }
        shared.controllers().iter().for_each(|controller| controller.park_delayed_keys());
        let mut candidates = shared.state().idle_clusters(idle_period, Instant::now());
        candidates.retain(|(cluster, last_used)| {
            if !reflectors.iter().any(|reflector| reflector.has_objects_in(cluster)) {
                shared.state().forget(cluster, *last_used);
                return false;
            }
            let is_eligible = is_eligible(cluster);
            if !is_eligible {
                // Check again after another idle period.
                shared.state().record_use(cluster, Instant::now());
            }
            is_eligible
        });
        // This early check saves the writes and lists for a cluster that is evidently busy.
        let decisions = shared.decide_all(candidates.iter().map(|(cluster, _)| cluster), idle_period);
        candidates.retain(|(cluster, _)| decisions[cluster] != Decision::StayActive);
        let mut count = 0;
        for batch in candidates.chunks(BATCH_SIZE) {
            count += shared.hibernate_batch(batch, idle_period, is_eligible).await?;
        }
        Ok(count)
    }
}

impl Shared {
    async fn hibernate_batch(
        &self,
        batch: &[Candidate],
        idle_period: Duration,
        is_eligible: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<usize, BoxError> {
        let revisions = try_join_all(batch.iter().map(|(cluster, _)| self.store.prepare(cluster))).await?;
        let (reflectors, mut approved) = (self.reflectors(), Vec::new());
        for ((cluster, last_used), revision) in batch.iter().zip(revisions) {
            let Some(revision) = revision else { continue };
            try_join_all(reflectors.iter().map(|reflector| reflector.load_cluster(cluster))).await?;
            // The approval precedes the scan of the queues. A reconcile that the scan misses withdraws it.
            if self.state().approve_eviction(cluster, *last_used, revision) {
                approved.push((cluster, revision));
            }
            tokio::task::yield_now().await;
        }
        let decisions = self.decide_all(approved.iter().map(|(cluster, _)| *cluster), idle_period);
        let (now, mut commits) = (Timestamp::now(), Vec::new());
        for (cluster, revision) in approved {
            match decisions[cluster] {
                Decision::Hibernate { wake_after } if is_eligible(cluster) => {
                    let wake_at = wake_after.map(|delay| now.checked_add(delay)).transpose()?;
                    commits.push(self.store.commit(cluster, revision, wake_at));
                }
                _ => _ = self.state().cancel_eviction(cluster),
            }
        }
        Ok(try_join_all(commits).await?.into_iter().filter(|is_committed| *is_committed).count())
    }

    fn decide_all<'a>(
        &self,
        clusters: impl Iterator<Item = &'a Arc<str>>,
        idle_period: Duration,
    ) -> HashMap<Arc<str>, Decision> {
        let mut work: HashMap<_, _> = clusters.map(|cluster| (cluster.clone(), PendingWork::default())).collect();
        if !work.is_empty() {
            self.controllers().iter().for_each(|controller| controller.report_work(&mut work));
        }
        let now = Instant::now();
        work.into_iter().map(|(cluster, work)| (cluster, decide(work, idle_period, now, rand::random()))).collect()
    }
}

/// A cluster stays active if it has work, or would wake again within one idle period. `random` is in `0.0..=1.0`.
fn decide(work: PendingWork, idle_period: Duration, now: Instant, random: f64) -> Decision {
    if work.is_busy {
        return Decision::StayActive;
    }
    let Some(timer) = work.next_timer else { return Decision::Hibernate { wake_after: None } };
    let latest_wake = timer.saturating_duration_since(now).saturating_sub(WAKE_LEAD.min(idle_period));
    let max_jitter = MAX_WAKE_JITTER.min(latest_wake / 10);
    if latest_wake - max_jitter <= idle_period {
        return Decision::StayActive;
    }
    Decision::Hibernate { wake_after: Some(latest_wake - max_jitter.mul_f64(random)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_wakes_before_its_timer_and_stays_active_for_a_near_one() {
        let (now, seconds) = (Instant::now(), Duration::from_secs);
        let hibernate = |wake_after: Option<u64>| Decision::Hibernate { wake_after: wake_after.map(seconds) };
        for (is_busy, timer, random, expected) in [
            (false, None, 0.0, hibernate(None)),
            (true, None, 0.0, Decision::StayActive),
            (true, Some(3600), 0.0, Decision::StayActive),
            (false, Some(0), 0.0, Decision::StayActive),
            (false, Some(320), 0.0, Decision::StayActive),
            (false, Some(405), 1.0, hibernate(Some(360))),
            (false, Some(3600), 0.0, hibernate(Some(3595))),
            (false, Some(3600), 1.0, hibernate(Some(3535))),
        ] {
            let work = PendingWork { is_busy, next_timer: timer.map(|timer| now + seconds(timer)) };
            assert_eq!(decide(work, seconds(300), now, random), expected, "{work:?}");
        }
    }
}
