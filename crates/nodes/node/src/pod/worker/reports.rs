//! Applies the reports of a Pod's tasks to the worker's state.
//!
//! Each Pod has a worker, which runs sandbox setup, container starts and probes as background tasks. A *report* is the
//! message in which such a task returns its result.

use super::{ProbeKind, Report, Worker, to_signed};
use crate::container::ExitStatus;
use crate::pod::model::{Phase, SandboxPhase, Terminated, find_container};
use crate::pod::plan::{
    MAX_GRACE_SECONDS, crash_backoff, grace_period_seconds, is_finished, is_terminating, should_restart,
    start_retry_delay,
};
use crate::pod::pressure::exhaustion_at_exit;
use crate::pod::start::termination_message_file;
use crate::pod::stop;
use crate::pod::views::ProbeCounts;
use jiff::{SignedDuration, Timestamp};

/// The exit code that is reported for a process that could not be started.
const START_ERROR_EXIT_CODE: i32 = 128;
/// The exit code of a process that received SIGKILL. It is also reported if the real status is unknown.
const SIGKILL_EXIT_CODE: i32 = 137;

impl Worker {
    pub(super) fn handle_report(&mut self, report: Report, now: Timestamp) {
        match report {
            Report::SetUp(Ok(sandbox)) => {
                self.state.pod_ip = sandbox.network.as_ref().map(|network| network.address);
                self.sandbox = sandbox;
                self.state.sandbox = SandboxPhase::Ready;
                self.state.sandbox_failures = 0;
            }
            Report::SetUp(Err(_)) => {
                self.state.sandbox_failures = self.state.sandbox_failures.saturating_add(1);
                let delay = SignedDuration::from_secs(1 << self.state.sandbox_failures.min(6));
                self.state.sandbox = SandboxPhase::Failed(now + delay);
            }
            Report::TornDown => self.state.sandbox = SandboxPhase::Removed,
            Report::Exhausted(exhaustion) => self.state.exhaustion = Some((exhaustion, now)),
            Report::Pulled { name, image_id } => {
                let observed = self.container_mut(&name);
                observed.image_id = image_id;
                observed.phase = Phase::Starting { image_pulled: true };
            }
            Report::Cancelled { name } => {
                self.container_mut(&name).phase = Phase::Waiting { reason: String::new(), message: String::new() };
            }
            Report::PreparationFailed { name, reason, message } => {
                let observed = self.container_mut(&name);
                observed.consecutive_failures = observed.consecutive_failures.saturating_add(1);
                observed.retry_at = Some(now + start_retry_delay(reason, observed.consecutive_failures));
                observed.phase = Phase::Waiting { reason: reason.to_owned(), message };
            }
            Report::ProcessStartFailed { name, message } => {
                let update_logs = self.update_logs(&name, None);
                self.spawn(update_logs);
                self.container_mut(&name).restart_cause = None;
                self.record_termination(
                    &name,
                    String::new(),
                    START_ERROR_EXIT_CODE,
                    None,
                    "StartError",
                    message,
                    now,
                    now,
                );
            }
            Report::Started { name, id, started_at } => self.on_started(&name, id, started_at),
            Report::Exited { name, id, status, message } => self.on_exited(&name, &id, status, message, now),
            Report::Probe { name, id, kind, verdict, message } => self.on_probe(&name, &id, kind, verdict, &message),
        }
    }

    fn on_started(&mut self, name: &str, id: String, started_at: Timestamp) {
        let spec = find_container(&self.pod, name).map(|(_, spec)| spec);
        let has_probe = |kind: ProbeKind| {
            spec.as_ref().is_some_and(|spec| match kind {
                ProbeKind::Startup => spec.startup_probe.is_some(),
                ProbeKind::Liveness => spec.liveness_probe.is_some(),
                ProbeKind::Readiness => spec.readiness_probe.is_some(),
            })
        };
        let (has_startup_probe, ready) = (has_probe(ProbeKind::Startup), !has_probe(ProbeKind::Readiness));
        let falls_back_to_log =
            spec.is_some_and(|spec| spec.termination_message_policy.as_deref() == Some("FallbackToLogsOnError"));
        let observed = self.container_mut(name);
        observed.restart_cause = None;
        observed.phase =
            Phase::Running { id: id.clone(), started_at, started: !has_startup_probe, ready, stopping: false };
        let kinds: &[ProbeKind] =
            if has_startup_probe { &[ProbeKind::Startup] } else { &[ProbeKind::Liveness, ProbeKind::Readiness] };
        self.start_probes(name, &id, kinds);
        let attempt = self.container_mut(name).restart_count;
        let message_path = termination_message_file(&self.context.pod_dir(&self.uid()), name, attempt);
        let (context, reports, name) = (self.context.clone(), self.reports.clone(), name.to_owned());
        let uid = self.uid();
        let log_path = self.logs().path(&name, attempt);
        let update_logs = self.update_logs(&name, Some(id.clone()));
        let pod = self.pod.clone();
        self.spawn(async move {
            update_logs.await;
            let status = context.engine.wait(&id).await;
            if status.as_ref().is_some_and(|status| status.code != 0)
                && let Some(exhaustion) = exhaustion_at_exit(&context, pod, &id).await
            {
                let _ = reports.send(Report::Exhausted(exhaustion)).await;
            }
            let mut message =
                stop::read_termination_message(&message_path, context.options.max_termination_message_bytes).await;
            if message.is_empty() && falls_back_to_log && status.as_ref().is_none_or(|status| status.code != 0) {
                message = stop::read_log_tail(&log_path).await;
            }
            context.engine.remove(&id).await;
            // Flush the volumes before reporting the exit, because the autoscaler may destroy this node as soon as the
            // Pod is reported finished.
            if let Some(persistent) = &context.persistent_volumes {
                persistent.flush(&uid).await;
            }
            let _ = reports.send(Report::Exited { name, id, status, message }).await;
        });
    }

    /// Returns a task that links to the log of a container's current attempt, if that has an ID, and removes the logs of
    /// old attempts.
    fn update_logs(&self, name: &str, container_id: Option<String>) -> impl Future<Output = ()> + Send + use<> {
        let (logs, name, attempt) = (self.logs(), name.to_owned(), self.state.container(name).restart_count);
        let update = move || {
            if let Some(Err(error)) = container_id.map(|id| logs.link(&name, attempt, &id)) {
                tracing::warn!(pod = logs.pod, container = name, %error, "cannot link to a container's log");
            }
            logs.remove_old_attempts(&name, attempt);
        };
        async move { drop(runtime::spawn_blocking(update).await) }
    }

    fn on_exited(&mut self, name: &str, id: &str, status: Option<ExitStatus>, message: String, now: Timestamp) {
        let Phase::Running { id: running_id, started_at, .. } = &self.container_mut(name).phase else { return };
        if running_id != id {
            return;
        }
        let started_at = *started_at;
        self.abort_probes(name, |_| true);
        let (code, signal, oom_killed, finished_at) = match status {
            Some(status) => (status.code, status.signal, status.oom_killed, status.finished_at),
            None => (SIGKILL_EXIT_CODE, None, false, now),
        };
        let reason = match (oom_killed, code) {
            (true, _) => "OOMKilled",
            (_, 0) => "Completed",
            _ => "Error",
        };
        self.record_termination(name, id.to_owned(), code, signal, reason, message, started_at, finished_at);
    }

    #[allow(clippy::too_many_arguments)]
    fn record_termination(
        &mut self,
        name: &str,
        id: String,
        code: i32,
        signal: Option<i32>,
        reason: &str,
        message: String,
        started_at: Timestamp,
        finished_at: Timestamp,
    ) {
        let reset_after = to_signed(self.context.options.backoff_reset_after);
        let observed = self.container_mut(name);
        let was_stable = finished_at.duration_since(started_at) >= reset_after;
        observed.consecutive_failures = if was_stable || observed.restart_cause.is_some() {
            1
        } else {
            observed.consecutive_failures.saturating_add(1)
        };
        observed.retry_at = Some(finished_at + crash_backoff(observed.consecutive_failures));
        let backs_off = observed.consecutive_failures > 1;
        observed.phase = Phase::Terminated(Terminated {
            id,
            code,
            signal,
            reason: reason.to_owned(),
            message,
            started_at,
            finished_at,
        });
        let Some((role, container)) = find_container(&self.pod, name) else { return };
        if backs_off
            && should_restart(&self.pod, role, &container, &self.state.container(name))
            && !is_terminating(&self.pod, &self.state)
            && !is_finished(&self.pod, &self.state)
        {
            let metadata = &self.pod.metadata;
            let event_message = format!(
                "Back-off restarting failed container {name} in pod {}_{}({})",
                metadata.name.as_deref().unwrap_or_default(),
                metadata.namespace.as_deref().unwrap_or_default(),
                metadata.uid.as_deref().unwrap_or_default(),
            );
            self.context.recorder.warning(&self.pod, Some(name), "BackOff", event_message);
        }
    }

    /// Counts a probe's result. Only a failed probe has a message.
    fn count_probe(&mut self, name: &str, type_: &'static str, message: &str) {
        let (successful, failed) = (u64::from(message.is_empty()), u64::from(!message.is_empty()));
        let probes = self.probe_counts.entry(name.to_owned()).or_default();
        match probes.iter_mut().find(|counts| counts.type_ == type_) {
            Some(counts) => {
                counts.successful += successful;
                counts.failed += failed;
            }
            None => probes.push(ProbeCounts { type_, successful, failed }),
        }
    }

    fn on_probe(&mut self, name: &str, id: &str, kind: ProbeKind, verdict: Option<bool>, message: &str) {
        let observed = self.container_mut(name);
        let Phase::Running { id: running_id, started, ready, stopping, .. } = &mut observed.phase else { return };
        if running_id != id || *stopping && kind != ProbeKind::Readiness {
            return;
        }
        match (kind, verdict) {
            (ProbeKind::Startup, Some(true)) => *started = true,
            (ProbeKind::Readiness, Some(passed)) => *ready = passed,
            _ => {}
        }
        let probe_name = match kind {
            ProbeKind::Startup => "Startup",
            ProbeKind::Liveness => "Liveness",
            ProbeKind::Readiness => "Readiness",
        };
        self.count_probe(name, probe_name, message);
        let container_name = Some(name);
        if !message.is_empty() {
            let event_message = format!("{probe_name} probe failed: {message}");
            self.context.recorder.warning(&self.pod, container_name, "Unhealthy", event_message);
        }
        if kind == ProbeKind::Startup && verdict == Some(true) {
            self.start_probes(name, id, &[ProbeKind::Liveness, ProbeKind::Readiness]);
        }
        if verdict == Some(false) && kind != ProbeKind::Readiness {
            let event_message =
                format!("Container {name} failed {} probe, will be restarted", probe_name.to_ascii_lowercase());
            self.context.recorder.normal(&self.pod, container_name, "Killing", event_message);
            let probe_grace_seconds = find_container(&self.pod, name).and_then(|(_, container)| {
                let probe =
                    if kind == ProbeKind::Startup { &container.startup_probe } else { &container.liveness_probe };
                probe.as_ref()?.termination_grace_period_seconds
            });
            let grace_seconds = probe_grace_seconds.unwrap_or_else(|| grace_period_seconds(&self.pod, &self.state));
            self.stop_container(name, grace_seconds.clamp(1, MAX_GRACE_SECONDS));
        }
    }
}
