//! Applies the reports of a Pod's tasks to the worker's state.

use super::{ProbeKind, Report, Worker, signed};
use crate::container::ExitStatus;
use crate::pod::model::{Phase, Role, Sandbox, Terminated, container};
use crate::pod::plan::{MAX_GRACE_SECONDS, crash_delay, is_finished, is_terminating, policy, restarts, retry_delay};
use crate::pod::start::message_file;
use crate::pod::stop;
use jiff::{SignedDuration, Timestamp};

impl Worker {
    pub(super) fn handle_report(&mut self, report: Report, now: Timestamp) {
        match report {
            Report::SetUp(Ok(sandbox)) => {
                self.state.address = sandbox.network.as_ref().map(|network| network.address);
                self.sandbox = sandbox;
                self.state.sandbox = Sandbox::Ready;
                self.state.sandbox_failures = 0;
            }
            Report::SetUp(Err(_)) => {
                self.state.sandbox_failures = self.state.sandbox_failures.saturating_add(1);
                let delay = SignedDuration::from_secs(1 << self.state.sandbox_failures.min(6));
                self.state.sandbox = Sandbox::Failed(now + delay);
            }
            Report::TornDown => self.state.sandbox = Sandbox::Removed,
            Report::Refreshed => {}
            Report::Pulled { name, image_id } => {
                let observed = self.container_mut(&name);
                observed.image_id = image_id;
                observed.phase = Phase::Starting { pulled: true };
            }
            Report::Cancelled { name } => {
                self.container_mut(&name).phase = Phase::Waiting { reason: String::new(), message: String::new() };
            }
            Report::StartFailed { name, reason, message } => {
                let observed = self.container_mut(&name);
                observed.failures = observed.failures.saturating_add(1);
                observed.retry_at = Some(now + retry_delay(observed.failures));
                observed.phase = Phase::Waiting { reason: reason.to_owned(), message };
            }
            Report::NotStarted { name, message } => {
                self.record_termination(&name, String::new(), 128, None, "StartError", message, now, now);
            }
            Report::Started { name, id, at } => self.on_started(&name, id, at),
            Report::Exited { name, id, status, message } => self.on_exited(&name, &id, status, message, now),
            Report::Probe { name, id, kind, verdict, message } => self.on_probe(&name, &id, kind, verdict, &message),
        }
    }

    fn on_started(&mut self, name: &str, id: String, at: Timestamp) {
        let spec = container(&self.pod, name).map(|(_, spec)| spec);
        let has = |kind: ProbeKind| {
            spec.as_ref().is_some_and(|spec| match kind {
                ProbeKind::Startup => spec.startup_probe.is_some(),
                ProbeKind::Liveness => spec.liveness_probe.is_some(),
                ProbeKind::Readiness => spec.readiness_probe.is_some(),
            })
        };
        let (has_startup_probe, ready) = (has(ProbeKind::Startup), !has(ProbeKind::Readiness));
        let observed = self.container_mut(name);
        observed.phase =
            Phase::Running { id: id.clone(), started_at: at, started: !has_startup_probe, ready, stopping: false };
        let kinds: &[ProbeKind] =
            if has_startup_probe { &[ProbeKind::Startup] } else { &[ProbeKind::Liveness, ProbeKind::Readiness] };
        self.probe(name, &id, kinds);
        let attempt = self.container_mut(name).restarts;
        let file = message_file(&self.context.pod_dir(&self.uid()), name, attempt);
        let (context, reports, name) = (self.context.clone(), self.reports.clone(), name.to_owned());
        let uid = self.uid();
        self.spawn(async move {
            let status = context.engine.wait(&id).await;
            let message = stop::message(&file, context.options.max_message).await;
            context.engine.remove(&id).await;
            // The node may be released as soon as the Pod is reported finished.
            if let Some(persistent) = &context.persistent {
                persistent.flush(&uid).await;
            }
            let _ = reports.send(Report::Exited { name, id, status, message }).await;
        });
    }

    fn on_exited(&mut self, name: &str, id: &str, status: Option<ExitStatus>, message: String, now: Timestamp) {
        let Phase::Running { id: running, started_at, .. } = &self.container_mut(name).phase else { return };
        if running != id {
            return;
        }
        let started_at = *started_at;
        self.abort_probes(name, |_| true);
        let (code, signal, killed, at) = match status {
            Some(status) => (status.code, status.signal, status.oom_killed, status.finished_at),
            None => (137, None, false, now),
        };
        let reason = match (killed, code) {
            (true, _) => "OOMKilled",
            (_, 0) => "Completed",
            _ => "Error",
        };
        self.record_termination(name, id.to_owned(), code, signal, reason, message, started_at, at);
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
        let stable = signed(self.context.options.stable_after);
        let observed = self.container_mut(name);
        let was_stable = finished_at.duration_since(started_at) >= stable;
        observed.failures = if was_stable { 1 } else { observed.failures.saturating_add(1) };
        observed.retry_at = Some(finished_at + crash_delay(observed.failures));
        let backs_off = observed.failures > 1;
        observed.phase = Phase::Terminated(Terminated {
            id,
            code,
            signal,
            reason: reason.to_owned(),
            message,
            started_at,
            finished_at,
        });
        let role = container(&self.pod, name).map_or(Role::App, |(role, _)| role);
        if backs_off
            && restarts(policy(&self.pod), role, code)
            && !is_terminating(&self.pod, &self.state)
            && !is_finished(&self.pod, &self.state)
        {
            let metadata = &self.pod.metadata;
            let text = format!(
                "Back-off restarting failed container {name} in pod {}_{}({})",
                metadata.name.as_deref().unwrap_or_default(),
                metadata.namespace.as_deref().unwrap_or_default(),
                metadata.uid.as_deref().unwrap_or_default(),
            );
            self.context.recorder.pod(&self.pod, Some(name), true, "BackOff", text);
        }
    }

    fn on_probe(&mut self, name: &str, id: &str, kind: ProbeKind, verdict: Option<bool>, message: &str) {
        let observed = self.container_mut(name);
        let Phase::Running { id: running, started, ready, stopping, .. } = &mut observed.phase else { return };
        if running != id || *stopping && kind != ProbeKind::Readiness {
            return;
        }
        match (kind, verdict) {
            (ProbeKind::Startup, Some(true)) => *started = true,
            (ProbeKind::Readiness, Some(ok)) => *ready = ok,
            _ => {}
        }
        let probe_name = match kind {
            ProbeKind::Startup => "Startup",
            ProbeKind::Liveness => "Liveness",
            ProbeKind::Readiness => "Readiness",
        };
        let container_name = Some(name);
        if !message.is_empty() {
            let text = format!("{probe_name} probe failed: {message}");
            self.context.recorder.pod(&self.pod, container_name, true, "Unhealthy", text);
        }
        if kind == ProbeKind::Startup && verdict == Some(true) {
            self.probe(name, id, &[ProbeKind::Liveness, ProbeKind::Readiness]);
        }
        if verdict == Some(false) && kind != ProbeKind::Readiness {
            let text = format!("Container {name} failed {} probe, will be restarted", probe_name.to_ascii_lowercase());
            self.context.recorder.pod(&self.pod, container_name, false, "Killing", text);
            let spec = self.pod.spec.as_ref();
            let grace = spec.and_then(|spec| spec.termination_grace_period_seconds).unwrap_or(30);
            self.stop(name, grace.clamp(1, MAX_GRACE_SECONDS));
        }
    }
}
