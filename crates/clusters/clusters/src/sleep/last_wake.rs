//! Follows each wake, and describes it in the Cluster's condition `LastWake`.

use super::decide::WakeProgress;
use crate::conditions;
use api::Cluster;
use api::sleep::{SleepPhase, WAIT_ANNOTATION};
use api::suspension::{COLD_START, LAST_WAKE_CONDITION};
use controller_runtime::ObjectKey;
use jiff::Timestamp;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// The wakes whose end has not been stored yet.
#[derive(Default)]
pub(super) struct Wakes(Mutex<BTreeMap<ObjectKey, Wake>>);

#[derive(Default)]
struct Wake {
    began_at: Timestamp,
    was_suspended: bool,
    cause: Option<String>,
    /// The last workload that requests have waited for.
    slowest: Option<String>,
    /// The time at which that workload became ready.
    slowest_ready_at: Option<Timestamp>,
    /// Whether the wake waits for other workloads too.
    has_other_workloads: bool,
    /// The cause and the effect of a cold start.
    loss: Option<String>,
}

impl Wakes {
    /// Notes the decision that turns the `stored` cluster into `desired`, and sets the condition when the wake ends or
    /// fails.
    pub(super) fn observe(&self, key: &ObjectKey, stored: &Cluster, desired: &mut Cluster, progress: WakeProgress) {
        let mut wakes = self.0.lock();
        let Some(sleep) = &stored.status.sleep else { return };
        if desired.is_asleep() || super::is_stopped(desired) {
            wakes.remove(key);
            return;
        }
        let now = Timestamp::now();
        let wake = wakes.entry(key.clone()).or_insert_with(|| Wake {
            // A wake without an entry has begun before a restart.
            began_at: if stored.is_asleep() { now } else { Timestamp::from_second(sleep.since).unwrap_or(now) },
            was_suspended: stored.suspension_step().is_some(),
            cause: progress.cause,
            has_other_workloads: sleep.required_pods.len() > 1,
            ..Wake::default()
        });
        if progress.awaited.is_some() {
            wake.slowest = progress.awaited;
            wake.slowest_ready_at = None;
        } else if wake.slowest.is_some() {
            wake.slowest_ready_at.get_or_insert(now);
        }
        let has_failed = desired.sleep_phase() == Some(SleepPhase::WakeFailed);
        let all_conditions = &mut desired.status.conditions;
        if progress.is_finished {
            let seconds = now.duration_since(wake.began_at).as_secs_f64();
            let message = wake.describe(format!("the last wake took {seconds:.2} s"));
            // The transition time is that of the wake.
            all_conditions.retain(|condition| condition.type_ != LAST_WAKE_CONDITION);
            conditions::set(all_conditions, LAST_WAKE_CONDITION, true, wake.reason(), &message);
        } else if has_failed {
            let message = wake.describe("the last wake has not finished".to_owned());
            conditions::set(all_conditions, LAST_WAKE_CONDITION, false, "WakeFailed", &message);
        }
    }

    /// Notes that the saved nodes of the current wake were discarded.
    pub(super) fn record_loss(&self, key: &ObjectKey, message: &str) {
        let new_wake = || Wake { began_at: Timestamp::now(), ..Wake::default() };
        self.0.lock().entry(key.clone()).or_insert_with(new_wake).loss = Some(message.to_owned());
    }

    /// Drops the state that the stored status of `cluster` has made obsolete.
    pub(super) fn acknowledge(&self, key: &ObjectKey, cluster: &Cluster) {
        if cluster.status.sleep.is_none() {
            self.forget(key);
        }
    }

    pub(super) fn forget(&self, key: &ObjectKey) {
        self.0.lock().remove(key);
    }
}

impl Wake {
    fn reason(&self) -> &'static str {
        if self.loss.is_some() {
            COLD_START
        } else if self.was_suspended {
            "Resumed"
        } else {
            "Started"
        }
    }

    fn describe(&self, outcome: String) -> String {
        let mut sentences = vec![outcome];
        sentences.extend(self.loss.clone());
        sentences.extend(self.cause.iter().map(|cause| format!("Its cause was {cause}")));
        if let Some(slowest) = &self.slowest
            && self.has_other_workloads
        {
            let mut wait = format!("Requests waited longest for {slowest}");
            if let Some(ready_at) = self.slowest_ready_at {
                let seconds = ready_at.duration_since(self.began_at).as_secs_f64();
                wait.push_str(&format!(", which was ready after {seconds:.2} s"));
            }
            sentences.push(wait);
            sentences
                .push(format!("If they do not need it, annotate it or its namespace with {WAIT_ANNOTATION}=false"));
        }
        sentences.join(". ")
    }
}
