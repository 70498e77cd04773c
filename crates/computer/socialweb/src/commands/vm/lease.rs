//! Decides when a VM is released.
//!
//! A VM that is not held has a *lease*: an expiry a few minutes ahead, which the command keeps moving. If the command
//! is killed, the VM expires. The terms are stored in the rental's labels, from which `resume` reads them.

use super::backend::Backend;
use super::stdio::note;
use crate::arguments::vm::VmFlags;
use crate::remote::printable;
use jiff::{SignedDuration, Timestamp};
use rental_client::Rental;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

const DEFAULT_LEASE_SECONDS: u32 = 300;
const RENEWALS_PER_LEASE: u32 = 5;
const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);

const RELEASE_LABEL: &str = "cli.release-on-exit";
const LEASE_LABEL: &str = "cli.lease-seconds";
const DEADLINE_LABEL: &str = "cli.deadline";

/// The conditions under which a VM is released. A rental without labels, such as one from the console, is held.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Terms {
    /// Whether the VM is kept when the command ends.
    pub(super) is_held: bool,
    lease_seconds: Option<u32>,
    /// The time from `--expires-in`, which no renewal exceeds.
    deadline: Option<Timestamp>,
}

impl Terms {
    pub(super) fn new(flags: &VmFlags, now: Timestamp) -> Self {
        // The VM's permission to rent is published once with the rental's expiry, so it cannot follow a lease.
        let has_lease = !flags.hold && !flags.allow_renting;
        Self {
            is_held: flags.hold,
            lease_seconds: has_lease.then(|| flags.lease.unwrap_or(DEFAULT_LEASE_SECONDS)),
            deadline: flags.expires_in.map(|seconds| after(now, seconds)),
        }
    }

    pub(super) fn from_labels(labels: &BTreeMap<String, String>) -> Self {
        Self {
            is_held: !labels.contains_key(RELEASE_LABEL),
            lease_seconds: labels.get(LEASE_LABEL).and_then(|text| text.parse().ok()).filter(|seconds| *seconds > 0),
            deadline: labels.get(DEADLINE_LABEL).and_then(|text| text.parse().ok()),
        }
    }

    pub(super) fn to_labels(self) -> BTreeMap<String, String> {
        let labels = [
            (RELEASE_LABEL, (!self.is_held).then(|| "true".to_owned())),
            (LEASE_LABEL, self.lease_seconds.map(|seconds| seconds.to_string())),
            (DEADLINE_LABEL, self.deadline.map(|time| time.to_string())),
        ];
        labels.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect()
    }

    /// Returns the expiry to set at the time `now`.
    pub(super) fn expiry(self, now: Timestamp) -> Option<Timestamp> {
        self.lease_seconds.map(|seconds| after(now, seconds)).into_iter().chain(self.deadline).min()
    }
}

fn after(time: Timestamp, seconds: u32) -> Timestamp {
    time + SignedDuration::from_secs(seconds.into())
}

/// Renews the rental's lease, if it has one, until the future is dropped.
pub(super) async fn keep_renewing(backend: &dyn Backend, rental: &Rental) -> Infallible {
    let terms = Terms::from_labels(&rental.labels);
    let mut current = rental.expires_at;
    let mut is_failing = false;
    // Renewal ends when the expiry has reached the deadline.
    while let Some((seconds, expiry)) = terms.lease_seconds.zip(terms.expiry(Timestamp::now()))
        && terms.deadline.is_none_or(|deadline| current != Some(deadline))
    {
        let interval = Duration::from_secs(seconds.into()) / RENEWALS_PER_LEASE;
        let result = backend.set_expiry(rental, expiry).await;
        match &result {
            Ok(()) => current = Some(expiry),
            Err(_) if is_failing => {}
            Err(error) => {
                note(&printable(&format!("warning: cannot renew the lease of VM {}: {error:#}", rental.name)));
            }
        }
        is_failing = result.is_err();
        tokio::time::sleep(if is_failing { interval.min(MAX_RETRY_DELAY) } else { interval }).await;
    }
    std::future::pending().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_expiry_is_the_earlier_of_lease_and_deadline() {
        let time = |seconds| after(Timestamp::UNIX_EPOCH, seconds);
        for (flags, at_start, after_500_seconds) in [
            (VmFlags::default(), Some(300), Some(800)),
            (VmFlags { lease: Some(10), ..VmFlags::default() }, Some(10), Some(510)),
            (VmFlags { expires_in: Some(600), ..VmFlags::default() }, Some(300), Some(600)),
            (VmFlags { expires_in: Some(900), allow_renting: true, ..VmFlags::default() }, Some(900), Some(900)),
            (VmFlags { expires_in: Some(900), hold: true, ..VmFlags::default() }, Some(900), Some(900)),
            (VmFlags { hold: true, ..VmFlags::default() }, None, None),
        ] {
            let terms = Terms::new(&flags, time(0));
            assert_eq!(Terms::from_labels(&terms.to_labels()), terms);
            assert_eq!(terms.is_held, flags.hold);
            assert_eq!(
                (terms.expiry(time(0)), terms.expiry(time(500))),
                (at_start.map(time), after_500_seconds.map(time))
            );
        }
    }
}
