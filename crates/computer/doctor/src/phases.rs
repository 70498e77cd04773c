//! Records which phases of the server's module `wiring` are running, and which phase each check needs.
//!
//! A check has no findings if it has found no problem, if its feature is not configured, or if its component is not
//! running. The phase distinguishes the last case, which is no observation.

use parking_lot::Mutex;
use runtime::{Shutdown, TaskSet};
use server_base::findings::{Checks, Finding};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The name of the check that reports stopped controllers.
pub const CHECK: &str = "controllers";

/// A phase runs only while the earlier ones do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// The components that run once per process.
    Process,
    /// The controllers of this replica's shards.
    Controllers,
    /// The components that only the leader runs.
    Leader,
}

impl Phase {
    /// Returns the phase that the check with this registered name needs.
    ///
    /// Before you add a check, make it return [`Finding::unknown`] wherever it observes neither a success nor a failure:
    /// after an error or a timeout that is no failure, and while it lacks state that a restart has cleared.
    pub(crate) fn of_check(name: &str) -> Option<Self> {
        match name {
            "atproto-relay" | "backup-bucket" | "backup-schedule" | "backups" | "certificate-files"
            | "certificates" | "cloud" | "controllers" | "disk" | "dns" | "files" | "host" | "issuers"
            | "link-discovery" | "market-relay" | "nfs" | "notifications" | "oauth" | "oauth-settings" | "ports"
            | "relay-urls" | "replica" | "stun-server" => Some(Self::Process),
            "encryption" | "failover" | "load" | "operations" | "recovery-key" => Some(Self::Process),
            "bidders" | "link port" | "replica links" | "suspended-nodes" | "tenant-domains" => Some(Self::Controllers),
            "relay announcements" | "volumes" => Some(Self::Controllers),
            "relays" | "server links" => Some(Self::Leader),
            _ => None,
        }
    }
}

/// The signal that stops each phase that has started. Clones share the same state.
#[derive(Clone, Default)]
pub struct Phases(Arc<Mutex<BTreeMap<Phase, Shutdown>>>);

impl Phases {
    /// Records that `phase` has registered its checks, and runs until `tasks` shuts down.
    ///
    /// # Panics
    /// If a check has no phase. The names are constants, so every test that starts the check's component then fails.
    pub fn set_started(&self, phase: Phase, checks: &Checks, tasks: &TaskSet) {
        for name in checks.names() {
            assert!(Phase::of_check(name).is_some(), "add the check {name:?} to `Phase::of_check`");
        }
        self.0.lock().insert(phase, tasks.shutdown().clone());
    }

    /// Returns the last phase that is running.
    pub(crate) fn current(&self) -> Phase {
        let started = self.0.lock();
        let is_running = |phase: Phase| started.get(&phase).is_some_and(|shutdown| !shutdown.is_triggered());
        if !is_running(Phase::Controllers) {
            Phase::Process
        } else if is_running(Phase::Leader) {
            Phase::Leader
        } else {
            Phase::Controllers
        }
    }

    /// Reports the checks that need the controllers as one unknown finding.
    pub fn check(&self) -> Vec<Finding> {
        if self.current() >= Phase::Controllers {
            return Vec::new();
        }
        let message = "the controllers are not running, so some checks are missing";
        vec![Finding::unknown(
            CHECK,
            message,
            "run `doctor` again; if this lasts, check the server's log and its store",
        )]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    #[should_panic(expected = "add the check \"new\"")]
    async fn a_check_needs_a_phase() {
        let checks = Checks::default();
        checks.register("new", || std::future::ready(Vec::new()));
        Phases::default().set_started(Phase::Controllers, &checks, &TaskSet::new(Shutdown::new()));
    }

    #[tokio::test]
    async fn a_phase_runs_from_its_start_until_its_tasks_stop() {
        let phases = Phases::default();
        assert!(phases.check()[0].unknown);

        let controllers = TaskSet::new(Shutdown::new());
        phases.set_started(Phase::Controllers, &Checks::default(), &controllers);
        assert_eq!(phases.current(), Phase::Controllers);
        assert!(phases.check().is_empty());

        let leader = TaskSet::new(controllers.shutdown().child());
        phases.set_started(Phase::Leader, &Checks::default(), &leader);
        assert_eq!(phases.current(), Phase::Leader);
        leader.shutdown().trigger();
        assert_eq!(phases.current(), Phase::Controllers);
        controllers.shutdown().trigger();
        assert!(phases.check()[0].unknown);
    }
}
