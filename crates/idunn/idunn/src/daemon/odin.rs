//! Connects the daemon to Odin, the optional service discovery server, which Idunn deploys like any other service
//! (target).
//!
//! During a deployment, the daemon asks Odin whether it can verify the new process and finds it ready; the answer is a
//! `Verdict`. The daemon also relays Odin's health probes to services that have no network address.

use super::shared::{BoxError, Daemon};
use crate::odin::{CAPABILITY, client, relay};
use crate::workload::Observed;
use idunn_promotion::{Phase, TargetState, UnmetDependency, Verdict};

impl Daemon {
    /// Asks Odin about the process that is being deployed. Returns `None` if the deployment is not in a phase that
    /// needs a verdict, the host does not run Odin, or Odin itself is being deployed.
    pub(super) fn odin_verdict(&self, state: &TargetState) -> Option<Verdict> {
        let deployment = state.deployment.as_ref()?;
        let release = deployment.release.filter(|release| release.is_service())?;
        // `idunn restart` does not change the dependency graph, so it needs no verdict.
        let is_restart = state.serving().is_some_and(|deployed| deployed.release.id == release.id);
        // A verdict matters from the build until the new process is ready, except while that process is being started
        // or given write access.
        if is_restart
            || !matches!(deployment.phase, Phase::Preparing | Phase::Warming | Phase::Fencing | Phase::AwaitingReady)
        {
            return None;
        }
        let (reason, suggested_command) = match client::configured_target(&self.options.paths) {
            Err(reason) => (reason, "idunn doctor".to_owned()),
            Ok(odin) => {
                let odin = odin.filter(|odin| *odin != state.target)?;
                match self.odin.report(&self.options.paths, &self.state_store, &odin, &state.target) {
                    Ok(report) => {
                        let verdict = report.verdict(&deployment.instance);
                        let summary = match verdict {
                            Verdict::Ready => "ready",
                            Verdict::Present(_) => "present",
                            _ => "available",
                        };
                        self.pending_reports.add(state, "odin", summary.to_owned(), &report.documents);
                        return Some(verdict);
                    }
                    Err(outage) => (outage.cause, outage.command),
                }
            }
        };
        let capability = CAPABILITY.parse().expect("the literal is a valid name");
        Some(Verdict::Unavailable(UnmetDependency {
            capability,
            before_start: true,
            reason,
            help: Some(suggested_command),
        }))
    }

    /// Runs the relay for Odin's probes until the daemon exits.
    pub(super) fn relay_for_odin(&self) {
        let result = relay::serve(
            &self.options.paths.registry(),
            |uid| self.is_odin(uid).unwrap_or(false),
            |target, instance| {
                let state = self.state_store.target(target)?.ok_or("unknown target")?;
                self.drivers.connect_probe_socket(self.release_of(&state, instance)?.plan.binding(), instance)
            },
        );
        if let Err(error) = result {
            tracing::warn!("cannot start the relay, so a managed Odin cannot reach services without a route: {error}");
        }
    }

    /// Whether one of Odin's running processes has this user ID.
    fn is_odin(&self, uid: u32) -> Result<bool, BoxError> {
        let Some(odin) = client::configured_target(&self.options.paths)? else { return Ok(false) };
        for (instance, built) in self.instances(&odin)? {
            let observed = self.drivers.workload(built.plan.binding())?.observe(&instance);
            if matches!(observed, Ok(Observed::Running(process)) if process.uid == uid) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
