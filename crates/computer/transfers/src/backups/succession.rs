//! Finds out whether a restored server has replaced this one, and then keeps this one from acting in its place.
//!
//! | Key in the store | Content | In backups |
//! | --- | --- | --- |
//! | `lineage/server` | This server's ID, which a backup in a file has nowhere else | Yes |
//! | `backups/predecessor` | The server from whose backup this one was restored | No |
//! | `backups/successor` | The server that has replaced this one. It is empty after a promotion | No |
//!
//! Only a promotion removes the successor. A replaced server therefore stays so while its repository is unreachable.

use super::status::Status;
use anyhow::{Context, Result, bail, ensure};
use backup::repository::{Predecessor, Repository};
use jiff::{SignedDuration, Timestamp};
use runtime::{Backoff, BackoffOptions, BoxError};
use std::sync::Arc;
use std::time::Duration;
use store::keys::KeyKind;
use store::{Condition, Op, Store, Txn};
use tokio::sync::OnceCell;
use tokio::time::{sleep, timeout};

const SERVER_KEY: &str = KeyKind::ServerId.prefix();
const PREDECESSOR_KEY: &str = KeyKind::Predecessor.prefix();
const SUCCESSOR_KEY: &str = KeyKind::Successor.prefix();
/// A check takes one request. With maintenance and `doctor`, an idle server sends less than one a minute.
const POLL_INTERVAL: Duration = Duration::from_secs(180);
const RETRY_BACKOFF: BackoffOptions =
    BackoffOptions { initial: Duration::from_secs(15), max: POLL_INTERVAL, factor: 2.0, jitter: 0.0 };
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const REPLACED_FIX: &str =
    "stop this server. To use it instead of the other one, run `socialweb-computer admin backup promote`";

/// Records in a restored store which server has written the backup of the time `created_at`. `server` is that server's ID,
/// and `known_generation` is the highest generation of its lineage, unless the backup is in a file. A file of a server that
/// has never had a repository names none.
pub async fn record_predecessor(
    store: &dyn Store,
    server: Option<String>,
    known_generation: Option<u32>,
    created_at: Timestamp,
) -> Result<()> {
    let Some(server) = server.or(read(store, SERVER_KEY).await?) else { return Ok(()) };
    // This host's clock may be behind the predecessor's.
    let restored_at = Timestamp::now().max(created_at.checked_add(SignedDuration::from_millis(1))?);
    let predecessor = Predecessor { server, restored_at, known_generation };
    put(store, PREDECESSOR_KEY, serde_json::to_string(&predecessor)?, None).await
}

/// Whether this server was restored in place of one that had a repository.
pub(super) async fn has_predecessor(store: &dyn Store) -> Result<bool> {
    Ok(read(store, PREDECESSOR_KEY).await?.is_some())
}

pub(super) fn describe_replacement(successor: &str) -> String {
    format!(
        "server {successor} has replaced this one, so it takes no backups, and neither creates nor deletes cloud VMs \
         and rentals"
    )
}

/// Guards the actions that only the current server of a lineage may take. Without a repository, it allows all.
#[derive(Clone, Default)]
pub struct ReplacementGuard(pub(super) Option<Arc<Succession>>);

impl ReplacementGuard {
    /// Fails if this server is known to be replaced, with a message for tenants. The first call asks the repository, but
    /// an outage of it does not prevent the action.
    pub async fn check(&self) -> Result<(), BoxError> {
        let Some(succession) = &self.0 else { return Ok(()) };
        succession.first_check.get_or_init(|| async { drop(succession.refresh_in_time().await) }).await;
        match succession.successor().await? {
            Some(_) => {
                Err("a restored server has replaced this one; its operator must check it (CLI: `doctor`)".into())
            }
            None => Ok(()),
        }
    }

    /// Fails unless the repository shows now that this server is not replaced.
    pub async fn confirm(&self) -> Result<(), BoxError> {
        let Some(succession) = &self.0 else { return Ok(()) };
        succession.refresh_in_time().await?;
        Ok(succession.require_current().await?)
    }
}

pub(super) struct Succession {
    repository: Repository,
    store: Arc<dyn Store>,
    first_check: OnceCell<()>,
}

impl Succession {
    pub(super) fn new(repository: Repository, store: Arc<dyn Store>) -> Arc<Self> {
        Arc::new(Self { repository, store, first_check: OnceCell::new() })
    }

    /// Returns the server that is known to have replaced this one.
    pub(super) async fn successor(&self) -> Result<Option<String>> {
        Ok(read(&*self.store, SUCCESSOR_KEY).await?.filter(|successor| !successor.is_empty()))
    }

    pub(super) async fn require_current(&self) -> Result<()> {
        match self.successor().await? {
            Some(successor) => bail!("{}; {REPLACED_FIX}", describe_replacement(&successor)),
            None => Ok(()),
        }
    }

    /// Records this server's predecessor in the repository, and its successor in the store.
    pub(super) async fn refresh(&self) -> Result<()> {
        let store = &*self.store;
        let server = self.server().await?;
        let known = store.get(SUCCESSOR_KEY.as_bytes(), None).await?;
        let predecessor = read(store, PREDECESSOR_KEY).await?.map(|json| serde_json::from_str(&json));
        let predecessor = predecessor.transpose().context("invalid record of this server's predecessor")?;
        let Some(successor) = self.repository.check_lineage(&server, predecessor).await? else { return Ok(()) };
        if known.as_ref().is_none_or(|entry| entry.value != successor) {
            tracing::warn!("{}; {REPLACED_FIX}", describe_replacement(&successor));
            // A promotion since the listing has changed the key.
            let unchanged = known.map_or(Condition::Absent, |entry| Condition::ModifiedAt(entry.modified));
            put(store, SUCCESSOR_KEY, successor, Some(unchanged)).await?;
        }
        Ok(())
    }

    pub(super) async fn refresh_in_time(&self) -> Result<()> {
        timeout(CHECK_TIMEOUT, self.refresh()).await.context("the backup repository does not respond")?
    }

    /// Makes this server the current one. Returns the server that it replaces, unless the repository has lost its record.
    pub(super) async fn promote(&self) -> Result<Option<String>> {
        let replaced = self.repository.promote(&self.server().await?).await?;
        let was_replaced = replaced.is_some() || self.successor().await?.is_some();
        ensure!(was_replaced, "no other server has replaced this one, so it needs no promotion");
        put(&*self.store, SUCCESSOR_KEY, String::new(), None).await?;
        tracing::warn!(replaced, "the operator has promoted this server");
        Ok(replaced)
    }

    /// Checks the repository until it is cancelled. Only the leader calls this.
    pub(super) async fn poll(self: Arc<Self>) -> Result<(), BoxError> {
        let server = self.server().await?;
        if read(&*self.store, SERVER_KEY).await?.as_ref() != Some(&server) {
            put(&*self.store, SERVER_KEY, server, None).await?;
        }
        let mut backoff = Backoff::new(RETRY_BACKOFF);
        loop {
            // `doctor` reports a repository that fails.
            if self.refresh_in_time().await.is_ok() {
                backoff.reset();
                sleep(POLL_INTERVAL).await;
            } else {
                sleep(backoff.next_delay()).await;
            }
        }
    }

    async fn server(&self) -> Result<String> {
        Ok(Status::load(&*self.store, &self.repository.to_string()).await?.server)
    }
}

async fn read(store: &dyn Store, key: &str) -> Result<Option<String>> {
    Ok(store.get(key.as_bytes(), None).await?.map(|entry| String::from_utf8_lossy(&entry.value).into_owned()))
}

async fn put(store: &dyn Store, key: &'static str, value: String, condition: Option<Condition>) -> Result<()> {
    let conditions = condition.into_iter().map(|condition| (key.into(), condition)).collect();
    let ops = vec![Op::Put { key: key.into(), value: value.into() }];
    Ok(store.commit(Txn { conditions, ops }).await.map(drop)?)
}
