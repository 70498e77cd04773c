//! Simulates a service's processes: how they exit, write and answer health probes, according to their `Behavior`.
//!
//! The deployment daemon names the one process that may write in a *lease* record, and numbers each grant with an
//! *epoch*. A process takes a lock once that record names it, and appends to a shared journal while it holds that lock.

use super::{Behavior, DriverBug, MigratedCopy, World, migrating_deployment};
use crate::random::Random;
use idunn_promotion::{Backend, Health, ReportedStatus, Via};

/// How long a `Supervised` process (a program run through a supervisor) answers no probes after it starts or takes the
/// lock.
const SUPERVISED_STARTUP_TICKS: u32 = 4;

/// Marks a migrated copy of the data that a process has begun to write to. It is stored in place of the copy's journal
/// length.
const COPY_IN_USE: u64 = u64::MAX;

impl World {
    /// Advances every process by one tick.
    pub(crate) fn tick(&mut self, random: &mut Random) -> Result<(), String> {
        let current = self.state.current.map(|current| current.release.id);
        for process in self.processes.iter_mut().filter(|process| process.is_running) {
            process.age_ticks += 1;
            // Once fault injection has ended, the deployed release behaves well, so that the simulation can converge.
            let healthy =
                self.is_converging && current == Some(process.release) && process.behavior != Behavior::KeepsLock;
            let behavior = if healthy { Behavior::Good } else { process.behavior };
            let exits = match behavior {
                Behavior::ExitsImmediately => process.age_ticks > 1,
                Behavior::ExitsWithLease => process.lock_epoch.is_some(),
                Behavior::ExitsRandomly => random.one_in(12),
                _ => false,
            };
            if exits {
                process.is_running = false;
                process.lock_epoch = None;
                continue;
            }
            if process.is_hung {
                continue;
            }
            let lease =
                self.lease_record.filter(|lease| lease.instance == process.backend.instance).map(|lease| lease.epoch);
            // This behavior writes without the lock, so its data must stay read-only while the deployment can be
            // undone.
            if process.behavior == Behavior::WritesEarly
                && process.writable
                && process.locked_at_age == 0
                && self.state.transactions().any(|tx| tx.instance == process.backend.instance && tx.is_reversible())
            {
                return Err(format!("{:?} wrote while its deployment counted as reversible", process.backend));
            }
            // Take the lock when the lease is granted, and release it some ticks after the lease is revoked.
            if lease.is_some() && process.lock_epoch.is_none() {
                process.locked_at_age = process.age_ticks;
                process.lock_epoch = lease;
                process.journal_len = self.journal_len;
                if let Some(transaction) = migrating_deployment(&self.state, process.release, process.behavior) {
                    // The copy must be up to date, or already in use by an earlier attempt.
                    match self.copies.iter_mut().find(|copied| copied.transaction == transaction.id) {
                        Some(MigratedCopy { journal_len: Ok(copied), .. }) if *copied == self.journal_len => {
                            *copied = COPY_IN_USE
                        }
                        Some(MigratedCopy { journal_len: Ok(COPY_IN_USE), .. }) => {}
                        copied => return Err(format!("{:?} writes to {copied:?}", process.backend)),
                    }
                }
            } else if lease.is_some() {
                process.lock_epoch = lease;
            } else if process.behavior != Behavior::KeepsLock && random.one_in(2) {
                process.lock_epoch = None;
            }
            // The lock holder may still be writing after its lease is revoked.
            if process.lock_epoch.is_some() && random.one_in(2) {
                if process.journal_len != self.journal_len {
                    return Err(format!("an acknowledged write is lost: {:?} did not know of it", process.backend));
                }
                self.journal_len += 1;
                process.journal_len = self.journal_len;
                let is_own_release = |built: &&super::Release| built.spec.id == process.release;
                let release = self.built_releases.iter().find(is_own_release).unwrap();
                if process.was_routed || !release.spec.policy.has_route {
                    self.snapshots.acknowledged_len = self.journal_len;
                }
            }
        }
        self.migrate_and_check_schema()?;
        self.check_invariants()
    }

    /// Returns a process's response to a health probe, or `None` if it does not respond.
    pub(super) fn probe(&mut self, backend: Backend, via: Via) -> Option<ReportedStatus> {
        let port_index = match via {
            Via::Private => backend.port_index,
            Via::Route => self.route?.port_index,
        };
        let epoch = self.state.lease.epoch;
        let current = self.state.current.map(|current| current.release.id);
        let process =
            self.processes.iter_mut().find(|process| process.is_running && process.backend.port_index == port_index)?;
        if process.backend.instance != backend.instance
            || process.is_hung
            || self.now.up_millis < self.stalled_until_millis
        {
            return None;
        }
        let built = self.built_releases.iter().find(|built| built.spec.id == process.release)?;
        let policy = built.spec.policy;
        let warming = ReportedStatus { health: Health::Warming, lease_epoch: process.lock_epoch };
        let ready = !policy.needs_lease || process.lock_epoch.is_some();
        if self.bug == DriverBug::FakesProbeResults {
            let leased = policy.needs_lease && self.state.lease.holder == Some(backend.instance);
            let health = if leased || !policy.needs_lease { Health::Active } else { Health::Warming };
            return Some(ReportedStatus { health, lease_epoch: leased.then_some(epoch) });
        }
        let behavior =
            if self.is_converging && current == Some(process.release) { Behavior::Good } else { process.behavior };
        let response = match behavior {
            Behavior::NeverAnswers => return None,
            Behavior::Supervised if process.age_ticks < process.locked_at_age + SUPERVISED_STARTUP_TICKS => {
                return None;
            }
            Behavior::Supervised if process.locked_at_age > 0 && process.lock_epoch.is_none() => return None,
            Behavior::ReportsFailure => ReportedStatus { health: Health::Failed, ..warming },
            Behavior::NeverReady => warming,
            Behavior::FailsAfterMigration if process.lock_epoch.is_some() => {
                ReportedStatus { health: Health::Failed, ..warming }
            }
            Behavior::FailsAfterMigration => warming,
            Behavior::ClaimsReady => ReportedStatus { health: Health::Active, lease_epoch: Some(epoch) },
            _ if ready && process.age_ticks > 1 => ReportedStatus { health: Health::Active, ..warming },
            _ => warming,
        };
        process.verified |= response.health == Health::Active;
        Some(response)
    }
}
