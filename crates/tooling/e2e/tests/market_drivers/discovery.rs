//! Finds bidders on a large and busy network, within its rate limits, and names the server that fails.

use crate::fixture::{Fixture, REFUSED_AT_FIRST, Running, until};
use crate::public_network::{PublicNetwork, fake_did};
use anyhow::{Context, Result};
use atproto::Secret;
use atproto::http::origin;
use axum::http::StatusCode;
use jiff::SignedDuration;
use market::{Kind, Network, RelayRegistration, Repository, Requester, Source};
use market_protocol::requester::{Contract, Outcome, Step};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Starts a requester that reaches every server through `public`, and knows no bidder.
async fn start_requester(
    fixture: &mut Fixture,
    public: &PublicNetwork,
    sources: &[Source],
    bid_window: SignedDuration,
) -> Result<Running<Requester>> {
    fixture.network = Network::new(public.resolver()?, Some(links::testing::endpoint().await));
    let did = fixture.requester.repository.did().clone();
    let repository = Repository::password(public.resolver()?, did, Secret::new(e2e::gateway::PASSWORD));
    let configure = |role: &mut Requester| {
        role.accounts = Arc::new(repository);
        (role.relays, role.bidders) = (vec![public.url.clone()], Vec::new());
        // The defaults have the same ratio.
        (role.options.bid_window, role.options.poll_interval) = (bid_window, bid_window / 15);
    };
    fixture.start_requester_with(sources, configure).await
}

fn list_live_bidders(public: &PublicNetwork, count: usize) {
    let mut state = public.state.lock();
    state.listed = (0..count).map(fake_did).collect();
    state.live = (0..count).map(fake_did).collect();
}

async fn wait_for_outcome(requester: &Running<Requester>, name: &str) -> Result<Contract> {
    until("an outcome", async || Ok(requester.get(name).is_some_and(|object| object.state.outcome.is_some()))).await?;
    Ok(requester.get(name).context("no contract")?.state.clone())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_of_1200_accounts_wins_on_a_busy_relay_and_the_idle_requester_disconnects() -> Result<()> {
    let mut fixture = Fixture::new().await?;
    let bidder = fixture.start_bidder(&[]).await?;
    let _endpoint = fixture.advertise(&bidder).await?;
    let public = PublicNetwork::start(&fixture).await?;
    let live = [0, 599, 1099].map(fake_did);
    {
        let mut state = public.state.lock();
        state.listed = (0..1199).map(fake_did).chain([fixture.bidder.repository.did().clone()]).collect();
        state.live = live.clone().into();
        state.latency = Duration::from_millis(300);
    }
    let sources = [Source::Firehose(public.url.clone())];
    let requester = start_requester(&mut fixture, &public, &sources, SignedDuration::from_secs(30)).await?;
    let started = Instant::now();
    fixture.request(&requester, "first").await?;
    println!("the first search took {:?} and {} reads", started.elapsed(), public.requests("getRecord"));
    requester.wait_for_step("first", Step::Held).await?;
    fixture.wait_for_vms(1).await?;

    // On a slow machine, a search ends at its time limit and the next one reads further accounts.
    let mut searches_left = 5;
    let cached_search = loop {
        let name = format!("later-{searches_left}");
        let reads_before = public.requests("getRecord");
        let started = Instant::now();
        fixture.request(&requester, &name).await?;
        let reads = public.requests("getRecord") - reads_before;
        println!("a later search took {:?} and {reads} reads", started.elapsed());
        requester.wait_for_step(&name, Step::Held).await?;
        if reads < 100 {
            break name;
        }
        requester.release(&name).await?;
        fixture.wait_for_vms(1).await?;
        searches_left -= 1;
        assert!(searches_left > 0, "{reads} reads");
    };
    let invited = requester.get(&cached_search).context("no contract")?.state.invited.clone();
    assert!(invited.len() == 4 && live.iter().all(|did| invited.contains(did)), "{invited:?}");
    until("the end of the stream", async || Ok(public.state.lock().open_streams == 0)).await?;
    assert!(public.state.lock().streamed_bytes > 0);
    requester.stop().await?;

    // A requester that only holds VMs reads one allowance, and then waits for the next hour.
    public.state.lock().streamed_bytes = 0;
    let _requester = start_requester(&mut fixture, &public, &sources, SignedDuration::from_secs(30)).await?;
    until("the pause of the stream", async || {
        let state = public.state.lock();
        Ok(state.streamed_bytes > 0 && state.open_streams == 0)
    })
    .await?;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let state = public.state.lock();
    println!("the relay sent {} bytes to the idle requester", state.streamed_bytes);
    assert!(state.open_streams == 0 && state.streamed_bytes < 1_000_000, "{} bytes", state.streamed_bytes);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_error_names_the_server_that_failed() -> Result<()> {
    let mut fixture = Fixture::new().await?;
    let public = PublicNetwork::start(&fixture).await?;
    let server = origin(&public.url);
    list_live_bidders(&public, 2);
    let requester = start_requester(&mut fixture, &public, &[], SignedDuration::from_secs(3)).await?;
    for (method, status, expected) in [
        ("listReposByCollection", StatusCode::NOT_FOUND, format!("relay {server} cannot list bidders")),
        ("listReposByCollection", StatusCode::NOT_FOUND, "--market-bidder".into()),
        ("listReposByCollection", StatusCode::BAD_GATEWAY, format!("on the AT Protocol relay {server}")),
        ("getRecord", StatusCode::TOO_MANY_REQUESTS, format!("the PDS {server} is limiting the requests")),
        ("getRecord", StatusCode::BAD_GATEWAY, "cannot read the records of any bidder".into()),
    ] {
        public.state.lock().failures = [(method, status)].into();
        let error = fixture.request(&requester, "vm").await.unwrap_err().to_string();
        assert!(error.contains(&expected), "{error}");
        let relay_check = requester.network().check_relay(&public.url).await;
        assert_eq!(relay_check.is_err_and(|error| !error.is_retryable()), status == StatusCode::NOT_FOUND);
    }

    public.state.lock().failures = [("getServiceAuth", StatusCode::INTERNAL_SERVER_ERROR)].into();
    fixture.request(&requester, "vm").await?;
    let contract = wait_for_outcome(&requester, "vm").await?;
    assert_eq!(contract.outcome, Some(Outcome::WriteFailed), "{}", contract.message);
    assert!(contract.message.contains(&format!("the account's own PDS {server}")), "{}", contract.message);

    // The bidders of the last search outlast an outage of the relay.
    public.state.lock().failures = [("listReposByCollection", StatusCode::BAD_GATEWAY)].into();
    fixture.request(&requester, "next").await?;
    assert_eq!(requester.get("next").context("no contract")?.state.invited.len(), 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_account_rents_although_its_pds_refuses_a_service_in_the_audience() -> Result<()> {
    let mut fixture = Fixture::new().await?;
    let bidder = fixture.start_bidder(&[]).await?;
    let _endpoint = fixture.advertise(&bidder).await?;
    let public = PublicNetwork::start(&fixture).await?;
    public.state.lock().listed = vec![fixture.bidder.repository.did().clone()];
    for status in [StatusCode::INTERNAL_SERVER_ERROR, StatusCode::BAD_REQUEST, StatusCode::FORBIDDEN] {
        public.state.lock().service_audience_status = Some(status);
        // A new requester has no cached token.
        let requester = start_requester(&mut fixture, &public, &[], SignedDuration::from_secs(15)).await?;
        let name = format!("vm-{}", status.as_u16());
        fixture.request(&requester, &name).await?;
        requester.wait_for_step(&name, Step::Held).await?;
        requester.stop().await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bidder_that_is_loading_its_image_wins_within_the_bid_window() -> Result<()> {
    let fixture = Fixture::new().await?;
    let bidder = fixture.start_bidder(&[]).await?;
    let _endpoint = fixture.advertise(&bidder).await?;
    let poll_often = |role: &mut Requester| role.options.poll_interval = SignedDuration::from_millis(200);
    let requester = fixture.start_requester_with(&[], poll_often).await?;
    fixture.request(&requester, REFUSED_AT_FIRST).await?;
    requester.wait_for_step(REFUSED_AT_FIRST, Step::Held).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_that_the_relay_drops_skips_to_the_present() -> Result<()> {
    let fixture = Fixture::new().await?;
    let public = PublicNetwork::start(&fixture).await?;
    let _bidder = fixture.start_bidder(&[Source::Firehose(public.url.clone())]).await?;
    until("a stored cursor", async || Ok(!fixture.bidder.objects(Kind::StateSync).await?.is_empty())).await?;
    public.state.lock().drops_consumer = true;
    until("a second connection", async || Ok(public.state.lock().cursors.len() == 2)).await?;
    assert_eq!(public.state.lock().cursors, [None, None]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bidder_rewrites_its_offering_until_it_is_listed_and_accepts_a_refusal() -> Result<()> {
    const HOUR: Duration = Duration::from_secs(3600);
    let fixture = Fixture::new().await?;
    let public = PublicNetwork::start(&fixture).await?;
    let bidder = fixture.bidder.repository.did();
    let mut registration = RelayRegistration::new(public.url.clone());
    // Returns whether the offering must be written, and whether the next check is within an hour.
    let mut check = async || {
        let needs_write = registration.check(&fixture.network, bidder).await;
        (needs_write, registration.next_check() < Instant::now() + HOUR)
    };
    public.state.lock().failures = [("requestCrawl", StatusCode::FORBIDDEN)].into();
    assert_eq!(check().await, (false, false));
    public.state.lock().failures = [("requestCrawl", StatusCode::BAD_GATEWAY)].into();
    assert_eq!(check().await, (false, true));
    public.state.lock().failures.clear();
    assert_eq!([check().await, check().await, check().await], [(false, true), (true, true), (true, true)]);
    public.state.lock().listed = (0..1100).map(fake_did).chain([bidder.clone()]).collect();
    assert_eq!(check().await, (false, false));
    assert_eq!(public.requests("requestCrawl"), 3);
    Ok(())
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn concurrent_auctions_stay_within_the_request_limit_of_a_pds() -> Result<()> {
        let mut fixture = Fixture::new().await?;
        let public = PublicNetwork::start(&fixture).await?;
        list_live_bidders(&public, 32);
        let requester = start_requester(&mut fixture, &public, &[], SignedDuration::from_secs(3)).await?;
        let names: Vec<_> = (0..10).map(|index| format!("vm-{index}")).collect();
        futures_util::future::try_join_all(names.iter().map(|name| fixture.request(&requester, name))).await?;
        for name in &names {
            let contract = wait_for_outcome(&requester, name).await?;
            assert_eq!((contract.outcome, contract.invited.len()), (Some(Outcome::NoBids), 32), "{}", contract.message);
        }
        let (tokens, reads) = (public.requests("getServiceAuth"), public.requests("getRecord"));
        println!("10 auctions took {tokens} tokens and {reads} reads");
        assert!(tokens <= 3 * 32 && reads < 2500, "{tokens} tokens and {reads} reads");
        Ok(())
    }
}
