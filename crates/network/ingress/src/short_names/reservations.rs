//! The record of each short name, which outlasts its cluster, and the decisions that follow from it.

use api::account::{ROOT, account_of};
use api::short_names::{HOLD_DAYS, Refusal};
use async_trait::async_trait;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use runtime::BoxError;
use serde::{Deserialize, Serialize};

const HOLD: SignedDuration = SignedDuration::from_hours(HOLD_DAYS * 24);
/// How long the leader's cache of a Cluster may lag behind a reservation or a release.
const LISTING_DELAY: SignedDuration = SignedDuration::from_mins(10);

/// The cluster that has a short name, or had it last.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Reservation {
    cluster: String,
    /// The name of its `Cluster` object, which a restored cluster has too.
    cluster_name: String,
    reserved_at: Timestamp,
    released_at: Option<Timestamp>,
}

/// Stores the reservations by label. All replicas share it.
#[async_trait]
pub trait NameReservations: Send + Sync + 'static {
    /// Returns the reservation of a label.
    async fn get(&self, label: &str) -> Result<Option<Reservation>, BoxError>;

    /// Writes or deletes the reservation of a label if it still equals `old`. Returns whether it did.
    async fn replace(
        &self,
        label: &str,
        old: Option<&Reservation>,
        new: Option<&Reservation>,
    ) -> Result<bool, BoxError>;

    /// Counts the reservations whose [`Reservation::account`] is `account`.
    async fn count(&self, account: &str) -> Result<usize, BoxError>;

    /// Returns the next page of reservations, in the order of their labels. The page after the last label is empty.
    async fn list_after(&self, label: &str) -> Result<Vec<(String, Reservation)>, BoxError>;
}

/// The ID of a cluster's account. The operator's clusters share one.
pub(super) fn account_or_root(cluster: &str) -> &str {
    account_of(cluster).unwrap_or(ROOT)
}

impl Reservation {
    pub(super) fn new(cluster: &str, cluster_name: &str, now: Timestamp) -> Self {
        Self { cluster: cluster.to_owned(), cluster_name: cluster_name.to_owned(), reserved_at: now, released_at: None }
    }

    /// The ID of the account that holds the name, or `root`.
    pub fn account(&self) -> &str {
        account_or_root(&self.cluster)
    }

    pub(super) fn cluster(&self) -> &str {
        &self.cluster
    }

    pub(super) fn released(&self, now: Timestamp) -> Self {
        Self { released_at: self.released_at.or(Some(now)), ..self.clone() }
    }

    /// Decides whether `claimant` may replace this reservation. `holder_exists` is about the reservation's cluster.
    pub(super) fn check_takeover(&self, claimant: &Self, holder_exists: bool) -> Result<(), Refusal> {
        let now = claimant.reserved_at;
        if self.account() != claimant.account() {
            return if self.has_expired(now) { Ok(()) } else { Err(Refusal::Taken) };
        }
        if self.cluster != claimant.cluster && holder_exists && self.released_at.is_none() {
            return Err(Refusal::InUse);
        }
        if self.cluster_name == claimant.cluster_name || self.has_expired(now) { Ok(()) } else { Err(Refusal::Held) }
    }

    /// Returns the reservation that agrees with its Cluster, or `None` if the name is free.
    pub(super) fn after_sweep(&self, is_listed: bool, now: Timestamp) -> Option<Self> {
        let is_recently_released = self.released_at.is_some_and(|time| now.duration_since(time) <= LISTING_DELAY);
        if is_recently_released {
            Some(self.clone())
        } else if is_listed {
            Some(Self { released_at: None, ..self.clone() })
        } else if self.has_expired(now) {
            None
        } else if now.duration_since(self.reserved_at) > LISTING_DELAY {
            Some(self.released(now))
        } else {
            Some(self.clone())
        }
    }

    fn has_expired(&self, now: Timestamp) -> bool {
        self.released_at.is_some_and(|time| now.duration_since(time) > HOLD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHOP: &str = "shop-1a2b3c4d-000000000000000a";
    const SIBLING: &str = "next-1a2b3c4d-000000000000000a";
    const STRANGER: &str = "shop-1a2b3c4d-000000000000000b";

    fn day(number: i64) -> Timestamp {
        Timestamp::UNIX_EPOCH + SignedDuration::from_hours(24 * number)
    }

    #[test]
    fn another_account_gets_a_name_only_a_month_after_its_release() {
        let held = Reservation::new(SHOP, "shop", day(0));
        let released = held.released(day(100));
        for (reservation, claimant, holder_exists, now, expected) in [
            (&held, SHOP, true, 1, Ok(())),
            (&held, SIBLING, true, 1, Err(Refusal::InUse)),
            (&held, SIBLING, false, 1, Err(Refusal::Held)),
            (&held, "shop-5e6f7a8b-000000000000000a", false, 1, Ok(())),
            (&held, STRANGER, false, 999, Err(Refusal::Taken)),
            (&held, "operator-1a2b3c4d", false, 1, Err(Refusal::Taken)),
            (&released, SIBLING, true, 100, Err(Refusal::Held)),
            (&released, SIBLING, true, 131, Ok(())),
            (&released, STRANGER, false, 130, Err(Refusal::Taken)),
            (&released, STRANGER, true, 131, Ok(())),
        ] {
            let claim = Reservation::new(claimant, &claimant[..4], day(now));
            assert_eq!(reservation.check_takeover(&claim, holder_exists), expected, "{claimant} {now}");
        }
    }

    #[test]
    fn the_sweep_releases_and_then_frees_a_name_that_no_cluster_lists() {
        let held = Reservation::new(SHOP, "shop", day(0));
        assert_eq!(held.after_sweep(false, day(0)).unwrap(), held);
        assert_eq!(held.after_sweep(true, day(999)).unwrap(), held);
        let released = held.after_sweep(false, day(50)).unwrap();
        assert_eq!(released.after_sweep(false, day(80)).unwrap(), held.released(day(50)));
        assert_eq!(released.after_sweep(false, day(81)), None);
        assert_eq!(released.after_sweep(true, day(81)).unwrap(), held);
    }

    #[test]
    fn a_stale_cache_does_not_undo_a_release() {
        let released = Reservation::new(SHOP, "shop", day(0)).released(day(1));
        assert_eq!(released.after_sweep(true, day(1) + LISTING_DELAY).unwrap(), released);
    }
}
