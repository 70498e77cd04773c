//! Notifies the owners of accounts through their webhooks, whose URLs are in the vault.
//!
//! The replica that owns an account sends its notifications. An account has a task of its own while it has any to send,
//! so a slow webhook delays no other account.
//!
//! This crate is internal.

mod crashes;
mod full_volumes;
mod outbox;
mod sweep;

pub use self::outbox::Notification;

use self::outbox::{Kind, Outbox};
use anyhow::{Context, Result, bail};
use async_trait::async_trait;
use atproto::{Did, HttpOptions, Secret, Url};
use controller_runtime::Informers;
use gateway::{Account, Error, ErrorKind, Renting, WebhookAuthors, WebhookStatus};
use parking_lot::Mutex;
use runtime::{Shutdown, TaskSet};
use serde::{Deserialize, Serialize};
use serde_json::json;
use server_base::accounts::OwnedAccounts;
use server_base::ownership::Ownership;
use server_base::webhook::WebhookClient;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use store::keys::KeyKind;
use vault::{Expected, Vault};

/// The account ID follows, so an account that is created again does not inherit the webhook.
const VAULT_PREFIX: &str = KeyKind::OwnerWebhook.vault_path();
/// The pause before each attempt to deliver a notification.
const ATTEMPT_DELAYS: [Duration; 4] =
    [Duration::ZERO, Duration::from_secs(5), Duration::from_secs(60), Duration::from_secs(600)];

/// A webhook in the vault.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    url: Secret,
    did: Did,
    /// The owner or the member who has set it. Release 0.1.4 records none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    author: Option<Did>,
    /// Whether the owner was notified that the sign-in for renting is lost, and has not signed in since.
    #[serde(default)]
    is_sign_in_reported: bool,
}

impl Record {
    fn new(account: &Account, url: &Url, author: Option<Did>) -> Self {
        Self { url: Secret::new(url.as_str()), did: account.did.clone(), author, is_sign_in_reported: false }
    }
}

/// The webhooks of all accounts.
pub struct OwnerWebhooks {
    vault: Arc<dyn Vault>,
    accounts: apiserver::Accounts,
    owned_accounts: OwnedAccounts,
    client: WebhookClient,
    /// Empty until the gateway has started.
    authors: OnceLock<WebhookAuthors>,
    is_drill: bool,
    /// By account ID. An account has an entry for a day after its last notification.
    outboxes: Mutex<BTreeMap<String, Outbox>>,
    shutdown: Shutdown,
}

/// The parts of the server that the webhooks need.
pub struct Dependencies<'a> {
    /// The API server, which has the accounts.
    pub server: &'a apiserver::Server,
    /// The gateway's vault.
    pub vault: Arc<dyn Vault>,
    /// The shards of this replica.
    pub ownership: Ownership,
    /// The gateway's renting service, if renting is enabled.
    pub renting: Option<Arc<dyn Renting>>,
    /// The options of the client that calls the webhooks.
    pub http: HttpOptions,
    /// The pause between checks for lost sign-ins and deleted accounts.
    pub sweep_interval: Duration,
    /// Whether the server is a drill copy, whose events the owners would take for those of the original.
    pub is_drill: bool,
}

/// Starts to watch for crashes, full volumes and lost sign-ins.
pub fn start(dependencies: Dependencies<'_>, informers: &Informers, tasks: &mut TaskSet) -> Arc<OwnerWebhooks> {
    let Dependencies { server, vault, ownership, renting, http, sweep_interval, is_drill } = dependencies;
    let webhooks = Arc::new(OwnerWebhooks {
        vault,
        accounts: server.accounts(),
        owned_accounts: OwnedAccounts::new(informers),
        client: WebhookClient::new(http),
        authors: OnceLock::new(),
        is_drill,
        outboxes: Mutex::default(),
        shutdown: tasks.shutdown().clone(),
    });
    crashes::watch(&webhooks, informers);
    full_volumes::watch(&webhooks, informers);
    let sweep = sweep::Sweep {
        webhooks: webhooks.clone(),
        renting,
        registry: server.registry(),
        ownership,
        clusters: informers.of(),
    };
    sweep.spawn(sweep_interval, tasks);
    webhooks
}

fn vault_path(account: &str) -> String {
    format!("{VAULT_PREFIX}{account}")
}

impl OwnerWebhooks {
    /// Queues a notification for an account ID, unless it is a duplicate or exceeds the rate limit. It does not block.
    pub fn notify(self: &Arc<Self>, account: &str, notification: Notification) {
        if self.is_drill {
            return;
        }
        let needs_task = self.outboxes.lock().entry(account.to_owned()).or_default().push(notification, Instant::now());
        if needs_task {
            let webhooks = self.clone();
            let account = account.to_owned();
            runtime::spawn(async move { webhooks.shutdown.unless_triggered(webhooks.send_pending(&account)).await });
        }
    }

    fn with_outbox<T>(&self, account: &str, action: impl FnOnce(&mut Outbox) -> T) -> Option<T> {
        self.outboxes.lock().get_mut(account).map(action)
    }

    async fn send_pending(&self, account: &str) {
        while let Some(notification) = self.with_outbox(account, Outbox::pop).flatten() {
            for delay in ATTEMPT_DELAYS {
                tokio::time::sleep(delay).await;
                let outcome = self.deliver(account, &notification).await;
                let is_settled = outcome.is_ok();
                let error = outcome.unwrap_or_else(|error| Some(format!("{error:#}")));
                self.with_outbox(account, |outbox| outbox.last_error = error);
                if is_settled {
                    break;
                }
            }
        }
    }

    /// Succeeds at once if the account has no webhook. Returns the reason if the notification is withheld. That and the
    /// error are texts for the owner.
    async fn deliver(&self, account: &str, notification: &Notification) -> Result<Option<String>> {
        let record = match self.read(account).await {
            Ok(Some((record, _))) => record,
            Ok(None) => return Ok(None),
            Err(error) => {
                tracing::warn!(account, error = format!("{error:#}"), "cannot read the webhook of an account");
                bail!("the server cannot read the webhook's URL; the cause is in its log")
            }
        };
        if let Some(author) = &record.author
            && *author != record.did
        {
            let authors = self.authors.get().context("the gateway has not started yet")?;
            let Ok(is_admitted) = authors.admits(&record.did, author).await else {
                bail!("the server cannot check the member who has set the webhook")
            };
            if !is_admitted {
                return Ok(Some(format!(
                    "{author} has set the webhook, and is suspended, not admitted or no longer an admin; set it again"
                )));
            }
        }
        self.post(&record, notification).await.map(|()| None)
    }

    async fn post(&self, record: &Record, notification: &Notification) -> Result<()> {
        let mut body = notification.body.clone();
        body["did"] = json!(record.did);
        self.client.post(&record.url.expose().parse()?, &body).await
    }

    /// Also returns the version in the vault.
    async fn read(&self, account: &str) -> Result<Option<(Record, u64)>> {
        let Some(stored) = self.vault.get(&vault_path(account)).await? else { return Ok(None) };
        // The parser's error could quote the URL.
        let record =
            serde_json::from_slice(stored.value.expose()).ok().context("the record of a webhook is corrupt")?;
        Ok(Some((record, stored.version)))
    }

    async fn write(&self, account: &str, record: &Record, expected: Expected) -> Result<()> {
        self.vault.put(&vault_path(account), &serde_json::to_vec(record)?, expected).await?;
        Ok(())
    }

    async fn account_id(&self, account: &Account) -> gateway::Result<String> {
        let id = self.accounts.id(account.did.as_str()).await?;
        id.ok_or_else(|| ErrorKind::Forbidden.with("this account was deleted"))
    }
}

#[async_trait]
impl gateway::Webhooks for OwnerWebhooks {
    fn connect(&self, authors: WebhookAuthors) {
        self.authors.get_or_init(|| authors);
    }

    async fn get(&self, account: &Account) -> gateway::Result<Option<WebhookStatus>> {
        let id = self.account_id(account).await?;
        let Some((record, _)) = self.read(&id).await.map_err(Error::internal)? else { return Ok(None) };
        let url: Url = record.url.expose().parse().map_err(Error::internal)?;
        let last_error = self.with_outbox(&id, |outbox| outbox.last_error.clone()).flatten();
        Ok(Some(WebhookStatus::new(&url, last_error).with_author(record.author)))
    }

    async fn send_test(&self, account: &Account, url: &Url) -> gateway::Result<()> {
        let id = self.account_id(account).await?;
        let test = Notification::test();
        if !self.outboxes.lock().entry(id).or_default().admit(&test, Instant::now()) {
            let message = format!("a webhook can be set {} times an hour; try again later", outbox::MAX_PER_HOUR);
            // A client would repeat a call that is refused with 429 after a second.
            return Err(ErrorKind::Forbidden.with(message));
        }
        if let Err(error) = self.post(&Record::new(account, url, None), &test).await {
            let message = format!("the webhook is not set, because the test notification failed: {error:#}");
            return Err(ErrorKind::InvalidRequest.with(message));
        }
        Ok(())
    }

    async fn put(&self, account: &Account, url: &Url, author: &Did) -> gateway::Result<()> {
        let id = self.account_id(account).await?;
        let record = Record::new(account, url, Some(author.clone()));
        self.write(&id, &record, Expected::Any).await.map_err(Error::internal)?;
        // The new webhook has received none of the earlier notifications.
        self.with_outbox(&id, |outbox| outbox.forget_all_but(Kind::Test));
        Ok(())
    }

    async fn adopt(&self, account: &Account) -> gateway::Result<()> {
        let id = self.account_id(account).await?;
        let Some((record, version)) = self.read(&id).await.map_err(Error::internal)? else { return Ok(()) };
        let record = Record { author: Some(account.did.clone()), ..record };
        self.write(&id, &record, Expected::Version(version)).await.map_err(Error::internal)
    }

    async fn delete(&self, account: &Account) -> gateway::Result<bool> {
        let path = vault_path(&self.account_id(account).await?);
        self.vault.delete(&path, Expected::Any).await.map_err(Error::internal)
    }
}
