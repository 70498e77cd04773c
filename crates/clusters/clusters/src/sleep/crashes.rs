//! Finds the Pods whose crashes fail a wake, so that requests need not wait for the timeout.
//!
//! An application may exit until its database is up. A crash therefore counts only if it is not the first, and if the
//! container started well after the other Pods had become ready.

use super::snapshot::{Delay, ready_since};
use api::Cluster;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};
use scheduling::pods::is_daemon;
use std::sync::Arc;

/// The time in which a container without a readiness probe is expected to listen.
const STARTUP_ALLOWANCE: SignedDuration = SignedDuration::from_secs(20);

pub(super) struct CrashCheck {
    /// A run that started earlier does not count.
    counts_from: Timestamp,
}

impl CrashCheck {
    /// Returns `None` unless the cluster is waking, or has failed to.
    pub(super) fn new(cluster: &Cluster, pods: &[Arc<Pod>]) -> Option<Self> {
        if cluster.is_asleep() {
            return None;
        }
        let wake_start = Timestamp::from_second(cluster.status.sleep.as_ref()?.since).ok()?;
        let last_ready = pods.iter().filter(|pod| !is_daemon(pod)).filter_map(|pod| ready_since(pod)).max();
        Some(Self { counts_from: last_ready.map_or(wake_start, after_startup).max(wake_start) })
    }

    /// Returns a permanent delay if a Pod that is not ready keeps crashing.
    pub(super) fn delay_of(&self, pod: &Pod) -> Option<Delay> {
        let status = pod.status.as_ref()?;
        let mut counts_from = self.counts_from;
        // A container may also wait for another one of its Pod.
        if status.container_statuses.as_ref().is_some_and(|containers| containers.len() > 1) {
            counts_from = counts_from.max(after_startup(status.start_time.as_ref()?.0));
        }
        let containers = status.init_container_statuses.iter().chain(&status.container_statuses).flatten();
        let has_failed = containers.filter_map(start_of_repeated_crash).any(|start| start >= counts_from);
        has_failed.then(|| Delay { message: "a container keeps crashing".to_owned(), is_permanent: true })
    }
}

fn after_startup(time: Timestamp) -> Timestamp {
    time.checked_add(STARTUP_ALLOWANCE).unwrap_or(Timestamp::MAX)
}

/// Returns the start of a container's last run, if at least two runs have ended and it is not ready.
fn start_of_repeated_crash(container: &ContainerStatus) -> Option<Timestamp> {
    let state = container.state.as_ref()?;
    let ended_runs = container.restart_count.saturating_add(i32::from(state.running.is_none()));
    let has_completed = state.terminated.as_ref().is_some_and(|run| run.exit_code == 0);
    if container.ready || has_completed || ended_runs < 2 {
        return None;
    }
    let last_run = state.terminated.as_ref().or(container.last_state.as_ref()?.terminated.as_ref())?;
    Some(last_run.started_at.as_ref()?.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::sleep::{SleepPhase, SleepStatus};
    use serde_json::{Value, json};

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn pod(status: Value) -> Arc<Pod> {
        Arc::new(test_support::from_value(json!({"status": status})).unwrap())
    }

    #[test]
    fn only_a_repeated_crash_after_the_start_of_the_other_pods_fails_a_wake() {
        let mut cluster = Cluster::default();
        assert!(CrashCheck::new(&cluster, &[]).is_none());
        cluster.status.sleep = Some(SleepStatus { phase: SleepPhase::Waking, since: 100, ..SleepStatus::default() });
        let database = pod(json!({"conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": at(110)}]}));
        for (state, restarts, last_start, has_database, expected) in [
            ("waiting", 0, 101, false, false),
            ("running", 1, 101, false, false),
            ("waiting", 1, 101, false, true),
            ("running", 2, 101, false, true),
            ("waiting", 5, 99, false, false),
            ("waiting", 2, 129, true, false),
            ("waiting", 3, 130, true, true),
        ] {
            let crashing = pod(json!({"containerStatuses": [{
                "name": "web", "image": "web", "imageID": "", "ready": false, "restartCount": restarts,
                "state": {state: {}}, "lastState": {"terminated": {"exitCode": 1, "startedAt": at(last_start)}},
            }]}));
            let others = if has_database { vec![database.clone()] } else { Vec::new() };
            let delay = CrashCheck::new(&cluster, &others).unwrap().delay_of(&crashing);
            assert_eq!(delay.is_some(), expected, "{state} after {restarts} restarts at {last_start}");
        }
    }
}
