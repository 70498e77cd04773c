//! The relay for the market, which crawls the fixture's PDS as a foreign host.

use crate::*;
use atproto::{HandleResolution, Resolver, ResolverOptions};
use atproto_server::{AccountState, Listener, MarketRelay, RelayOptions};
use std::sync::Arc;
use store::Store;
use test_support::eventually_true;

const OFFERINGS: &str = "com.publicdomainrelay.temp.market.offering";

struct Relay {
    url: Url,
    task: tokio::task::JoinHandle<std::convert::Infallible>,
}

fn new_store() -> Arc<dyn Store> {
    Arc::new(store::Memory::default())
}

impl Relay {
    async fn serve(relay: Result<MarketRelay, atproto_server::Error>) -> Self {
        let relay = relay.unwrap();
        let Listener { socket, url } = Listener::loopback(0).await.unwrap();
        Self { url, task: runtime::spawn(async move { relay.serve(socket, None).await }) }
    }

    async fn start(fixture: &Fixture, store: Arc<dyn Store>, options: RelayOptions) -> Self {
        Self::serve(MarketRelay::start(store, None, fixture.network.resolver(), options).await).await
    }

    async fn stop(self) {
        self.task.abort();
        assert!(self.task.await.unwrap_err().is_cancelled());
    }

    async fn crawl(&self, url: &Url) -> Result<Value, xrpc::Error> {
        procedure(&client(&self.url), "sync.requestCrawl", json!({"hostname": url.authority()})).await
    }

    async fn list(&self, collection: &str) -> Result<Value, xrpc::Error> {
        query(&client(&self.url), "sync.listReposByCollection", &[("collection", collection)]).await
    }

    async fn wait_for_bidders(&self, bidders: &[&Did]) {
        let expected: Value = bidders.iter().map(|did| json!({"did": did})).collect();
        eventually_true("the list of bidders", async || self.list(OFFERINGS).await.unwrap()["repos"] == expected).await;
    }
}

async fn write_offering(fixture: &Fixture, method: &str, rkey: &str) {
    fixture.write(method, json!({"collection": OFFERINGS, "rkey": rkey})).await.unwrap();
}

async fn bidder() -> Fixture {
    let fixture = Fixture::with_options(Options { retained_events: 8, ..Options::for_tests() }).await;
    write_offering(&fixture, "createRecord", "self").await;
    fixture
}

#[tokio::test]
async fn a_bidder_is_listed_from_old_records_across_restarts_and_only_while_active() {
    let fixture = bidder().await;
    write_offering(&fixture, "createRecord", "second").await;
    let store = new_store();
    let start = || Relay::start(&fixture, store.clone(), RelayOptions::default());
    let relay = start().await;
    relay.crawl(fixture.network.pds_url()).await.unwrap();
    relay.wait_for_bidders(&[&fixture.did]).await;
    assert_error(relay.list(NOTES).await, "lists only");

    // The events of an account without market records are not forwarded.
    fixture.network.ensure_account("other.test", PASSWORD).await.unwrap();
    write_offering(&fixture, "deleteRecord", "second").await;
    expect_frames(&mut subscribe(&relay.url, 0).await, &["#commit 1"]).await;
    relay.wait_for_bidders(&[&fixture.did]).await;

    relay.stop().await;
    fixture.write("createRecord", json!({})).await.unwrap();
    fixture.network.set_account_state(&fixture.did, AccountState::Deactivated).await.unwrap();
    let relay = start().await;
    expect_frames(&mut subscribe(&relay.url, 1).await, &["#commit 2", "#account 3"]).await;
    relay.wait_for_bidders(&[]).await;

    // The PDS no longer retains the event of the reactivation when the relay returns.
    relay.stop().await;
    fixture.network.set_account_state(&fixture.did, AccountState::Active).await.unwrap();
    for handle in ["aaa.test", "bbb.test", "ccc.test"] {
        fixture.network.ensure_account(handle, PASSWORD).await.unwrap();
    }
    let relay = start().await;
    relay.wait_for_bidders(&[&fixture.did]).await;
    write_offering(&fixture, "deleteRecord", "self").await;
    relay.wait_for_bidders(&[]).await;
}

#[tokio::test]
async fn another_replica_crawls_the_same_hosts_unless_they_are_no_longer_allowed() {
    let fixture = bidder().await;
    let [shared, first, second] = [new_store(), new_store(), new_store()];
    let start = async |store, options| {
        Relay::serve(MarketRelay::start(store, Some(shared.clone()), fixture.network.resolver(), options).await).await
    };
    let relay = start(first, RelayOptions::default()).await;
    relay.crawl(fixture.network.pds_url()).await.unwrap();
    relay.stop().await;
    let relay = start(second.clone(), RelayOptions::default()).await;
    relay.wait_for_bidders(&[&fixture.did]).await;
    relay.stop().await;

    let mut options = RelayOptions::default();
    options.allowed_hosts.push("*.pds.test".into());
    let relay = start(second, options).await;
    relay.wait_for_bidders(&[]).await;
    assert_error(relay.crawl(fixture.network.pds_url()).await, "HostBanned");
}

#[tokio::test]
async fn hosts_accounts_events_and_subscribers_are_limited() {
    let fixture = bidder().await;
    let mut options = RelayOptions::default();
    options.max_hosts = 1;
    options.max_accounts_per_host = 1;
    options.max_subscribers = 1;
    options.max_log_bytes = 1;
    let relay = Relay::start(&fixture, new_store(), options).await;
    assert_error(relay.crawl(fixture.network.plc_url()).await, "not a reachable PDS");
    relay.crawl(fixture.network.pds_url()).await.unwrap();
    relay.wait_for_bidders(&[&fixture.did]).await;
    assert_error(relay.crawl(Fixture::new().await.network.pds_url()).await, "limit of 1 hosts");

    let other = fixture.network.ensure_account("other.test", PASSWORD).await.unwrap().did;
    let session = procedure(&fixture.pds, "server.createSession", json!({"identifier": other, "password": PASSWORD}));
    let pds = fixture.pds.with_bearer(secret(&session.await.unwrap()["accessJwt"]));
    procedure(&pds, "repo.createRecord", json!({"repo": other, "collection": OFFERINGS, "record": {}})).await.unwrap();
    write_offering(&fixture, "deleteRecord", "self").await;
    relay.wait_for_bidders(&[]).await;
    write_offering(&fixture, "createRecord", "self").await;
    relay.wait_for_bidders(&[&fixture.did]).await;

    let mut events = subscribe(&relay.url, 0).await;
    expect_frames(&mut events, &["#info OutdatedCursor", "#commit 2"]).await;
    let second = Subscription::open(&client(&relay.url), &Call::query("com.atproto.sync.subscribeRepos")).await;
    assert_error(second.map(drop), "too many subscribers");
}

#[tokio::test]
async fn a_private_host_needs_an_allowed_network() {
    let network = Fixture::new().await.network;
    let options = ResolverOptions::new(network.plc_url().clone(), HandleResolution::Service(network.pds_url().clone()));
    let resolver = Resolver::new(HttpClient::new(HttpOptions::default()), options);
    let relay = Relay::serve(MarketRelay::start(new_store(), None, resolver, RelayOptions::default()).await).await;
    assert_error(relay.crawl(network.pds_url()).await, "--atproto-allow-network");
}
