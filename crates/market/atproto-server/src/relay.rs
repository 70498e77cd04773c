//! The AT Protocol relay, which verifies and merges the event streams of PDSes, and indexes repositories by collection.
//!
//! The protocol calls such a PDS a *host*. To *crawl* a host is to stay subscribed to its events.

mod backfill;
mod crawler;
mod hosts;
mod index;
mod market_relay;
mod options;
#[cfg(test)]
mod tests;
mod verify;

pub use market_relay::MarketRelay;
pub use options::RelayOptions;

use crate::Options;
use crate::db::Db;
use crate::error::{Error, Result};
use crate::event_log::EventLog;
use crate::web::{DidParam, Input, JsonResult, Page, Params};
use atproto::http::ErrorKind;
use atproto::xrpc::{self, Call};
use atproto::{Nsid, Resolver, Url};
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use crawler::{HOSTS, Host};
use index::RepoState;
use runtime::{Rate, Shutdown, TokenBucket};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, Semaphore};

/// The maximum number of new hosts that are checked concurrently.
const MAX_HOST_CHECKS: usize = 32;
/// The limit on a host's response, other than a list of accounts or a whole repository.
const MAX_RESPONSE_BYTES: usize = 256 << 10;
const DROP_LOG_INTERVAL: Duration = Duration::from_secs(10);
const DROP_LOG_BURST: u32 = 20;
/// The name of the network's own PDS. Other hosts are named by URL. A fixed name keeps the relay's position in this
/// host's event stream when the URL changes.
const LOCAL_HOST: &str = "local";

pub(crate) struct Relay {
    db: Db,
    resolver: Resolver,
    events: Arc<EventLog>,
    options: RelayOptions,
    /// Holds the list of hosts, if several replicas take turns to run the relay.
    shared_db: Option<Db>,
    /// The crawls by the name of their host.
    crawls: Mutex<HashMap<String, hosts::Crawl>>,
    accounts: hosts::Accounts,
    host_checks: Semaphore,
    drop_log: parking_lot::Mutex<TokenBucket>,
    shutdown: Shutdown,
}

type RelayState = axum::extract::State<Arc<Relay>>;

impl Relay {
    /// Starts crawling the local PDS and every stored host.
    pub(crate) async fn start(
        db: Db,
        resolver: Resolver,
        local_pds: Url,
        options: &Options,
        shutdown: &Shutdown,
    ) -> Result<Arc<Self>> {
        let events = EventLog::new(db.clone(), "relay", options.retained_events, shutdown);
        let relay = Arc::new(Self::new(db, resolver, events, RelayOptions::for_local_network(), shutdown));
        relay.load_accounts().await?;
        relay.clone().add_host(LOCAL_HOST.into(), local_pds).await?;
        relay.resume_hosts().await?;
        Ok(relay)
    }

    fn new(db: Db, resolver: Resolver, events: Arc<EventLog>, options: RelayOptions, shutdown: &Shutdown) -> Self {
        Self {
            db,
            resolver,
            events,
            options,
            shared_db: None,
            crawls: Mutex::default(),
            accounts: hosts::Accounts::default(),
            host_checks: Semaphore::new(MAX_HOST_CHECKS),
            drop_log: TokenBucket::new(Instant::now()).into(),
            shutdown: shutdown.clone(),
        }
    }

    /// Logs at a limited rate, because any host can send invalid events.
    fn log_dropped_event(&self, host: &Host, error: &Error) {
        let may_log = self.drop_log.lock().try_take(Rate::new(DROP_LOG_INTERVAL, DROP_LOG_BURST), 1, Instant::now());
        if may_log {
            tracing::info!(host = %host.url, error = format!("{:.300}", error.to_string()), "the relay dropped an event");
        }
    }

    fn client(&self, url: &Url) -> xrpc::Client {
        xrpc::Client::new(self.resolver.http().clone(), url.clone())
    }
}

/// Converts the error of a call to a host. The result is a server error if a retry may succeed.
fn host_error(error: xrpc::Error) -> Error {
    let is_temporary = match &error {
        xrpc::Error::Status { status: StatusCode::NOT_IMPLEMENTED, .. } | xrpc::Error::InvalidResponse(_) => false,
        xrpc::Error::Status { status, .. } => status.is_server_error() || *status == StatusCode::TOO_MANY_REQUESTS,
        xrpc::Error::Http(cause) => {
            matches!(cause.kind, ErrorKind::Timeout | ErrorKind::Connect(_) | ErrorKind::Transport(_))
        }
    };
    if is_temporary { Error::unavailable(error) } else { Error::invalid(error) }
}

pub(crate) fn router(relay: Arc<Relay>) -> Router {
    Router::new()
        .route("/xrpc/com.atproto.sync.getRepoStatus", get(get_repo_status))
        .route("/xrpc/com.atproto.sync.listHosts", get(list_hosts))
        .route("/xrpc/com.atproto.sync.listReposByCollection", get(list_repos_by_collection))
        .route("/xrpc/com.atproto.sync.requestCrawl", post(request_crawl))
        .route("/xrpc/com.atproto.sync.subscribeRepos", relay.events.route())
        .with_state(relay)
}

#[derive(Deserialize)]
struct CrawlInput {
    hostname: String,
}

async fn request_crawl(relay: RelayState, Input(input): Input<CrawlInput>) -> Result<()> {
    let url = host_url(&input.hostname)
        .ok_or_else(|| Error::invalid("hostname must be HOST, HOST:PORT or a URL without a path"))?;
    if !relay.options.allows(&url) {
        return Err(Error::bad_request("HostBanned", "this relay crawls only the hosts that its operator has allowed"));
    }
    if relay.is_crawled(&url).await {
        return Ok(());
    }
    let _permit = relay.host_checks.try_acquire().map_err(|_| {
        Error::new(StatusCode::TOO_MANY_REQUESTS, "RateLimitExceeded", "too many crawl requests; retry later")
    })?;
    let describe = Call::query("com.atproto.server.describeServer").max_response_bytes(MAX_RESPONSE_BYTES);
    if let Err(error) = relay.client(&url).call::<IgnoredAny>(&describe).await.map_err(host_error) {
        return Err(Error::new(error.status, error.name(), format!("the host is not a reachable PDS: {error}")));
    }
    // A separate task finishes the writes even if the client disconnects.
    runtime::spawn(relay.0.clone().add_host(url.to_string(), url)).await.map_err(Error::internal)?
}

/// Without a scheme, `localhost`, its subdomains and IP addresses use HTTP, and other hosts use HTTPS.
fn host_url(hostname: &str) -> Option<Url> {
    let url = if hostname.contains("://") {
        Url::parse(hostname).ok()?
    } else {
        let plain = Url::parse(&format!("http://{hostname}")).ok()?;
        if plain.domain().is_none_or(|name| name == "localhost" || name.ends_with(".localhost")) {
            plain
        } else {
            Url::parse(&format!("https://{hostname}")).ok()?
        }
    };
    (url.as_str() == format!("{}/", atproto::http::origin(&url))).then_some(url)
}

async fn list_hosts(relay: RelayState, Params(page): Params<Page<1000>>) -> JsonResult {
    let mut hosts = Vec::new();
    for (name, host) in relay.db.page::<Host>(HOSTS, &page.cursor, page.limit()?).await? {
        let status = if relay.is_connected(&name).await { "active" } else { "offline" };
        let count = relay.accounts.count(&name);
        let entry =
            json!({"hostname": host.url.authority(), "seq": host.cursor, "accountCount": count, "status": status});
        hosts.push((name, entry));
    }
    page.respond("hosts", &hosts, |_, entry| entry.clone())
}

#[derive(Deserialize)]
struct CollectionParam {
    collection: Nsid,
}

async fn list_repos_by_collection(
    relay: RelayState,
    Params(params): Params<CollectionParam>,
    Params(page): Params<Page<2000>>,
) -> JsonResult {
    if !relay.options.lists(params.collection.as_str()) {
        let listed: Vec<_> = relay.options.listed_collections().collect();
        return Err(Error::invalid(format!("this relay lists only {}", listed.join(", "))));
    }
    let prefix = index::collection_prefix(params.collection.as_str());
    page.respond(
        "repos",
        &relay.db.page_bytes(&prefix, &page.cursor, page.limit()?).await?,
        |did, _| json!({"did": did}),
    )
}

async fn get_repo_status(relay: RelayState, Params(DidParam { did }): Params<DidParam>) -> JsonResult {
    let repo: RepoState = relay.db.get(&index::repo_key(&did)).await?.ok_or_else(|| Error::repo_not_found(&did))?;
    let mut output = json!({"did": did, "active": repo.inactive_status.is_none()});
    match (repo.inactive_status, repo.forwarded_rev) {
        (Some(status), _) => output["status"] = json!(status),
        (None, Some(rev)) => output["rev"] = json!(rev),
        (None, None) => {}
    }
    Ok(Json(output))
}
