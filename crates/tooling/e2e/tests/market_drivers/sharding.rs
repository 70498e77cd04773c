//! Two requester processes on one store, between which the account's shard moves.

use crate::fixture::{Fixture, until};
use anyhow::{Context, Result};
use atproto::Did;
use atproto::xrpc::{self, Call};
use market::{Contracts, ErrorKind, Location, Sharding, Source};
use market_protocol::records::{Bid, Rfp};
use market_protocol::requester::Step;
use market_protocol::{Message, RecordType};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;

const SHARD: u8 = 7;

/// Forwards messages to the driver that it holds.
#[derive(Default)]
struct OneShard(Mutex<Option<Contracts>>);

#[async_trait::async_trait]
impl Sharding for OneShard {
    fn name(&self) -> &str {
        "replica"
    }

    async fn shard_of(&self, _: &Did) -> market::Result<u8> {
        Ok(SHARD)
    }

    async fn forward(&self, _: u8, message: Vec<u8>) -> market::Result<Vec<u8>> {
        let owner = self.0.lock().clone().ok_or_else(|| ErrorKind::Unavailable.error("the shard has no owner"))?;
        Ok(owner.receive_forwarded(&message).await)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_contract_from_before_the_replicas_moves_with_its_shard() -> Result<()> {
    let (fixture, sharding) = (Fixture::new().await?, Arc::new(OneShard::default()));
    let bidder = fixture.start_bidder(&[]).await?;
    let _endpoint = fixture.advertise(&bidder).await?;
    let single = fixture.start_requester(&[]).await?;
    fixture.request(&single, "vm").await?;
    single.wait_for_step("vm", Step::Held).await?;
    single.stop().await?;

    let (first, second) = (fixture.start_replica(sharding.clone()), fixture.start_replica(sharding));
    first.grow([SHARD].into()).await?;
    second.grow([SHARD + 1].into()).await?;
    assert_eq!((first.locate("vm").await?, second.locate("vm").await?), (Location::Here, Location::Shard(SHARD)));
    assert_eq!(second.locate("other").await?, Location::Nowhere);
    let account = fixture.requester.repository.did();
    assert!(second.has_unfinished_elsewhere(account).await? && !first.has_unfinished_elsewhere(account).await?);
    let refusal = fixture.request(&second, "vm").await.err().context("the node was rented twice")?;
    assert!(refusal.to_string().contains("moving to another replica"), "{refusal}");

    first.shrink(BTreeSet::new()).await;
    first.release("vm").await?;
    second.grow([SHARD, SHARD + 1].into()).await?;
    assert_eq!(second.get("vm").map(|contract| contract.state.step()), Some(Step::Held));
    assert_eq!((first.list().len(), fixture.count_records::<Rfp>().await?), (0, 1));
    second.release("vm").await?;
    fixture.wait_for_vms(0).await?;
    until("the deletion of the contract", async || Ok(first.locate("vm").await? == Location::Nowhere)).await
}

/// The bidder advertises no address, so the requester can neither call it nor poll for its bid.
#[tokio::test(flavor = "multi_thread")]
async fn a_bid_at_another_replica_reaches_the_contract() -> Result<()> {
    let (fixture, sharding) = (Fixture::new().await?, Arc::new(OneShard::default()));
    let _bidder = fixture.start_bidder(&[Source::Firehose(fixture.servers.relay_url().clone())]).await?;
    fixture.bidder.wait_for_cursor().await?;
    let (owner, other) = (fixture.start_replica(sharding.clone()), fixture.start_replica(sharding.clone()));
    owner.grow([SHARD].into()).await?;
    *sharding.0.lock() = Some(Contracts::clone(&owner));
    fixture.request(&owner, "vm").await?;

    let pds = xrpc::Client::new(e2e::gateway::http_client(), fixture.servers.pds_url().clone());
    let list = Call::query("com.atproto.repo.listRecords").param("repo", fixture.bidder.repository.did());
    let list = list.param("collection", Bid::NSID);
    let first_bid = async || anyhow::Ok(pds.call::<Value>(&list).await?["records"][0].clone());
    until("a published bid", async || Ok(first_bid().await?.is_object())).await?;
    let bid = first_bid().await?;
    let message = Message::from_stream(serde_json::from_value(json!({"uri": bid["uri"], "cid": bid["cid"]}))?);
    assert!(owner.get("vm").is_some_and(|contract| contract.state.winner.is_none()));

    let delivery = json!({"message": message.context("not a bid")?, "receivedAt": jiff::Timestamp::now()});
    let acknowledgement: Value =
        serde_json::from_slice(&other.receive_forwarded(delivery.to_string().as_bytes()).await)?;
    assert!(acknowledgement.get("Ok").is_some(), "{acknowledgement}");
    owner.wait_for_step("vm", Step::Held).await?;
    assert!(other.list().is_empty());
    Ok(())
}
