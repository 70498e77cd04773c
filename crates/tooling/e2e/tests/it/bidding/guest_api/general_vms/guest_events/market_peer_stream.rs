//! The test peer rents from our bidder through the event stream, and evaluates its policy on the bid.

use super::Fixture;
use crate::market_peer::driver::{Guests, Peer};
use anyhow::{Context, Result, ensure};
use atproto::xrpc::Call;
use compute_api::MachineId;
use compute_api::vm::TOOLS_PROGRAM;
use e2e::gateway::block_on;
use e2e::{WAIT_TIMEOUT, until};
use serde_json::{Value, json};

/// A bidder without a cursor starts at the present, so it would miss a request that precedes its connection.
fn wait_for_cursor(fixture: &Fixture) -> Result<()> {
    let input = json!({"repo": fixture.tenant.did, "collection": "com.example.note", "record": {}});
    let cursors = fixture.host.client.dynamic(market::Kind::StateSync.api_kind());
    until("the bidder's cursor", WAIT_TIMEOUT, || {
        block_on(fixture.tenant.pds.call::<Value>(&Call::procedure("com.atproto.repo.createRecord").json(&input)))?;
        Ok(!block_on(cursors.list("", &Default::default()))?.is_empty())
    })
}

#[test]
fn the_peer_rents_through_the_stream_once_its_policy_allows_our_bid() -> Result<()> {
    let mut fixture = Fixture::new()?;
    let relay_url = fixture.network.local.relay_url().clone();
    fixture.link_discovery = None;
    let _bidder = fixture.start_bidder_with(|options| options.relays.push(relay_url.clone()))?;
    let host = &fixture.host;
    let account = fixture.network.account("peer.test")?;
    host.account.vouch_for(&account.did)?;
    let mut peer = Peer::requester(&fixture.network, &fixture.relay, &account, Guests::Sandboxes)?;

    // Only the response to a call has the reason for a refusal.
    let node = json!({"name": "node", "disk": "10G", "secrets": "direct", "node": true});
    let refusal = peer.rent(&host.account, node).err().context("the bidder took a node that cannot join")?;
    ensure!(refusal.to_string().contains("set --link-discovery"), "{refusal}");

    wait_for_cursor(&fixture)?;
    peer.call("followStream", relay_url.as_str())?;
    let order = |name: &str| json!({"name": name, "disk": "10G", "secrets": "sealed", "bidder": host.account.did});
    let denial = peer.call("rent", order("denied")).err().context("the peer accepted a bid without a vouch")?;
    ensure!(denial.to_string().contains(&format!("has not vouched for {}", host.account.did)), "{denial}");

    account.vouch_for(&host.account.did)?;
    let id = MachineId(serde_json::from_value(peer.call("rent", order("allowed"))?)?);
    until("the VM", WAIT_TIMEOUT, || Ok(host.vms.vms.lock().contains_key(&id)))?;
    let user_data = host.vms.vms.lock()[&id].0.user_data.expose().to_owned();
    peer.call("boot", json!({"userData": user_data, "programs": {TOOLS_PROGRAM: fixture.artifacts.program}}))?;
    assert_eq!(peer.call("waitUntilHeld", "allowed")?, "sealed");
    peer.call("release", "allowed")?;
    assert_eq!(peer.call("waitUntilTerminated", "allowed")?, "deleted_on_request");
    ensure!(host.vms.vms.lock().is_empty(), "a VM is still running");
    peer.teardown()?;
    fixture.relay.teardown()
}
