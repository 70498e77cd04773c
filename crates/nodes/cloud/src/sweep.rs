//! Follows the cloud's list of VMs, and deletes those that nothing uses.

use crate::ledger::{Ledger, now};
use crate::plan::Sighting;
use crate::provider::Timed;
use crate::{CloudNodes, Error, ErrorKind, Vm};
use compute_api::MachineId;
use runtime::{BoxError, error_chain};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Instant;

/// After the cloud has reported its rate limit, lists pause for this many intervals. That leaves calls for deletions.
const RATE_LIMIT_INTERVALS: u32 = 4;

/// The state that the supervisor keeps between two rounds.
#[derive(Default)]
struct Progress {
    /// Whether the last list had a VM of this server, or a record has existed since. The next round then lists.
    is_unsettled: bool,
    swept_at: Option<Instant>,
}

impl CloudNodes {
    /// Lists the VMs while any exist, and sweeps periodically. Runs until it is cancelled.
    pub async fn supervise(&self) -> Infallible {
        let mut progress = Progress::default();
        loop {
            let mut intervals = 1;
            if let Err(error) = self.run_round(&mut progress).await {
                tracing::warn!(error = error_chain(&*error), "cannot check the cloud VMs");
                if error.downcast_ref::<Error>().is_some_and(|error| error.kind == ErrorKind::RateLimited) {
                    intervals = RATE_LIMIT_INTERVALS;
                }
            }
            tokio::time::sleep(self.options.poll_interval * intervals).await;
        }
    }

    async fn run_round(&self, progress: &mut Progress) -> Result<(), BoxError> {
        let ledger = self.ledger.load().await?;
        let is_sweep_due = progress.swept_at.is_none_or(|time| time.elapsed() >= self.options.sweep_interval());
        self.forget_moved_nodes(&ledger);
        self.release_unused(&ledger, is_sweep_due).await;
        if is_sweep_due {
            progress.swept_at = Some(Instant::now());
        }
        let is_leader = self.environment.is_leader();
        progress.is_unsettled |= !ledger.machines.is_empty();
        let must_sweep = is_sweep_due && is_leader;
        if !progress.is_unsettled && !must_sweep {
            return Ok(());
        }

        let listed_at = Instant::now();
        let vms = self.list_vms().await?;
        let own_vms = Vec::from_iter(vms.iter().filter(|vm| vm.server == ledger.server_id).map(|vm| vm.id.as_str()));
        progress.is_unsettled = !own_vms.is_empty();
        // This reads the ledger again, as `strays` requires.
        let adopted = self.ledger.update(|ledger| ledger.adopt(&vms, now())).await;
        let current = self.ledger.cached();
        let has_record = |vm: &str| current.machines.values().any(|machine| machine.vm.as_deref() == Some(vm));
        self.deletions.lock().retain(|vm| own_vms.contains(&vm) || has_record(vm));
        adopted?;
        self.record_sightings(&ledger, &current, &vms, listed_at);
        if !is_leader {
            return Ok(());
        }
        let mut strays = current.strays(&vms);
        strays.retain(|vm| self.needs_deletion_request(&vm.id));
        if !strays.is_empty() {
            // A successor is recorded before it creates a VM, so this check must follow the list.
            self.environment.confirm_not_replaced().await?;
        }
        for Vm { id, machine, .. } in strays {
            match self.delete_vm(id).await {
                Ok(()) => tracing::warn!(vm = id, machine, "deleting a cloud VM that has no claim"),
                Err(error) => tracing::warn!(vm = id, machine, %error, "cannot delete a cloud VM that has no claim"),
            }
        }
        Ok(())
    }

    pub(crate) async fn list_vms(&self) -> Result<Vec<Vm>, Error> {
        let requested_at = Instant::now();
        let result = self.cloud.list().await;
        if let Ok(vms) = &result {
            self.deletions.lock().record_list(vms, requested_at);
            self.record_leftovers(vms);
        }
        let outcome = result.as_ref().map(drop).map_err(Clone::clone);
        *self.last_list.lock() = Some(Timed { result: outcome, time: Instant::now() });
        result
    }

    fn record_leftovers(&self, vms: &[Vm]) {
        let ledger = self.ledger.cached();
        let mut unused = BTreeSet::from_iter(ledger.strays(vms).into_iter().map(|vm| vm.id.clone()));
        let released = ledger.machines.values().filter(|machine| machine.is_released);
        unused.extend(released.filter_map(|machine| machine.vm.clone()).filter(|id| vms.iter().any(|vm| vm.id == *id)));
        let mut leftovers = self.leftover_vms.lock();
        if let Some(earlier) = &*leftovers {
            unused.retain(|id| earlier.contains(id));
        }
        *leftovers = Some(unused);
    }

    /// Only the machines that were recorded `before` the list can be missing from it.
    fn record_sightings(&self, before: &Ledger, after: &Ledger, vms: &[Vm], listed_at: Instant) {
        let mut sightings = self.sightings.lock();
        let previous = std::mem::take(&mut *sightings);
        for id in before.machines.keys().filter(|id| after.machines.contains_key(*id)) {
            let sighting = Sighting::after(previous.get(id).copied(), after.state_in(vms, id), listed_at);
            sightings.insert(id.clone(), sighting);
        }
    }

    /// The silence of a node starts again if its cluster returns to this replica.
    fn forget_moved_nodes(&self, ledger: &Ledger) {
        let clusters = ledger.machines.values().map(|machine| machine.cluster.clone());
        let owned: BTreeSet<String> = clusters.filter(|cluster| self.environment.owns(cluster)).collect();
        self.heartbeats.retain_clusters(&owned);
    }

    /// Deletes the VMs whose release has failed. With `checks_claims`, also deletes those whose claim is
    /// gone, as it is after a restore.
    async fn release_unused(&self, ledger: &Ledger, checks_claims: bool) {
        for (id, machine) in ledger.machines.iter().filter(|(_, machine)| self.environment.owns(&machine.cluster)) {
            let id = MachineId(id.clone());
            let release = async {
                let is_unused = machine.is_released
                    || (checks_claims && !self.environment.has_claim(&machine.cluster, &machine.node, &id).await?);
                if is_unused { self.destroy(&id).await } else { Ok(()) }
            };
            if let Err(error) = release.await {
                tracing::warn!(node = machine.node, error = error_chain(&*error), "cannot release a cloud VM yet");
            }
        }
    }
}
