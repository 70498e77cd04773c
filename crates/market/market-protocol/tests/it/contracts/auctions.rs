//! The choice of bidders, and the explanations of an auction that fails.

use super::assert_outcome;
use super::fixture::Fixture;
use crate::support::*;
use market_protocol::outbox::Action;
use market_protocol::records::{Bid, PaidBid, Policy, Rfp};
use market_protocol::requester::{Contract, Outcome, Spec};
use market_protocol::{Error, ErrorKind, Record, Result, rkey};
use serde_json::json;

/// Allows free and priced bids of vouched bidders.
pub(crate) fn priced_policy() -> Policy {
    let guide = include_str!("../../../../../../docs/guides/market-policy.md");
    let section = guide.split("## Allow priced bids").nth(1).unwrap();
    let workflow = section.split("```").nth(1).unwrap().trim_start_matches("yaml");
    Policy { workflow: json!(workflow), ..Policy::named("open").unwrap() }
}

/// Advances the requester's clock second by second, and ends each due call with `result`. Returns the number of calls.
fn answer_calls(fixture: &mut Fixture, duration_seconds: i64, result: &Result<()>) -> usize {
    let mut calls = 0;
    for _ in 0..duration_seconds {
        fixture.env.now += seconds(1);
        for entry in fixture.contract.outbox.clone().ready(fixture.env.now) {
            if matches!(entry.action, Action::Call(_)) {
                fixture.contract.complete(&fixture.env.requester(), entry.id, result);
                calls += 1;
            }
        }
        fixture.contract.reconcile(&fixture.env.requester());
    }
    calls
}

/// Starts an auction among `bidders`, of which `bidder` is avoided.
fn avoiding_bidder(bidders: &[&str]) -> Fixture {
    let mut fixture = Fixture::requested();
    fixture.env.network.remove_all::<Rfp>();
    let mut spec = Spec::new("other".into(), vm());
    spec.bidder_dids = bidders.iter().map(|name| did(name)).collect();
    spec.avoided_bidder_dids = vec![did("bidder")];
    fixture.contract = Contract::new(&fixture.env.requester(), spec).unwrap();
    fixture.advance(0);
    fixture
}

#[test]
fn a_priced_bid_loses_unless_the_policy_names_its_type() {
    for is_allowed in [false, true] {
        let mut fixture = Fixture::requested();
        fixture.contract.spec.token_audiences.clear();
        if is_allowed {
            fixture.contract.spec.policy = priced_policy();
        }
        let (network, bidder) = (&mut fixture.env.network, &fixture.env.bidder);
        let (currency, frequency, url) = ("USDC".into(), "hourly".into(), "https://pay.test".into());
        let price = PaidBid { cost: 5, currency, frequency, prepay: false, url };
        let payload = network.put(Record::new(&bidder.did, rkey::singleton(), &price, START).unwrap()).reference();
        let bid = Bid { rfp: network.first::<Rfp>().reference(), payload, config: None, submit_accept: None };
        let bid = bidder.sign(rkey::singleton(), &bid, START).unwrap();
        assert_eq!(fixture.send_to_requester(bid).is_ok(), is_allowed);
        fixture.advance(30);
        assert_eq!(fixture.contract.winner.is_some(), is_allowed);
        if !is_allowed {
            assert_outcome(&fixture, Outcome::BidsDenied, "a price (5 USDC), and this requester does not pay");
        }
    }
}

#[test]
fn a_temporary_refusal_is_retried_within_the_bid_window() {
    let loading = Err(ErrorKind::Unservable.error("the image is loading; try again in a few seconds"));
    let refusing = || {
        let mut fixture = Fixture::requested();
        fixture.contract.spec.end_when_refused = true;
        assert_eq!(answer_calls(&mut fixture, 20, &loading), 10);
        assert_eq!(fixture.contract.outcome, None);
        fixture
    };
    let mut fixture = refusing();
    fixture.deliver::<Rfp>().unwrap();
    fixture.advance(2);
    assert!(fixture.contract.winner.is_some() && fixture.contract.declined.is_empty());

    let mut fixture = refusing();
    answer_calls(&mut fixture, 10, &loading);
    assert_outcome(&fixture, Outcome::NoBids, "the image is loading");
}

#[test]
fn an_avoided_bidder_is_invited_only_as_the_last_resort() {
    assert_eq!(avoiding_bidder(&["bidder"]).contract.invited, [did("bidder")]);

    let mut fixture = avoiding_bidder(&["bidder", "other"]);
    fixture.deliver::<Rfp>().unwrap();
    fixture.advance(14);
    assert_eq!(fixture.contract.invited, [did("other")]);
    assert_error(fixture.send_to_requester(fixture.env.network.first::<Bid>()), ErrorKind::Forbidden, "excluded");
    fixture.advance(1);
    assert_eq!(fixture.contract.winner.unwrap().bid.bidder(), &did("bidder"), "the other bidder is silent");

    let mut fixture = avoiding_bidder(&["bidder", "other"]);
    answer_calls(&mut fixture, 2, &Err(ErrorKind::CapacityExceeded.error("full")));
    assert_eq!(fixture.contract.invited, [did("other"), did("bidder")]);
}

#[test]
fn an_accept_that_cannot_be_sent_does_not_count_against_the_winner() {
    let mut fixture = Fixture::accepted();
    answer_calls(&mut fixture, 300, &Err(Error::unsent("the link relay is down")));
    assert_outcome(&fixture, Outcome::WriteFailed, "the accept was not sent: the link relay is down");
    assert!(fixture.contract.replaced.is_empty());
}
