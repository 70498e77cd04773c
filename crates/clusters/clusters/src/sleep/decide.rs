//! Decides whether a cluster sleeps, wakes or stays as it is. The decision is a pure function.
//!
//! ```text
//! awake --idle--> Asleep --traffic or change--> Waking --workloads ready--> awake
//!                    ^                            |                           ^
//!                    +----------idle--------- WakeFailed ---workloads ready---+
//! ```
//!
//! A sleeping cluster keeps its objects but runs no Pods. Its workloads have changed if their `fingerprint`, a
//! checksum, differs. A `blocker` describes the objects that must not be stopped, such as a running Job. The user can
//! also *request* a sleep, which skips the idle time. The Pods of a suspended cluster remain, and a change to them wakes it
//! too.

use super::snapshot::{Snapshot, Workload};
use api::sleep::{KEPT_AWAKE, SleepMode, SleepPhase, SleepStatus};
use jiff::Timestamp;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long after a workload change the Pods that are not ready keep the cluster awake.
const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(600);
/// The minimum time before a wake can fail. The nodes from before the sleep may still count against a node limit.
const MIN_WAKE_ATTEMPT: Duration = Duration::from_secs(5);
/// The time that nodes get to update their Service rules, so that one workload can reach another that just started.
const SERVICE_PROPAGATION_DELAY: Duration = Duration::from_secs(1);
/// Limits the size of the Cluster's status.
const MAX_REQUIRED_WORKLOADS: usize = 100;
/// The reason of the `Asleep` condition during a sleep that the user has requested.
pub(super) const REQUESTED: &str = "Requested";

/// The progress of the suspended nodes in a wake.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Resumption {
    /// No node is suspended.
    #[default]
    None,
    /// The Pods look ready, but may be frozen.
    Pending,
    /// The nodes cannot be resumed yet.
    Blocked { reason: String, retry_after: Duration },
    /// The Pods have just continued.
    Finished,
    /// The nodes have just been discarded, and the wake continues as if the Pods had been stopped.
    Discarded,
}

pub(super) struct Input<'a> {
    /// `None` if the cluster is awake.
    pub(super) status: Option<&'a SleepStatus>,
    pub(super) snapshot: &'a Snapshot,
    pub(super) resumption: &'a Resumption,
    /// The time since the last traffic, or `None` if there was none within `sleep_after`.
    pub(super) traffic_age: Option<Duration>,
    /// `None` if the cluster sleeps only on request.
    pub(super) sleep_after: Option<Duration>,
    /// Whether the user has requested the current sleep, or requests one now and nothing prevents it.
    pub(super) is_requested: bool,
    pub(super) wake_timeout: Duration,
    pub(super) now: Timestamp,
}

/// The state between two decisions. It is kept only in memory, so a server restart also restarts the idle timer.
#[derive(Clone, Debug, Default)]
pub(super) struct Timers {
    fingerprint: String,
    /// The time of the last workload change, until all Pods are ready.
    rollout_since: Option<Timestamp>,
    idle_since: Option<Timestamp>,
    /// The time at which the workloads of a waking cluster became ready.
    ready_since: Option<Timestamp>,
}

#[derive(Debug, Default)]
pub(super) struct Decision {
    pub(super) status: Option<SleepStatus>,
    /// The reason and message of the `Asleep` condition. The reason is empty if the cluster needs no such condition.
    pub(super) reason: &'static str,
    pub(super) message: String,
    /// When to decide again if nothing changes.
    pub(super) recheck_after: Option<Duration>,
}

pub(super) fn decide(input: &Input<'_>, timers: &mut Timers) -> Decision {
    if input.is_requested && input.status.is_none_or(|status| status.phase != SleepPhase::Asleep) {
        // During a wake, the Pods that are ready so far do not show which workloads work.
        let unfinished_wake = input.status.map(|status| status.required_pods.clone());
        let required = unfinished_wake.unwrap_or_else(|| required_pods(&input.snapshot.workloads));
        return input.asleep(input.new_status(SleepPhase::Asleep, required));
    }
    let Some(status) = input.status else { return input.decide_awake(timers) };
    let is_changed = status.fingerprint != input.snapshot.fingerprint_in(status.phase);
    let is_asleep = status.phase == SleepPhase::Asleep;
    let may_sleep = input.sleep_after.is_some() || input.is_requested;
    if is_asleep && may_sleep && !is_changed && input.traffic_age.is_none() && input.snapshot.blocker.is_none() {
        return input.asleep(status.clone());
    }
    if is_asleep || is_changed {
        *timers = Timers::default();
        // A wake ends the requested sleep. A later one has another reason.
        let input = Input { is_requested: false, ..*input };
        return input.decide_waking(input.new_status(SleepPhase::Waking, status.required_pods.clone()), timers);
    }
    input.decide_waking(status.clone(), timers)
}

impl Input<'_> {
    fn asleep(&self, status: SleepStatus) -> Decision {
        let state = if self.snapshot.mode == SleepMode::Suspend { "suspended" } else { "stopped" };
        let message = format!("the Pods are {state} until a request, a workload change or `cluster wake`");
        let reason = if self.is_requested { REQUESTED } else { "Idle" };
        Decision { status: Some(status), reason, message, recheck_after: None }
    }

    fn decide_awake(&self, timers: &mut Timers) -> Decision {
        let Some(sleep_after) = self.sleep_after else { return Decision::default() };
        let Snapshot { workloads, fingerprint, blocker, .. } = self.snapshot;
        let awake = |reason, message, recheck_after| Decision { status: None, reason, message, recheck_after };
        let traffic_time_left = self.traffic_age.map(|age| sleep_after.saturating_sub(age));
        // A new Pod without a controller is a rollout too.
        let single_pods = workloads.iter().filter(|workload| workload.is_single_pod);
        let names = single_pods.map(|pod| crc32fast::hash(pod.name.as_bytes())).fold(0, u32::wrapping_add);
        let fingerprint = format!("{fingerprint} {names}");
        if timers.fingerprint != fingerprint {
            *timers = Timers { fingerprint, rollout_since: Some(self.now), ..Timers::default() };
        }
        if let Some(blocker) = blocker {
            timers.idle_since = None;
            return awake(KEPT_AWAKE, blocker.clone(), None);
        }
        if workloads.is_empty() {
            return awake("NoWorkloads", "there are no Pods to stop".to_owned(), traffic_time_left);
        }
        if let Some(starting) = workloads.iter().find(|workload| workload.is_starting())
            && let Some(time_left) = timers.rollout_since.and_then(|since| self.time_left(since, ROLLOUT_TIMEOUT))
        {
            return awake(KEPT_AWAKE, format!("{} is starting", starting.name), Some(time_left));
        }
        timers.rollout_since = None;
        let time_left = self.time_left(*timers.idle_since.get_or_insert(self.now), sleep_after);
        match time_left.max(traffic_time_left) {
            None => self.asleep(self.new_status(SleepPhase::Asleep, required_pods(workloads))),
            time_left => {
                awake("Active", format!("sleeps after {} s without traffic", sleep_after.as_secs()), time_left)
            }
        }
    }

    fn decide_waking(&self, status: SleepStatus, timers: &mut Timers) -> Decision {
        let lacks_pods = |workload: &&Workload| {
            let required = status.required_pods.get(&workload.name).copied().unwrap_or(0);
            workload.ready_pods < required.min(workload.desired_pods)
        };
        let unready: Vec<&Workload> = self.snapshot.workloads.iter().filter(lacks_pods).collect();
        let with_phase = |phase| Some(SleepStatus { phase, ..status.clone() });
        let waking = |message, time_left| Decision {
            status: with_phase(SleepPhase::Waking),
            reason: "Waking",
            message,
            recheck_after: Some(time_left),
        };
        let (message, can_progress) = match (self.resumption, unready.first()) {
            (Resumption::Pending, _) => ("waiting for the suspended nodes".to_owned(), true),
            (Resumption::Blocked { reason, .. }, _) => (format!("the nodes cannot be resumed: {reason}"), false),
            (_, Some(first_unready)) => {
                let cause =
                    first_unready.delay.as_ref().map_or("its Pods have not been created", |delay| &delay.message);
                (
                    format!("waiting for {}: {cause}", first_unready.name),
                    unready.iter().any(|workload| workload.is_starting()),
                )
            }
            (resumption, None) => {
                let ready_since = *timers.ready_since.get_or_insert(self.now);
                // Resumed nodes have kept their Service rules.
                if status.required_pods.len() > 1
                    && *resumption != Resumption::Finished
                    && let Some(time_left) = self.time_left(ready_since, SERVICE_PROPAGATION_DELAY)
                {
                    return waking("the workloads are ready".to_owned(), time_left);
                }
                *timers = Timers::default();
                return self.decide_awake(timers);
            }
        };
        timers.ready_since = None;
        let timeout = if can_progress { self.wake_timeout } else { MIN_WAKE_ATTEMPT.min(self.wake_timeout) };
        if let Some(time_left) = self.time_left(Timestamp::from_second(status.since).unwrap_or_default(), timeout) {
            return waking(message, time_left);
        }
        // After a failed wake, the idle timer runs as it does in an awake cluster.
        match self.decide_awake(timers) {
            Decision { status: None, recheck_after, .. } => {
                Decision { status: with_phase(SleepPhase::WakeFailed), reason: "WakeFailed", message, recheck_after }
            }
            asleep => asleep,
        }
    }

    fn new_status(&self, phase: SleepPhase, required_pods: BTreeMap<String, i32>) -> SleepStatus {
        let fingerprint = self.snapshot.fingerprint_in(phase);
        SleepStatus { phase, since: self.now.as_second(), fingerprint, required_pods }
    }

    /// The rest of a period that began at `start`, or `None` if it is over.
    fn time_left(&self, start: Timestamp, period: Duration) -> Option<Duration> {
        let elapsed = Duration::try_from(self.now.duration_since(start)).unwrap_or_default();
        period.checked_sub(elapsed).filter(|time_left| !time_left.is_zero())
    }
}

impl Workload {
    fn is_starting(&self) -> bool {
        self.ready_pods < self.desired_pods && self.delay.as_ref().is_none_or(|delay| !delay.is_permanent)
    }
}

/// Selects the Pods that the next wake waits for: all ready members of a StatefulSet, which may need a quorum, and one
/// Pod of any other workload. Workloads that are already broken are left out, unless all of them are.
fn required_pods(workloads: &[Workload]) -> BTreeMap<String, i32> {
    let all_are_broken = workloads.iter().all(|workload| workload.ready_pods == 0);
    workloads
        .iter()
        .filter(|workload| workload.ready_pods > 0 || all_are_broken)
        .take(MAX_REQUIRED_WORKLOADS)
        .map(|workload| (workload.name.clone(), if workload.is_stateful { workload.ready_pods.max(1) } else { 1 }))
        .collect()
}
