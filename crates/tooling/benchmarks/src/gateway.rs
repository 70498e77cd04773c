//! `gateway`: time to a usable cluster, revocation latency and memory per idle account.
//!
//! The atproto network runs in this process, so the server's memory does not include it.
//!
//! The gateway is the HTTP API through which users manage their clusters. Users have AT Protocol (atproto) identities:
//! a *DID* is a user's permanent ID, and a *service token* is a short-lived JWT that authorizes one API method. The
//! gateway creates an account for a DID on first use. `revokeIdentity` revokes all of a user's credentials.

use crate::server::{self, Server, Usage};
use anyhow::{Context, Result, bail, ensure};
use atproto::xrpc::{self, Call};
use atproto::{Did, HttpClient, HttpOptions, Url};
use atproto_server::LocalNetwork;
use controller_runtime::Client;
use futures_util::{StreamExt, TryStreamExt, stream};
use http_body_util::BodyExt;
use serde_json::{Value, json};
use std::num::NonZeroUsize;
use std::path::Path;
use std::time::{Duration, Instant};
use test_artifacts::{Bound, Figure};

const CREATE_CLUSTER: &str = "com.publicdomainrelay.temp.cluster.createCluster";
const GET_KUBECONFIG: &str = "com.publicdomainrelay.temp.cluster.getKubeconfig";
const REVOKE_KUBECONFIG: &str = "com.publicdomainrelay.temp.cluster.revokeKubeconfig";
const REVOKE_IDENTITY: &str = "com.publicdomainrelay.temp.cluster.revokeIdentity";
const START_LOGIN: &str = "computer.socialweb.gateway.startDeviceLogin";
const APPROVE_LOGIN: &str = "computer.socialweb.gateway.approveDeviceLogin";
const POLL_LOGIN: &str = "computer.socialweb.gateway.pollDeviceLogin";
const CLUSTER: &str = "bench";
const PROBE_PATH: &str = "/api/v1/namespaces";
/// How long controllers and the allocator get to settle before memory is sampled.
const SETTLE_TIME: Duration = Duration::from_secs(12);
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(1);
const TARGET_FIRST_REQUEST_MILLIS: f64 = 50.0;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Samples of each latency
    #[arg(long, default_value = "200")]
    samples: NonZeroUsize,
    /// Number of idle accounts
    #[arg(long, default_value = "10000")]
    accounts: NonZeroUsize,
    /// Idle accounts that are created concurrently. The gateway refuses overlapping logins above 100 per second
    #[arg(long, default_value = "1")]
    concurrency: NonZeroUsize,
    /// Skip the idle accounts
    #[arg(long)]
    only_latency: bool,
}

/// A server with a gateway, and the network that it resolves identities on.
struct Gateway {
    server: Server,
    network: LocalNetwork,
    client: xrpc::Client,
    /// The gateway's own DID, which is the `aud` claim of its service tokens.
    audience: String,
}

/// Runs the benchmark and prints its figures. Each part has a new server.
pub(crate) async fn run(program: &Path, options: &Options) -> Result<()> {
    let state = tempfile::tempdir()?;
    measure_latency(&Gateway::start(program, &state.path().join("latency")).await?, options.samples.get()).await?;
    if options.only_latency {
        return Ok(());
    }
    measure_memory(&Gateway::start(program, &state.path().join("memory")).await?, options).await
}

/// Each sample uses a new DID, so its `createCluster` also resolves the DID and creates the account.
async fn measure_latency(gateway: &Gateway, samples: usize) -> Result<()> {
    let (mut creations, mut certificate_revocations, mut identity_revocations) = (Vec::new(), Vec::new(), Vec::new());
    for number in 0..samples {
        let did = &gateway.create_identity(number).await?;
        let (creator, issuer) =
            (gateway.client_for(did, CREATE_CLUSTER).await?, gateway.client_for(did, GET_KUBECONFIG).await?);
        let started = Instant::now();
        call(&creator, CREATE_CLUSTER, json!({"name": CLUSTER})).await?;
        let (client, serial) = connect(&issuer).await?;
        creations.push(started.elapsed());

        let input = json!({"name": CLUSTER, "serial": serial});
        certificate_revocations.push(gateway.time_revocation(did, &client, REVOKE_KUBECONFIG, input).await?);
        let (client, _) = connect(&gateway.client_for(did, GET_KUBECONFIG).await?).await?;
        identity_revocations.push(gateway.time_revocation(did, &client, REVOKE_IDENTITY, json!({})).await?);
    }
    let name =
        format!("createCluster to the first authenticated request (target: p50 {TARGET_FIRST_REQUEST_MILLIS} ms)");
    let median = report(&name, creations);
    Figure::new("first-request", median).with_target(Bound::AtMost(TARGET_FIRST_REQUEST_MILLIS)).record()?;
    report("revokeKubeconfig to a closed watch and a 401 (target: 100 ms)", certificate_revocations);
    report("revokeIdentity to a closed watch and a 401 (target: 100 ms)", identity_revocations);
    Ok(())
}

async fn measure_memory(gateway: &Gateway, options: &Options) -> Result<()> {
    let (count, concurrency) = (options.accounts.get(), options.concurrency.get());
    // Warm up, so that one-time initialisation is part of the baseline.
    gateway.create_cluster(&gateway.create_account(count).await?).await?;
    let baseline = gateway.settled_usage().await?;
    println!("baseline: {baseline}");
    let per_account = |usage: Usage| {
        format!("{:.1} KiB each; {usage}", (usage.rss_kib as f64 - baseline.rss_kib as f64) / count as f64)
    };

    let accounts = stream::iter(0..count).map(|number| gateway.create_account(number));
    let dids: Vec<Did> = accounts.buffer_unordered(concurrency).try_collect().await?;
    println!("{count} idle accounts with a session (target: 8 KiB): {}", per_account(gateway.settled_usage().await?));
    stream::iter(&dids).map(Ok).try_for_each_concurrent(concurrency, |did| gateway.create_cluster(did)).await?;
    println!("{count} idle accounts with a session and a cluster: {}", per_account(gateway.settled_usage().await?));
    Ok(())
}

impl Gateway {
    async fn start(program: &Path, state: &Path) -> Result<Self> {
        let network = LocalNetwork::in_memory(atproto_server::Options::for_tests()).await?;
        let flags = [
            "--gateway-listen=127.0.0.1:0",
            "--allow-anyone",
            "--max-accounts=1000000",
            "--gateway-rate-limit=1000000",
            "--atproto-allow-network=127.0.0.1/32",
            // The PLC directory resolves DIDs to public keys. The PDS (account server) resolves user names to DIDs.
            &format!("--plc-url={}", network.plc_url()),
            &format!("--handle-resolver={}", network.pds_url()),
        ];
        let server = Server::start_with_flags(program, state, &flags).await?;
        let url: Url = std::fs::read_to_string(state.join("gateway-url"))?.trim().parse()?;
        let http = HttpClient::new(HttpOptions::loopback());
        let response = http.send(atproto::http::Request::get(url.join("/.well-known/did.json")?)).await?;
        let document: Value = response.json().unwrap_or_default();
        let audience = document["id"].as_str().context("the gateway has no DID document")?.to_owned();
        Ok(Self { server, network, client: xrpc::Client::new(http, url), audience })
    }

    /// Returns a client with a service token for one method.
    async fn client_for(&self, did: &Did, method: &str) -> Result<xrpc::Client> {
        Ok(self.client.with_bearer(self.network.service_token(did, &self.audience, method).await?))
    }

    async fn create_identity(&self, number: usize) -> Result<Did> {
        Ok(self.network.ensure_account(&format!("account-{number}.test"), "benchmark password").await?.did)
    }

    /// Creates an identity and logs it in to the gateway.
    async fn create_account(&self, number: usize) -> Result<Did> {
        let did = self.create_identity(number).await?;
        let login = call(&self.client, START_LOGIN, json!({"handle": did})).await?;
        call(&self.client_for(&did, APPROVE_LOGIN).await?, APPROVE_LOGIN, json!({"userCode": login["userCode"]}))
            .await?;
        let session = call(&self.client, POLL_LOGIN, json!({"deviceCode": login["deviceCode"]})).await?;
        ensure!(session["status"] == "approved", "the login of {did} was not approved");
        Ok(did)
    }

    async fn create_cluster(&self, did: &Did) -> Result<()> {
        call(&self.client_for(did, CREATE_CLUSTER).await?, CREATE_CLUSTER, json!({"name": CLUSTER})).await?;
        Ok(())
    }

    /// Returns the time from sending a revocation until an open watch has ended and a new request has been rejected.
    async fn time_revocation(&self, did: &Did, client: &Client, method: &str, input: Value) -> Result<Duration> {
        let revoker = self.client_for(did, method).await?;
        let watch = client.raw(http::Method::GET, &format!("{PROBE_PATH}?watch=true"), "", Default::default()).await?;
        ensure!(watch.status().is_success(), "the watch failed with {}", watch.status());
        let started = Instant::now();
        call(&revoker, method, input).await?;
        // Both a reset and a normal end close the watch.
        let _ =
            tokio::time::timeout(WAIT_TIMEOUT, watch.into_body().collect()).await.context("the watch stayed open")?;
        match client.get_text(PROBE_PATH).await {
            Err(error) if error.api().is_some_and(|status| status.code == 401) => Ok(started.elapsed()),
            other => bail!("expected a 401 after {method}, got {other:?}"),
        }
    }

    async fn settled_usage(&self) -> Result<Usage> {
        tokio::time::sleep(SETTLE_TIME).await;
        self.server.usage().await
    }
}

async fn call(client: &xrpc::Client, method: &str, input: Value) -> Result<Value, xrpc::Error> {
    client.call(&Call::procedure(method).json(&input)).await
}

/// Gets a kubeconfig and makes one request on a new TLS connection. Returns the client and its certificate's serial
/// number.
async fn connect(issuer: &xrpc::Client) -> Result<(Client, Value)> {
    let started = Instant::now();
    let issued = loop {
        match call(issuer, GET_KUBECONFIG, json!({"name": CLUSTER})).await {
            Err(error) if error.name() == Some("ClusterInitializing") && started.elapsed() < WAIT_TIMEOUT => {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            result => break result?,
        }
    };
    let client = server::client(issued["kubeconfig"].as_str().context("the response has no kubeconfig")?)?;
    ensure!(client.get_text(PROBE_PATH).await?.contains("kube-system"), "the cluster has no system namespace");
    Ok((client, issued["serial"].clone()))
}

/// Prints the percentiles, and returns the median in milliseconds.
fn report(name: &str, mut samples: Vec<Duration>) -> f64 {
    samples.sort_unstable();
    let millis = |percent: usize| samples[(samples.len() * percent).div_ceil(100) - 1].as_secs_f64() * 1000.0;
    println!("{name}: p50 {:.1} ms, p99 {:.1} ms, max {:.1} ms", millis(50), millis(99), millis(100));
    millis(50)
}
