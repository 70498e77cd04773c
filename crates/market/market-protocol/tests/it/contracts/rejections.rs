//! Messages that a party must reject.
//!
//! `Fixture::accepted` stops before the bidder has seen the accept. `deliver` notifies the bidder of an existing
//! record, and `send_to_*` publishes a record first.

use super::assert_outcome;
use super::fixture::Fixture;
use crate::support::*;
use market_protocol::ErrorKind::*;
use market_protocol::bidder::Phase;
use market_protocol::records::*;
use market_protocol::requester::{Outcome, Step};
use market_protocol::{MAX_BODY_BYTES, Message, MessageKind, Record, rkey};
use serde_json::json;

/// Tampers with a record: adds a field of `size` bytes and updates the content hash (CID), but not the signature.
fn with_extra_field(mut record: Record, size: usize) -> Record {
    record.value["extra"] = json!("x".repeat(size));
    Record::from_value(record.uri, record.value).unwrap()
}

#[test]
fn forged_and_oversized_records_are_rejected() {
    for (size, message) in [(1, "invalid signature"), (25_000, "the limit is 24576")] {
        let mut fixture = Fixture::accepted();
        let accept = with_extra_field(fixture.env.network.first::<Accept>(), size);
        assert_error(fixture.send_to_bidder(accept), InvalidRequest, message);
        assert_eq!(fixture.bid_phase(), Phase::Open);

        let bid = with_extra_field(fixture.env.network.first::<Bid>(), size);
        let mut fixture = Fixture::requested();
        assert_error(fixture.send_to_requester(bid), InvalidRequest, message);
        let rfp = with_extra_field(fixture.env.network.first::<Rfp>(), size);
        assert_error(fixture.send_to_bidder(rfp), InvalidRequest, message);
        assert!(fixture.bid.is_none() && fixture.contract.bids.is_empty());
    }
}

#[test]
fn vm_modified_after_signing_is_rejected() {
    let mut fixture = Fixture::requested();
    fixture.env.network.put(with_extra_field(fixture.env.network.first::<Vm>(), 1));
    assert_error(fixture.deliver::<Rfp>(), InvalidRequest, "does not have the CID");
}

#[test]
fn only_the_requesters_first_accept_succeeds() {
    let mut fixture = Fixture::accepted();
    let original = fixture.env.network.first::<Accept>();
    let fields: Accept = original.parse().unwrap();
    let foreign = fixture.env.network.add_account("other").sign(rkey::singleton(), &fields, START).unwrap();
    assert_error(fixture.send_to_bidder(foreign), Forbidden, "only the author of the RFP");
    fixture.send_to_bidder(original.clone()).unwrap();
    let state = fixture.bid.clone();
    fixture.send_to_bidder(original).unwrap();
    let second = fixture.env.requester.sign(rkey::singleton(), &fields, START).unwrap();
    assert_error(fixture.send_to_bidder(second), RfpClosed, "already been accepted");
    assert_eq!(fixture.bid, state);
}

#[test]
fn events_from_a_third_party_are_rejected() {
    let mut fixture = Fixture::held();
    let other = fixture.env.network.add_account("other");
    let receipt = fixture.env.network.first::<Receipt>().reference();
    let [_, event] =
        other.sign_event(rkey::delete(&receipt.uri), &receipt, &Delete { reason: "released".into() }, START).unwrap();
    assert_error(fixture.send_to_bidder(event.clone()), Forbidden, "only the requester");
    assert_error(fixture.send_to_requester(event), Forbidden, "is not the winner");
    assert_eq!((fixture.contract.step(), fixture.bid_phase()), (Step::Held, Phase::Running));
}

#[test]
fn replayed_rfp_is_rejected_even_without_stored_state() {
    let mut fixture = Fixture::running();
    assert_error(fixture.deliver::<Rfp>(), RfpClosed, "already been accepted");
    fixture.bid = None;
    assert_error(fixture.deliver::<Rfp>(), RfpClosed, "already bid");
    // An RFP is valid for 600 seconds, and may be dated at most 300 seconds ahead.
    fixture.env.now = START + seconds(600);
    assert_error(fixture.deliver::<Rfp>(), RfpClosed, "older than 10m");
    fixture.env.now = START - seconds(301);
    assert_error(fixture.deliver::<Rfp>(), InvalidRequest, "in the future");
}

#[test]
fn unvouched_peer_is_rejected_at_each_stage() {
    let mut fixture = Fixture::requested();
    fixture.env.network.remove_all::<Vouch>();
    assert_error(fixture.deliver::<Rfp>(), Forbidden, "has not vouched for did:plc:requester");
    fixture.env.network.vouch(&did("bidder"), &did("requester"));
    fixture.deliver::<Rfp>().unwrap();
    fixture.advance(1);
    fixture.advance(30);
    assert_outcome(&fixture, Outcome::BidsDenied, "has not vouched for did:plc:bidder");

    let mut fixture = Fixture::accepted();
    fixture.env.network.remove_all::<Vouch>();
    assert_error(fixture.deliver::<Accept>(), Forbidden, "has not vouched");
}

#[test]
fn rejected_accept_stays_rejected_after_capacity_is_freed() {
    let mut fixture = Fixture::accepted();
    // The VM needs both of the host's CPUs, so it would fit on the second delivery.
    for reserved_cpus in [1, 0] {
        fixture.env.usage.reserved.cpus = reserved_cpus;
        assert_error(fixture.deliver::<Accept>(), CapacityExceeded, "too little free capacity");
    }
}

#[test]
fn accept_is_rejected_if_the_host_has_filled_since_the_bid() {
    let mut fixture = Fixture::accepted();
    fixture.env.is_host_full = true;
    assert_error(fixture.deliver::<Accept>(), CapacityExceeded, "too little free memory");
}

#[test]
fn expired_bid_cannot_be_accepted() {
    let mut fixture = Fixture::accepted();
    fixture.env.now += seconds(600);
    assert_error(fixture.deliver::<Accept>(), RfpClosed, "no longer open");
}

#[test]
fn bidder_declines_vms_that_it_cannot_serve() {
    let mut fixture = Fixture::requested();
    for (vm, message) in [
        (Vm { kind: Some("deno".into()), ..vm() }, "only the kind"),
        (Vm { kind: Some("vm-arm64".into()), ..vm() }, "which is an amd64 VM"),
        (Vm { disk: Some("1T".into()), ..vm() }, "total capacity"),
        (Vm { image: Some(json!({})), ..vm() }, "no custom images"),
    ] {
        let payload =
            fixture.env.network.put(Record::new(&did("requester"), rkey::singleton(), &vm, START).unwrap()).reference();
        let rfp = Rfp { payload, ..fixture.env.network.first::<Rfp>().parse().unwrap() };
        let rfp = fixture.env.requester.sign(rkey::singleton(), &rfp, START).unwrap();
        assert_error(fixture.send_to_bidder(rfp), Unservable, message);
    }
    fixture.env.usage.open_bids = 256;
    assert_error(fixture.deliver::<Rfp>(), CapacityExceeded, "too many open bids");
    fixture.env.bidder_options.suspended = true;
    assert_error(fixture.deliver::<Rfp>(), Suspended, "suspended");
}

#[test]
fn receipt_bound_to_other_content_ends_the_contract() {
    let mut fixture = Fixture::accepted();
    let accept = fixture.env.network.first::<Accept>();
    let Accept { rfp, bid, submit_event } = accept.parse().unwrap();
    let fields = Receipt { rfp, bid, accept: accept.reference(), payload: None, submit_event };
    let receipt = fixture.env.bidder.sign_receipt(&fields, &with_extra_field(accept, 1), START).unwrap();
    assert_error(fixture.send_to_requester(receipt), InvalidRequest, "not bound");
    assert_outcome(&fixture, Outcome::ReceiptInvalid, "not bound");
}

#[test]
fn calls_are_validated_and_errors_use_the_protocols_codes() {
    let network = Fixture::accepted().env.network;
    let [rfp, accept] = [network.first::<Rfp>(), network.first::<Accept>()]
        .map(|record| Message::from_stream(record.reference()).unwrap());
    let call = |caller, body: String| Message::from_call(MessageKind::Accept, &did(caller), body.as_bytes());
    assert_eq!(call("requester", accept.body().to_string()).unwrap().response(None).0, 202);
    assert_error(call("other", accept.body().to_string()), Forbidden, "is not the author");
    assert_error(call("requester", "[]".into()), InvalidRequest, "acceptUri and acceptCid");
    assert_error(call("requester", " ".repeat(MAX_BODY_BYTES + 1)), InvalidRequest, "the limit is 32768");
    for (message, kind, status, name) in [
        (&rfp, RfpClosed, 409, Some("RFPClosed")),
        (&rfp, Suspended, 503, Some("Suspended")),
        (&rfp, CapacityExceeded, 200, None),
        (&rfp, Unservable, 200, None),
        (&accept, CapacityExceeded, 409, Some("CapacityExceeded")),
        (&accept, Forbidden, 403, Some("Forbidden")),
        (&accept, InvalidRequest, 400, Some("InvalidRequest")),
    ] {
        let response = message.response(Some(&kind.error("cause")));
        assert_eq!((response.0, response.1["error"].as_str()), (status, name));
        assert_error(Message::parse_response(response.0, &response.1), kind, "cause");
    }
}
