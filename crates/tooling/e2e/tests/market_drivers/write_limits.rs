//! Both parties on a PDS that limits or rejects their writes, and the deletion of a bidder's old records.

use crate::fixture::{Fixture, until};
use anyhow::{Context, Result};
use atproto_server::{AccountState, RateLimits};
use jiff::{SignedDuration, Timestamp};
use market::{ErrorKind, Kind, Repository};
use market_protocol::bidder::{WriteBudget, WriteLimits};
use market_protocol::records::guest::Image;
use market_protocol::records::{Event, FreeBid, Relays};
use market_protocol::requester::{Outcome, Step};
use market_protocol::{Record, RecordType, RecordUri, StrongRef, rkey};
use serde_json::json;

async fn write(repository: &Repository) -> market::Result<()> {
    let relays = Relays { relays: Vec::new() };
    repository.put(&Record::new(repository.did(), rkey::singleton(), &relays, Timestamp::now())?).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rate_limit_stops_the_writes_of_all_rentals_and_names_its_reset_time() -> Result<()> {
    let fixture = Fixture::new().await?;
    let requester = fixture.start_requester(&[]).await?;
    let mut limits = RateLimits::reference();
    limits.writes[0].points = 0;
    fixture.servers.set_rate_limits(limits);
    fixture.request(&requester, "first").await?;
    requester.wait_for_step("first", Step::Released).await?;
    let contract = requester.get("first").context("no contract")?;
    assert_eq!(contract.state.outcome, Some(Outcome::WriteFailed));
    let reset = atproto::rate_limit::retry_time(&contract.state.message).context("no reset time")?;
    assert!(reset > Timestamp::now() + SignedDuration::from_mins(50), "{reset}");

    let error = fixture.request(&requester, "second").await.unwrap_err();
    assert!(error.to_string().ends_with(&reset.to_string()), "{error}");
    let identity = &fixture.requester.objects(Kind::MarketIdentity).await?[0];
    assert_eq!([&identity["phase"], &identity["message"]], [&json!("Unavailable"), &json!(error.to_string())]);
    until("the first deletion to wait for the reset", async || {
        Ok(requester.get("first").is_some_and(|object| object.state.outbox.next_due() == Some(reset)))
    })
    .await?;
    assert_eq!(fixture.servers.rate_limit_usage().rejections, 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_inactive_account_is_reported_as_such_and_not_called_again() -> Result<()> {
    let fixture = Fixture::new().await?;
    for (party, state, text) in [
        (&fixture.requester, AccountState::Deactivated, "the account is deactivated"),
        (&fixture.bidder, AccountState::TakenDown, "the account is taken down"),
    ] {
        fixture.servers.set_account_state(party.repository.did(), state).await?;
        let error = write(&party.repository).await.unwrap_err();
        assert!(error.kind == ErrorKind::Unavailable && error.message.contains(text), "{error:?}");
        fixture.servers.set_account_state(party.repository.did(), AccountState::Active).await?;
        assert_eq!(write(&party.repository.clone()).await, Err(error), "the PDS was called during the pause");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deactivated_requester_is_not_told_to_sign_in() -> Result<()> {
    let fixture = Fixture::new().await?;
    let requester = fixture.start_requester(&[]).await?;
    fixture.servers.set_rate_limits(RateLimits::reference());
    fixture.servers.set_account_state(fixture.requester.repository.did(), AccountState::Deactivated).await?;
    fixture.request(&requester, "first").await?;
    until("the RFP to wait for the next probe", async || {
        let contract = requester.get("first").context("no contract")?;
        let next_attempt = contract.state.outbox.next_due();
        Ok(next_attempt.is_some_and(|time| time > Timestamp::now() + SignedDuration::from_secs(30)))
    })
    .await?;

    let error = fixture.request(&requester, "second").await.unwrap_err();
    assert!(error.to_string().contains("the account is deactivated"), "{error}");
    assert_eq!(fixture.requester.objects(Kind::MarketIdentity).await?[0]["phase"], "Unavailable");
    assert_eq!(fixture.servers.rate_limit_usage().write_points, u64::from(atproto::rate_limit::UPDATE_POINTS));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_low_budget_refuses_bids_and_guest_events_but_not_a_termination() -> Result<()> {
    let fixture = Fixture::new().await?;
    let bidder = fixture.start_bidder(&[]).await?;
    let _endpoint = fixture.advertise(&bidder).await?;
    let requester = fixture.start_requester(&[]).await?;
    fixture.request(&requester, "first").await?;
    fixture.wait_for_vms(1).await?;
    let (name, event) = (bidder.list()[0].name.clone(), json!({"$type": Image::NSID, "marker": "a"}));
    bidder.publish_guest_event(&name, &event).await?;
    assert!(bidder.write_budget_full_at() > Timestamp::now() - SignedDuration::from_hours(1), "no write was counted");

    bidder.set_write_budget(WriteBudget::resume(WriteLimits::REFERENCE, Timestamp::MAX, Timestamp::now()));
    assert_eq!(bidder.publish_guest_event(&name, &event).await.unwrap_err().kind, ErrorKind::CapacityExceeded);
    fixture.request(&requester, "second").await?;
    until("the bidder to decline", async || {
        let contract = requester.get("second").context("no contract")?;
        Ok(contract.state.declined.values().any(|error| error.message.contains("write limit")))
    })
    .await?;
    requester.end("first", None).await?;
    until("the report of the termination", async || {
        let contract = requester.get("first").context("no contract")?;
        Ok(contract.state.winner.as_ref().is_some_and(|winner| winner.termination.is_some()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sweep_deletes_the_records_that_no_stored_bid_explains() -> Result<()> {
    let fixture = Fixture::new().await?;
    let (repository, now) = (&fixture.bidder.repository, Timestamp::now());
    let (did, last_week) = (repository.did(), now - SignedDuration::from_hours(7 * 24));
    let price =
        |key: String, time| anyhow::Ok(Record::new(did, key.parse()?, &FreeBid { reason: "free".into() }, time)?);
    let recent = price("bid-recent-payload".into(), now)?;
    // These fill more than one page.
    let mut old: Vec<_> =
        (0..101).map(|index| price(format!("bid-{index}-payload"), last_week)).collect::<Result<_>>()?;
    let receipt = RecordUri::new::<market_protocol::records::Receipt>(did, "receipt-old".parse()?);
    let receipt = StrongRef { uri: receipt, cid: recent.cid.clone() };
    let payload = Record::new(did, "guest-payload-old".parse()?, &Image { marker: "a".into() }, last_week)?;
    old.push(Record::new(
        did,
        "guest-event-old".parse()?,
        &Event { receipt, payload: payload.reference() },
        last_week,
    )?);
    old.push(payload);
    for record in old.iter().chain([&recent]) {
        repository.create(record).await?;
    }

    let bidder = fixture.start_bidder(&[]).await?;
    assert_eq!(bidder.sweep().await?, old.len());
    assert_eq!(bidder.sweep().await?, 0);
    assert_eq!(fixture.network.record(&old[old.len() - 1].uri).await?, None);
    assert!(fixture.network.record(&recent.uri).await?.is_some());
    Ok(())
}
