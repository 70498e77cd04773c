//! Keeps hosts that follow each other from both running a writer of one target.
//!
//! A host claims a target by storing a deployment of a release that needs the write lease. It starts that release only
//! when every followed host has answered a *later* request without a claim of its own. Each daemon reads its claims
//! from disk after a request arrives, so at least one of two competing hosts sees the other's claim. That host
//! cancels its deployment.
//!
//! A claim never expires. It ends when the service is down or the deployment has failed. A host that runs the writer
//! therefore restarts and replaces it without asking any other.

use super::shared::Daemon;
use crate::fleet::hosts::{Host, Hosts, Timestamp};
use crate::state::restore_point::Records;
use idunn_promotion::{Phase, TargetState, Time, Transaction, UnmetDependency, WriteLease};

impl Daemon {
    /// Whether a process on this host may write the target's state, now or without a further command.
    pub(super) fn has_claim(&self, state: &TargetState) -> bool {
        if serves_writer(state) || state.transactions().any(needs_lease) {
            return true;
        }
        if state.lease.epoch == 0 {
            return false;
        }
        // A command or a stray process may hold the lock.
        let lease = self.referenced_releases(state).and_then(|releases| self.observe_lease(&releases));
        // The daemon undoes an interrupted `idunn restore`, which may load an external database.
        let restore_point = Records::of(&self.options.paths, &state.target).restore_point();
        !matches!(lease, Ok(WriteLease::Free)) || !matches!(restore_point, Ok(None))
    }

    /// Returns the reasons that the deployment in the stored `state` may not start a writer yet.
    pub(super) fn claim_conflicts(&self, state: &TargetState, hosts: &Hosts) -> Vec<UnmetDependency> {
        let target = &state.target;
        let Some(deployment) = &state.deployment else { return Vec::new() };
        if serves_writer(state) || !needs_lease(deployment) {
            return Vec::new();
        }
        let unmet =
            |why: String| UnmetDependency { capability: target.clone(), before_start: true, reason: why, help: None };
        // Read the file, because `hosts` may not have its latest entries.
        let config = match self.fleet_config() {
            Ok(config) if config.independent_targets.contains(target) => return Vec::new(),
            Ok(config) => config,
            Err(error) => return vec![unmet(error)],
        };
        let claimed_at = self.claimed_at(state, deployment);
        let mut conflicts = Vec::new();
        for (name, peer) in &config.hosts {
            let new_host = Host::new(*peer);
            let host = hosts.by_name.get(name).filter(|host| host.peer == *peer).unwrap_or(&new_host);
            match host.check_unclaimed(name, target, claimed_at) {
                Ok(()) => self.pending_reports.add_host(state, name, host),
                Err(why) => conflicts.push(unmet(why)),
            }
        }
        conflicts
    }

    /// Returns the state with its deployment cancelled, if another host has claimed the target.
    ///
    /// A deployment that waited instead would start on old or empty state as soon as the other host stops its writer.
    pub(super) fn cancel_if_claimed(&self, state: &TargetState, now: Time) -> Option<TargetState> {
        let target = &state.target;
        let deployment = state.deployment.as_ref()?;
        let is_pending = deployment.phase <= Phase::Warming && needs_lease(deployment);
        if !is_pending || serves_writer(state) || self.fleet_config().ok()?.independent_targets.contains(target) {
            return None;
        }
        let claimed_at = self.claimed_at(state, deployment);
        let hosts = self.hosts.lock();
        let (name, _) = hosts.by_name.iter().find(|(_, host)| host.has_competing_claim(target, claimed_at))?;
        let actor = format!(
            "the daemon: host {name} runs or deploys {target}, which may have only one writer. To move it, run \
             `idunn down` and `idunn backup` there, and then `idunn restore --from` here"
        );
        state.cancel(&deployment.id, &actor, now).ok()
    }

    /// Returns the time at which this daemon first read the deployment's claim from disk.
    fn claimed_at(&self, state: &TargetState, deployment: &Transaction) -> Timestamp {
        let mut claim_times = self.claim_times.lock();
        if let Some((id, claimed_at)) = claim_times.get(&state.target)
            && *id == deployment.id
        {
            return *claimed_at;
        }
        let now = Timestamp::now();
        claim_times.insert(state.target.clone(), (deployment.id.clone(), now));
        now
    }
}

fn serves_writer(state: &TargetState) -> bool {
    state.serving().is_some_and(|current| current.release.policy.needs_lease)
}

fn needs_lease(tx: &Transaction) -> bool {
    tx.release.is_some_and(|release| release.policy.needs_lease)
}
