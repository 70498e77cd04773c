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
//! too. So do a schedule, and *work*: a write that only an operator in the cluster can act on.

use super::preflight::{Cached, WakeCheck};
use super::snapshot::{Snapshot, Workload};
use api::sleep::{
    KEPT_AWAKE, OperatorWork, PARTLY_AWAKE, RESPONSE_PERIOD, SleepMode, SleepPhase, SleepStatus, WakeSchedule,
};
use compute_api::pricing::Bill;
use jiff::Timestamp;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long after a workload change the Pods that are not ready keep the cluster awake.
const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(600);
/// The minimum time before a wake can fail. The nodes from before the sleep may still count against a node limit.
pub(super) const MIN_WAKE_ATTEMPT: Duration = Duration::from_secs(5);
/// The time that nodes get to update their Service rules, so that one workload can reach another that just started.
const SERVICE_PROPAGATION_DELAY: Duration = Duration::from_secs(1);
/// Limits the size of the Cluster's status.
const MAX_REQUIRED_WORKLOADS: usize = 100;
/// In the fingerprint of a sleep, this precedes the time of the last work before the sleep.
const WORK_SEPARATOR: char = '+';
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
    pub(super) work: Option<&'a OperatorWork>,
    /// Whether work wakes the cluster and keeps it awake.
    pub(super) wakes_on_work: bool,
    pub(super) schedule: Option<&'a WakeSchedule>,
    pub(super) wake_timeout: Duration,
    /// The bills of the cluster's cloud VMs.
    pub(super) bills: &'a [Bill],
    pub(super) now: Timestamp,
}

/// The state between two decisions. It is kept only in memory, so a server restart also restarts the idle timer.
#[derive(Clone, Debug, Default)]
pub(super) struct Timers {
    fingerprint: String,
    /// The time of the last workload change, until all Pods are ready.
    rollout_since: Option<Timestamp>,
    idle_since: Option<Timestamp>,
    /// The time at which the workloads that requests wait for became ready.
    ready_since: Option<Timestamp>,
    /// Explains why the Pods would not start again after a sleep. Unlike a blocker, it leaves the idle timer running.
    pub(super) obstacle: Option<Cached<String>>,
    pub(super) wake_check: WakeCheck,
}

#[derive(Debug, Default)]
pub(super) struct Decision {
    pub(super) status: Option<SleepStatus>,
    /// The reason and message of the `Asleep` condition. The reason is empty if the cluster needs no such condition.
    pub(super) reason: &'static str,
    pub(super) message: String,
    /// When to decide again if nothing changes.
    pub(super) recheck_after: Option<Duration>,
    pub(super) wake: WakeProgress,
}

/// The details of a wake, for the condition `LastWake`.
#[derive(Debug, Default)]
pub(super) struct WakeProgress {
    /// Set at the beginning of a wake that work or the schedule has caused.
    pub(super) cause: Option<String>,
    /// A workload that requests are waiting for.
    pub(super) awaited: Option<String>,
    /// Whether all workloads have just become ready.
    pub(super) is_finished: bool,
}

pub(super) fn decide(input: &Input<'_>, timers: &mut Timers) -> Decision {
    if input.is_requested && input.status.is_none_or(|status| status.phase != SleepPhase::Asleep) {
        // During a wake, the Pods that are ready so far do not show which workloads work.
        let unfinished_wake = input.status.map(|status| status.required_pods.clone());
        let required = unfinished_wake.unwrap_or_else(|| required_pods(&input.snapshot.workloads));
        return input.asleep(input.new_status(SleepPhase::Asleep, required));
    }
    let Some(status) = input.status else { return input.decide_awake(timers) };
    let (fingerprint, known_work) = status.fingerprint.split_once(WORK_SEPARATOR).unwrap_or((&status.fingerprint, ""));
    let is_changed = fingerprint != input.snapshot.fingerprint_in(status.phase);
    let is_asleep = status.phase == SleepPhase::Asleep;
    let may_sleep = input.sleep_after.is_some() || input.is_requested;
    let cause = if is_asleep { input.wake_cause(status, known_work) } else { None };
    let is_needed = is_changed || cause.is_some() || input.traffic_age.is_some() || input.snapshot.blocker.is_some();
    if is_asleep && may_sleep && !is_needed {
        return input.asleep(status.clone());
    }
    if is_asleep || is_changed {
        *timers = Timers::default();
        // A wake ends the requested sleep. A later one has another reason.
        let input = Input { is_requested: false, ..*input };
        let mut decision =
            input.decide_waking(input.new_status(SleepPhase::Waking, status.required_pods.clone()), timers);
        decision.wake.cause = cause;
        return decision;
    }
    input.decide_waking(status.clone(), timers)
}

impl Input<'_> {
    /// Describes the new work or the scheduled time that ends a sleep.
    fn wake_cause(&self, status: &SleepStatus, known_work: &str) -> Option<String> {
        if self.snapshot.workloads.is_empty() {
            return None;
        }
        if let Some(work) = self.work
            && self.wakes_on_work
            && identify(work) != known_work
        {
            return Some(format!("a write to {}", work.object));
        }
        self.scheduled_wake(status).is_some_and(|time| time <= self.now).then(|| "the wake schedule".to_owned())
    }

    fn scheduled_wake(&self, status: &SleepStatus) -> Option<Timestamp> {
        if self.snapshot.workloads.is_empty() {
            return None;
        }
        self.schedule?.first_after(Timestamp::from_second(status.since).ok()?)
    }

    fn asleep(&self, status: SleepStatus) -> Decision {
        let state = if self.snapshot.mode == SleepMode::Suspend { "suspended" } else { "stopped" };
        let mut message =
            format!("the Pods are {state} until a request, a workload change or a manual wake (CLI: `cluster wake`)");
        let scheduled_wake = self.scheduled_wake(&status);
        if let Some(time) = scheduled_wake {
            message.push_str(&format!(". The next scheduled wake is at {time:.0}"));
        }
        let recheck_after = scheduled_wake.map(|time| self.now.duration_until(time).try_into().unwrap_or_default());
        let reason = if self.is_requested { REQUESTED } else { "Idle" };
        Decision { status: Some(status), reason, message, recheck_after, ..Decision::default() }
    }

    fn decide_awake(&self, timers: &mut Timers) -> Decision {
        let Some(sleep_after) = self.sleep_after else { return Decision::default() };
        let Snapshot { workloads, fingerprint, blocker, .. } = self.snapshot;
        let awake = |reason, message, recheck_after| Decision { reason, message, recheck_after, ..Decision::default() };
        let traffic_time_left = self.traffic_age.map(|age| sleep_after.saturating_sub(age));
        // A new Pod without a controller is a rollout too.
        let single_pods = workloads.iter().filter(|workload| workload.is_single_pod);
        let names = single_pods.map(|pod| crc32fast::hash(pod.name.as_bytes())).fold(0, u32::wrapping_add);
        let fingerprint = format!("{fingerprint} {names} {:?}", self.snapshot.stuck_checksum);
        if timers.fingerprint != fingerprint {
            *timers = Timers { fingerprint, rollout_since: Some(self.now), ..Timers::default() };
        }
        if let Some(blocker) = blocker {
            timers.idle_since = None;
            return awake(KEPT_AWAKE, blocker.clone(), None);
        }
        if self.snapshot.is_empty() {
            return awake("NoWorkloads", "there are no Pods to stop".to_owned(), traffic_time_left);
        }
        if let Some(starting) = workloads.iter().find(|workload| workload.is_starting())
            && let Some(time_left) = timers.rollout_since.and_then(|since| self.time_left(since, ROLLOUT_TIMEOUT))
        {
            return awake(KEPT_AWAKE, format!("{} is starting", starting.name), Some(time_left));
        }
        timers.rollout_since = None;
        let idle_since = *timers.idle_since.get_or_insert(self.now);
        let work = if self.wakes_on_work { self.work } else { None };
        let last_write = work.map(|work| work.written_at.max(work.last_response.unwrap_or_default()));
        let time_left =
            self.time_left(idle_since.max(last_write.unwrap_or_default()), sleep_after).max(traffic_time_left);
        let active = format!("sleeps after {} s without traffic", sleep_after.as_secs());
        if time_left.is_some() {
            return awake("Active", active, time_left);
        }
        // An operator without a readiness probe may still be starting.
        if let Some(work) = work
            && !work.is_answered
            && self.now.duration_since(work.written_at) < RESPONSE_PERIOD
            && let Some(time_left) = self.time_left(idle_since.max(work.written_at), self.wake_timeout)
        {
            return awake("Active", format!("waiting for an operator to handle {}", work.object), Some(time_left));
        }
        if let Some(time) = self.schedule.and_then(|schedule| schedule.recent(self.now, sleep_after)) {
            let message = format!("{active} and without a time of the wake schedule");
            return awake("Active", message, Some(self.time_left(time, sleep_after).unwrap_or_default()));
        }
        // An earlier sleep would save nothing, and each wake would pay for new VMs.
        let now = self.now.as_second();
        let release_time = self.bills.iter().map(|bill| bill.release_time(now)).min();
        if let Some(time) = release_time.filter(|time| *time > now) {
            let message = format!("{active}, once the paid time of a cloud node ends");
            return awake("Active", message, Some(Duration::from_secs(time.abs_diff(now))));
        }
        if let Some(obstacle) = &timers.obstacle {
            return awake(KEPT_AWAKE, obstacle.value.clone(), None);
        }
        self.asleep(self.new_status(SleepPhase::Asleep, required_pods(workloads)))
    }

    fn decide_waking(&self, status: SleepStatus, timers: &mut Timers) -> Decision {
        let lacks_pods = |workload: &&Workload| workload.lacks_pods(&status);
        let (exempt, needed): (Vec<&Workload>, Vec<&Workload>) =
            self.snapshot.workloads.iter().filter(lacks_pods).partition(|workload| workload.is_exempt);
        let mut decision = Decision {
            status: Some(SleepStatus { phase: SleepPhase::Waking, ..status.clone() }),
            reason: "Waking",
            ..Decision::default()
        };
        let previously_ready_since = timers.ready_since.take();
        let (message, can_progress) = match self.resumption {
            Resumption::Pending => ("waiting for the suspended nodes".to_owned(), true),
            Resumption::Blocked { reason, .. } => (format!("the nodes cannot be resumed: {reason}"), false),
            _ if !needed.is_empty() => {
                decision.wake.awaited = Some(needed[0].name.clone());
                describe_wait(&needed)
            }
            resumption => {
                let ready_since = *timers.ready_since.insert(previously_ready_since.unwrap_or(self.now));
                // Resumed nodes have kept their Service rules.
                if status.required_pods.len() > 1
                    && *resumption != Resumption::Finished
                    && let Some(time_left) = self.time_left(ready_since, SERVICE_PROPAGATION_DELAY)
                {
                    let message = "the workloads are ready".to_owned();
                    return Decision { message, recheck_after: Some(time_left), ..decision };
                }
                if exempt.is_empty() {
                    *timers = Timers::default();
                    let wake = WakeProgress { is_finished: true, ..WakeProgress::default() };
                    return Decision { wake, ..self.decide_awake(timers) };
                }
                decision.reason = PARTLY_AWAKE;
                describe_wait(&exempt)
            }
        };
        decision.message = message;
        let timeout = if can_progress { self.wake_timeout } else { MIN_WAKE_ATTEMPT.min(self.wake_timeout) };
        if let Some(time_left) = self.time_left(Timestamp::from_second(status.since).unwrap_or_default(), timeout) {
            return Decision { recheck_after: Some(time_left), ..decision };
        }
        // After a failed wake, the idle timer runs as it does in an awake cluster.
        let ready_since = timers.ready_since;
        let awake = self.decide_awake(timers);
        if awake.status.is_some() {
            return awake;
        }
        timers.ready_since = ready_since;
        let status = Some(SleepStatus { phase: SleepPhase::WakeFailed, ..status });
        Decision { status, reason: "WakeFailed", recheck_after: awake.recheck_after, ..decision }
    }

    fn new_status(&self, phase: SleepPhase, required_pods: BTreeMap<String, i32>) -> SleepStatus {
        let mut fingerprint = self.snapshot.fingerprint_in(phase);
        if let Some(work) = self.work
            && phase == SleepPhase::Asleep
        {
            fingerprint = format!("{fingerprint}{WORK_SEPARATOR}{}", identify(work));
        }
        SleepStatus { phase, since: self.now.as_second(), fingerprint, required_pods }
    }

    /// The rest of a period that began at `start`, or `None` if it is over.
    fn time_left(&self, start: Timestamp, period: Duration) -> Option<Duration> {
        let elapsed = Duration::try_from(self.now.duration_since(start)).unwrap_or_default();
        period.checked_sub(elapsed).filter(|time_left| !time_left.is_zero())
    }
}

impl Workload {
    /// Whether the wake with this `status` still waits for the workload.
    pub(super) fn lacks_pods(&self, status: &SleepStatus) -> bool {
        let required = status.required_pods.get(&self.name).copied().unwrap_or(0);
        self.ready_pods < required.min(self.desired_pods)
    }

    fn is_starting(&self) -> bool {
        self.ready_pods < self.desired_pods && self.delay.as_ref().is_none_or(|delay| !delay.is_permanent)
    }
}

fn identify(work: &OperatorWork) -> String {
    format!("{:x}", work.written_at.as_nanosecond())
}

/// Explains the wait for the first of the `unready` workloads, and returns whether any of them can still start.
fn describe_wait(unready: &[&Workload]) -> (String, bool) {
    let cause = unready[0].delay.as_ref().map_or("its Pods have not been created", |delay| &delay.message);
    (format!("waiting for {}: {cause}", unready[0].name), unready.iter().any(|workload| workload.is_starting()))
}

/// Selects the Pods that the next wake waits for: all ready members of a StatefulSet, which may need a quorum, and one
/// Pod of any other workload. Workloads that are already broken are left out, unless all of them are.
fn required_pods(workloads: &[Workload]) -> BTreeMap<String, i32> {
    let all_are_broken = workloads.iter().all(|workload| workload.ready_pods == 0);
    let mut workloads: Vec<&Workload> = workloads.iter().collect();
    workloads.sort_by_key(|workload| workload.is_exempt);
    workloads
        .into_iter()
        .filter(|workload| workload.ready_pods > 0 || all_are_broken)
        .take(MAX_REQUIRED_WORKLOADS)
        .map(|workload| (workload.name.clone(), if workload.is_stateful { workload.ready_pods.max(1) } else { 1 }))
        .collect()
}
