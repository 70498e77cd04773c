//! Runs both parties to VM rentals in this process, with real servers for records and state but without real VMs.
//!
//! The *requester* keeps a *contract* per VM. It publishes a request for proposals (RFP), the host (*bidder*) publishes
//! a bid, the requester accepts it, and the bidder confirms with a receipt. The contract is then `Held`. Each party
//! learns of the other's records from a direct call, or from an event stream in which a *cursor* marks its position.
//!
//! A stream comes from an account server (PDS), from a relay that merges such streams (both are a `Firehose`), or from
//! Jetstream, which filters a relay's stream. StateSync objects store the cursors and the unprocessed messages.

mod discovery;
mod fixture;
mod isolation;
mod jetstream;
mod lifetime;
mod public_network;
mod restore;
mod sharding;
mod write_limits;

use anyhow::{Context, Result};
use atproto::{HandleResolution, HttpClient, HttpOptions, Resolver, ResolverOptions};
use fixture::{BIDDER_CPUS, Fixture, Party, until};
use market::{ErrorKind, Kind, Network, Source};
use market_protocol::Message;
use market_protocol::outbox::Call;
use market_protocol::records::{Accept, Rfp};
use market_protocol::requester::{Outcome, Step};
use std::io::ErrorKind::WouldBlock;
use std::net::TcpListener;

#[tokio::test(flavor = "multi_thread")]
async fn calls_alone_complete_rentals_and_leave_nothing() -> Result<()> {
    let fixture = Fixture::new().await?;
    let bidder = fixture.start_bidder(&[]).await?;
    let _endpoint = fixture.advertise(&bidder).await?;
    let requester = fixture.start_requester(&[]).await?;
    for name in ["first", "second", "third"] {
        fixture.request(&requester, name).await?;
        requester.wait_for_step(name, Step::Held).await?;
        fixture.wait_for_vms(1).await?;
        requester.release(name).await?;
        fixture.wait_for_vms(0).await?;
    }
    until("the deletion of all states", async || Ok(requester.list().is_empty() && bidder.list().is_empty())).await?;
    assert!(fixture.requester.objects(Kind::ComputeContract).await?.is_empty());
    assert!(fixture.bidder.objects(Kind::Bid).await?.is_empty());
    assert_eq!(fixture.count_records::<Rfp>().await? + fixture.count_records::<Accept>().await?, 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_requests_do_not_exceed_the_capacity() -> Result<()> {
    let fixture = Fixture::new().await?;
    let bidder = fixture.start_bidder(&[]).await?;
    let _endpoint = fixture.advertise(&bidder).await?;
    let requester = fixture.start_requester(&[]).await?;
    for index in 0..3 * BIDDER_CPUS {
        fixture.request(&requester, &format!("vm-{index}")).await?;
    }
    until("a capacity error for each excess request", async || {
        let contracts = requester.list();
        let errors =
            contracts.iter().flat_map(|object| object.state.declined.values().chain(object.state.replaced.values()));
        Ok(errors.filter(|error| error.kind == ErrorKind::CapacityExceeded).count() == 2 * BIDDER_CPUS)
    })
    .await?;
    fixture.wait_for_vms(BIDDER_CPUS).await
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_of_a_relay_and_a_pds_deliver_records_published_during_restarts() -> Result<()> {
    let fixture = Fixture::new().await?;
    let [relay, pds] =
        [fixture.servers.relay_url(), fixture.servers.pds_url()].map(|url| Source::Firehose(url.clone()));
    rent_across_restarts(&fixture, &[relay], &[pds]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn jetstream_delivers_records_published_during_restarts() -> Result<()> {
    let fixture = Fixture::new().await?;
    let sources = [Source::Jetstream(jetstream::start(fixture.servers.relay_url()).await?)];
    rent_across_restarts(&fixture, &sources, &sources).await
}

/// Publishes the RFP and the bid while their recipients are stopped. The bidder advertises no address, so the requester
/// can neither call it nor poll for its bid.
async fn rent_across_restarts(
    fixture: &Fixture,
    bidder_sources: &[Source],
    requester_sources: &[Source],
) -> Result<()> {
    let bidder = fixture.start_bidder(bidder_sources).await?;
    fixture.bidder.wait_for_cursor().await?;
    bidder.stop().await?;

    let requester = fixture.start_requester(requester_sources).await?;
    fixture.request(&requester, "vm").await?;
    requester.wait_for_step("vm", Step::RfpSubmitted).await?;
    fixture.requester.wait_for_cursor().await?;
    requester.stop().await?;

    let bidder = fixture.start_bidder(bidder_sources).await?;
    until("a published bid", async || Ok(bidder.list().iter().any(|bid| bid.state.outbox.entries().is_empty())))
        .await?;
    let requester = fixture.start_requester(requester_sources).await?;
    requester.wait_for_step("vm", Step::Held).await?;
    fixture.wait_for_vms(1).await?;

    requester.release("vm").await?;
    fixture.wait_for_vms(0).await?;
    until("the idle requester to drop its contract and cursor", async || {
        Ok(requester.list().is_empty() && fixture.requester.objects(Kind::StateSync).await?.is_empty())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_arrives_during_an_outage_is_handled_after_a_restart() -> Result<()> {
    let mut fixture = Fixture::new().await?;
    let requester = fixture.start_requester(&[]).await?;
    // This directory of accounts never answers, so the bidder cannot find the server that has the RFP.
    let directory = TcpListener::bind("127.0.0.1:0")?;
    let broken = resolver(HttpOptions::loopback(), &format!("http://{}", directory.local_addr()?))?;
    let working = std::mem::replace(&mut fixture.network, Network::new(broken, None));
    let bidder = fixture.start_bidder(&[Source::Firehose(fixture.servers.relay_url().clone())]).await?;
    fixture.bidder.wait_for_cursor().await?;
    fixture.request(&requester, "vm").await?;
    until("a stored message", async || has_stored_message(&fixture.bidder).await).await?;
    bidder.stop().await?;

    fixture.network = working;
    let bidder = fixture.start_bidder(&[]).await?;
    until("a bid", async || Ok(bidder.list().len() == 1 && !has_stored_message(&fixture.bidder).await?)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_contract_that_the_bidder_ends_remains_until_it_is_released() -> Result<()> {
    let fixture = Fixture::new().await?;
    let bidder = fixture.start_bidder(&[]).await?;
    let _endpoint = fixture.advertise(&bidder).await?;
    let requester = fixture.start_requester(&[Source::Firehose(fixture.servers.relay_url().clone())]).await?;
    fixture.request(&requester, "vm").await?;
    requester.wait_for_step("vm", Step::Held).await?;
    fixture.requester.wait_for_cursor().await?;
    let name = bidder.list()[0].name.clone();
    let terminate = bidder.update(&name, |bid, context| {
        bid.terminate(market_protocol::records::TerminationReason::Oom, None, context.now);
        Ok(())
    });
    terminate.await?;
    until("the deletion of the RFP", async || Ok(fixture.count_records::<Rfp>().await? == 0)).await?;
    assert_eq!(requester.get("vm").context("no contract")?.state.outcome, Some(Outcome::Terminated));
    requester.release("vm").await?;
    until("the deletion of the contract", async || Ok(requester.list().is_empty())).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_callback_outside_the_allowed_networks_is_not_contacted() -> Result<()> {
    let fixture = Fixture::new().await?;
    let requester = fixture.start_requester(&[]).await?;
    fixture.request(&requester, "vm").await?;
    let message = requester.list()[0].state.rfp.clone().and_then(Message::from_stream).context("no RFP")?;

    let target = TcpListener::bind("127.0.0.1:0")?;
    target.set_nonblocking(true)?;
    let public_only = Network::new(resolver(HttpOptions::default(), fixture.servers.plc_url().as_str())?, None);
    let callback = Some(format!("https://{}", target.local_addr()?));
    let call = Call { peer: fixture.bidder.repository.did().clone(), callback, message };
    let error = public_only.deliver(&fixture.requester.repository, &call).await.unwrap_err();
    assert!(error.message.contains("private addresses") && !error.is_retryable(), "{error}");
    assert_eq!(target.accept().unwrap_err().kind(), WouldBlock);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_bid_is_dropped_when_its_rfp_is_deleted() -> Result<()> {
    let fixture = Fixture::new().await?;
    let bidder = fixture.start_bidder(&[Source::Firehose(fixture.servers.relay_url().clone())]).await?;
    fixture.bidder.wait_for_cursor().await?;
    // Without a stream, the requester never learns of the bid.
    let requester = fixture.start_requester(&[]).await?;
    fixture.request(&requester, "vm").await?;
    until("an open bid", async || Ok(bidder.usage().open_bids == 1)).await?;
    requester.release("vm").await?;
    until("the deletion of the contract", async || Ok(requester.list().is_empty())).await?;
    // A restart makes the bidder poll immediately.
    bidder.stop().await?;
    let bidder = fixture.start_bidder(&[]).await?;
    until("the deletion of the bid", async || Ok(bidder.list().is_empty())).await
}

async fn has_stored_message(party: &Party) -> Result<bool> {
    Ok(party.objects(Kind::StateSync).await?.iter().any(|state| state["type"] == "Message"))
}

fn resolver(http: HttpOptions, directory_url: &str) -> Result<Resolver> {
    let options = ResolverOptions::new(directory_url.parse()?, HandleResolution::Service(directory_url.parse()?));
    Ok(Resolver::new(HttpClient::new(http), options))
}
