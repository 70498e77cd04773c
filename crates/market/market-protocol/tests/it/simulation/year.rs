//! A seeded simulation of one year of a bidder and its renters, on a PDS with the limits of the reference.
//!
//! The state machines, the write budget, the pauses, the retention rules and the refresh schedule are the product's.
//! The simulation supplies the clock, the PDS, the users and a minimal driver. To keep it short, the tasks that the
//! product runs every 30 seconds or every hour run every [`SLOW_INTERVAL`]. Heartbeats keep their interval, and so
//! do the bidder's polls after a ban or a migration.
//!
//! `MARKET_YEAR_SEED` selects another schedule.

mod account;
mod host;
mod plan;
mod renter;

use crate::support::*;
use account::{Account, Inactive, Internet};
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
/// The limit in those days.
const MAX_FLOOD_RECORDS: usize = 5000;
/// The documented grace period for an inactive renter, and two polls.
const BAN_TIMEOUT: SignedDuration = SignedDuration::from_mins(61);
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
    InactiveGracePeriod,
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
                year.host.check_vms(year.now)?;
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

    /// Returns the account of a renter, or else the bidder's.
    fn account(&mut self, party: Option<Role>) -> &mut Account {
        match party {
            Some(role) => &mut self.renter(role).account,
            None => &mut self.host.account,
        }
    }

    /// Makes an account inactive or active, and lets every party read it in that state.
    fn set_state(&mut self, party: Option<Role>, inactive: Option<Inactive>) {
        let (now, account) = (self.now, self.account(party));
        account.inactive = inactive;
        let did = account.signer.did.clone();
        if inactive.is_some() {
            self.internet.inactive.insert(did);
        } else {
            self.internet.inactive.remove(&did);
        }
        self.host.poll_often(now, now + BAN_TIMEOUT);
        self.renters.values_mut().for_each(|renter| renter.poll(now));
    }

    fn apply(&mut self, event: Event) -> Result<(), Violation> {
        let now = self.now;
        match event {
            Event::Wake(role) => self.renter(role).wake(now),
            Event::Sleep(role) => self.renter(role).sleep(now),
            Event::LoseState(role) => self.renter(role).lose_state(),
            Event::Ban(role) => {
                self.set_state(Some(role), Some(Inactive::TakenDown));
                // The renter tries to release its VM, and cannot.
                self.renter(role).sleep(now);
                self.host.expect_end_of_vms(role, now + BAN_TIMEOUT);
            }
            Event::LiftBan(role) => self.set_state(Some(role), None),
            Event::StartMigration(party) => self.set_state(party, Some(Inactive::Deactivated)),
            Event::FinishMigration(party) => {
                self.set_state(party, None);
                self.account(party).sign_in_at_new_pds(now);
            }
            Event::ExhaustWritePoints(role) => self.renter(role).account.exhaust_hourly_points(now),
            Event::LostAuction => {
                // The bidder checks its budget first, so a declined RFP need not exist.
                if self.host.check_budget(now).is_ok() {
                    let message = self.renters[&Role::Crowd].publish_rfp(&mut self.internet, now);
                    self.host.receive(&self.internet, &message, now).unwrap();
                }
            }
            Event::Flood => self.cleanup_deadline = now + days(4),
            Event::GuestReport(Role::Flooder) => {
                drop(self.host.publish_guest_event(&self.internet, Role::Flooder, now))
            }
            Event::GuestReport(role) => {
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
        let max_records = if now < self.cleanup_deadline { MAX_FLOOD_RECORDS } else { MAX_RECORDS };
        let renters = self.renters.iter().filter(|(role, _)| **role != Role::Crowd).map(|(_, renter)| &renter.account);
        for account in renters.chain([&self.host.account]) {
            if account.peak_rejections_per_day > MAX_REJECTED_WRITES_PER_DAY {
                return Err(Violation::RetriesRejectedWrites);
            }
            if self.internet.records_of(&account.signer.did).count() > max_records {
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
fn the_year_fails_without_any_one_rule() {
    let cases = [
        (Rule::WriteBudget, Violation::HeartbeatStopped),
        (Rule::Retention, Violation::RepositoryGrows),
        (Rule::Pauses, Violation::RetriesRejectedWrites),
        (Rule::IdleRefresh, Violation::CannotRent(Role::Sleeper)),
        (Rule::SignInWarning, Violation::HeartbeatStopped),
        (Rule::Expiry, Violation::VmWithoutContract(Role::Lost)),
        (Rule::InactiveAccounts, Violation::VmWithoutContract(Role::Banned)),
        (Rule::InactiveGracePeriod, Violation::LostVm(Role::Steady)),
    ];
    for (rule, violation) in cases.into_iter().step_by(test_support::rounds(5, 1)) {
        assert_eq!(Year::run(seed(), Some(rule)).err(), Some(violation), "{rule:?}");
    }
}

mod long {
    use super::*;

    #[test]
    fn the_market_works_for_a_year() {
        let year = Year::run(seed(), None).unwrap_or_else(|violation| panic!("{violation:?} with the seed {}", seed()));
        let Host { account, totals, .. } = &year.host;
        let records = year.internet.records_of(&account.signer.did).count();
        eprintln!("{totals:?}; {records} records remain");
        let renter = |role: Role| &year.renters[&role];

        // The limits, the session lifetimes, the migrations, the ban and the floods have all had an effect.
        assert!(renter(Role::Limited).account.rate_limited_writes > 0);
        assert!(account.sign_ins >= 365 / 14, "{} sign-ins", account.sign_ins);
        assert!(account.peak_rejections_per_day > 0, "no heartbeat met a migration");
        assert!(renter(Role::Banned).account.peak_rejections_per_day > 0, "no write met the ban");
        assert!(totals.bids > 150 && totals.declined_bids > 0, "the crowd did not reach the budget");
        assert!(totals.guest_events > 1000 && totals.refused_guest_events > totals.guest_events, "there was no flood");

        // Heartbeats continue. The run has also checked that none was ever stale.
        assert_eq!(account.rate_limited_writes, 0);
        assert!(totals.heartbeats > days(365).as_secs() / Heartbeat::INTERVAL.as_secs() - 20);

        // The sleeper wakes without a new sign-in, and the visitor rents during the flood.
        let sleeper = renter(Role::Sleeper);
        let [first, second] = sleeper.rentals[..] else { panic!("the sleeper rented at {:?}", sleeper.rentals) };
        assert!(second.duration_since(first) > days(183));
        assert_eq!(sleeper.account.sign_ins, 1);
        assert!(sleeper.longest_wait.max(renter(Role::Visitor).longest_wait) < seconds(60));
        assert!(renter(Role::Steady).rentals.len() >= 12);

        // No VM is left without a contract, and no record of the floods remains.
        assert_eq!(year.host.renters_with_vms(), [Role::Steady]);
        assert!(records <= MAX_RECORDS);
    }
}
