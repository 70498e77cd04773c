//! Tests the bids and the VM starts of a bidder that drains.

use super::Fixture;
use anyhow::Result;
use e2e::gateway::block_on;
use e2e::{WAIT_TIMEOUT, until};
use futures_util::FutureExt;
use market::{Kind, Table};
use market_protocol::requester::Step;
use serde_json::Value;

#[test]
fn a_draining_bidder_stores_an_rfp_instead_of_bidding() -> Result<()> {
    let fixture = Fixture::start()?;
    let count = |kind| anyhow::Ok(block_on(Table::<Value>::new(fixture.bidder_client.clone(), kind).list())?.len());
    fixture.drain.withdraw();
    fixture.request("deferred")?;
    until("the stored RFP", WAIT_TIMEOUT, || Ok(count(Kind::StateSync)? > 0))?;
    assert_eq!(count(Kind::Bid)?, 0);

    fixture.drain.restore();
    fixture.wait_for("deferred", |contract| contract.step() == Step::Receipt).map(drop)
}

#[test]
fn a_drain_waits_for_a_vm_that_is_being_started() -> Result<()> {
    let fixture = Fixture::start()?;
    let is_drained = || fixture.drain.begin().now_or_never().is_some();
    let blocked_start = fixture.provider.start_lock.try_lock()?;
    fixture.rent("starting")?;
    assert!(!is_drained());
    drop(blocked_start);
    until("the end of the drain", WAIT_TIMEOUT, || Ok(is_drained()))
}
