//! The write budget of a bidder, and the pauses of an account whose PDS rejects its writes.

use super::fixture::Fixture;
use crate::support::*;
use atproto::rate_limit::{Limit, UPDATE_POINTS, Window, with_retry_time};
use atproto::xrpc;
use jiff::Timestamp;
use market_protocol::bidder::{Commitments, WriteBudget, WriteLimits};
use market_protocol::pause::{self, CallKind, Pause};
use market_protocol::requester::{Contract, Outcome, Spec};
use market_protocol::{Error, ErrorKind};

const DAY_SECONDS: i64 = 86_400;

/// A budget together with the counters of the reference PDS, which must never reject a write.
struct Ledger {
    budget: WriteBudget,
    windows: [(Limit, Window); 2],
}

impl Ledger {
    fn new() -> Self {
        let windows = [Limit::WRITES_PER_HOUR, Limit::WRITES_PER_DAY].map(|limit| (limit, Window::default()));
        Self { budget: WriteBudget::new(WriteLimits::REFERENCE), windows }
    }

    #[track_caller]
    fn write(&mut self, points: u32, now: Timestamp) {
        self.budget.spend(points, now);
        for (limit, window) in &mut self.windows {
            assert_eq!(window.consume(*limit, points, now), Ok(()), "{limit:?} at {now}");
        }
    }
}

#[test]
fn every_use_at_its_maximum_stays_within_the_limits_and_guests_get_equal_shares() {
    let mut fixture = Fixture::held();
    let mut guests = ["a", "b", "c"].map(|name| {
        let mut bid = fixture.bid.clone().unwrap();
        bid.reference.uri.rkey = name.parse().unwrap();
        (bid, 0)
    });
    let (mut ledger, mut bids, mut deletions) = (Ledger::new(), 0, 0);
    for second in (0..2 * DAY_SECONDS).step_by(10) {
        let now = START + seconds(second);
        fixture.env.now = now;
        if second % 60 == 0 {
            ledger.write(UPDATE_POINTS, now);
        }
        // The first guest asks first and most often.
        for ((bid, events), interval) in guests.iter_mut().zip([10, 30, 120]) {
            let (context, budget) = (fixture.env.bidder(), &mut ledger.budget);
            if second % interval == 0
                && budget.publish_for_guest(&context, Commitments::default(), bid, |_| Ok(())).is_ok()
            {
                ledger.write(6, now);
                *events += 1;
            }
        }
        if ledger.budget.admit_deletions(40, Commitments::default(), now) {
            ledger.write(40, now);
            deletions += 40;
        }
        // Each bid wins, and so also writes a receipt, two reports and a termination.
        if ledger.budget.check_bid(Commitments::default(), now).is_ok() {
            ledger.write(30, now);
            bids += 1;
        }
    }
    let events = guests.map(|(_, events)| events);
    assert!(events.iter().all(|count| (800..1000).contains(count)), "{events:?}");
    assert!(bids > 800, "{bids}");
    assert!(deletions >= 10 * bids + 2 * events.iter().sum::<u32>(), "{deletions} deletions do not keep up");
}

#[test]
fn after_600_requests_in_an_hour_every_open_bid_can_still_win() {
    let mut fixture = Fixture::requested();
    fixture.deliver::<market_protocol::records::Rfp>().unwrap();
    let bid = fixture.bid.unwrap();
    let (mut ledger, mut placed, mut declined) = (Ledger::new(), Vec::new(), 0);
    let open_at = |placed: &[Timestamp], now| placed.iter().filter(|time| **time + seconds(600) > now).count();
    for now in (0..600).map(|index| START + seconds(index * 6)) {
        let commitments = Commitments::of(std::iter::repeat_n(&bid, open_at(&placed, now)), now);
        match ledger.budget.check_bid(commitments, now) {
            Ok(()) => {
                ledger.write(9, now);
                placed.push(now);
            }
            result => {
                assert_error(result, ErrorKind::CapacityExceeded, "write limit");
                declined += 1;
            }
        }
    }
    assert!(placed.len() > 200 && declined > 0, "{} bids", placed.len());
    let end = START + seconds(3599);
    ledger.write(60 * UPDATE_POINTS + 21 * open_at(&placed, end) as u32, end);
}

#[test]
fn a_restart_does_not_refill_the_budget() {
    let mut budget = WriteBudget::new(WriteLimits::REFERENCE);
    budget.spend(3000, START);
    let resumed = WriteBudget::resume(WriteLimits::REFERENCE, budget.full_at(), START + seconds(60));
    assert!(resumed.check_bid(Commitments::default(), START + seconds(60)).is_err());
    assert_eq!(resumed.check_bid(Commitments::default(), START + seconds(3600)), Ok(()));
}

fn pds_error(status: u16, name: &str, message: String) -> Option<Error> {
    pause::pds_error(&xrpc::Error::Status { status: status.try_into().unwrap(), error: name.into(), message })
}

#[test]
fn a_rate_limited_rental_fails_at_once_and_writes_nothing_until_the_reset() {
    let (fixture, reset) = (Fixture::requested(), START + seconds(3600));
    let context = fixture.env.requester();
    let error = pds_error(429, "RateLimitExceeded", with_retry_time("limited", reset)).unwrap();
    let mut contract = Contract::new(&context, Spec::new("limited".into(), vm())).unwrap();
    for _ in 0..2 {
        let id = contract.outbox.pending_write().unwrap().id;
        contract.complete(&context, id, &Err(error.clone()));
        assert_eq!(contract.outbox.next_due(), Some(reset));
        contract.reconcile(&context);
        assert_eq!(contract.outcome, Some(Outcome::WriteFailed));
        assert!(contract.message.ends_with(&format!("retry after {reset}")), "{}", contract.message);
    }

    let pause = Pause::after(None, CallKind::Write, &error, START).unwrap();
    assert_eq!(pause.check(CallKind::Write, reset - seconds(1)), Err(error.clone()));
    assert_eq!([pause.check(CallKind::Write, reset), pause.check(CallKind::Query, START)], [Ok(()), Ok(())]);
    // A query can exceed only the limit per address, which applies to all calls.
    let pause = Pause::after(None, CallKind::Query, &error, START).unwrap();
    assert!(pause.check(CallKind::Query, START).is_err() && pause.check(CallKind::Write, START).is_err());
}

#[test]
fn an_inactive_account_is_named_and_probed_rarely() {
    for (name, state) in [("AccountDeactivated", "is deactivated"), ("AccountTakedown", "is taken down")] {
        let error = pds_error(401, name, String::new()).unwrap();
        let (mut pause, mut probes) = (None::<Pause>, Vec::new());
        for minute in 0..60 {
            let now = START + seconds(minute * 60);
            if pause.as_ref().is_none_or(|pause| pause.check(CallKind::Write, now).is_ok()) {
                probes.push(minute);
            }
            pause = Pause::after(pause.as_ref(), CallKind::Write, &error, now);
            assert_error(pause.as_ref().unwrap().check(CallKind::Write, now), ErrorKind::Unavailable, state);
        }
        assert_eq!(probes, [0, 1, 3, 7, 15, 30, 45]);
    }
    assert_eq!(pds_error(401, "InvalidToken", String::new()), None);
}
