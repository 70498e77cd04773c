//! The AT Protocol relay, which verifies and merges the event streams of PDSes, and indexes repositories by collection.
//!
//! The protocol calls such a PDS a *host*. To *crawl* a host is to stay subscribed to its events.

mod crawler;
mod index;
#[cfg(test)]
mod tests;
mod verify;

use crate::Options;
use crate::db::Db;
use crate::error::{Error, Result};
use crate::event_log::EventLog;
use crate::web::{DidParam, Input, JsonResult, Page, Params};
use atproto::xrpc::{self, Call};
use atproto::{Nsid, Resolver, Url};
use axum::routing::{get, post};
use axum::{Json, Router};
use crawler::{HOSTS, Host};
use index::RepoState;
use runtime::Shutdown;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::HashSet;
use std::sync::Arc;
use tokio::sync::Mutex;

const MAX_HOSTS: usize = 100;
/// The name of the network's own PDS. Other hosts are named by URL. A fixed name keeps the relay's position in this
/// host's event stream when the URL changes.
const LOCAL_HOST: &str = "local";

pub(crate) struct Relay {
    db: Db,
    resolver: Resolver,
    events: Arc<EventLog>,
    /// The URLs that have a crawler task.
    crawled: Mutex<HashSet<Url>>,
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
        let relay = Arc::new(Self { db, resolver, events, crawled: Mutex::default(), shutdown: shutdown.clone() });
        relay.crawl(LOCAL_HOST.into(), local_pds).await?;
        for (name, host) in relay.db.list::<Host>(HOSTS).await? {
            relay.crawl(name, host.url).await?;
        }
        Ok(relay)
    }

    async fn crawl(self: &Arc<Self>, name: String, url: Url) -> Result<()> {
        let mut crawled = self.crawled.lock().await;
        if crawled.contains(&url) {
            return Ok(());
        }
        if crawled.len() >= MAX_HOSTS {
            return Err(Error::invalid(format!("the relay has reached its limit of {MAX_HOSTS} hosts")));
        }
        let mut host = Host { name, url, cursor: 0 };
        host.cursor = self.db.get::<Host>(&host.key()).await?.map_or(0, |stored| stored.cursor);
        self.db.put(&host.key(), &host).await?;
        crawled.insert(host.url.clone());
        let relay = self.clone();
        runtime::spawn(async move { relay.shutdown.unless_triggered(crawler::run(&relay, host)).await });
        Ok(())
    }

    fn client(&self, url: &Url) -> xrpc::Client {
        xrpc::Client::new(self.resolver.http().clone(), url.clone())
    }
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
    let description = relay.client(&url).call::<Value>(&Call::query("com.atproto.server.describeServer")).await;
    description.map_err(|error| Error::invalid(format!("the host is not a reachable PDS: {error}")))?;
    relay.crawl(url.to_string(), url).await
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
    let hosts = relay.db.page::<Host>(HOSTS, &page.cursor, page.limit()?).await?;
    page.respond("hosts", &hosts, |_, host| json!({"hostname": host.url.authority(), "seq": host.cursor}))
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
