//! The controller of AtprotoRecord, AtprotoRecordWatch and EventSource. See `docs/guides/records.md`.
//!
//! It has its own queue, so that a slow repository or stream does not delay the account's VMs.

mod kinds;
mod mirror;
mod object;
mod publish;
mod rules;
mod stream;
mod types;

pub use kinds::publishes_as_owner;
pub(crate) use kinds::{definitions, max_objects_per_account};
pub use rules::reserved_collection_advice;

use crate::controller::Owner;
use crate::status::Problem;
use api::Workspace;
use api::account::ROOT;
use async_trait::async_trait;
use atproto::Did;
use controller_runtime::{
    Action, BoxError, Change, Client, Controller, ControllerOptions, Informer, Informers, Queue, QueueOptions,
    Reconciler,
};
use market::Contracts;
use object::Cached;
use rental::Rentals;
use runtime::{BackoffOptions, Rate, RateLimiter, Shutdown, TaskSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use types::{RecordSpec, SourceSpec, Spec, WatchSpec};

/// The reason of a problem that is retried with backoff.
const UNAVAILABLE: &str = "Unavailable";
/// The rate of the reconciles of one kind in one account.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(1);
const RECONCILE_BURST: u32 = 300;
const THROTTLE_DELAY: Duration = Duration::from_secs(5);
/// The rate of an account's writes. It leaves most of the PDS's limit to the account's contracts.
const WRITE_INTERVAL: Duration = Duration::from_secs(30);
const WRITE_BURST: u32 = 200;

/// Returns the owner of the account with this logical cluster.
type FindOwner = Box<dyn Fn(&str) -> Option<Owner> + Send + Sync>;

/// An object, which may no longer exist.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Key {
    /// The logical cluster of the account's workspace.
    account: Arc<str>,
    kind: &'static str,
    name: Arc<str>,
}

impl controller_runtime::Key for Key {
    fn cluster(&self) -> &Arc<str> {
        &self.account
    }
}

#[derive(Clone)]
struct Caches {
    records: Informer<Cached<RecordSpec>>,
    watches: Informer<Cached<WatchSpec>>,
    sources: Informer<Cached<SourceSpec>>,
}

/// The running controller.
pub(crate) struct Records {
    client: Client,
    contracts: Contracts,
    find_owner: FindOwner,
    /// The server's public link key. Replicas and restores share it, and a restore drill has its own.
    server_id: String,
    caches: Caches,
    queue: Queue<Key>,
    reconciles: RateLimiter<(Arc<str>, &'static str)>,
    writes: RateLimiter<Did>,
    streams: stream::Streams,
    shutdown: Shutdown,
}

impl Records {
    /// Starts the controller, which runs until `tasks` shuts down.
    pub(crate) fn start(
        client: &Client,
        informers: &Informers,
        rentals: &Rentals,
        find_owner: FindOwner,
        tasks: &mut TaskSet,
    ) -> Arc<Self> {
        let caches = Caches { records: informers.of(), watches: informers.of(), sources: informers.of() };
        caches.records.store().trim(|object| object.spec.record.0.clear());
        let backoff =
            BackoffOptions { initial: RECONCILE_INTERVAL, max: Duration::from_secs(60), ..Default::default() };
        let queue = QueueOptions { per_cluster: 2, backoff, ..QueueOptions::default() };
        let options = ControllerOptions { workers: 2, queue, ..ControllerOptions::default() };
        let controller = caches.watch(Controller::new("records", options).ignoring_own_writes(), &informers.of());
        let ticket = rentals.options().ticket.as_ref().and_then(|ticket| ticket.parse::<links::Ticket>().ok());
        // A requester without a link relay gives its VMs no ticket.
        let ticket = ticket.or_else(|| rentals.contracts().network().link_ticket());
        let records = Arc::new(Self {
            client: client.clone(),
            contracts: rentals.contracts().clone(),
            find_owner,
            server_id: ticket.map(|ticket| ticket.id().to_string()).unwrap_or_default(),
            caches,
            queue: controller.queue().clone(),
            reconciles: RateLimiter::new(Rate::new(RECONCILE_INTERVAL, RECONCILE_BURST), usize::MAX),
            writes: RateLimiter::new(Rate::new(WRITE_INTERVAL, WRITE_BURST), usize::MAX),
            streams: stream::Streams::default(),
            shutdown: tasks.shutdown().clone(),
        });
        controller.spawn(tasks, records.clone());
        records
    }

    /// Returns whether the controller may have to write the account's records.
    pub(crate) fn needs_repository(&self, account: &str) -> bool {
        !self.caches.records.has_synced() || !self.caches.records.store().in_cluster(account).is_empty()
    }

    fn owner(&self, account: &str) -> Result<Owner, Problem> {
        (self.find_owner)(account)
            .ok_or_else(|| Problem::new("NoOwner", "this workspace does not belong to an account that has signed in"))
    }

    fn active_owner(&self, account: &str) -> Result<Did, Problem> {
        let owner = self.owner(account)?;
        if owner.is_suspended {
            return Err(Problem::new("AccountSuspended", "the account is suspended"));
        }
        Ok(owner.did)
    }
}

#[async_trait]
impl Reconciler<Key> for Records {
    async fn reconcile(&self, key: &Key) -> Result<Action, BoxError> {
        let is_allowed = self.reconciles.try_take((key.account.clone(), key.kind), 1, Instant::now());
        if !is_allowed {
            self.streams.stop(key);
            return Ok(Action::After(THROTTLE_DELAY));
        }
        match key.kind {
            RecordSpec::KIND => publish::reconcile(self, key).await,
            WatchSpec::KIND => mirror::reconcile(self, key).await,
            _ => stream::reconcile(self, key).await,
        }
    }

    fn forget(&self, key: &Key) {
        self.streams.stop(key);
    }
}

impl Caches {
    fn watch(&self, controller: Controller<Key>, workspaces: &Informer<Workspace>) -> Controller<Key> {
        let watches = self.watches.clone();
        let sources = self.sources.clone();
        let all = self.clone();
        controller
            .watch(&self.records, |change| changed_key(change).into_iter().collect())
            .watch(&self.watches, move |change| with_related_keys(change, &sources))
            .watch(&self.sources, move |change| with_related_keys(change, &watches))
            .watch(workspaces, move |change| match change.object().spec.cluster.as_deref() {
                Some(account) if &*change.key.cluster == ROOT => {
                    [keys(&all.records, account), keys(&all.watches, account), keys(&all.sources, account)].concat()
                }
                _ => Vec::new(),
            })
    }
}

/// Returns the object's key, unless only its status, labels or annotations have changed.
fn changed_key<S: Spec>(change: &Change<Cached<S>>) -> Option<Key> {
    if change.before.as_deref().map(Cached::inputs) == change.after.as_deref().map(Cached::inputs) {
        return None;
    }
    Some(change.object().key(&change.key.cluster))
}

/// Like [`changed_key`], and adds the account's objects of a related kind.
fn with_related_keys<S: Spec, R: Spec>(change: &Change<Cached<S>>, related: &Informer<Cached<R>>) -> Vec<Key> {
    let Some(key) = changed_key(change) else { return Vec::new() };
    let mut keys = keys(related, &key.account);
    keys.push(key);
    keys
}

fn keys<S: Spec>(informer: &Informer<Cached<S>>, account: &str) -> Vec<Key> {
    informer.store().in_cluster(account).iter().map(|object| object.key(account)).collect()
}

fn unavailable(error: market::Error) -> Problem {
    Problem::new(UNAVAILABLE, error.message)
}
