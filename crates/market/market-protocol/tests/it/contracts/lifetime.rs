//! The end of a contract without a release, and releases that reach a bidder late.

use super::fixture::Fixture;
use crate::support::*;
use market_protocol::bidder::Phase;
use market_protocol::outbox::Action;
use market_protocol::records::*;
use market_protocol::requester::{Contract, Outcome, Step};
use market_protocol::{ErrorKind, Facts, MessageKind, Record, RecordType, RecordUri, Result, bidder, rkey};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;

const DAY: i64 = 24 * 3600;

/// Runs only the bidder's timers, and returns its phase.
fn run_bidder_at(fixture: &mut Fixture, elapsed_seconds: i64) -> Phase {
    fixture.env.now = START + seconds(elapsed_seconds);
    fixture.bid.as_mut().unwrap().reconcile(&fixture.env.bidder());
    fixture.bid_phase()
}

fn termination_reason(fixture: &Fixture) -> Option<TerminationReason> {
    Some(fixture.bid.as_ref()?.contract.as_ref()?.termination.as_ref()?.reason)
}

fn has_record<T: RecordType>(fixture: &Fixture) -> bool {
    fixture.env.network.records.keys().any(|uri| uri.is::<T>())
}

fn delete_calls(fixture: &Fixture) -> usize {
    let is_delete = |action: &&Action| matches!(action, Action::Call(call) if call.message.kind == MessageKind::Event && call.peer == did("bidder"));
    fixture.actions.iter().filter(is_delete).count()
}

/// Sends the bidder an RFP whose VM has this `expiresAt`.
fn send_rfp(fixture: &mut Fixture, expires_at: serde_json::Value) -> Result<()> {
    let Record { uri, mut value, .. } = fixture.env.network.first::<Vm>();
    value["expiresAt"] = expires_at;
    let payload = fixture.env.network.put(Record::from_value(uri, value).unwrap()).reference();
    let rfp = Rfp { payload, ..fixture.env.network.first::<Rfp>().parse().unwrap() };
    fixture.send_to_bidder(fixture.env.requester.sign(rkey::singleton(), &rfp, START).unwrap())
}

#[test]
fn the_bidder_destroys_an_expired_vm_after_the_grace_period_even_during_an_outage() {
    let mut fixture = Fixture::held();
    assert_eq!(fixture.env.network.first::<Vm>().value["expiresAt"], "2027-02-14T08:00:00.000Z");
    assert_eq!(fixture.contract.expires_at(), Some(START + seconds(30 * DAY)));
    fixture.env.network.offline.insert(did("requester"));
    assert_eq!(run_bidder_at(&mut fixture, 30 * DAY + 599), Phase::Running);
    assert_eq!(run_bidder_at(&mut fixture, 30 * DAY + 600), Phase::Terminating);
    assert_eq!(termination_reason(&fixture), Some(TerminationReason::Expired));
}

#[test]
fn the_requester_learns_the_bidders_limit_and_releases_the_vm_at_that_time() {
    let mut fixture = Fixture::requested();
    fixture.env.bidder_options.max_lifetime = Some(seconds(100));
    fixture.contract.spec.wait_for_network = false;
    fixture.deliver::<Rfp>().unwrap();
    fixture.advance(1);
    fixture.deliver::<Accept>().unwrap();
    fixture.advance(98);
    assert_eq!(fixture.contract.reconcile(&fixture.env.requester()), Some(START + seconds(100)));
    assert!(fixture.contract.step() == Step::Held && !fixture.contract.has_expired());
    fixture.advance(1);
    assert!(fixture.contract.has_expired() && fixture.contract.is_finished());
    assert_eq!(termination_reason(&fixture), Some(TerminationReason::DeletedOnRequest));
}

#[test]
fn a_bid_that_ends_before_the_vm_is_needed_is_denied() {
    let mut fixture = Fixture::requested();
    fixture.contract.spec.needed_until = Some(START + seconds(2 * DAY));
    fixture.env.bidder_options.max_lifetime = Some(seconds(DAY));
    fixture.deliver::<Rfp>().unwrap();
    fixture.advance(1);
    fixture.advance(30);
    super::assert_outcome(&fixture, Outcome::BidsDenied, "would end the VM at 2027-01-16T08:00:00Z");

    let mut spec = fixture.contract.spec.clone();
    spec.needed_until = Some(START + seconds(90 * DAY));
    assert_eq!(Contract::new(&fixture.env.requester(), spec).unwrap().expires_at(), Some(START + seconds(90 * DAY)));
}

#[test]
fn the_bidder_limits_a_request_without_a_valid_expiry() {
    let mut fixture = Fixture::requested();
    assert_error(send_rfp(&mut fixture, json!("2020-01-01T00:00:00Z")), ErrorKind::Unservable, "in the past");
    assert_error(send_rfp(&mut fixture, json!(5)), ErrorKind::InvalidRequest, "is not a time");
    send_rfp(&mut fixture, json!(null)).unwrap();
    assert_eq!(fixture.bid.take().unwrap().contract_expires_at(), Some(START + seconds(30 * DAY)));
    fixture.env.bidder_options.max_lifetime = None;
    send_rfp(&mut fixture, json!(null)).unwrap();
    assert_eq!(fixture.bid.take().unwrap().contract_expires_at(), None);
    send_rfp(&mut fixture, json!("9999-12-30T21:59:00Z")).unwrap();
}

#[test]
fn a_contract_that_was_stored_without_a_lifetime_keeps_running() {
    fn without<T: Serialize + DeserializeOwned>(state: &T, fields: &[(&str, &str)]) -> T {
        let mut stored = json!(state);
        for (parent, field) in fields {
            stored.pointer_mut(parent).unwrap().as_object_mut().unwrap().remove(*field).unwrap();
        }
        serde_json::from_value(stored).unwrap()
    }
    let mut fixture = Fixture::held();
    fixture.contract = without(&fixture.contract, &[("", "requestedExpiry"), ("/winner/bid", "expiresAt")]);
    fixture.bid = without(&fixture.bid, &[("", "lifetime")]);
    fixture.advance(1000 * DAY);
    assert_eq!((fixture.contract.step(), fixture.bid_phase()), (Step::Held, Phase::Running));
}

#[test]
fn the_vm_of_an_inactive_account_ends_after_an_hour() {
    struct Inactive;
    impl Facts for Inactive {
        fn record(&self, _: &RecordUri) -> Result<Option<Record>> {
            Err(ErrorKind::Forbidden.error("the account is taken down"))
        }

        fn document(&self, _: &atproto::Did) -> Result<Option<atproto::DidDocument>> {
            Ok(None)
        }

        fn follows(&self, _: &atproto::Did, _: &atproto::Did) -> Result<bool> {
            Ok(false)
        }
    }
    let mut fixture = Fixture::held();
    // The account is restored once, which restarts the period.
    for (elapsed, is_active) in [(10, false), (20, true), (30, false), (3629, false), (3630, false)] {
        assert_eq!(fixture.bid_phase(), Phase::Running, "before {elapsed} s");
        let facts: &dyn Facts = if is_active { &fixture.env.network } else { &Inactive };
        let context = bidder::Context { facts, now: START + seconds(elapsed), ..fixture.env.bidder() };
        fixture.bid.as_mut().unwrap().reconcile(&context);
    }
    assert_eq!(termination_reason(&fixture), Some(TerminationReason::Expired));
}

#[test]
fn the_delete_event_remains_until_the_bidder_reports_the_termination_or_a_timeout() {
    for is_reported in [true, false] {
        let mut fixture = Fixture::held();
        // The bidder acknowledges the call, but does not act yet.
        let bid = fixture.bid.take();
        fixture.contract.release(&fixture.env.requester());
        fixture.advance(3);
        assert_eq!((delete_calls(&fixture), fixture.contract.step()), (1, Step::Releasing));
        assert!(has_record::<Delete>(&fixture));
        fixture.bid = bid.filter(|_| is_reported);
        fixture.advance(if is_reported { 1 } else { 600 });
        assert!(fixture.contract.is_finished() && !has_record::<Delete>(&fixture));
    }
}

#[test]
fn a_receipt_after_a_timeout_or_a_cancellation_gets_a_delete_event() {
    for is_cancelled in [false, true] {
        let mut fixture = Fixture::accepted();
        fixture.env.bidder_options.orphan_grace_period = seconds(DAY);
        fixture.deliver::<Accept>().unwrap();
        // The bidder has taken the accept, and writes the receipt only after the requester has given up.
        let bid = fixture.bid.take();
        if is_cancelled {
            fixture.contract.release(&fixture.env.requester());
        }
        fixture.advance(300);
        fixture.advance(30);
        assert!(fixture.contract.step() == Step::Released && !has_record::<Accept>(&fixture));
        assert!(!fixture.contract.is_finished());
        fixture.bid = bid;
        fixture.advance(60);
        assert_eq!((delete_calls(&fixture), fixture.bid_phase()), (1, Phase::Terminated));
        assert!(fixture.contract.is_finished() && !has_record::<Delete>(&fixture));
    }
}

#[test]
fn a_withdrawn_accept_without_a_receipt_is_watched_for_ten_minutes() {
    let mut fixture = Fixture::accepted();
    fixture.contract.release(&fixture.env.requester());
    for (elapsed, is_finished) in [(599, false), (1, true)] {
        fixture.advance(elapsed);
        assert_eq!(fixture.contract.is_finished(), is_finished);
    }
}
