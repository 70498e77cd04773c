//! Saves a moment with the last writes of a cluster that is being deleted, before its data is purged.
//!
//! Every deletion, also one of an expired cluster or of a whole account, ends in the lifecycle controller, which polls
//! [`DeletionSaver`]. A tenant causes little work by it: all deletions wait for the same rounds, only a few of them start
//! one early, and the account's upload limit applies.

use super::{Backups, LOST_MOMENT, Report, deleted};
use anyhow::{Context, Result, anyhow, ensure};
use api::Cluster;
use api::account::owning_account;
use apiserver::registry::Registry;
use async_trait::async_trait;
use backup::repository::ClusterInfo;
use clusters::{ClusterSaver, SaveProgress};
use jiff::Timestamp;
use parking_lot::Mutex;
use runtime::{Rate, RateLimiter};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Clients wait twice as long for a deletion.
const TIMEOUT: Duration = Duration::from_secs(60);
/// An account may start this many sweeps at once, and then one per interval.
const SWEEP_BURST: u32 = 10;
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) struct DeletionSaver {
    backups: Arc<Backups>,
    registry: Registry,
    /// By logical cluster.
    waits: Mutex<BTreeMap<String, Wait>>,
    /// By account ID.
    sweeps: RateLimiter<String>,
}

/// A deletion that waits for its moment.
#[derive(Clone, Copy)]
struct Wait {
    started_at: Instant,
    /// A time after the start of the deletion, by the leader's clock. The moment must have the writes before it.
    requested_at: Option<Timestamp>,
}

impl DeletionSaver {
    pub(crate) fn new(backups: Arc<Backups>, registry: Registry) -> Self {
        let sweeps = RateLimiter::new(Rate::new(SWEEP_INTERVAL, SWEEP_BURST), usize::MAX);
        Self { backups, registry, waits: Mutex::default(), sweeps }
    }

    fn start_wait(&self, workspace: &str) -> Wait {
        let now = Instant::now();
        // Another replica may have completed these deletions.
        self.waits.lock().retain(|_, wait| wait.started_at.elapsed() < 2 * TIMEOUT);
        let may_sweep =
            owning_account(workspace).is_none_or(|account| self.sweeps.try_take(account.to_owned(), 1, now));
        let requested_at = if may_sweep { self.backups.request_sweep() } else { None };
        Wait { started_at: now, requested_at }
    }

    /// Lists the last moment as the cluster's own, if it has all of its writes. The error is the reason why it has not.
    async fn record_if_complete(&self, cluster: &ClusterInfo, report: Option<&Report>, wait: Wait) -> Result<()> {
        let (report, time) = report.zip(wait.requested_at).context("the continuous backup is not running")?;
        let moment = report.moment_with(&cluster.logical_cluster, time).map_err(|error| anyhow!("{error}"))?;
        let moment = moment.context("the continuous backup has not caught up")?;
        let is_lost = self.backups.has_lost(moment).await;
        ensure!(!is_lost, LOST_MOMENT);
        deleted::replace_moment(&*self.backups.store, cluster, moment, None).await
    }

    /// Returns the message for the owner. It lacks the `cause`, which can name the bucket.
    async fn give_up(
        &self,
        cluster: &ClusterInfo,
        mut report: Option<&Report>,
        wait: Wait,
        mut cause: String,
    ) -> String {
        if let Some(moment) = report.and_then(|report| report.moment.as_deref())
            && self.backups.has_lost(moment).await
        {
            report = None;
        }
        // This moment has the last objects, and possibly later volumes than the one before the deletion.
        if let Some((report, time)) = report.zip(wait.requested_at)
            && report.captured_at >= Some(time)
            && let Some(moment) = &report.moment
        {
            let delayed_since = cluster.delayed_since(&report.delays);
            if let Err(error) = deleted::replace_moment(&*self.backups.store, cluster, moment, delayed_since).await {
                cause = format!("{cause}; {error:#}");
            }
        }
        let message = describe_loss(cluster, report);
        tracing::warn!(cluster = cluster.logical_cluster, cause, "deleting a cluster although {message}");
        message
    }
}

#[async_trait]
impl ClusterSaver for DeletionSaver {
    async fn poll(&self, workspace: &str, cluster: &Cluster) -> SaveProgress {
        let Some(logical_cluster) = cluster.status.logical_cluster.clone() else { return SaveProgress::Unneeded };
        // A purge deletes this record first. No later moment has the cluster.
        if matches!(self.registry.has_logical_cluster(&logical_cluster).await, Ok(false)) {
            return SaveProgress::Unneeded;
        }
        let earlier_wait = self.waits.lock().remove(&logical_cluster);
        let mut wait = earlier_wait.unwrap_or_else(|| self.start_wait(workspace));
        let report = self.backups.report(None).await;
        let report = report.as_ref();
        if wait.requested_at.is_none() {
            wait.requested_at = report.map(|report| report.time);
        }

        let name = cluster.metadata.name.clone().unwrap_or_default();
        let cluster = ClusterInfo { workspace: workspace.to_owned(), name, logical_cluster };
        let Err(error) = self.record_if_complete(&cluster, report, wait).await else { return SaveProgress::Saved };
        let is_replaced = matches!(self.backups.succession.successor().await, Ok(Some(_)));
        let elapsed = wait.started_at.elapsed();
        if elapsed >= TIMEOUT || is_replaced {
            let cause = format!("{error:#}");
            return SaveProgress::NotSaved(self.give_up(&cluster, report, wait, cause).await);
        }
        self.waits.lock().insert(cluster.logical_cluster, wait);
        SaveProgress::Waiting(elapsed)
    }
}

fn describe_loss(cluster: &ClusterInfo, report: Option<&Report>) -> String {
    let saved_until = report.and_then(|report| {
        let objects_at = report.captured_at?.min(report.secrets_at?);
        Some(cluster.delayed_since(&report.delays).map_or(objects_at, |since| since.min(objects_at)))
    });
    match saved_until {
        Some(time) => format!("the continuous backup lacks its writes since {time:.0}"),
        None => "the continuous backup has no current moment of it".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_loss_starts_with_the_oldest_part_of_the_cluster() {
        let cluster = ClusterInfo { workspace: "root".into(), name: "shop".into(), logical_cluster: "shop-1".into() };
        let time: Timestamp = "2026-01-01T00:00:30Z".parse().unwrap();
        let mut report = Report::new(time);
        assert_eq!(describe_loss(&cluster, Some(&report)), describe_loss(&cluster, None));
        report.captured_at = Some(time);
        report.secrets_at = Some(time);
        for (delayed_cluster, expected) in [("other-1", "00:00:30Z"), ("shop-1", "00:00:10Z")] {
            let delay = json!({"path": format!("clusters/{delayed_cluster}/volumes"), "since": "2026-01-01T00:00:10Z"});
            report.delays = vec![serde_json::from_value(delay).unwrap()];
            let message = describe_loss(&cluster, Some(&report));
            assert!(message.ends_with(expected), "{message}");
        }
    }
}
