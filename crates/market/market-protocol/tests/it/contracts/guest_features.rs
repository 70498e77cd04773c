//! A bid wins only if its bidder's guest agent has the features that the request needs.

use super::fixture::Fixture;
use crate::support::*;
use market_protocol::guest_features::GuestFeature::{self, IngressTunnel, Terminal, WebrtcTunnel};
use market_protocol::records::{Bid, FreeBid, Rfp, WorkloadIdentity};
use market_protocol::{Record, rkey};

/// Sends a bid that states no features, and returns the reason for its denial.
fn bid_without_features(fixture: &mut Fixture, base_url: &str) -> Option<String> {
    let network = &mut fixture.env.network;
    let bidder = network.add_account("other");
    network.vouch(&did("requester"), &bidder.did);
    let price = Record::new(&bidder.did, rkey::singleton(), &FreeBid { reason: "free".into() }, START).unwrap();
    let config = Record::new(&bidder.did, rkey::singleton(), &WorkloadIdentity::new(&bidder.did, base_url), START);
    let (payload, config) = (network.put(price).reference(), Some(network.put(config.unwrap()).reference()));
    let bid = Bid { rfp: network.first::<Rfp>().reference(), payload, config, submit_accept: None };
    fixture.send_to_requester(bidder.sign(rkey::singleton(), &bid, START).unwrap()).err().map(|error| error.message)
}

#[test]
fn a_bidder_that_lacks_a_requested_feature_does_not_win() {
    let other_implementation = "https://other.test";
    for (base_url, feature, denial) in [
        (other_implementation, IngressTunnel, Some("a tunnel through an ingress relay")),
        (other_implementation, Terminal, Some("a terminal")),
        (other_implementation, WebrtcTunnel, None),
        ("iroh://key", WebrtcTunnel, Some("a WebRTC tunnel")),
    ] {
        let mut fixture = Fixture::requested();
        fixture.contract.spec.guest_features = vec![feature];
        let message = bid_without_features(&mut fixture, base_url);
        fixture.advance(1);
        assert_eq!(fixture.contract.winner.is_some(), denial.is_none(), "{base_url} {feature:?}");
        assert!(message.unwrap_or_default().contains(denial.unwrap_or_default()));
    }
}

#[test]
fn a_later_bid_with_all_features_wins() {
    let mut fixture = Fixture::requested();
    fixture.contract.spec.guest_features = GuestFeature::SERVED.into();
    assert!(bid_without_features(&mut fixture, "https://other.test").is_some());
    fixture.deliver::<Rfp>().unwrap();
    fixture.advance(1);
    assert_eq!(fixture.contract.winner.unwrap().bid.bidder(), &did("bidder"));
}
