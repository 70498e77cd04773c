//! Stores and advances the state machines of one party.
//!
//! There is one state per RFP. The driver is the only writer of its objects, and keeps a copy of them in memory.
//! Messages arrive by calls (`xrpc`) and event streams (`streams`), and `inbox` passes them to the states. Each state
//! has one task (`worker`) for its timeouts and its outbox.

mod admission;
mod inbox;
mod repair;
mod role;
mod sharding;
mod streams;
mod worker;
mod xrpc;

pub use role::{Inputs, Role};
pub use sharding::{Location, Sharding};
pub use streams::{AccountStream, AccountStreams, RecordChanges, Source, StreamEvent};

use crate::network::Reads;
use crate::pauses::Pauses;
use crate::{ErrorKind, Kind, Network, Object, Result, Table, restart_on_panic, unavailable};
use atproto::Url;
use controller_runtime::Client;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use market_protocol::Facts;
use parking_lot::Mutex;
use runtime::{BoxError, TaskPolicy, TaskSet};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::{broadcast, mpsc, watch};
use tokio::task::JoinSet;

const CHANGE_BUFFER: usize = 1024;

/// The ways in which messages reach a [`Driver`].
#[derive(Clone, Debug, Default)]
pub struct DriverOptions {
    /// The event streams to follow.
    pub sources: Vec<Source>,
    /// The URL at which [`Driver::router`] is served, if any. Callers may use `did:web:HOST`, the DID of that URL's
    /// host, as the audience of their tokens.
    pub public_url: Option<Url>,
}

/// Runs the state machines of a [`Role`]. Clones share the state.
pub struct Driver<R: Role>(Arc<Shared<R>>);

impl<R: Role> Clone for Driver<R> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

type Stored<R> = Arc<Object<<R as Role>::State>>;
type Task = BoxFuture<'static, ()>;
type ChangeHandler<S> = Box<dyn Fn(Option<&S>, Option<&S>) + Send + Sync>;

struct Shared<R: Role> {
    role: R,
    network: Network,
    client: Client,
    options: DriverOptions,
    /// `None` if this process runs all states.
    shards: Option<sharding::Shards>,
    states: Mutex<BTreeMap<String, watch::Sender<Stored<R>>>>,
    /// The names of the states whose last write has failed. Their objects may differ from `states`.
    unconfirmed: Mutex<BTreeSet<String>>,
    /// A transition holds one of these, chosen by the state's name, from its decision to its write.
    transition_locks: Vec<Arc<tokio::sync::Mutex<()>>>,
    changes: broadcast::Sender<String>,
    change_handlers: Mutex<Vec<ChangeHandler<R::State>>>,
    stream_demand: watch::Sender<streams::Demand>,
    inbox: inbox::Inbox,
    pauses: Pauses,
    /// Tasks wait in this channel until `start`. The number of states and the inbox's limits bound it.
    task_sender: mpsc::UnboundedSender<Task>,
    task_receiver: Mutex<Option<mpsc::UnboundedReceiver<Task>>>,
}

/// The content of a StateSync object: the position in an event stream, or a message that awaits processing.
#[derive(Serialize, Deserialize)]
#[serde(tag = "type")]
enum StateSync {
    Cursor(streams::Cursor),
    Message(inbox::Delivery),
}

impl<R: Role> Driver<R> {
    /// Loads the stored states through `client`. Nothing runs until [`Self::start`].
    pub async fn open(role: R, network: Network, client: Client, options: DriverOptions) -> Result<Self> {
        let driver = Self::new(role, network, client, options, None);
        for object in driver.table(R::KIND).list().await? {
            driver.update_memory(object.name.clone(), Some(object));
        }
        for object in driver.state_syncs().list().await? {
            if let StateSync::Message(delivery) = object.state {
                driver.resume_delivery(delivery);
            }
        }
        Ok(driver)
    }

    /// Creates a driver that shares the stored states with other processes. It has none until [`Self::grow`].
    pub fn open_sharded(
        role: R,
        network: Network,
        client: Client,
        options: DriverOptions,
        sharding: Arc<dyn Sharding>,
    ) -> Self {
        let shards = sharding::Shards { sharding, held: watch::Sender::default() };
        Self::new(role, network, client, options, Some(shards))
    }

    fn new(
        role: R,
        network: Network,
        client: Client,
        options: DriverOptions,
        shards: Option<sharding::Shards>,
    ) -> Self {
        let (task_sender, task_receiver) = mpsc::unbounded_channel();
        let driver = Self(Arc::new(Shared {
            role,
            network,
            client,
            options,
            shards,
            states: Mutex::default(),
            unconfirmed: Mutex::default(),
            transition_locks: (0..R::CONCURRENT_TRANSITIONS).map(|_| Arc::default()).collect(),
            changes: broadcast::Sender::new(CHANGE_BUFFER),
            change_handlers: Mutex::default(),
            stream_demand: watch::Sender::default(),
            inbox: inbox::Inbox::default(),
            pauses: Pauses::default(),
            task_sender,
            task_receiver: Mutex::new(Some(task_receiver)),
        }));
        driver.spawn(driver.clone().follow_streams());
        let role_driver = driver.clone();
        driver.spawn(async move { restart_on_panic("role", || R::run(role_driver.clone())).await });
        driver
    }

    /// Runs the driver until `tasks` shuts down. Stopping it ends no contract.
    pub fn start(&self, tasks: &mut TaskSet) {
        let (driver, shutdown) = (self.clone(), tasks.shutdown().clone());
        tasks.spawn("market", TaskPolicy::Fail, move || {
            let (driver, shutdown) = (driver.clone(), shutdown.clone());
            async move {
                let result = shutdown.unless_triggered(driver.supervise()).await;
                driver.network().webrtc.dialer.close().await;
                result.unwrap_or(Ok(()))
            }
        });
    }

    /// Returns the role.
    pub fn role(&self) -> &R {
        &self.0.role
    }

    /// Returns the client for records and peers.
    pub fn network(&self) -> &Network {
        &self.0.network
    }

    /// Returns a stored state.
    pub fn get(&self, name: &str) -> Option<Arc<Object<R::State>>> {
        self.0.states.lock().get(name).map(|state| state.borrow().clone())
    }

    /// Returns all stored states, ordered by name.
    pub fn list(&self) -> Vec<Arc<Object<R::State>>> {
        self.0.states.lock().values().map(|state| state.borrow().clone()).collect()
    }

    /// Subscribes to the names of the states that are written or deleted. A receiver that lags must call [`Self::list`].
    pub fn changes(&self) -> broadcast::Receiver<String> {
        self.0.changes.subscribe()
    }

    /// Calls `handler` with the old and the new state of every change, where `None` stands for an absent state. The
    /// existing states are reported as additions. The handler must not block or call the driver.
    pub fn on_change(&self, handler: impl Fn(Option<&R::State>, Option<&R::State>) + Send + Sync + 'static) {
        let states = self.0.states.lock();
        states.values().for_each(|state| handler(None, Some(&state.borrow().state)));
        self.0.change_handlers.lock().push(Box::new(handler));
    }

    /// Applies `change` to a state, where `None` stands for an absent one, and stores the result.
    ///
    /// `change` runs on a copy, and again whenever it lacks data. No lock is held while that data is fetched, so a slow
    /// server cannot block other transitions.
    pub(crate) async fn transition<T>(
        &self,
        name: &str,
        mut reads: Reads,
        change: impl Fn(&dyn Facts, &mut Option<Object<R::State>>) -> T,
    ) -> Result<T> {
        let transition_lock = self.transition_lock(name);
        loop {
            let guard = transition_lock.clone().lock_owned().await;
            let current = self.get(name);
            let watcher = self.watch(name);
            let mut next = current.as_deref().cloned();
            let missing = match reads.snapshot.run(|facts| change(facts, &mut next)) {
                Ok(output) if next.as_ref() == current.as_deref() => return Ok(output),
                Ok(_) if next.as_ref().is_some_and(|object| !self.holds(object)) => {
                    return Err(ErrorKind::Unavailable.error("the account is moving to another replica; retry"));
                }
                Ok(output) => {
                    // A separate task keeps the memory consistent with the store even if the caller is cancelled.
                    let commit = self.clone().commit(name.to_owned(), next).inspect(|_| drop(guard));
                    return runtime::spawn(commit).await.map_err(unavailable)?.map(|()| output);
                }
                Err(missing) => missing,
            };
            drop(guard);
            tokio::select! {
                () = reads.fetch(missing) => {}
                // After another transition, `change` may no longer need the data.
                Some(_) = async { Some(watcher?.changed().await) } => {}
            }
        }
    }

    fn transition_lock(&self, name: &str) -> &Arc<tokio::sync::Mutex<()>> {
        &self.0.transition_locks[usize::from(atproto::sha256(name)[0]) % R::CONCURRENT_TRANSITIONS]
    }

    pub(crate) fn pauses(&self) -> Pauses {
        self.0.pauses.clone()
    }

    pub(crate) fn table<T: Serialize + serde::de::DeserializeOwned>(&self, kind: Kind) -> Table<T> {
        Table::new(self.0.client.clone(), kind)
    }

    /// Starts a task that is cancelled at shutdown.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        // Sending fails only after shutdown.
        let _ = self.0.task_sender.send(task.boxed());
    }

    /// Runs the tasks from `spawn`. A task that panics does not affect the others.
    async fn supervise(&self) -> Result<(), BoxError> {
        let mut new_tasks = self.0.task_receiver.lock().take().ok_or("the driver has already been started")?;
        let mut running = JoinSet::new();
        loop {
            tokio::select! {
                Some(task) = new_tasks.recv() => drop(running.spawn(task)),
                Some(result) = running.join_next() => {
                    if let Err(error) = result {
                        tracing::error!(%error, "a market task has failed");
                    }
                }
                else => return Ok(()),
            }
        }
    }

    async fn commit(self, name: String, object: Option<Object<R::State>>) -> Result<()> {
        if let Err(error) = self.write(&name, object.as_ref()).await {
            if let Some(affected) = object.map(Arc::new).or_else(|| self.get(&name)) {
                self.start_repair(name, affected);
            }
            return Err(error);
        }
        self.update_memory(name, object);
        Ok(())
    }

    /// Stores a state, or deletes its object. The caller holds the state's transition lock.
    async fn write(&self, name: &str, object: Option<&Object<R::State>>) -> Result<()> {
        let table = self.table::<R::State>(R::KIND);
        match object {
            Some(object) => table.put(object).await?,
            None => table.delete(name).await?,
        }
        self.0.unconfirmed.lock().remove(name);
        Ok(())
    }

    /// Updates the in-memory copy of a state. Starts the worker of a new state, and ends that of a deleted one.
    fn update_memory(&self, name: String, object: Option<Object<R::State>>) {
        let mut states = self.0.states.lock();
        let before = states.get(&name).map(|state| state.borrow().clone());
        for handler in self.0.change_handlers.lock().iter() {
            handler(before.as_ref().map(|before| &before.state), object.as_ref().map(|after| &after.state));
        }
        match (object.map(Arc::new), states.get(&name)) {
            (Some(object), Some(state)) => drop(state.send_replace(object)),
            (Some(object), None) => {
                let (state, watcher) = watch::channel(object);
                states.insert(name.clone(), state);
                let (driver, name) = (self.clone(), name.clone());
                self.spawn(async move {
                    restart_on_panic(&name, || worker::run(driver.clone(), watcher.clone())).await;
                });
            }
            (None, _) => drop(states.remove(&name)),
        }
        self.update_stream_demand(states.values().map(|state| state.borrow().clone()));
        // Sending fails if there are no subscribers.
        let _ = self.0.changes.send(name);
    }

    /// Subscribes to a state. The channel closes when the state is deleted.
    pub fn watch(&self, name: &str) -> Option<watch::Receiver<Arc<Object<R::State>>>> {
        self.0.states.lock().get(name).map(watch::Sender::subscribe)
    }

    fn state_syncs(&self) -> Table<StateSync> {
        self.table(Kind::StateSync)
    }
}
