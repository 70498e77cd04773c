//! Divides the write points that the bidder's PDS allows among their uses.
//!
//! One token bucket stands for the account's hourly and daily limits. Heartbeats, and the receipts, reports and
//! terminations of contracts, are never refused. Bids, guest events and the deletion of old records are admitted only
//! while the bucket stays above a floor, not counting the points that open bids and contracts will need.
//!
//! Each guest also has a *share*, a small bucket of its own, as do the deletion of records and WebRTC answers. A write
//! within its share has a lower floor than a bid, and any other a higher one. A flood therefore gets only the unused
//! points.

use super::{Bid, Context, Phase};
use crate::error::ensure;
use crate::outbox::Action;
use crate::{ErrorKind, Result};
use atproto::RecordKey;
use atproto::rate_limit::{CREATE_POINTS, DELETE_POINTS, Limit};
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeMap;

const SECONDS_PER_HOUR: f64 = 3600.0;

/// An event is a payload and an envelope.
const EVENT_POINTS: u32 = 2 * CREATE_POINTS;
/// A bid has a price and a workload identity.
const BID_POINTS: u32 = 3 * CREATE_POINTS;
/// The guest's address and its host keys.
const REPORTS: u32 = 2;
/// The receipt, the reports and the termination.
const CONTRACT_POINTS: u32 = CREATE_POINTS + (REPORTS + 1) * EVENT_POINTS;

// The floors, as fractions of the bucket.
const SHARE_FLOOR: f64 = 0.125;
const BID_FLOOR: f64 = 0.25;
const SURPLUS_FLOOR: f64 = 0.75;
/// The limit on the reserve for the terminations of running VMs, which would otherwise stop a large host from bidding.
const MAX_TERMINATION_RESERVE: f64 = 0.125;

/// The fraction of the rate that the active guests divide equally.
const GUEST_SHARE: f64 = 0.25;
const GUEST_BURST_POINTS: u32 = 20 * EVENT_POINTS;
/// Deleting a record costs a third of creating it, so this fraction of the rate keeps up with any load.
const CLEANUP_SHARE: f64 = 0.25;
/// The fraction of the rate for the answers to WebRTC offers.
const WEBRTC_SHARE: f64 = 0.125;

/// The write points that the PDS allows the bidder's account.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteLimits {
    /// The points per hour.
    pub per_hour: u32,
    /// The points per day.
    pub per_day: u32,
}

impl WriteLimits {
    /// The limits of the reference PDS.
    pub const REFERENCE: Self = Self::new(Limit::WRITES_PER_HOUR.points, Limit::WRITES_PER_DAY.points);
    /// The limits of a PDS that has none.
    pub const UNLIMITED: Self = Self::new(u32::MAX, u32::MAX);
    /// The lowest limits that leave points for bids after the heartbeats.
    pub const MIN: Self = Self::new(1000, 10_000);

    /// Creates limits.
    pub const fn new(per_hour: u32, per_day: u32) -> Self {
        Self { per_hour, per_day }
    }

    /// Returns a bucket that yields at most 90 % of the hourly limit in any hour, and 97.5 % of the daily one in any
    /// day. The remainder covers failed writes and the account's other uses.
    fn bucket_size(self) -> Size {
        let (per_hour, per_day) = (f64::from(self.per_hour), f64::from(self.per_day));
        let points_per_hour = (per_day * 0.875 / 24.0).min(per_hour * 0.45);
        Size { points_per_hour, capacity: (per_hour * 0.9 - points_per_hour).min(per_day * 0.1) }
    }
}

#[derive(Clone, Copy, Debug)]
struct Size {
    points_per_hour: f64,
    capacity: f64,
}

/// A token bucket that can be overdrawn, and whose rate can change. The default is full.
#[derive(Clone, Copy, Debug, Default)]
struct Bucket {
    used: f64,
    updated_at: Timestamp,
}

impl Bucket {
    fn used(self, size: Size, now: Timestamp) -> f64 {
        let hours = now.duration_since(self.updated_at).as_secs_f64().max(0.0) / SECONDS_PER_HOUR;
        (self.used - hours * size.points_per_hour).max(0.0)
    }

    fn has(self, size: Size, points: u32, now: Timestamp) -> bool {
        self.used(size, now) + f64::from(points) <= size.capacity
    }

    fn take(&mut self, size: Size, points: u32, now: Timestamp) {
        *self = Self { used: self.used(size, now) + f64::from(points), updated_at: now };
    }
}

/// The write points that the stored bids will need.
#[derive(Clone, Copy, Debug, Default)]
pub struct Commitments {
    /// The queued writes, and those that follow within minutes if each open bid wins.
    imminent: u32,
    terminations: u32,
}

impl Commitments {
    /// Computes the totals.
    pub fn of<'a>(bids: impl IntoIterator<Item = &'a Bid>, now: Timestamp) -> Self {
        let mut totals = Self::default();
        for bid in bids {
            let queued = bid.outbox.entries().iter().filter(|entry| matches!(entry.action, Action::CreateRecord(_)));
            totals.imminent += queued.map(|_| CREATE_POINTS).sum::<u32>();
            match (bid.phase, &bid.contract) {
                (Phase::Open, _) => totals.imminent += CONTRACT_POINTS,
                (Phase::Accepted | Phase::Running | Phase::Terminating, Some(contract)) => {
                    totals.terminations += EVENT_POINTS;
                    // A guest that has not reported soon after its start, such as a node, never does.
                    if now < bid.expires_at {
                        let missing_reports = (0..REPORTS).skip(contract.published_events.len());
                        totals.imminent += missing_reports.map(|_| EVENT_POINTS).sum::<u32>();
                    }
                }
                _ => {}
            }
        }
        totals
    }
}

/// The state of a bidder's write points. The driver reports every write of the account to [`Self::spend`].
#[derive(Clone, Debug)]
pub struct WriteBudget {
    size: Size,
    account: Bucket,
    cleanup: Bucket,
    webrtc: Bucket,
    /// The shares that are not full, by the name of the guest's bid.
    guests: BTreeMap<RecordKey, Bucket>,
}

impl WriteBudget {
    /// Creates a full budget.
    pub fn new(limits: WriteLimits) -> Self {
        let full = Bucket::default();
        Self { size: limits.bucket_size(), account: full, cleanup: full, webrtc: full, guests: BTreeMap::new() }
    }

    /// Continues a budget from an earlier result of [`Self::full_at`]. The shares start full.
    pub fn resume(limits: WriteLimits, full_at: Timestamp, now: Timestamp) -> Self {
        let mut budget = Self::new(limits);
        let hours = full_at.duration_since(now).as_secs_f64() / SECONDS_PER_HOUR;
        let used = (hours * budget.size.points_per_hour).clamp(0.0, budget.size.capacity);
        budget.account = Bucket { used, updated_at: now };
        budget
    }

    /// Returns the time at which the budget is full again if the account writes nothing more.
    pub fn full_at(&self) -> Timestamp {
        let seconds = self.account.used / self.size.points_per_hour * SECONDS_PER_HOUR;
        let delay = SignedDuration::try_from_secs_f64(seconds).unwrap_or_default();
        self.account.updated_at.saturating_add(delay).unwrap_or(Timestamp::MAX)
    }

    /// Records a completed write.
    pub fn spend(&mut self, points: u32, now: Timestamp) {
        self.account.take(self.size, points, now);
    }

    /// Checks that the bidder can afford another bid, and the contract that may follow it.
    pub fn check_bid(&self, commitments: Commitments, now: Timestamp) -> Result<()> {
        ensure!(
            self.stays_above(BID_FLOOR, BID_POINTS + CONTRACT_POINTS, commitments, now),
            CapacityExceeded,
            "the bidder is close to the write limit of its PDS, and bids less often"
        );
        Ok(())
    }

    /// Runs `publish`, which queues one event of the guest of `bid`, if the budget allows it.
    ///
    /// Fails with `CapacityExceeded` if the guest must retry later.
    pub fn publish_for_guest(
        &mut self,
        context: &Context<'_>,
        commitments: Commitments,
        bid: &mut Bid,
        publish: impl FnOnce(&mut Bid) -> Result<()>,
    ) -> Result<()> {
        let now = context.now;
        let points_per_hour = self.size.points_per_hour * GUEST_SHARE / self.guests.len().max(1) as f64;
        let size = Size { points_per_hour, capacity: GUEST_BURST_POINTS.into() };
        let mut share = self.guests.get(&bid.reference.uri.rkey).copied().unwrap_or_default();
        if !self.admit(&mut share, size, EVENT_POINTS, commitments, now) {
            let message = "the guest has used its share of the bidder's write limit; retry in a minute";
            return Err(ErrorKind::CapacityExceeded.error(message));
        }
        publish(bid)?;
        self.guests.insert(bid.reference.uri.rkey.clone(), share);
        // The next call may have another rate, so every share is refilled at this one first.
        self.guests.values_mut().for_each(|share| share.take(size, 0, now));
        self.guests.retain(|_, share| share.used > 0.0);
        Ok(())
    }

    /// Returns whether the bidder may delete this many records now.
    pub fn admit_deletions(&mut self, records: u32, commitments: Commitments, now: Timestamp) -> bool {
        let points_per_hour = self.size.points_per_hour * CLEANUP_SHARE;
        let size = Size { points_per_hour, capacity: points_per_hour };
        let mut share = self.cleanup;
        let is_admitted = self.admit(&mut share, size, records.saturating_mul(DELETE_POINTS), commitments, now);
        self.cleanup = share;
        is_admitted
    }

    /// Returns whether the bidder may publish the answer to a WebRTC offer now, and delete it later.
    pub fn admit_webrtc_answer(&mut self, commitments: Commitments, now: Timestamp) -> bool {
        let points_per_hour = self.size.points_per_hour * WEBRTC_SHARE;
        let size = Size { points_per_hour, capacity: points_per_hour };
        let mut share = self.webrtc;
        let is_admitted = self.admit(&mut share, size, CREATE_POINTS + DELETE_POINTS, commitments, now);
        self.webrtc = share;
        is_admitted
    }

    /// Admits a write within `share`, from which it then takes the points, or else from the surplus.
    fn admit(&self, share: &mut Bucket, size: Size, points: u32, commitments: Commitments, now: Timestamp) -> bool {
        if share.has(size, points, now) && self.stays_above(SHARE_FLOOR, points, commitments, now) {
            share.take(size, points, now);
            return true;
        }
        self.stays_above(SURPLUS_FLOOR, points, commitments, now)
    }

    fn stays_above(&self, floor: f64, points: u32, commitments: Commitments, now: Timestamp) -> bool {
        let capacity = self.size.capacity;
        let terminations = f64::from(commitments.terminations).min(capacity * MAX_TERMINATION_RESERVE);
        let needed = f64::from(points) + f64::from(commitments.imminent) + terminations;
        capacity - self.account.used(self.size, now) - needed >= capacity * floor
    }
}
