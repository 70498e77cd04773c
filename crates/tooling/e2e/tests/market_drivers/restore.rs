//! A requester that has lost contracts, as after a restore, releases their VMs.

use crate::fixture::Fixture;
use anyhow::{Context, Result};
use jiff::SignedDuration;
use market_protocol::records::Accept;
use market_protocol::requester::Step;

#[tokio::test(flavor = "multi_thread")]
async fn only_the_unknown_vms_of_the_same_callback_are_released() -> Result<()> {
    let mut fixture = Fixture::new().await?;
    let bidder = fixture.start_bidder(&[]).await?;
    let mut options = (*bidder.role().options()).clone();
    (options.poll_interval, options.orphan_grace_period) = (SignedDuration::from_millis(250), SignedDuration::ZERO);
    bidder.role().set_options(options);
    let _endpoint = fixture.advertise(&bidder).await?;

    // The test's own servers stand for the callbacks of two gateways. They refuse the calls, so the requester polls.
    let callbacks = [fixture.servers.plc_url(), fixture.servers.relay_url()].map(atproto::http::origin);
    fixture.callback = Some(callbacks[0].clone());
    let other = fixture.start_requester(&[]).await?;
    fixture.request(&other, "of-another-gateway").await?;
    other.wait_for_step("of-another-gateway", Step::Held).await?;
    other.discard("of-another-gateway").await?;
    other.stop().await?;

    fixture.callback = Some(callbacks[1].clone());
    let requester = fixture.start_requester(&[]).await?;
    for name in ["before-the-backup", "after-the-backup"] {
        fixture.request(&requester, name).await?;
        requester.wait_for_step(name, Step::Held).await?;
    }
    fixture.wait_for_vms(3).await?;
    let lost = requester.get("after-the-backup").and_then(|contract| contract.state.winner.clone());
    requester.discard("after-the-backup").await?;

    let released = requester.release_unknown_vms(fixture.requester.repository.did()).await?;
    assert_eq!(released, [lost.context("no winner")?.accept.uri]);
    fixture.wait_for_vms(2).await?;
    assert_eq!(fixture.count_records::<Accept>().await?, 2);
    Ok(())
}
