//! The users of the simulated year, and the seeded times of their actions and mishaps.

use super::days;
use crate::support::*;
use atproto::Did;
use jiff::{SignedDuration, Timestamp};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// A flood at the hourly limit of the PDS would reach its daily limit in 7 hours.
const FLOOD_HOURS: i64 = 9;
const MIGRATION_SECONDS: i64 = 120;

/// A renter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Role {
    /// Has a VM all year, and replaces it before each expiry.
    Steady,
    /// Has no VM for six months, and does not open the console.
    Sleeper,
    /// Loses its state while it has a VM.
    Lost,
    /// Is taken down while it has a VM.
    Banned,
    /// Rents just after another application has used its write points.
    Limited,
    /// Has a guest that sends events as fast as one guest may.
    Flooder,
    /// Rents during the flood, and has a guest that sends few events.
    Visitor,
    /// Holds auctions that the bidder loses.
    Crowd,
}

impl Role {
    pub(super) const ALL: [Self; 8] = [
        Self::Steady,
        Self::Sleeper,
        Self::Lost,
        Self::Banned,
        Self::Limited,
        Self::Flooder,
        Self::Visitor,
        Self::Crowd,
    ];

    pub(super) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    pub(super) fn did(self) -> Did {
        did(&self.name())
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Event {
    Wake(Role),
    Sleep(Role),
    LoseState(Role),
    Ban(Role),
    LiftBan(Role),
    /// A renter, or else the bidder, is deactivated at its PDS in order to move to another one.
    StartMigration(Option<Role>),
    FinishMigration(Option<Role>),
    ExhaustWritePoints(Role),
    LostAuction,
    /// A flood of auctions or of guest events begins.
    Flood,
    GuestReport(Role),
}

/// Returns the events of a year in order.
pub(super) fn events(seed: u64) -> Vec<(Timestamp, Event)> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut between = |first, end| START + seconds(rng.random_range(days(first).as_secs()..days(end).as_secs()));
    let hours = SignedDuration::from_hours;
    let mut events = vec![(START, Event::Wake(Role::Steady))];
    let mut rent = |role, start: Timestamp, length| {
        events.extend([(start, Event::Wake(role)), (start + length, Event::Sleep(role))]);
        start
    };
    let first_sleep = rent(Role::Sleeper, between(0, 1), days(2)) + days(2);
    rent(Role::Sleeper, first_sleep + days(183), days(5));
    let lost = rent(Role::Lost, between(1, 3), days(1));
    let banned = rent(Role::Banned, between(3, 8), days(1));
    let limited = rent(Role::Limited, between(8, 60), days(1));
    let flooder = rent(Role::Flooder, between(190, 200), hours(FLOOD_HOURS + 1));
    let visitor = rent(Role::Visitor, flooder + hours(3), hours(4));

    events.extend([
        (lost + hours(5), Event::LoseState(Role::Lost)),
        (banned + hours(5), Event::Ban(Role::Banned)),
        (banned + days(20), Event::LiftBan(Role::Banned)),
        (limited - seconds(1), Event::ExhaustWritePoints(Role::Limited)),
    ]);
    let steady = Some(Role::Steady);
    for (party, first, end) in [(steady, 8, 20), (None, 60, 180), (steady, 60, 364), (None, 205, 364)] {
        let start = between(first, end);
        events.push((start, Event::StartMigration(party)));
        events.push((start + seconds(MIGRATION_SECONDS), Event::FinishMigration(party)));
    }
    events.extend((0..73).map(|index| (between(index * 5, index * 5 + 5), Event::LostAuction)));

    let mut repeat = |event, start: Timestamp, interval: i64, count: i64| {
        events.extend((0..count).map(|index| (start + seconds(index * interval), event)));
    };
    let busy_hour = between(205, 360);
    repeat(Event::Flood, busy_hour, 0, 1);
    repeat(Event::LostAuction, busy_hour, 6, 600);
    repeat(Event::Flood, flooder, 0, 1);
    repeat(Event::GuestReport(Role::Flooder), flooder + seconds(600), 2, FLOOD_HOURS * 1800);
    repeat(Event::GuestReport(Role::Visitor), visitor + seconds(600), 300, 36);
    events.sort_by_key(|(time, _)| *time);
    events
}
