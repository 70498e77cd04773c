//! A stand-in for the public network around the fixture's two accounts: a DID directory, a slow PDS with many bidders'
//! accounts, and a busy relay. It forwards the requests about the real accounts, and counts what it serves.

use crate::fixture::Fixture;
use anyhow::{Context, Result};
use atproto::event_stream::Frame;
use atproto::http::{Request, origin};
use atproto::{Did, HttpClient, HttpOptions, Resolver, Url};
use axum::body::Bytes;
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use jiff::{SignedDuration, Timestamp};
use market_protocol::records::{Heartbeat, Offering, Vm};
use market_protocol::{Record, RecordType, RecordUri, rkey};
use parking_lot::Mutex;
use serde_json::json;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::MissedTickBehavior;

const FAKE_PREFIX: &str = "did:plc:fake";
/// The relay sends 2,000 commits of about 2 kB a second, or fewer if this process lacks CPU.
const COMMITS_PER_TICK: usize = 20;
const TICK: Duration = Duration::from_millis(10);

pub(crate) struct PublicNetwork {
    pub(crate) url: Url,
    real_directory: Url,
    real_pds: Url,
    http: HttpClient,
    pub(crate) state: Mutex<NetworkState>,
}

#[derive(Default)]
pub(crate) struct NetworkState {
    /// The accounts that the relay lists.
    pub(crate) listed: Vec<Did>,
    /// The fake accounts with a recent heartbeat. They acknowledge invitations, and never bid.
    pub(crate) live: BTreeSet<Did>,
    /// The time in which the PDS answers a read of a fake account.
    pub(crate) latency: Duration,
    /// The error status of these methods. `getRecord` fails only for fake accounts.
    pub(crate) failures: HashMap<&'static str, StatusCode>,
    /// The status with which the PDS refuses a service token for an audience of the form `DID#service`.
    pub(crate) service_audience_status: Option<StatusCode>,
    /// Ends the next connection with `ConsumerTooSlow`.
    pub(crate) drops_consumer: bool,
    /// The number of requests per method. `getRecord` counts only fake accounts.
    pub(crate) requests: HashMap<&'static str, usize>,
    /// The cursor of each connection to the firehose.
    pub(crate) cursors: Vec<Option<String>>,
    pub(crate) open_streams: usize,
    pub(crate) streamed_bytes: usize,
}

type Shared = State<Arc<PublicNetwork>>;
type Parameters = Query<HashMap<String, String>>;

pub(crate) fn fake_did(index: usize) -> Did {
    let letters: String = format!("{index:020}").bytes().map(|digit| char::from(digit - b'0' + b'a')).collect();
    format!("{FAKE_PREFIX}{letters}").parse().expect("the DID is valid")
}

impl PublicNetwork {
    #[expect(clippy::disallowed_methods, reason = "a peer of the code under test")]
    pub(crate) async fn start(fixture: &Fixture) -> Result<Arc<Self>> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let network = Arc::new(Self {
            url: format!("http://{}", listener.local_addr()?).parse()?,
            real_directory: fixture.servers.plc_url().clone(),
            real_pds: fixture.servers.pds_url().clone(),
            http: e2e::gateway::http_client(),
            state: Mutex::default(),
        });
        let router = Router::new()
            .route("/{did}", get(document))
            .route("/xrpc/com.atproto.repo.getRecord", get(get_record))
            .route("/xrpc/com.atproto.server.getServiceAuth", get(service_token))
            .route("/xrpc/com.atproto.sync.listReposByCollection", get(list))
            .route("/xrpc/com.atproto.sync.requestCrawl", post(request_crawl))
            .route("/xrpc/com.atproto.sync.subscribeRepos", get(subscribe))
            .route("/xrpc/com.publicdomainrelay.temp.market.submitRfp", post(async || Json(json!({"ok": true}))))
            .fallback(forward)
            .with_state(network.clone());
        tokio::spawn(axum::serve(listener, router).into_future());
        Ok(network)
    }

    /// Returns a resolver for which every account is on this PDS.
    pub(crate) fn resolver(&self) -> Result<Resolver> {
        crate::resolver(HttpOptions::loopback(), self.url.as_str())
    }

    pub(crate) fn requests(&self, method: &str) -> usize {
        self.state.lock().requests.get(method).copied().unwrap_or(0)
    }

    /// Counts a request, and returns its configured failure.
    fn admit(&self, method: &'static str) -> Option<Response> {
        let mut state = self.state.lock();
        *state.requests.entry(method).or_default() += 1;
        let status = *state.failures.get(method)?;
        Some((status, Json(json!({"error": "Refused", "message": status.canonical_reason()}))).into_response())
    }

    async fn stream(&self, socket: &mut WebSocket) -> Result<()> {
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for seq in 1_u64.. {
            ticks.tick().await;
            if std::mem::take(&mut self.state.lock().drops_consumer) {
                let frame = Frame::error("ConsumerTooSlow", "the queue is full").encode()?;
                return Ok(socket.send(Message::binary(frame)).await?);
            }
            let commit = json!({
                "seq": seq,
                "repo": fake_did(0),
                "time": Timestamp::now(),
                "ops": [{"action": "delete", "path": "app.example.post/3kabc"}],
                "blocks": "x".repeat(1800),
            });
            let frame = Bytes::from(Frame::message("#commit", &commit)?.encode()?);
            for _ in 0..COMMITS_PER_TICK {
                socket.send(Message::Binary(frame.clone())).await?;
                self.state.lock().streamed_bytes += frame.len();
            }
        }
        Ok(())
    }
}

async fn document(State(network): Shared, Path(did): Path<String>) -> Response {
    let own_url = origin(&network.url);
    if did.starts_with(FAKE_PREFIX) {
        let pds = json!({"id": "#atproto_pds", "type": "AtprotoPersonalDataServer", "serviceEndpoint": own_url});
        return Json(json!({"id": did, "service": [pds]})).into_response();
    }
    let url = atproto::http::append_path(&network.real_directory, &format!("/{did}"));
    let response = network.http.send(Request::get(url)).await.expect("the PLC directory responds");
    let document = String::from_utf8_lossy(&response.body).replace(&origin(&network.real_pds), &own_url);
    (response.status, [(header::CONTENT_TYPE, "application/json")], document).into_response()
}

/// Passes a request to the real PDS.
async fn forward(State(network): Shared, method: Method, uri: Uri, headers: HeaderMap, body: Bytes) -> Response {
    let url = network.real_pds.join(&uri.to_string()).expect("the path is valid");
    let mut request =
        if method == Method::POST { Request::post(url, "application/json", body) } else { Request::get(url) };
    if let Some(token) = headers.get(header::AUTHORIZATION) {
        request = request.header(header::AUTHORIZATION, token.to_str().expect("the token is ASCII"));
    }
    match network.http.send(request).await {
        Ok(response) => (response.status, response.body).into_response(),
        Err(_) => StatusCode::BAD_GATEWAY.into_response(),
    }
}

async fn service_token(network: Shared, Query(parameters): Parameters, uri: Uri, headers: HeaderMap) -> Response {
    let refusal = network.state.lock().service_audience_status;
    if let Some(status) = refusal.filter(|_| parameters["aud"].contains('#')) {
        return (status, Json(json!({"error": "Refused", "message": "unsupported audience"}))).into_response();
    }
    match network.admit("getServiceAuth") {
        Some(failure) => failure,
        None => forward(network, Method::GET, uri, headers, Bytes::new()).await,
    }
}

async fn get_record(network: Shared, Query(parameters): Parameters, uri: Uri) -> Response {
    if !parameters["repo"].starts_with(FAKE_PREFIX) {
        return forward(network, Method::GET, uri, HeaderMap::new(), Bytes::new()).await;
    }
    if let Some(failure) = network.admit("getRecord") {
        return failure;
    }
    let latency = network.state.lock().latency;
    tokio::time::sleep(latency).await;
    match fake_record(
        &network,
        &parameters["repo"].parse().expect("the repository is a DID"),
        &parameters["collection"],
    ) {
        Ok(record) => Json(record).into_response(),
        Err(_) => (StatusCode::BAD_REQUEST, Json(json!({"error": "RecordNotFound"}))).into_response(),
    }
}

fn fake_record(network: &PublicNetwork, did: &Did, collection: &str) -> Result<Record> {
    let age = if network.state.lock().live.contains(did) { 0 } else { 1000 };
    let time = Timestamp::now() - SignedDuration::from_hours(age);
    if collection == Heartbeat::NSID {
        let heartbeat = Heartbeat { offering: RecordUri::new::<Offering>(did, rkey::singleton()) };
        return Ok(Record::new(did, rkey::singleton(), &heartbeat, time)?);
    }
    let endpoint_url = (collection == Offering::NSID).then(|| origin(&network.url)).context("no such record")?;
    let offering =
        Offering { applies_to: vec![Vm::NSID.into()], endpoint_url: Some(endpoint_url), ..Offering::default() };
    Ok(Record::new(did, rkey::singleton(), &offering, time)?)
}

async fn list(network: Shared, Query(parameters): Parameters) -> Response {
    if let Some(failure) = network.admit("listReposByCollection") {
        return failure;
    }
    let number =
        |name: &str| parameters.get(name).map_or(0, |text| text.parse::<usize>().expect("the parameter is a number"));
    let (start, limit) = (number("cursor"), number("limit").min(500));
    let state = network.state.lock();
    let repos: Vec<_> = state.listed.iter().skip(start).take(limit).map(|did| json!({"did": did})).collect();
    let cursor = (start + limit < state.listed.len()).then(|| (start + limit).to_string());
    Json(json!({"repos": repos, "cursor": cursor})).into_response()
}

async fn request_crawl(network: Shared) -> Response {
    network.admit("requestCrawl").unwrap_or_default()
}

async fn subscribe(State(network): Shared, Query(mut parameters): Parameters, upgrade: WebSocketUpgrade) -> Response {
    upgrade.on_upgrade(async move |mut socket| {
        {
            let mut state = network.state.lock();
            state.cursors.push(parameters.remove("cursor"));
            state.open_streams += 1;
        }
        // Streaming ends with an error when the subscriber disconnects.
        let _ = network.stream(&mut socket).await;
        network.state.lock().open_streams -= 1;
    })
}
