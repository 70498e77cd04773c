//! Measures the rate at which the relay verifies, stores and forwards commits. `cargo xtask bench relay` runs it.
//!
//! The accounts write while the relay is stopped. The relay then catches up from its cursor, with a store on disk and one
//! subscriber. The relay, the PDS and the subscriber share one CPU.

use atproto::Secret;
use atproto::event_stream::{Frame, Subscription};
use atproto::xrpc::{Call, Client};
use atproto_server::{Listener, LocalNetwork, MarketRelay, Options, RelayOptions};
use runtime::BoxError;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::{Duration, Instant};
use store::Store;

const ACCOUNT_COUNT: usize = 100;
const DEFAULT_COMMIT_COUNT: usize = 20_000;
const TARGET_PER_SECOND: f64 = 1000.0;
const PASSWORD: &str = "a password for the benchmark";
const STEP_TIMEOUT: Duration = Duration::from_secs(600);

/// Returns a client of a new account, and the call that writes one record of about 1 KiB.
async fn create_writer(network: &LocalNetwork, index: usize) -> Result<(Client, Call), BoxError> {
    let did = network.ensure_account(&format!("account{index}.test"), PASSWORD).await?.did;
    let pds = Client::new(network.resolver().http().clone(), network.pds_url().clone());
    let credentials = json!({"identifier": did, "password": PASSWORD});
    let session: Value = pds.call(&Call::procedure("com.atproto.server.createSession").json(&credentials)).await?;
    let token = Secret::new(session["accessJwt"].as_str().ok_or("the session has no token")?);
    let record = json!({"text": "x".repeat(1000)});
    let input = json!({"repo": did, "collection": "com.publicdomainrelay.temp.market.event", "record": record});
    Ok((pds.with_bearer(token), Call::procedure("com.atproto.repo.createRecord").json(&input)))
}

/// Runs a relay until `work` has finished.
async fn with_relay(
    network: &LocalNetwork,
    store: Arc<dyn Store>,
    work: impl AsyncFnOnce(Client) -> Result<(), BoxError>,
) -> Result<(), BoxError> {
    let relay = MarketRelay::start(store, None, network.resolver(), RelayOptions::default()).await?;
    let listener = Listener::loopback(0).await?;
    let client = Client::new(network.resolver().http().clone(), listener.url);
    tokio::select! {
        never = relay.serve(listener.socket, None) => match never {},
        result = tokio::time::timeout(STEP_TIMEOUT, work(client)) => result?,
    }
}

async fn read_commits(relay: &Client, cursor: usize, count: usize) -> Result<(), BoxError> {
    let call = Call::query("com.atproto.sync.subscribeRepos").param("cursor", cursor);
    let mut events = Subscription::open(relay, &call).await?;
    for _ in 0..count {
        match events.next().await? {
            Some(Frame::Message { kind, .. }) if kind == "#commit" => {}
            other => return Err(format!("expected a commit, but got {other:?}").into()),
        }
    }
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), BoxError> {
    let commit_count = std::env::args().nth(1).map_or(Ok(DEFAULT_COMMIT_COUNT), |count| count.parse())?;
    let mut cpus = rustix::thread::CpuSet::new();
    cpus.set(rustix::thread::sched_getcpu());
    rustix::thread::sched_setaffinity(None, &cpus)?;
    // The temporary directory may be in memory.
    let directory = tempfile::tempdir_in(".")?;
    let store: Arc<dyn Store> = Arc::new(store::Embedded::open(directory.path(), Default::default())?);
    let network = LocalNetwork::in_memory(Options { retained_events: u64::MAX, ..Options::for_tests() }).await?;
    let mut writers = Vec::new();
    for index in 0..ACCOUNT_COUNT {
        writers.push(create_writer(&network, index).await?);
    }
    let write = async |count| {
        for (pds, call) in writers.iter().cycle().take(count) {
            pds.call_bytes(call).await?;
        }
        Ok::<(), BoxError>(())
    };

    let obtain_cursor = async |relay: Client| {
        let input = json!({"hostname": network.pds_url().authority()});
        relay.call_bytes(&Call::procedure("com.atproto.sync.requestCrawl").json(&input)).await?;
        while relay.call::<Value>(&Call::query("com.atproto.sync.listHosts")).await?["hosts"][0]["status"] != "active" {
            tokio::task::yield_now().await;
        }
        write(ACCOUNT_COUNT).await?;
        read_commits(&relay, 0, ACCOUNT_COUNT).await
    };
    with_relay(&network, store.clone(), obtain_cursor).await?;
    write(commit_count).await?;

    let started = Instant::now();
    with_relay(&network, store, async |relay| read_commits(&relay, ACCOUNT_COUNT, commit_count).await).await?;
    let rate = commit_count as f64 / started.elapsed().as_secs_f64();
    println!("{commit_count} commits of {ACCOUNT_COUNT} accounts on one CPU: {rate:.0} a second");
    if rate < TARGET_PER_SECOND {
        return Err(format!("the target is {TARGET_PER_SECOND} commits a second").into());
    }
    Ok(())
}
