//! Tests the bidder's WebRTC endpoint, with the test peer in Chromium and with this project's requester.

use super::Fixture;
use crate::market_peer::driver::{Guests, Peer};
use crate::market_peer::webrtc::publish_expired_signal;
use anyhow::{Context, Result, ensure};
use atproto::Tid;
use e2e::gateway::block_on;
use e2e::market::Account;
use e2e::{WAIT_TIMEOUT, until};
use market::{ErrorKind, Network};
use market_protocol::outbox::Call;
use market_protocol::records::{Offering, Rfp};
use market_protocol::webrtc::{Answer, Listen, Offer, Session};
use market_protocol::{Message, Record, RecordType, RecordUri, rkey};
use serde_json::{Value, json};
use std::net::Ipv4Addr;

fn enable_webrtc(fixture: &Fixture, options: &mut bidder::Options) {
    options.webrtc_address = Some(Ipv4Addr::LOCALHOST);
    options.relays = vec![fixture.network.local.relay_url().clone()];
}

fn offered_kinds(bidder: &Account) -> Result<Vec<Value>> {
    let offering = bidder.records(Offering::NSID)?.pop().context("no offering")?;
    let endpoints = offering["value"]["endpoints"].as_array().context("no endpoints")?;
    Ok(endpoints.iter().map(|endpoint| endpoint["kind"].clone()).collect())
}

fn wait_for_count(account: &Account, collection: &str, count: usize) -> Result<()> {
    until(&format!("{count} of {collection}"), WAIT_TIMEOUT, || Ok(account.records(collection)?.len() == count))
}

/// Returns a call that the bidder rejects, because its RFP is not published.
fn invitation(requester: &Account, bidder: &Account) -> Result<Call> {
    let rfp = Record::from_value(RecordUri::new::<Rfp>(&requester.did, rkey::singleton()), json!({}))?;
    let message = Message::from_stream(rfp.reference()).context("no message")?;
    Ok(Call { peer: bidder.did.clone(), callback: None, message })
}

#[test]
fn a_tenant_without_a_link_falls_back_to_webrtc_and_a_stranger_gets_no_answer() -> Result<()> {
    let fixture = Fixture::new()?;
    let host = &fixture.host.account;
    let (bidder, _running) = fixture.start_bidder_with(|options| enable_webrtc(&fixture, options))?;
    until("the WebRTC endpoint", WAIT_TIMEOUT, || Ok(offered_kinds(host)? == ["iroh", "webrtc"]))?;
    let endpoint = fixture.bind(links::SecretKey::generate())?;
    block_on(endpoint.close());
    let network = Network::new(fixture.network.local.resolver(), Some(endpoint));

    let stranger = fixture.network.account("stranger.test")?;
    let error = block_on(network.deliver(&fixture.repository(&stranger), &invitation(&stranger, host)?)).unwrap_err();
    assert_eq!(error.kind, ErrorKind::Unavailable, "{error}");
    wait_for_count(&stranger, Offer::NSID, 1)?;

    let tenant = fixture.repository(&fixture.tenant);
    let call = invitation(&fixture.tenant, host)?;
    until("the bidder's response", WAIT_TIMEOUT, || {
        Ok(block_on(network.deliver(&tenant, &call)).unwrap_err().kind == ErrorKind::InvalidRequest)
    })?;
    ensure!(!json!(host.records(Answer::NSID)?).to_string().contains(stranger.did.as_str()));
    wait_for_count(&fixture.tenant, Offer::NSID, 0)?;
    wait_for_count(host, Answer::NSID, 0)?;

    publish_expired_signal(&fixture.network, host, Session::new(&stranger.did, &host.did, &Tid::now())?.answer)?;
    assert_eq!(block_on(bidder.bids().sweep())?, 1);
    ensure!(host.records(Answer::NSID)?.is_empty());
    fixture.relay.teardown()
}

#[test]
fn a_bidder_without_an_event_stream_offers_no_webrtc_endpoint() -> Result<()> {
    let fixture = Fixture::new()?;
    let _running = fixture.start_bidder_with(|options| options.webrtc_address = Some(Ipv4Addr::LOCALHOST))?;
    assert_eq!(offered_kinds(&fixture.host.account)?, ["iroh"]);
    ensure!(fixture.host.account.records(Listen::NSID)?.is_empty());
    fixture.relay.teardown()
}

mod long {
    use super::*;

    #[test]
    fn the_peer_rents_from_our_bidder_over_webrtc() -> Result<()> {
        let fixture = Fixture::new()?;
        let host = &fixture.host.account;
        let _running = fixture.start_bidder_with(|options| enable_webrtc(&fixture, options))?;
        let mut peer = Peer::requester(&fixture.network, &fixture.relay, &fixture.tenant, Guests::Sandboxes)?;

        let url = peer.call("dialWebRtc", host.did.as_str())?;
        peer.call("rent", json!({"name": "vm", "disk": "10G", "bidder": host.did, "bidderUrl": url}))?;
        peer.call("release", "vm")?;
        assert_eq!(peer.call("waitUntilTerminated", "vm")?, "deleted_on_request");

        wait_for_count(host, Answer::NSID, 0)?;
        peer.teardown()?;
        fixture.relay.teardown()
    }
}
