//! Releases the VMs that have expired or whose owner may no longer have them, and deletes what ended rentals leave behind.
//!
//! One task serves all rentals. It has no timer while there are none.

use crate::stored::{EXPIRED, StoredRental};
use crate::{ErrorKind, Phase, Rentals, Result, explain, guest_services, nested};
use atproto::Did;
use jiff::{SignedDuration, Timestamp};
use market::{catch_panic, restart_on_panic};
use runtime::{BackoffOptions, TaskPolicy, TaskSet};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// How long an ended rental remains readable.
const RETENTION: SignedDuration = SignedDuration::from_hours(24);
/// An ended rental is deleted after this time even if its public records remain. Deleting them needs the owner's OAuth
/// session, which may never be renewed.
const MAX_CLEANUP_DURATION: SignedDuration = SignedDuration::from_hours(7 * 24);
const MAX_ENDED_PER_ACCOUNT: usize = 64;
/// The interval between checks of the owners, and between retries.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// An auction takes several steps within milliseconds. One pass handles them together.
const BATCH_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) fn spawn(rentals: Rentals, tasks: &mut TaskSet) {
    let shutdown = tasks.shutdown().clone();
    tasks.spawn("rentals", TaskPolicy::Restart(BackoffOptions::default()), move || {
        let supervisor = Supervisor {
            rentals: rentals.clone(),
            cleaned: BTreeSet::new(),
            owners_checked_at: None,
            rental_tasks: JoinSet::new(),
            has_rental_task: BTreeSet::new(),
        };
        let shutdown = shutdown.clone();
        async move {
            shutdown.unless_triggered(supervisor.run()).await;
            Ok(())
        }
    });
}

struct Supervisor {
    rentals: Rentals,
    /// The ended rentals whose vault entries are deleted.
    cleaned: BTreeSet<String>,
    owners_checked_at: Option<Instant>,
    /// The tasks of the VMs that have an association or a service to start. Each returns its rental's ID.
    rental_tasks: JoinSet<String>,
    has_rental_task: BTreeSet<String>,
}

impl Supervisor {
    async fn run(mut self) {
        loop {
            let mut changes = self.rentals.changes();
            let delay = self.pass().await.unwrap_or(Duration::MAX);
            if timeout(delay, changes.recv()).await.is_ok() {
                sleep(BATCH_INTERVAL).await;
            }
        }
    }

    /// Returns the time until the next pass is needed.
    async fn pass(&mut self) -> Option<Duration> {
        let all = self.rentals.all_stored();
        let now = Timestamp::now();
        self.start_rental_tasks(&all);
        let refusals = self.check_owners(&all).await;
        let mut ended_counts = BTreeMap::<&Did, usize>::new();
        let mut next_pass = None::<Duration>;
        self.cleaned.retain(|id| self.rentals.stored(id).is_some());
        for stored in all.iter().rev() {
            let (result, deadline) = if stored.is_active() {
                let reason = refusals.get(stored.owner()).map(String::as_str);
                let deadline = stored.expires_at().unwrap_or(Timestamp::MAX).min(now + CHECK_INTERVAL);
                (catch_panic(stored.id(), self.supervise_active(stored.id(), reason)).await, deadline)
            } else {
                let count = ended_counts.entry(stored.owner()).or_default();
                *count += 1;
                let is_unwanted =
                    *count > MAX_ENDED_PER_ACCOUNT || self.rentals.contracts().is_deletion_requested(stored.id());
                let retention = if is_unwanted { SignedDuration::ZERO } else { RETENTION };
                let deadline = deletion_time(stored, retention);
                (catch_panic(stored.id(), self.clean_up(stored, deadline, now)).await, deadline)
            };
            let delay = match result {
                Some(Ok(())) => now.duration_until(deadline).try_into().unwrap_or_default(),
                None => CHECK_INTERVAL,
                Some(Err(error)) => {
                    tracing::warn!(rental = stored.id(), %error, "cannot update a rental; retrying");
                    CHECK_INTERVAL
                }
            };
            next_pass = Some(next_pass.map_or(delay, |earlier| earlier.min(delay)));
        }
        next_pass
    }

    fn start_rental_tasks(&mut self, all: &[StoredRental]) {
        while let Some(Ok(id)) = self.rental_tasks.try_join_next() {
            self.has_rental_task.remove(&id);
        }
        let needs_task = |stored: &&StoredRental| stored.needs_association_task() || stored.needs_service_task();
        for id in all.iter().filter(needs_task).map(|stored| stored.id().to_owned()) {
            if self.has_rental_task.insert(id.clone()) {
                let rentals = self.rentals.clone();
                self.rental_tasks.spawn(async move {
                    tokio::join!(
                        restart_on_panic(&id, || nested::supervise(rentals.clone(), id.clone())),
                        restart_on_panic(&id, || guest_services::supervise(rentals.clone(), id.clone())),
                    );
                    id
                });
            }
        }
    }

    /// Returns the owners that may no longer have VMs, with the reasons. Any other error keeps the VMs.
    async fn check_owners(&mut self, all: &[StoredRental]) -> BTreeMap<Did, String> {
        let mut refusals = BTreeMap::new();
        if self.owners_checked_at.is_some_and(|time| time.elapsed() < CHECK_INTERVAL / 2) {
            return refusals;
        }
        self.owners_checked_at = Some(Instant::now());
        for owner in all.iter().filter(|stored| stored.is_active()).map(StoredRental::owner).collect::<BTreeSet<_>>() {
            if let Some(Err(error)) = catch_panic(owner.as_str(), self.rentals.check_may_keep_vms(owner)).await
                && error.kind == ErrorKind::Forbidden
            {
                refusals.insert(owner.clone(), error.message);
            }
        }
        refusals
    }

    async fn supervise_active(&self, id: &str, refusal: Option<&str>) -> Result<()> {
        // The expiry time may have been extended since the pass began.
        let Some(stored) = self.rentals.stored(id) else { return Ok(()) };
        let Some(reason) = refusal.or_else(|| release_reason(&stored, Timestamp::now())) else { return Ok(()) };
        tracing::info!(rental = id, owner = %stored.owner(), reason, "releasing a VM");
        self.rentals.end(id, Some(reason)).await
    }

    async fn clean_up(&mut self, stored: &StoredRental, delete_at: Timestamp, now: Timestamp) -> Result<()> {
        if delete_at <= now {
            return self.rentals.delete(stored.id()).await;
        }
        if !self.cleaned.contains(stored.id()) {
            self.rentals.delete_vault_entries(stored.id()).await?;
            self.cleaned.insert(stored.id().to_owned());
        }
        Ok(())
    }
}

/// Returns the reason to release an active rental now, if there is one.
fn release_reason(stored: &StoredRental, now: Timestamp) -> Option<&'static str> {
    if stored.expires_at().is_some_and(|time| time <= now) {
        return Some(EXPIRED);
    }
    // Revoked tokens are noticed only when a write fails. Retrying it until the contract's timeout would not help.
    let writes = stored.contract().outbox.entries().iter().filter(|entry| entry.action.is_write());
    let is_signed_out = writes.flat_map(|entry| &entry.last_error).any(|error| error.kind == ErrorKind::Forbidden);
    (is_signed_out && stored.phase() == Phase::Requesting).then_some(explain::SIGN_IN_REQUIRED)
}

/// Returns the time at which a rental that is no longer active is deleted.
fn deletion_time(stored: &StoredRental, retention: SignedDuration) -> Timestamp {
    if stored.contract().outcome.is_none() {
        // The guest is still releasing the VMs that it has rented.
        Timestamp::MAX
    } else if stored.is_finished() {
        stored.changed_at() + retention
    } else {
        stored.changed_at() + MAX_CLEANUP_DURATION
    }
}
