//! A seeded simulation of one year of a bidder and its renters, on a PDS with the limits of the reference.
//!
//! The state machines, the write budget, the pauses, the retention rules and the refresh schedule are the product's.
//! The simulation supplies the clock, the PDS, the users and a minimal driver. To keep it short, the tasks that the
//! product runs every 30 seconds or every hour run every [`SLOW_INTERVAL`]. Heartbeats keep their interval.
//!
//! `MARKET_YEAR_SEED` selects another schedule.

mod account;
mod host;
mod plan;
mod renter;

use crate::support::*;
use account::{Account, Internet};
use atproto::oauth::schedule::ClientKind;
use host::Host;
use jiff::{SignedDuration, Timestamp};
use market_protocol::records::Heartbeat;
use plan::{Event, Role};
use renter::Renter;
use std::collections::{BTreeMap, VecDeque};

const SLOW_INTERVAL: SignedDuration = SignedDuration::from_hours(6);
/// The limit on the records of one account, except in the days after a flood of events or requests.
const MAX_RECORDS: usize = 60;
/// One probe every 15 minutes, and the shorter intervals before.
const MAX_REJECTED_WRITES_PER_DAY: u32 = 110;

/// A rule of the product that a run can switch off.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Rule {
    WriteBudget,
    Retention,
    Pauses,
    IdleRefresh,
    SignInWarning,
    Expiry,
    InactiveAccounts,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Violation {
    HeartbeatStopped,
    CannotRent(Role),
    LostVm(Role),
    VmWithoutContract(Role),
    GuestStarved,
    RepositoryGrows,
    RetriesRejectedWrites,
}

struct Year {
    disabled: Option<Rule>,
    now: Timestamp,
    internet: Internet,
    host: Host,
    renters: BTreeMap<Role, Renter>,
    /// The end of the time in which the bidder may still be deleting the records of a flood.
    cleanup_deadline: Timestamp,
}

const fn days(count: i64) -> SignedDuration {
    SignedDuration::from_hours(24 * count)
}

impl Year {
    fn run(seed: u64, disabled: Option<Rule>) -> Result<Self, Violation> {
        let mut internet = Internet::default();
        let host = Host::new(Account::new(&mut internet, "bidder", ClientKind::Public, disabled), disabled);
        let renters = Role::ALL.map(|role| (role, Renter::new(&mut internet, role, disabled))).into();
        let mut year = Self { disabled, now: START, internet, host, renters, cleanup_deadline: START };
        let mut events = VecDeque::from(plan::events(seed));
        let (mut next_upkeep, mut next_work) = (START, START);
        while year.now < START + days(365) {
            year.host.send_heartbeat(year.now)?;
            // Most minutes have only the heartbeat.
            if year.now >= next_work {
                while let Some((_, event)) = events.pop_front_if(|(time, _)| *time <= year.now) {
                    year.apply(event)?;
                }
                if year.now >= next_upkeep {
                    year.upkeep()?;
                    next_upkeep = year.now + SLOW_INTERVAL;
                }
                year.run_parties()?;
                let parties = year.renters.values().map(Renter::next_due).chain([year.host.next_due()]);
                next_work = parties.chain(events.front().map(|(time, _)| *time)).fold(next_upkeep, Timestamp::min);
            }
            year.now = next_work.min(year.host.next_heartbeat).max(year.now + seconds(1));
        }
        Ok(year)
    }

    fn run_parties(&mut self) -> Result<(), Violation> {
        for renter in self.renters.values_mut() {
            renter.run(&mut self.internet, &mut self.host, self.now)?;
        }
        self.host.run(&mut self.internet, self.now);
        Ok(())
    }

    fn renter(&mut self, role: Role) -> &mut Renter {
        self.renters.get_mut(&role).unwrap()
    }

    fn apply(&mut self, event: Event) -> Result<(), Violation> {
        let now = self.now;
        match event {
            Event::Wake(role) => self.renter(role).wake(now),
            Event::Sleep(role) => self.renter(role).sleep(now),
            Event::LoseState(role) => self.renter(role).lose_state(),
            Event::Ban(role) => {
                self.internet.banned.insert(role.did());
                self.renter(role).ban(now);
                self.host.expect_end_of_vms(role, now + SLOW_INTERVAL * 2);
            }
            Event::LiftBan(role) => {
                self.internet.banned.remove(&role.did());
                self.renter(role).account.is_banned = false;
            }
            Event::Migrate(Some(role)) => self.renter(role).account.migrate(now),
            Event::Migrate(None) => self.host.account.migrate(now),
            Event::ExhaustWritePoints(role) => self.renter(role).account.exhaust_hourly_points(now),
            Event::LostAuction => {
                // The bidder checks its budget first, so a declined RFP need not exist.
                if self.host.check_budget(now).is_ok() {
                    let message = self.renters[&Role::Crowd].publish_rfp(&mut self.internet, now);
                    self.host.receive(&self.internet, &message, now).unwrap();
                }
            }
            Event::Flood => self.cleanup_deadline = now + days(4),
            Event::GuestEvent(Role::Flooder) => drop(self.host.publish_guest_event(&self.internet, Role::Flooder, now)),
            Event::GuestEvent(role) => {
                self.host.publish_guest_event(&self.internet, role, now).map_err(|_| Violation::GuestStarved)?;
            }
        }
        Ok(())
    }

    /// Runs the periodic tasks, and checks the invariants that change slowly.
    fn upkeep(&mut self) -> Result<(), Violation> {
        let now = self.now;
        if self.disabled != Some(Rule::SignInWarning) {
            self.host.account.sign_in_if_warned(now);
        }
        if self.disabled != Some(Rule::IdleRefresh) {
            self.renters.values_mut().for_each(|renter| renter.account.refresh_if_due(now));
        }
        if self.disabled != Some(Rule::Retention) {
            self.host.start_sweep(&self.internet, now);
        }
        self.host.restart(now);
        self.host.check_vms(now)?;
        let renters = self.renters.iter().filter(|(role, _)| **role != Role::Crowd).map(|(_, renter)| &renter.account);
        for account in renters.chain([&self.host.account]) {
            if account.peak_rejections_per_day > MAX_REJECTED_WRITES_PER_DAY {
                return Err(Violation::RetriesRejectedWrites);
            }
            if now >= self.cleanup_deadline && self.internet.records_of(&account.signer.did).count() > MAX_RECORDS {
                return Err(Violation::RepositoryGrows);
            }
        }
        Ok(())
    }
}

fn seed() -> u64 {
    std::env::var("MARKET_YEAR_SEED").map_or(0, |seed| seed.parse().expect("MARKET_YEAR_SEED is a number"))
}

#[test]
fn the_market_works_for_a_year() {
    let year = Year::run(seed(), None).unwrap_or_else(|violation| panic!("{violation:?} with the seed {}", seed()));
    let Host { account, totals, .. } = &year.host;
    let records = year.internet.records_of(&account.signer.did).count();
    eprintln!("{totals:?}; {records} records remain");
    assert_eq!(account.rate_limited_writes, 0);
    assert!(totals.heartbeats > days(365).as_secs() / Heartbeat::INTERVAL.as_secs() - 100);
    assert!(totals.bids > 150 && totals.declined_bids > 0, "the crowd did not reach the budget");
    assert!(totals.guest_events > 1000 && totals.refused_guest_events > totals.guest_events, "there was no flood");
    assert_eq!(year.renters[&Role::Sleeper].rentals, 2);
    assert!(year.renters[&Role::Steady].rentals >= 12);
    assert!(year.renters[&Role::Limited].account.rate_limited_writes > 0);
}

#[test]
fn the_year_fails_without_any_one_rule() {
    for (rule, violation) in [
        (Rule::WriteBudget, Violation::HeartbeatStopped),
        (Rule::Retention, Violation::RepositoryGrows),
        (Rule::Pauses, Violation::RetriesRejectedWrites),
        (Rule::IdleRefresh, Violation::CannotRent(Role::Sleeper)),
        (Rule::SignInWarning, Violation::HeartbeatStopped),
        (Rule::Expiry, Violation::VmWithoutContract(Role::Lost)),
        (Rule::InactiveAccounts, Violation::VmWithoutContract(Role::Banned)),
    ] {
        assert_eq!(Year::run(seed(), Some(rule)).err(), Some(violation), "{rule:?}");
    }
}
