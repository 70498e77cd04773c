//! Rents VMs from the test peer, a bidder that behaves like the market's other implementation.
//!
//! The tests of secrets, and those in which the peer is the requester, are in `guest_events::market_peer`.

pub(crate) mod agents;
pub(crate) mod driver;
mod extended;
mod guest_features;
mod opentunnel;
mod stream;
pub(crate) mod webrtc;

use anyhow::{Result, ensure};
use driver::{Guests, Peer};
use e2e::market::{MarketOptions, Network};
use e2e::rental::RentalEnv;
use e2e::{WAIT_TIMEOUT, until};
use jiff::{SignedDuration, Timestamp};
use serde_json::json;

const ACCEPT: &str = "com.publicdomainrelay.temp.market.accept";
const EVENT: &str = "com.publicdomainrelay.temp.market.event";
const DELETE: &str = "com.publicdomainrelay.temp.compute.events.vm.delete";

/// Starts a gateway whose only bidder is the peer.
fn start() -> Result<(RentalEnv, Peer)> {
    let env = RentalEnv::on_market(Network::local()?, MarketOptions::new(0))?;
    let market = env.market()?;
    let account = driver::account(&market.network, &market.tenant)?;
    let peer = Peer::bidder(&market.network, &market.relay, &account, Guests::Sandboxes)?;
    Ok((env, peer))
}

/// Requests a VM whose public name is its own name.
fn request(env: &RentalEnv, name: &str, lifetime: SignedDuration) -> Result<()> {
    let request = json!({"name": name, "vmName": name, "expiresAt": Timestamp::now() + lifetime});
    env.call("requestVm", &json!({"request": request, "secrets": []})).map(drop)
}

fn wait_for_deletion(env: &RentalEnv, collection: &str) -> Result<()> {
    until(&format!("the deletion of {collection}"), WAIT_TIMEOUT, || Ok(env.tenant.records(collection)?.is_empty()))
}

/// Lets the peer confirm a rental only after `give_up` has made the gateway withdraw its accept.
fn check_late_receipt(env: &RentalEnv, peer: &mut Peer, give_up: impl FnOnce(&str) -> Result<()>) -> Result<()> {
    peer.call("withholdReceipt", "late")?;
    request(env, "late", SignedDuration::from_hours(1))?;
    peer.call("waitForAccept", "late")?;
    give_up("late")?;
    wait_for_deletion(env, ACCEPT)?;
    peer.call("issueReceipt", "late")?;
    assert_eq!(peer.call("waitUntilTerminated", "late")?, "deleted_on_request");
    Ok(())
}

mod long {
    use super::*;

    #[test]
    fn the_peer_keeps_no_vm_after_a_release_a_cancellation_or_its_expiry() -> Result<()> {
        let (env, mut peer) = start()?;

        // The peer acknowledges the delete event, and reads its payload a second later.
        peer.call("delayEvents", 1000)?;
        request(&env, "slow", SignedDuration::from_hours(1))?;
        peer.boot("slow")?;
        env.wait_for_phase("slow", "Ready")?;
        let released = env.release("slow")?;
        assert_eq!(peer.call("waitUntilTerminated", "slow")?, "deleted_on_request");
        assert_eq!(released["end"]["termination"], "deleted_on_request");

        check_late_receipt(&env, &mut peer, |name| env.release(name).map(drop))?;

        // The peer ends a VM after a day unless its record has an expiry.
        request(&env, "week", SignedDuration::from_hours(7 * 24))?;
        env.wait_for_phase("week", "Starting")?;
        ensure!(peer.call("expire", 7 * 24)? == json!([]), "the peer ended the VM before the end of its rental");
        assert_eq!(peer.call("expire", 365 * 24)?, json!(["week"]));
        assert_eq!(env.wait_for_phase("week", "Ended")?["end"]["termination"], "expired");

        [ACCEPT, EVENT, DELETE].into_iter().try_for_each(|collection| wait_for_deletion(&env, collection))?;
        peer.teardown()?;
        env.teardown()
    }
}
