//! Tests opentunnel in the VMs of our bidder, which run in the test peer's sandboxes.

use super::{Fixture, wait};
use crate::market_peer::driver::{Guests, Peer};
use anyhow::{Context, Result};
use compute_api::vm::TOOLS_PROGRAM;
use e2e::gateway::block_on;
use e2e::{WAIT_TIMEOUT, until};
use rental::Request;
use runtime::{Shutdown, TaskSet};
use serde_json::json;

/// Waits for the bidder's only VM, and runs its user data.
fn boot(fixture: &Fixture, peer: &mut Peer) -> Result<()> {
    let vms = &fixture.host.vms.vms;
    until("the VM", WAIT_TIMEOUT, || Ok(vms.lock().len() == 1))?;
    let user_data = vms.lock().values().next().context("no VM")?.0.user_data.expose().to_owned();
    peer.call("boot", json!({"userData": user_data, "programs": {TOOLS_PROGRAM: fixture.artifacts.program}})).map(drop)
}

mod long {
    use super::*;

    #[test]
    fn the_peer_and_our_requester_get_urls_from_our_bidder() -> Result<()> {
        let fixture = Fixture::new()?;
        let _bidder = fixture.start_bidder()?;
        let mut peer = Peer::requester(&fixture.network, &fixture.relay, &fixture.tenant, Guests::Sandboxes)?;
        let tunnel = peer.call("startOpentunnel", "web")?;

        peer.rent(&fixture.host.account, json!({"name": "theirs", "disk": "10G", "tunnel": tunnel}))?;
        boot(&fixture, &mut peer)?;
        let url = peer.call("waitForUrl", "theirs")?;
        assert_eq!(peer.call("visit", url)?, "the site");
        peer.call("release", "theirs")?;
        peer.call("waitUntilTerminated", "theirs")?;

        let mut tasks = TaskSet::new(Shutdown::new());
        let rentals = fixture.start_requester(false, &mut tasks)?;
        let mut request = Request::new("ours");
        request.opentunnels.push(serde_json::from_value(tunnel)?);
        let id = block_on(rentals.request(&fixture.tenant.did, request, Vec::new()))?.id;
        boot(&fixture, &mut peer)?;
        let rental = wait(rentals.wait_for(&id, |rental| rental.address(Some("web")).is_some()));
        let rental = rental.with_context(|| peer.output())?.context("no rental")?;
        assert_eq!(peer.call("visit", rental.address(Some("web")))?, "the site");
        peer.teardown()?;
        fixture.relay.teardown()
    }
}
