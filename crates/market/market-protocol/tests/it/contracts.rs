//! The contract flow and its outcomes.
//!
//! Each `Fixture` constructor stops at one step. `advance(n)` moves the clock by n seconds and runs both parties.
//! `network` holds the records that they publish, and `offline` simulates an outage of a PDS.

mod auctions;
pub(crate) mod fixture;
mod guest_events;
mod guest_features;
mod lifetime;
mod nested;
mod rejections;
mod retention;
mod write_limits;

use crate::support::*;
use fixture::Fixture;
use market_protocol::bidder::Phase;
use market_protocol::outbox::Action;
use market_protocol::records::*;
use market_protocol::requester::{Contract, Outcome, Spec, Step};
use market_protocol::{ErrorKind, Record, rkey};
use serde_json::json;

#[track_caller]
fn assert_outcome(fixture: &Fixture, outcome: Outcome, fragment: &str) {
    assert_eq!(fixture.contract.outcome, Some(outcome));
    assert!(fixture.contract.message.contains(fragment), "{}", fixture.contract.message);
}

#[test]
fn contract_is_held_and_released() {
    let mut fixture = Fixture::held();
    let steps: Vec<_> = fixture.contract.history.iter().map(|transition| transition.step).collect();
    assert_eq!(json!(steps), json!(["requested", "rfp_submitted", "winner_selected", "accepted", "receipt", "held"]));
    assert_eq!(fixture.contract.winner.as_ref().unwrap().address(), Some("iroh://ticket"));

    fixture.contract.release(&fixture.env.requester());
    fixture.advance(1);
    assert!(fixture.contract.is_finished());
    let terminated: Terminated = fixture.env.network.first::<Terminated>().parse().unwrap();
    assert_eq!(terminated.reason, TerminationReason::DeletedOnRequest);
    assert!(terminated.request.unwrap().uri.is::<Delete>());
    let output = json!([fixture.actions, fixture.contract, fixture.bid]).to_string();
    for signer in [fixture.env.requester, fixture.env.bidder] {
        assert!(!output.contains(json!(signer.key).as_str().unwrap()), "no private key should be stored");
    }
}

#[test]
fn an_auction_can_end_early_when_every_bidder_refuses() {
    for (end_when_refused, expected) in [(false, None), (true, Some(Outcome::NoBids))] {
        let mut fixture = Fixture::requested();
        fixture.contract.spec.end_when_refused = end_when_refused;
        fixture.advance(5);
        assert_eq!(fixture.contract.outcome, None);
        fixture.contract.declined.insert(did("bidder"), ErrorKind::Unservable.error("no image"));
        fixture.advance(1);
        assert_eq!(fixture.contract.outcome, expected);
    }
}

#[test]
fn grant_covers_only_the_contracts_guest() {
    let grant: Grant = Fixture::accepted().env.network.first::<Grant>().parse().unwrap();
    let (issuer, subject) = ("https://bidder.test/v1/identity/oidc", "actx:bidder:plc:requester:role:node-1");
    assert!(grant.allows(issuer, subject, "api://node"));
    assert!(!grant.allows(issuer, &subject.replace("node-1", "node-2"), "api://node"));
    assert!(!grant.allows(issuer, subject, "api://other"));
    assert!(!grant.allows("https://other.test", subject, "api://node"));
}

#[test]
fn stale_and_small_bidders_are_not_invited() {
    // A heartbeat is stale after 300 seconds, and the bidder has 2 CPUs.
    for (age, cpus) in [(301, 2), (0, 3)] {
        let mut fixture = Fixture::requested();
        fixture.env.now += seconds(age);
        fixture.contract =
            Contract::new(&fixture.env.requester(), Spec::new("other".into(), Vm { cpus: Some(cpus), ..vm() }))
                .unwrap();
        fixture.advance(0);
        fixture.advance(30);
        assert_outcome(&fixture, Outcome::NoBids, "no online bidder");
    }
}

#[test]
fn cheapest_paid_bid_wins_and_the_next_replaces_it() {
    let mut fixture = Fixture::requested();
    fixture.contract.spec.token_audiences.clear();
    fixture.contract.spec.policy = auctions::priced_policy();
    for (name, cost) in [("high", 9), ("low", 1), ("middle", 5)] {
        let network = &mut fixture.env.network;
        let bidder = network.add_account(name);
        network.vouch(&did("requester"), &bidder.did);
        let price = PaidBid {
            cost,
            currency: "USDC".into(),
            frequency: "hourly".into(),
            prepay: false,
            url: "https://pay.test".into(),
        };
        let payload = network.put(Record::new(&bidder.did, rkey::singleton(), &price, START).unwrap()).reference();
        let bid = Bid { rfp: network.first::<Rfp>().reference(), payload, config: None, submit_accept: None };
        fixture.send_to_requester(bidder.sign(rkey::singleton(), &bid, START).unwrap()).unwrap();
    }
    // Bidding closes after 30 seconds. No winner sends a receipt, so each is replaced after 300 seconds.
    for (elapsed, cost) in [(29, None), (1, Some(1)), (300, Some(5)), (300, Some(9)), (300, None), (30, None)] {
        fixture.advance(elapsed);
        assert_eq!(fixture.contract.winner.as_ref().map(|winner| winner.bid.cost), cost);
    }
    assert_outcome(&fixture, Outcome::NoReceipt, "did:plc:low: no receipt within 5m");
}

#[test]
fn failed_writes_are_explained_and_cleaned_up_later() {
    let mut fixture = Fixture::requested();
    fixture.env.network.offline.insert(did("requester"));
    fixture.contract = Contract::new(&fixture.env.requester(), Spec::new("other".into(), vm())).unwrap();
    // The requester gives up on a write after 120 seconds.
    fixture.advance(120);
    assert_outcome(&fixture, Outcome::WriteFailed, "the PDS is offline");
    assert!(!fixture.contract.is_finished());
    fixture.env.network.offline.clear();
    fixture.advance(60);
    assert!(fixture.contract.is_finished());
}

#[test]
fn guest_without_an_address_is_released_unless_none_is_required() {
    for (wait_for_network, outcome, phase) in
        [(true, Some(Outcome::NetworkTimeout), Phase::Terminated), (false, None, Phase::Running)]
    {
        let mut fixture = Fixture::running();
        fixture.contract.spec.wait_for_network = wait_for_network;
        // The guest has 240 seconds to report its address.
        fixture.advance(240);
        assert_eq!((fixture.contract.outcome, fixture.bid_phase()), (outcome, phase));
    }
}

#[test]
fn an_address_that_is_not_required_is_found_by_polling() {
    let mut fixture = Fixture::running();
    fixture.contract.spec.wait_for_network = false;
    fixture.advance(1);
    fixture.bid.as_mut().unwrap().report_address(&fixture.env.bidder(), &address()).unwrap();
    fixture.advance(30);
    assert_eq!(fixture.contract.winner.unwrap().addresses, [address()]);
}

#[test]
fn vm_is_destroyed_during_a_pds_outage_and_reported_afterwards() {
    let mut fixture = Fixture::running();
    fixture.env.network.offline.insert(did("bidder"));
    let bid = fixture.bid.as_mut().unwrap();
    bid.report_address(&fixture.env.bidder(), &address()).unwrap();
    bid.terminate(TerminationReason::GuestPoweroff, Some(0), START);
    fixture.advance(1);
    assert!(matches!(fixture.actions.last(), Some(Action::DestroyVm(_))));
    fixture.env.network.offline.clear();
    fixture.advance(60);
    assert_outcome(&fixture, Outcome::Terminated, "guest_poweroff");
}

#[test]
fn vm_survives_an_outage_but_not_a_deleted_accept() {
    let mut fixture = Fixture::held();
    fixture.env.network.offline = [did("requester"), did("bidder")].into();
    fixture.advance(3600);
    fixture.advance(3600);
    assert_eq!((fixture.contract.step(), fixture.bid_phase()), (Step::Held, Phase::Running));
    fixture.env.network.offline.clear();
    fixture.env.network.remove_all::<Accept>();
    // The host destroys the VM 120 seconds after it first finds the accept missing.
    for (elapsed, phase) in [(1, Phase::Running), (119, Phase::Running), (1, Phase::Terminated)] {
        fixture.advance(elapsed);
        assert_eq!(fixture.bid_phase(), phase);
    }
}

#[test]
fn policy_in_the_older_field_and_collection_is_enforced() {
    const COLLECTION: &str = "computer.socialweb.temp.policy.gha-lite";
    let mut fixture = Fixture::requested();
    let uri = format!("at://did:plc:requester/{COLLECTION}/self").try_into().unwrap();
    let value = json!({"$type": COLLECTION, "workflow": Policy::named("requester-only-me").unwrap().workflow});
    let policy = Some(fixture.env.network.put(Record::from_value(uri, value).unwrap()).reference());
    let rfp = Rfp { policy, policies: Vec::new(), ..fixture.env.network.first::<Rfp>().parse().unwrap() };
    let rfp = fixture.env.requester.sign(rkey::singleton(), &rfp, START).unwrap();
    assert_error(fixture.send_to_bidder(rfp), ErrorKind::Forbidden, "does not share an operator");
}
