//! The daemon's side of a managed Odin: fetches its verdicts, and relays its presence requests to workers.

use super::host::{BoxError, Host};
use crate::odin::{CAPABILITY, client, relay};
use crate::workload::Observed;
use idunn_promotion::{Missing, Phase, Product, State, Verdict};

impl Host {
    /// Returns `None` if the target has no deployment that needs a verdict now.
    pub(super) fn odin_verdict(&self, state: &State) -> Option<Verdict> {
        let tx = state.deployment.as_ref()?;
        let sealed = tx.sealed.filter(|sealed| sealed.terms.product == Product::Service)?;
        // `idunn restart` does not change the graph.
        let same_release = state.serving().is_some_and(|admitted| admitted.sealed.release == sealed.release);
        if same_release || !matches!(tx.phase, Phase::Sealing | Phase::Warming | Phase::Fencing | Phase::AwaitingReady)
        {
            return None;
        }
        let (why, help) = match client::configured(&self.options.paths) {
            Err(why) => (why, "idunn doctor".to_owned()),
            Ok(odin) => {
                let odin = odin.filter(|odin| *odin != state.target)?;
                match self.odin.report(&self.options.paths, &self.control, &odin, &state.target) {
                    Ok(report) => return Some(report.verdict(&tx.instance)),
                    Err(outage) => (outage.cause, outage.command),
                }
            }
        };
        let capability = CAPABILITY.parse().expect("the literal is a valid name");
        Some(Verdict::Unavailable(Missing { capability, before_start: true, why, help: Some(help) }))
    }

    /// Runs until the daemon exits.
    pub(super) fn relay_for_odin(&self) {
        let result = relay::serve(
            &self.options.paths.topology(),
            |uid| self.is_odin(uid).unwrap_or(false),
            |target, instance| {
                let state = self.control.target(target)?.ok_or("unknown target")?;
                self.drivers.reach(self.release_of(&state, instance)?.plan.binding(), instance)
            },
        );
        if let Err(error) = result {
            tracing::warn!("cannot start the relay, so a managed Odin cannot reach services without a route: {error}");
        }
    }

    fn is_odin(&self, uid: u32) -> Result<bool, BoxError> {
        let Some(odin) = client::configured(&self.options.paths)? else { return Ok(false) };
        for (instance, built) in self.instances(&odin)? {
            let observed = self.drivers.workload(built.plan.binding())?.observe(&instance);
            if matches!(observed, Ok(Observed::Running(process)) if process.uid == uid) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
