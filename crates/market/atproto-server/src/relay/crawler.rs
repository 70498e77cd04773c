//! Follows the event stream of one host.
//!
//! The events that have already arrived are committed in one transaction with the cursor, so a restart repeats and
//! loses none.

use super::Relay;
use super::backfill::{self, Backfill, Step};
use super::index::{RepoState, repo_key};
use super::options::Scope;
use super::verify::Verifier;
use crate::db::Batch;
use crate::error::{Error, Result};
use crate::repo::{MAX_COMMIT_BYTES, collection_of};
use atproto::data::Ipld;
use atproto::event_stream::{Frame, Subscription};
use atproto::xrpc::Call;
use atproto::{Did, Url};
use axum::http::StatusCode;
use bytes::Bytes;
use futures_util::FutureExt;
use parking_lot::Mutex;
use runtime::{Backoff, BackoffOptions};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub(super) const HOSTS: &str = "relay/hosts/";

const MAX_BATCH_BYTES: usize = 256 << 10;
/// A smaller frame counts as this size, so that the limits on bytes also limit the number of events.
const MIN_FRAME_BYTES: usize = 2 << 10;
/// Limits the memory of a decoded event. A commit with the maximum number of operations has about 1,000 values.
const MAX_EVENT_VALUES: usize = 2048;
/// While all events are skipped, the cursor is stored this often.
const CURSOR_SAVE_INTERVAL: Duration = Duration::from_secs(10);
/// How long the events of an account are skipped after its DID or repository was unavailable.
const ACCOUNT_PAUSE: Duration = Duration::from_secs(60);

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Host {
    pub(super) name: String,
    pub(super) url: Url,
    /// The host's sequence number of the last processed event.
    pub(super) cursor: u64,
    /// Whether the index includes the records that are older than the cursor.
    #[serde(default)]
    pub(super) is_backfilled: bool,
}

impl Host {
    pub(super) fn key(&self) -> String {
        format!("{HOSTS}{}", self.name)
    }
}

impl Scope {
    fn max_event_bytes(self) -> usize {
        match self {
            // The largest commit with its list of operations. An event must fit in one store value.
            Self::All => MAX_COMMIT_BYTES + 200_000,
            Self::Market => 512 << 10,
        }
    }

    /// How long an event is retried while its DID or repository is unavailable. The host's other events wait meanwhile.
    fn retry_timeout(self) -> Duration {
        Duration::from_secs(if self == Self::All { 80 } else { 3 })
    }
}

/// The results that are not committed yet.
#[derive(Default)]
struct Pending {
    batch: Batch,
    /// The stored and the new state of each changed account.
    repos: HashMap<Did, (RepoState, RepoState)>,
    events: Vec<Frame>,
    cursor: Option<u64>,
}

struct Crawler<'a> {
    relay: &'a Relay,
    host: Host,
    pending: Pending,
    backfill: Backfill,
    /// The start of each account's [`ACCOUNT_PAUSE`].
    paused: HashMap<Did, Instant>,
    saved_at: Option<Instant>,
}

pub(super) async fn run(relay: Arc<Relay>, host: Host, offline_since: Arc<Mutex<Option<Instant>>>) {
    let mut crawler = Crawler {
        relay: &relay,
        host,
        pending: Pending::default(),
        backfill: Backfill::new(),
        paused: HashMap::new(),
        saved_at: None,
    };
    let mut backoff = Backoff::new(BackoffOptions::default());
    loop {
        let start = crawler.host.cursor;
        let result = crawler.follow(&offline_since).await;
        offline_since.lock().get_or_insert_with(Instant::now);
        crawler.pending = Pending::default();
        if crawler.host.cursor > start {
            backoff.reset();
        }
        if let (Err(error), 0) = (result, backoff.attempts()) {
            tracing::info!(host = %crawler.host.url, %error, "the relay lost its connection to a PDS and will retry");
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

fn text_field<'a>(body: &'a Ipld, name: &str) -> Option<&'a str> {
    match body.get(name) {
        Ok(Some(Ipld::String(text))) => Some(text),
        _ => None,
    }
}

impl Crawler<'_> {
    async fn follow(&mut self, offline_since: &Mutex<Option<Instant>>) -> Result<()> {
        let mut call = Call::query("com.atproto.sync.subscribeRepos");
        if self.host.cursor > 0 || self.relay.options.scope == Scope::All {
            call = call.param("cursor", self.host.cursor);
        }
        let client = self.relay.client(&self.host.url);
        let mut subscription = Subscription::open(&client, &call).await.map_err(Error::unavailable)?;
        *offline_since.lock() = None;
        if self.host.cursor == 0 || !self.host.is_backfilled {
            self.restart_backfill();
        }
        loop {
            let result = tokio::select! {
                message = subscription.next_message() => self.read_batch(message, &mut subscription).await,
                (step, failures) = self.backfill.next() => self.run_backfill_step(step, failures).await,
            };
            // The events before a failure are valid.
            self.commit().await?;
            result?;
        }
    }

    /// Processes `message`, and the messages that are available without waiting.
    async fn read_batch(
        &mut self,
        mut message: std::result::Result<Option<Bytes>, atproto::xrpc::Error>,
        subscription: &mut Subscription,
    ) -> Result<()> {
        let started = Instant::now();
        let mut bytes = 0;
        loop {
            let frame = message.map_err(Error::unavailable)?;
            let frame = frame.ok_or_else(|| Error::unavailable("the host closed the stream"))?;
            bytes += frame.len().max(MIN_FRAME_BYTES);
            self.process_frame(&frame).await?;
            // The relay may share its threads with a server.
            tokio::task::yield_now().await;
            if bytes >= MAX_BATCH_BYTES {
                break;
            }
            let Some(next) = subscription.next_message().now_or_never() else { break };
            message = next;
        }
        self.commit().await?;
        let min_duration = Duration::from_secs(bytes as u64) / self.relay.options.host_bytes_per_second.max(1);
        tokio::time::sleep_until((started + min_duration).into()).await;
        Ok(())
    }

    async fn process_frame(&mut self, frame: &[u8]) -> Result<()> {
        if frame.len() > self.relay.options.scope.max_event_bytes() {
            tracing::debug!(host = %self.host.url, bytes = frame.len(), "the relay dropped a large event");
            return Ok(());
        }
        let (kind, body) = match Frame::decode(frame)? {
            Frame::Message { kind, body } => (kind, body),
            Frame::Error { error, .. } => {
                // The host has restarted its numbering. Repeated commits are recognized by their revision.
                if error == "FutureCursor" {
                    self.pending.cursor = Some(0);
                }
                let name: String = error.chars().take(64).collect();
                return Err(Error::unavailable(format!("the host sent the error {name:?}")));
            }
        };
        if kind == "#info" && text_field(&body, "name") == Some("OutdatedCursor") {
            self.restart_backfill();
        }
        let Ok(Some(&Ipld::Integer(seq))) = body.get("seq") else { return Ok(()) };
        let last = self.pending.cursor.unwrap_or(self.host.cursor);
        let Some(cursor) = u64::try_from(seq).ok().filter(|seq| *seq > last) else { return Ok(()) };
        if let Some(did) = self.followed_account(&kind, &body) {
            self.process_event(did, &kind, &body).await?;
        }
        self.pending.cursor = Some(cursor);
        Ok(())
    }

    /// Returns the account of an event, unless the event is to be skipped.
    fn followed_account(&self, kind: &str, body: &Ipld) -> Option<Did> {
        let did: Did = text_field(body, if kind == "#commit" { "repo" } else { "did" })?.parse().ok()?;
        let is_paused = self.paused.get(&did).is_some_and(|since| since.elapsed() < ACCOUNT_PAUSE);
        if is_paused || body.iter().count() > MAX_EVENT_VALUES {
            return None;
        }
        let options = &self.relay.options;
        if options.scope == Scope::All || self.pending.repos.contains_key(&did) || self.relay.accounts.contains(&did) {
            return Some(did);
        }
        let ("#commit", Ok(Some(Ipld::List(ops)))) = (kind, body.get("ops")) else { return None };
        let mut paths = ops.iter().filter_map(|op| text_field(op, "path"));
        paths.any(|path| options.follows(collection_of(path))).then_some(did)
    }

    /// Verifies one event. An invalid event is dropped. A local failure is returned.
    async fn process_event(&mut self, did: Did, kind: &str, body: &Ipld) -> Result<()> {
        let scope = self.relay.options.scope;
        let started = Instant::now();
        let mut backoff = Backoff::new(BackoffOptions::default());
        loop {
            let Err(error) = self.update_account(&did, Some((kind, body))).await else { return Ok(()) };
            if error.status == StatusCode::INTERNAL_SERVER_ERROR {
                return Err(error);
            }
            let is_unavailable = error.status == StatusCode::BAD_GATEWAY;
            if is_unavailable && started.elapsed() < scope.retry_timeout() {
                self.commit().await?;
                tokio::time::sleep(backoff.next_delay()).await;
                continue;
            }
            self.relay.log_dropped_event(&self.host, &error);
            if is_unavailable && scope == Scope::Market {
                self.paused.retain(|_, since| since.elapsed() < ACCOUNT_PAUSE);
                self.paused.insert(did.clone(), Instant::now());
                self.backfill.retry(Step::ReadAccount(did), 1);
            }
            return Ok(());
        }
    }

    /// Applies an event's type and body to an account. Without an event, reads the account's state from the host.
    async fn update_account(&mut self, did: &Did, event: Option<(&str, &Ipld)>) -> Result<()> {
        let relay = self.relay;
        let (stored, state) = match self.pending.repos.get(did) {
            Some(states) => states.clone(),
            None => {
                let stored = relay.db.get_for_update::<RepoState>(&mut self.pending.batch, &repo_key(did)).await?;
                let stored = stored.unwrap_or_default();
                (stored.clone(), stored)
            }
        };
        if state.host != self.host.name {
            let added = self.pending.repos.values().filter(|(stored, state)| stored.host != state.host).count();
            let limit = relay.options.max_accounts_per_host;
            if relay.accounts.count(&self.host.name) + added >= limit {
                return Err(Error::invalid(format!("the host has reached the limit of {limit} accounts")));
            }
        }
        let mut verifier = Verifier { relay, host: &self.host, did, state };
        match event {
            Some((kind, body)) => self.pending.events.extend(verifier.event(kind, body).await?),
            None => verifier.backfill().await?,
        }
        if verifier.state.host == self.host.name {
            self.pending.repos.insert(did.clone(), (stored, verifier.state));
        }
        Ok(())
    }

    fn restart_backfill(&mut self) {
        if self.relay.options.scope == Scope::Market {
            self.backfill.restart();
        }
    }

    async fn run_backfill_step(&mut self, step: Step, failures: u32) -> Result<()> {
        let result = match &step {
            Step::ListAccounts => self.queue_accounts().await,
            Step::ReadAccount(did) => {
                self.paused.remove(did);
                self.update_account(did, None).await
            }
        };
        if let Err(error) = result {
            tracing::debug!(host = %self.host.url, %error, "a step of the relay's backfill failed");
            if error.status.is_server_error() {
                self.backfill.retry(step, failures + 1);
            }
        }
        Ok(())
    }

    async fn queue_accounts(&mut self) -> Result<()> {
        let mut listed = backfill::list_accounts(&self.relay.client(&self.host.url)).await?;
        let followed = self.relay.accounts.of(&self.host.name);
        listed.retain(|did| !followed.contains(did));
        self.backfill.extend(followed.into_iter().chain(listed));
        Ok(())
    }

    async fn commit(&mut self) -> Result<()> {
        let Pending { mut batch, repos, events, cursor } = std::mem::take(&mut self.pending);
        let mut host = self.host.clone();
        host.cursor = cursor.unwrap_or(host.cursor);
        host.is_backfilled = self.backfill.is_finished();
        let is_cursor_due = cursor.is_some() && self.saved_at.is_none_or(|at| at.elapsed() >= CURSOR_SAVE_INTERVAL);
        if !repos.is_empty() || is_cursor_due || host.is_backfilled != self.host.is_backfilled {
            for (did, (stored, state)) in &repos {
                state.save(&mut batch, did, stored)?;
            }
            batch.put(&host.key(), &host)?;
            self.relay.events.commit(batch, events).await?;
            self.saved_at = Some(Instant::now());
        }
        for (did, (stored, state)) in repos {
            if stored.host != state.host {
                self.relay.accounts.assign(did, state.host);
            }
        }
        self.host = host;
        Ok(())
    }
}
