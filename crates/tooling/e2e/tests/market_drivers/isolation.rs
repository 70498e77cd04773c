//! One account's messages and rentals do not affect those of others.

use crate::fixture::{Fixture, PANICS_IN_CHECK, PANICS_IN_START, until};
use anyhow::{Context, Result};
use market::Kind;
use market_protocol::records::Rfp;
use market_protocol::requester::Step;
use market_protocol::{Message, RecordType, StrongRef};

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_affects_only_its_own_message_or_rental() -> Result<()> {
    let fixture = Fixture::new().await?;
    let bidder = fixture.start_bidder(&[]).await?;
    let _endpoint = fixture.advertise(&bidder).await?;
    let requester = fixture.start_requester(&[]).await?;
    fixture.request(&requester, PANICS_IN_CHECK).await?;
    until("the rejection of the message", async || {
        let contract = requester.get(PANICS_IN_CHECK).context("no contract")?;
        Ok(contract.state.declined.values().any(|error| error.message.contains("internal error")))
    })
    .await?;

    // The task of the first rental is restarted, and then starts its VM.
    for name in [PANICS_IN_START, "ordinary"] {
        fixture.request(&requester, name).await?;
    }
    fixture.wait_for_vms(2).await?;
    bidder.stop().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_vouched_requester_gets_a_bid_while_strangers_fill_the_inbox() -> Result<()> {
    const MESSAGES_PER_AUTHOR: usize = 64;
    let fixture = Fixture::new().await?;
    // The directory does not know these accounts, so their messages are retried for minutes. The first one has the
    // oldest messages, but the bidder has vouched for it.
    let authors = ["v", "a", "b", "c", "d"].map(|letter| format!("did:plc:{}", letter.repeat(24)));
    market::trust::vouch(&fixture.bidder.repository, &authors[0].parse()?).await?;
    let total = authors.len() * MESSAGES_PER_AUTHOR;
    for index in 0..total {
        let author = &authors[index / MESSAGES_PER_AUTHOR];
        let uri = format!("at://{author}/{}/rfp{index}", Rfp::NSID);
        let cid = "bafyreigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi";
        let reference: StrongRef = serde_json::from_value(serde_json::json!({"uri": uri, "cid": cid}))?;
        fixture.bidder.store_message(&Message::from_stream(reference).context("not a message")?).await?;
    }
    let bidder = fixture.start_bidder(&[]).await?;
    let _endpoint = fixture.advertise(&bidder).await?;
    let requester = fixture.start_requester(&[]).await?;
    fixture.request(&requester, "vm").await?;
    requester.wait_for_step("vm", Step::Held).await?;
    let stored = async || fixture.bidder.objects(Kind::StateSync).await;
    until("the deletion of a displaced message", async || Ok(stored().await?.len() < total)).await?;
    let vouched = stored().await?.iter().filter(|state| state.to_string().contains(&authors[0])).count();
    assert_eq!(vouched, MESSAGES_PER_AUTHOR);
    Ok(())
}
