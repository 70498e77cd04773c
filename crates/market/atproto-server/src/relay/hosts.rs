//! Adds, resumes and replaces the hosts that the relay crawls.

use super::Relay;
use super::crawler::{self, HOSTS, Host};
use super::index::{REPOS, RepoState, repo_key};
use crate::db::Batch;
use crate::error::{Error, Result};
use atproto::{Did, Url};
use axum::http::StatusCode;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// The URLs of the hosts in the store that several replicas share.
const SHARED_HOSTS: &str = "relay/shared-hosts/";
/// A full relay replaces a host that has no followed account after this time.
const UNUSED_TIMEOUT: Duration = Duration::from_secs(600);
/// A full relay replaces a host that has been unreachable for this time.
const OFFLINE_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
const REPOS_PER_READ: usize = 1000;

/// The task that crawls one host.
pub(super) struct Crawl {
    url: Url,
    started: Instant,
    offline_since: Arc<Mutex<Option<Instant>>>,
    task: JoinHandle<Option<()>>,
}

/// The followed accounts, by the name of their host. It lets a crawler skip other accounts without a read.
#[derive(Default)]
pub(super) struct Accounts(Mutex<HashMap<String, HashSet<Did>>>);

impl Accounts {
    pub(super) fn contains(&self, did: &Did) -> bool {
        self.0.lock().values().any(|accounts| accounts.contains(did))
    }

    pub(super) fn count(&self, host: &str) -> usize {
        self.0.lock().get(host).map_or(0, HashSet::len)
    }

    pub(super) fn of(&self, host: &str) -> HashSet<Did> {
        self.0.lock().get(host).cloned().unwrap_or_default()
    }

    pub(super) fn assign(&self, did: Did, host: String) {
        let mut hosts = self.0.lock();
        for accounts in hosts.values_mut() {
            accounts.remove(&did);
        }
        hosts.entry(host).or_default().insert(did);
    }
}

fn is_replaceable(account_count: usize, age: Duration, offline_for: Duration) -> bool {
    (account_count == 0 && age >= UNUSED_TIMEOUT) || offline_for >= OFFLINE_TIMEOUT
}

impl Relay {
    pub(super) async fn load_accounts(&self) -> Result<()> {
        let mut after = String::new();
        loop {
            let page = self.db.page::<RepoState>(REPOS, &after, REPOS_PER_READ).await?;
            if page.is_empty() {
                return Ok(());
            }
            for (did, state) in page {
                self.accounts.assign(did.parse()?, state.host);
                after = did;
            }
        }
    }

    /// Crawls the stored hosts, and removes those that are no longer allowed or that another replica has removed.
    pub(super) async fn resume_hosts(self: &Arc<Self>) -> Result<()> {
        let stored = self.db.list::<Host>(HOSTS).await?;
        let wanted: BTreeMap<String, Url> = match &self.shared_db {
            Some(shared) => shared.list(SHARED_HOSTS).await?.into_iter().collect(),
            None => stored.iter().map(|(name, host)| (name.clone(), host.url.clone())).collect(),
        };
        for (name, _) in stored {
            if !wanted.contains_key(&name) {
                self.delete_host(&name).await?;
            }
        }
        let mut crawls = self.crawls.lock().await;
        for (name, url) in wanted {
            if !self.options.allows(&url) {
                self.delete_host(&name).await?;
            } else if crawls.values().all(|crawl| crawl.url != url) {
                crawls.insert(name.clone(), self.spawn_crawler(name, url).await?);
            }
        }
        Ok(())
    }

    pub(super) async fn is_crawled(&self, url: &Url) -> bool {
        self.crawls.lock().await.values().any(|crawl| crawl.url == *url)
    }

    pub(super) async fn is_connected(&self, name: &str) -> bool {
        self.crawls.lock().await.get(name).is_some_and(|crawl| crawl.offline_since.lock().is_none())
    }

    /// Starts to crawl a host. It is not cancel safe.
    pub(super) async fn add_host(self: Arc<Self>, name: String, url: Url) -> Result<()> {
        let mut crawls = self.crawls.lock().await;
        if crawls.contains_key(&name) {
            return Ok(());
        }
        if crawls.len() >= self.options.max_hosts {
            self.evict_host(&mut crawls).await?;
        }
        if let Some(shared) = &self.shared_db {
            shared.put(&format!("{SHARED_HOSTS}{name}"), &url).await?;
        }
        crawls.insert(name.clone(), self.spawn_crawler(name, url).await?);
        Ok(())
    }

    async fn spawn_crawler(self: &Arc<Self>, name: String, url: Url) -> Result<Crawl> {
        let mut host = Host { name, url: url.clone(), cursor: 0, is_backfilled: false };
        if let Some(stored) = self.db.get::<Host>(&host.key()).await? {
            host = Host { url: url.clone(), ..stored };
        }
        self.db.put(&host.key(), &host).await?;
        let started = Instant::now();
        let offline_since = Arc::new(Mutex::new(Some(started)));
        let crawling = Box::pin(crawler::run(self.clone(), host, offline_since.clone()));
        let shutdown = self.shutdown.clone();
        let task = runtime::spawn(async move { shutdown.unless_triggered(crawling).await });
        Ok(Crawl { url, started, offline_since, task })
    }

    async fn evict_host(&self, crawls: &mut HashMap<String, Crawl>) -> Result<()> {
        let replaceable = crawls.iter().find(|(name, crawl)| {
            let offline_for = crawl.offline_since.lock().map_or(Duration::ZERO, |since| since.elapsed());
            is_replaceable(self.accounts.count(name), crawl.started.elapsed(), offline_for)
        });
        let Some(name) = replaceable.map(|(name, _)| name.clone()) else {
            let limit = self.options.max_hosts;
            let message = format!("the relay has reached its limit of {limit} hosts; retry later, or ask its operator");
            return Err(Error::new(StatusCode::SERVICE_UNAVAILABLE, "HostLimitExceeded", message));
        };
        let crawl = crawls.remove(&name).expect("the name is from this map");
        crawl.task.abort();
        // The result only reports the cancellation.
        let _ = crawl.task.await;
        self.delete_host(&name).await
    }

    /// Deletes a host that has no crawler, with its accounts.
    async fn delete_host(&self, name: &str) -> Result<()> {
        let mut batch = Batch::default();
        for did in self.accounts.of(name) {
            let state = self.db.get_for_update::<RepoState>(&mut batch, &repo_key(&did)).await?;
            if let Some(state) = state.filter(|state| state.host == name) {
                state.delete(&mut batch, &did);
            }
        }
        batch.delete(&format!("{HOSTS}{name}"));
        self.db.commit(batch).await?;
        self.accounts.0.lock().remove(name);
        if let Some(shared) = &self.shared_db {
            shared.delete(&format!("{SHARED_HOSTS}{name}")).await?;
        }
        tracing::info!(host = name, "the relay no longer crawls a PDS");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unused_or_lost_host_is_replaced() {
        assert!(!is_replaceable(0, Duration::ZERO, Duration::ZERO));
        assert!(is_replaceable(0, UNUSED_TIMEOUT, Duration::ZERO));
        assert!(!is_replaceable(1, OFFLINE_TIMEOUT, UNUSED_TIMEOUT));
        assert!(is_replaceable(1, OFFLINE_TIMEOUT, OFFLINE_TIMEOUT));
    }
}
