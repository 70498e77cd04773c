//! The reconcile loop of one target: observe, ask the state machine for the next step, perform it, and repeat.
//!
//! A target is a service or static site. A step either stores a new `TargetState`, performs an `Effect` (an action such
//! as starting a process), or waits. The state machine is a pure function, so this loop remembers recent results and
//! passes them back: attempts at effects, health probes, and dry runs of route changes (preflights).

use super::backups::BackupSchedule;
use super::effects::EffectOutput;
use super::handover::AwaitedEvent;
use super::live::StatusWriter;
use super::observe::{ObservationPass, record_attempt};
use super::schedule::Schedule;
use super::shared::{BoxError, Daemon, now};
use super::signal::Signal;
use super::snapshots::Snapshotter;
use super::web::WebTasks;
use crate::state::restore_point::Records;
use crate::store::HistoryEntry;
use idunn_promotion::handover::{Decision, decide, report_failure};
use idunn_promotion::{
    Attempts, BuildProgress, Effect, Observed, Outcome, Phase, Preflight, ProbeResult, Step, TargetState, Time,
    Versioned, WaitReason,
};
use idunn_runtime::Name;
use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::sync::{Arc, atomic::Ordering};
use std::time::{Duration, Instant};

/// Bounds of the exponential backoff after a failed observation.
const INITIAL_BACKOFF: Duration = Duration::from_millis(10);
const MAX_BACKOFF: Duration = Duration::from_secs(5);

/// Observation errors are reported only after this time, because an exiting process causes brief ones.
const ERROR_REPORT_DELAY: Duration = Duration::from_millis(100);

const BUILD_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Bounds of the polling interval while write access moves to a new process (a handover). The interval grows with the
/// time already waited.
const MIN_HANDOVER_POLL_INTERVAL: Duration = Duration::from_millis(10);
const MAX_HANDOVER_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// An attempt count that makes the state machine use its longest retry delay.
const MAX_BACKOFF_ATTEMPTS: u32 = 16;

/// The in-memory state of a target's reconcile loop.
pub(super) struct Reconciler {
    daemon: Arc<Daemon>,
    name: Name,
    signal: Arc<Signal>,
    status_writer: StatusWriter,
    attempts: Vec<Versioned<Attempts>>,
    probe_results: Vec<Versioned<ProbeResult>>,
    preflights: Vec<Versioned<Preflight>>,
    /// At most one slow effect runs in the background.
    background: Option<BackgroundEffect>,
    schedule: Schedule,
    backup_schedule: BackupSchedule,
    snapshotter: Snapshotter,
    web_tasks: WebTasks,
    error_backoff: Duration,
}

/// A running background effect and its attempt count.
struct BackgroundEffect {
    effect: Effect,
    attempt_count: u32,
    result_rx: Receiver<Result<(), String>>,
}

impl Reconciler {
    pub(super) fn new(daemon: Arc<Daemon>, name: Name, signal: Arc<Signal>) -> Self {
        let status_writer = StatusWriter::new(daemon.options.paths.live(&name));
        let (attempts, probe_results, preflights) = (Vec::new(), Vec::new(), Vec::new());
        Self {
            daemon,
            name,
            signal,
            status_writer,
            attempts,
            probe_results,
            preflights,
            background: None,
            schedule: Schedule::default(),
            backup_schedule: BackupSchedule::default(),
            snapshotter: Snapshotter::default(),
            web_tasks: WebTasks::default(),
            error_backoff: INITIAL_BACKOFF,
        }
    }

    /// Runs until the daemon exits.
    pub(super) fn run(mut self) {
        loop {
            if let Err(error) = self.reconcile() {
                let error = runtime::error_chain(&*error);
                if self.status_writer.update(None, &[], std::slice::from_ref(&error)) {
                    tracing::warn!(target = %self.name, "{error}");
                }
                self.wait(Some(self.error_backoff), &ObservationPass::default());
                self.error_backoff = (self.error_backoff * 2).min(MAX_BACKOFF);
            }
        }
    }

    /// Runs one pass: observes the host, asks the state machine (`decide`) for a step, and carries it out.
    fn reconcile(&mut self) -> Result<(), BoxError> {
        let Some(state) = self.daemon.state_store.target(&self.name)? else {
            // The record was removed manually and may be restored.
            self.wait(None, &ObservationPass::default());
            return Ok(());
        };
        self.signal.set_revision(state.revision);
        // Read the restore point before the lease. `idunn restore` sets one of its own while it holds the lease's lock.
        let handover = self.snapshotter.observe(&self.daemon, &state);
        let mut observation = self.daemon.observe(&state);
        let handover = observation.record(state.revision, "snapshots", handover);
        observation.record(state.revision, "the admitted process", self.daemon.mark_admitted(&state));
        if let Err(error) = self.daemon.adopt_secrets(&state) {
            tracing::debug!(target = %self.name, "cannot copy the admitted secrets: {}", runtime::error_chain(&*error));
        }
        self.snapshotter.tidy(&self.daemon, &state);
        self.daemon.counters.observations.fetch_add(1, Ordering::Relaxed);
        let now = now()?;
        if let Some(cancelled) = self.daemon.cancel_if_claimed(&state, now) {
            return self.commit_state(&state, &cancelled);
        }
        self.collect_background_result(&state, now);
        self.add_effect_results(state.revision, &mut observation.observed);
        let step = match decide(&state, &observation.observed, &handover, now) {
            Decision::Step(step) => step,
            Decision::Act(action) => {
                super::failpoints::crash_point("effect");
                let result = self.snapshotter.perform(&self.daemon, &self.signal, &state, action);
                super::failpoints::crash_point("done");
                let failed = handover.as_ref().filter(|_| result.is_err());
                if let Some(reported) = failed.and_then(|handover| report_failure(&state, &handover.value, now)) {
                    self.commit_state(&state, &reported)?;
                }
                return result;
            }
        };
        match step {
            Step::Write(new_state) => self.commit_state(&state, &new_state)?,
            Step::Do(effect) => self.perform(&state, effect, now),
            Step::Wait(wait) => {
                let wake_after = if observation.errors.is_empty() {
                    self.error_backoff = INITIAL_BACKOFF;
                    wait.requeue_after
                } else {
                    let delay = self.error_backoff;
                    self.error_backoff = (delay * 2).min(MAX_BACKOFF);
                    Some(wait.requeue_after.map_or(delay, |wake_after| wake_after.min(delay)))
                };
                let reported_errors =
                    if self.error_backoff > ERROR_REPORT_DELAY { &observation.errors[..] } else { &[] };
                self.status_writer.update(
                    Some(&state),
                    &self.status_messages(&state, wait.reasons.to_vec()),
                    reported_errors,
                );
                self.web_tasks.tick(&self.daemon, &state);
                self.backup_schedule.report_delay(&self.daemon, &state, &wait.reasons);
                let scheduled =
                    [self.schedule.tick(&self.daemon, &state), self.backup_schedule.tick(&self.daemon, &state)];
                let wake_after = scheduled.into_iter().flatten().chain(wake_after).min();
                match AwaitedEvent::of(&state, &observation.observed) {
                    Some((awaited, since)) => {
                        self.poll_for_event(&state, awaited, now.since(&since), wake_after, &observation)
                    }
                    None => self.wait(wake_after, &observation),
                }
            }
        }
        Ok(())
    }

    /// Adds the results of earlier effects that are still valid: those of this revision, and responses of running
    /// processes.
    fn add_effect_results(&mut self, revision: u64, observed: &mut Observed) {
        self.attempts.retain(|attempt| attempt.revision == revision);
        let is_running = |instance| match &observed.processes {
            Some(seen) => seen.value.iter().any(|process| process.is_running && process.instance == instance),
            None => true,
        };
        self.probe_results.retain(|probe| probe.revision == revision || is_running(probe.value.instance));
        self.preflights.retain(|preflight| preflight.revision == revision);
        observed.attempts.clone_from(&self.attempts);
        observed.probe_results.clone_from(&self.probe_results);
        observed.preflights.clone_from(&self.preflights);
    }

    /// Moves finished transactions (deployments and restarts) to the history, and stores `new_state` by
    /// compare-and-swap.
    fn commit_state(&mut self, old_state: &TargetState, new_state: &TargetState) -> Result<(), BoxError> {
        let has_finished =
            |tx: &&idunn_promotion::Transaction| !new_state.transactions().any(|other| other.id == tx.id);
        let mut finished = false;
        for tx in old_state.transactions().filter(has_finished) {
            finished = true;
            let entry = HistoryEntry { target: self.name.clone(), ended: now()?, transaction: tx.clone() };
            self.daemon.history.add(&entry)?;
            Records::of(&self.daemon.options.paths, &self.name).finish_request(&tx.id)?;
        }
        let was_complete = |id: &Name| old_state.transactions().any(|tx| tx.id == *id && tx.phase == Phase::Complete);
        for tx in new_state.transactions().filter(|tx| tx.phase == Phase::Complete && !was_complete(&tx.id)) {
            if let Err(error) = self.daemon.record_changes(old_state, tx) {
                tracing::warn!(target = %self.name, "cannot record the changes: {}", runtime::error_chain(&*error));
            }
            if let Err(error) = self.daemon.record_outcome(old_state, tx) {
                tracing::warn!(target = %self.name, "cannot update the incidents: {}", runtime::error_chain(&*error));
            }
        }
        if let Err(error) = self.daemon.reject_failed_changes(old_state, new_state) {
            tracing::warn!(target = %self.name, "cannot record the rejected changes: {error}");
        }
        self.daemon.store_reports(old_state, new_state)?;
        super::failpoints::crash_point("write");
        if !self.daemon.state_store.replace(Some(old_state), new_state)? {
            // An operator changed the record concurrently. The next pass decides again.
            return Ok(());
        }
        super::failpoints::crash_point("written");
        for tx in new_state.transactions() {
            let previous = old_state.transactions().find(|other| other.id == tx.id);
            // Log a new failure, whether it came before or after the old process lost write access (fencing).
            let failure = match &tx.outcome {
                Some(Outcome::FailedBeforeFencing(reason) | Outcome::FailedAfterFencing(reason)) => Some(reason),
                _ => None,
            };
            if let Some(reason) = failure.filter(|_| previous.is_none_or(|previous| previous.outcome.is_none())) {
                tracing::warn!(target = %self.name, transaction = %tx.id, "failed: {reason}");
            }
            if previous.map(|previous| previous.phase) != Some(tx.phase) {
                tracing::info!(target = %self.name, transaction = %tx.id, phase = ?tx.phase, "phase changed");
            }
        }
        if old_state.incidents != new_state.incidents {
            self.daemon.notifier_signal.wake();
        }
        if finished && let Err(error) = self.daemon.prune_release_records(new_state) {
            tracing::warn!(target = %self.name, "cannot remove old release records: {}", runtime::error_chain(&*error));
        }
        Ok(())
    }

    fn perform(&mut self, state: &TargetState, effect: Effect, now: Time) {
        // Show this effect in `idunn status`, unless that would hide something more useful. A new health probe
        // would hide the process's last response, and a queued effect would hide the one that is running.
        let is_queued = self.background.as_ref().is_some_and(|background| background.effect != effect);
        if !is_queued && !matches!(effect, Effect::Probe { .. }) {
            self.status_writer.update(
                Some(state),
                &self.status_messages(state, vec![WaitReason::Tried(effect.clone(), None)]),
                &[],
            );
        }
        let is_slow = matches!(
            effect,
            Effect::Build(_) | Effect::Install(_) | Effect::Prune(_) | Effect::RemoveWorkspace(_) | Effect::Migrate(_)
        );
        if is_slow {
            return self.perform_in_background(state, effect, now);
        }
        super::failpoints::crash_point("effect");
        let result = self.daemon.perform(state, &effect);
        super::failpoints::crash_point("done");
        self.daemon.counters.effects.fetch_add(1, Ordering::Relaxed);
        let error = match result {
            Ok(EffectOutput::Nothing) => None,
            Ok(EffectOutput::Probe(probe)) => {
                let is_same_probe = |earlier: &Versioned<ProbeResult>| {
                    (earlier.value.instance, earlier.value.via) == (probe.instance, probe.via)
                };
                let previous = self
                    .probe_results
                    .iter()
                    .position(is_same_probe)
                    .map(|index| self.probe_results.swap_remove(index));
                self.probe_results.push(Versioned {
                    revision: state.revision,
                    value: probe.with_previous_failures(previous.as_ref().map(|versioned| &versioned.value)),
                });
                None
            }
            Ok(EffectOutput::Preflight(preflight)) => {
                self.preflights.retain(|earlier| earlier.value.backend != preflight.backend);
                self.preflights.push(Versioned { revision: state.revision, value: preflight });
                None
            }
            Err(error) => Some(runtime::error_chain(&*error)),
        };
        self.log_failure(&effect, error.as_deref());
        let attempt_count = self.attempt_count(&effect) + 1;
        let attempted_at = super::shared::now().unwrap_or(now);
        self.record_attempt(state, Attempts { effect, count: attempt_count, last_attempt_at: attempted_at, error });
    }

    /// Starts a slow effect on a thread, unless one is already running. Records a high attempt count meanwhile, so that
    /// the state machine waits instead of requesting the effect again. The thread wakes this loop when it finishes.
    fn perform_in_background(&mut self, state: &TargetState, effect: Effect, now: Time) {
        let attempt_count = match &self.background {
            None => {
                let (sender, result_rx) = channel();
                let (daemon, signal) = (self.daemon.clone(), self.signal.clone());
                let (state, thread_effect) = (state.clone(), effect.clone());
                std::thread::spawn(move || {
                    super::failpoints::crash_point("effect");
                    let result =
                        daemon.perform(&state, &thread_effect).map(drop).map_err(|error| runtime::error_chain(&*error));
                    super::failpoints::crash_point("done");
                    // The receiver is gone if the daemon is exiting.
                    let _ = sender.send(result);
                    signal.wake();
                });
                self.background = Some(BackgroundEffect {
                    effect: effect.clone(),
                    attempt_count: self.attempt_count(&effect) + 1,
                    result_rx,
                });
                MAX_BACKOFF_ATTEMPTS
            }
            Some(running) if running.effect == effect => MAX_BACKOFF_ATTEMPTS,
            // Another effect is running, so retry soon.
            Some(_) => 1,
        };
        self.record_attempt(state, Attempts { effect, count: attempt_count, last_attempt_at: now, error: None });
    }

    /// Collects the result of the background effect, if it has finished.
    fn collect_background_result(&mut self, state: &TargetState, now: Time) {
        let Some(background) = self.background.take() else { return };
        let error = match background.result_rx.try_recv() {
            Err(TryRecvError::Empty) => {
                self.background = Some(background);
                return;
            }
            Err(TryRecvError::Disconnected) => Some("internal error: the background thread panicked".to_owned()),
            Ok(result) => result.err(),
        };
        let BackgroundEffect { effect, attempt_count, .. } = background;
        self.daemon.counters.effects.fetch_add(1, Ordering::Relaxed);
        self.log_failure(&effect, error.as_deref());
        self.record_attempt(state, Attempts { effect, count: attempt_count, last_attempt_at: now, error });
    }

    fn attempt_count(&self, effect: &Effect) -> u32 {
        self.attempts.iter().find(|attempt| attempt.value.effect == *effect).map_or(0, |attempt| attempt.value.count)
    }

    fn record_attempt(&mut self, state: &TargetState, attempt: Attempts) {
        record_attempt(&mut self.attempts, Versioned { revision: state.revision, value: attempt });
    }

    fn log_failure(&self, effect: &Effect, error: Option<&str>) {
        if let Some(error) = error {
            self.daemon.counters.effect_failures.fetch_add(1, Ordering::Relaxed);
            tracing::warn!(target = %self.name, "{effect} failed: {error}");
        }
    }

    /// Converts wait conditions to status messages, adding the progress of a running build.
    fn status_messages(&self, state: &TargetState, reasons: Vec<WaitReason>) -> Vec<super::live::Waiting> {
        let build = state.deployment.as_ref().map(|tx| self.daemon.builds.observe(&tx.id));
        let describe = |reason: WaitReason| {
            let description = match (&reason, &build) {
                (WaitReason::Building, Some(crate::build::Progress::Running(activity))) => activity.clone(),
                (WaitReason::Building, Some(crate::build::Progress::Waiting)) => {
                    "queued behind other builds".to_owned()
                }
                (WaitReason::Draining, _) if state.draining().is_none() => {
                    "the old process is finishing slow requests, jobs or commands".to_owned()
                }
                // The effect was attempted without an error, but has not taken hold yet.
                (WaitReason::Tried(effect, None), _) => effect.to_string(),
                _ => reason.to_string(),
            };
            super::live::Waiting { description, command: reason.command() }
        };
        reasons.into_iter().map(describe).collect()
    }

    /// Like [`Self::wait`], but also returns as soon as `awaited` has happened.
    fn poll_for_event(
        &mut self,
        state: &TargetState,
        awaited: AwaitedEvent,
        waited: Duration,
        wake_after: Option<Duration>,
        observation: &ObservationPass,
    ) {
        let resync_interval = self.daemon.options.resync_interval;
        let timeout = wake_after.unwrap_or(Duration::MAX).min(resync_interval) / super::failpoints::time_scale();
        // The interval grows by 2 ms for each second already waited.
        let interval = (waited / 500).clamp(MIN_HANDOVER_POLL_INTERVAL, MAX_HANDOVER_POLL_INTERVAL);
        let started = Instant::now();
        while !self.signal.wait(&observation.running, interval.min(timeout)) && started.elapsed() < timeout {
            if self.daemon.has_happened(state, awaited).unwrap_or(false) {
                if let AwaitedEvent::CandidateWarmedUp(instance) | AwaitedEvent::CandidateReady(instance) = awaited {
                    self.probe_results.retain(|probe| probe.value.instance != instance);
                }
                return;
            }
        }
    }

    /// Sleeps until a process exits, the record changes, the build makes progress, or the timeout expires.
    fn wait(&self, wake_after: Option<Duration>, observation: &ObservationPass) {
        let resync_interval = self.daemon.options.resync_interval;
        let mut remaining = wake_after.map_or(resync_interval, |wake_after| wake_after.min(resync_interval))
            / super::failpoints::time_scale();
        let building =
            observation.observed.build.as_ref().filter(|build| build.value.progress == BuildProgress::Running);
        let Some(build) = building.map(|build| &build.value.transaction) else {
            self.signal.wait(&observation.running, remaining);
            return;
        };
        let initial = self.daemon.builds.observe(build);
        while !remaining.is_zero() && self.daemon.builds.observe(build) == initial {
            let delay = remaining.min(BUILD_POLL_INTERVAL);
            if self.signal.wait(&observation.running, delay) {
                return;
            }
            remaining -= delay;
        }
    }
}
