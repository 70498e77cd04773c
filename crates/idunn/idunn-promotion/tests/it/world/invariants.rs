//! The safety and convergence checks of the simulated host. Each returns an error that describes the violation.
//!
//! The *route* is the proxy's backend, and the *write lease* is the exclusive right to write the service's data.

use super::World;
use idunn_promotion::{Outcome, TargetState, Transaction};

impl World {
    /// Checks the invariants that must always hold: at most one process holds the lease's lock, and the proxy (the
    /// "stable endpoint") sends traffic only to a `verified` process, one that has answered a probe as ready.
    pub(crate) fn check_invariants(&self) -> Result<(), String> {
        self.check_restore_point()?;
        let mut writers = self.processes.iter().filter(|process| process.lock_epoch.is_some());
        if let (Some(one), Some(other)) = (writers.next(), writers.next()) {
            return Err(format!("two processes can write: {:?} and {:?}", one.backend, other.backend));
        }
        let backend = self.route.and_then(|route| {
            self.processes.iter().find(|process| process.is_running && process.backend.port_index == route.port_index)
        });
        match backend {
            Some(process) if !process.verified => {
                Err(format!("the stable endpoint routes to {:?}, which is unverified", process.backend))
            }
            _ => Ok(()),
        }
    }

    /// Checks that a restart does not replace a healthy process. Returns whether the process was hung.
    pub(crate) fn check_restart(&self) -> Result<bool, String> {
        let current = self.state.current.map(|current| current.backend);
        match self.processes.iter().find(|process| process.is_running && Some(process.backend) == current) {
            Some(process) if !process.is_hung => Err(format!("{:?} is healthy but was restarted", process.backend)),
            running => Ok(running.is_some()),
        }
    }

    /// Checks that an automatic abort cannot lose client writes. `FailedAfterFencing` marks a deployment that was
    /// aborted after it took over from the old process.
    pub(crate) fn check_abort(&self, next: &TargetState) -> Result<(), String> {
        let failed = |tx: &&Transaction| matches!(tx.outcome, Some(Outcome::FailedAfterFencing(_)));
        let Some(tx) = next.deployment.as_ref().filter(failed) else { return Ok(()) };
        let before = self.state.deployment.as_ref().filter(|before| before.id == tx.id && before.outcome.is_none());
        match before {
            Some(before) if before.may_have_written && self.routed_transactions.contains(&tx.id) => {
                Err(format!("{} was aborted although clients may have written", tx.id))
            }
            _ => Ok(()),
        }
    }

    /// Checks the final state once the daemon is idle.
    pub(crate) fn check_converged(&self) -> Result<(), String> {
        let state = &self.state;
        let last_deployed = state.current;
        let current = last_deployed.filter(|_| !state.is_down());
        let backend = current.map(|current| current.backend);
        let fail_unless =
            |problem: &str, holds: bool| if holds { Ok(()) } else { Err(format!("after convergence, {problem}")) };
        fail_unless(
            "a command is left",
            state.queue.is_empty() && state.deployment.is_none() && state.restart.is_none(),
        )?;
        fail_unless("a restore point is left", !self.has_restore_point())?;
        fail_unless("an incident is open", state.incidents.is_empty())?;
        let current_backend = last_deployed.map(|current| current.backend);
        let leftover_count = self.processes.iter().filter(|process| Some(process.backend) != current_backend).count();
        fail_unless("a process is left over", leftover_count == 0)?;
        fail_unless(
            "a service is running although it is down",
            backend.is_some() || self.processes.iter().all(|process| !process.is_running),
        )?;
        fail_unless(
            "the current process does not run",
            backend.is_none_or(|backend| self.is_running(backend.instance)),
        )?;
        fail_unless("a process hangs", !self.processes.iter().any(|process| process.is_running && process.is_hung))?;
        let route = backend.filter(|_| current.is_some_and(|current| current.release.policy.has_route));
        fail_unless("the route has the wrong backend", self.route == route)?;
        let leased = current.is_some_and(|current| current.release.policy.needs_lease);
        let holder = self.lease_record.map(|lease| lease.instance);
        fail_unless(
            "the write lease has the wrong holder",
            holder == backend.filter(|_| leased).map(|backend| backend.instance),
        )?;
        let site = state.site.map(|site| site.current.id);
        fail_unless("the link names another release", site.is_none_or(|_| site == self.link))?;
        fail_unless("a source tree is left over", self.workspaces.is_empty())?;
        // The policy retains two releases, and a static site may also need its current and previous ones.
        fail_unless("too many releases are left over", self.releases.len() <= 4)?;
        fail_unless("the registry is out of date", self.registry == idunn_promotion::registry_entries(state))
    }
}
