//! The handle of this process's replica.

use crate::arrivals::Arrivals;
use crate::coordinator::Coordinator;
use crate::fence::FencedStore;
use crate::lease_thread::{LeaseReader, LeaseThread};
use crate::state::State;
use crate::watchdog::{Probe, Watchdog};
use crate::{Error, Options, Phase, Route, Shard, Table, keys};
use runtime::{Shutdown, error_chain};
use std::sync::Arc;
use store::Store;
use tokio::sync::{Mutex, Notify, watch};
use tokio::task::AbortHandle;
use tokio::time::Instant;

/// A member of the table of replicas. Clones share the same state. Dropping the last one stops the heartbeats.
#[derive(Clone)]
pub struct Replica(Arc<Inner>);

struct Inner {
    options: Options,
    /// The value of [`Member::process`](crate::Member::process).
    process: String,
    state: watch::Sender<State>,
    store: Arc<dyn Store>,
    lease_reader: Option<LeaseReader>,
    wake: Arc<Notify>,
    /// The start of the last read that has confirmed the lease.
    last_confirmation: Mutex<Option<Instant>>,
    coordinator: AbortHandle,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.coordinator.abort();
    }
}

impl std::fmt::Debug for Replica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Replica").field("name", &self.0.options.name).finish_non_exhaustive()
    }
}

impl Replica {
    /// Joins the replicas on `store` and starts to send heartbeats. The replica receives shards once it has a
    /// [`Supervisor`](crate::Supervisor).
    ///
    /// # Errors
    /// If the options conflict with those of a running replica, or the store fails for [`Options::join_timeout`].
    pub async fn join(store: Arc<dyn Store>, options: Options) -> Result<Self, Error> {
        Self::join_on(store, options, None).await
    }

    /// Like [`Self::join`], but sends the heartbeats from a thread of their own. `connect` runs on that thread, and opens
    /// a second client of the store, which need not support watches. If that fails, the heartbeats use `store`.
    pub async fn join_isolated<F>(
        store: Arc<dyn Store>,
        options: Options,
        connect: impl FnOnce() -> F + Send + 'static,
    ) -> Result<Self, Error>
    where
        F: Future<Output = Result<Arc<dyn Store>, store::Error>> + 'static,
    {
        let thread = match LeaseThread::start(connect).await {
            Ok(thread) => Some(thread),
            Err(error) => {
                tracing::warn!(
                    error = error_chain(&*error),
                    "cannot open the connections for this replica's lease, so load can delay it; check the store's \
                     limit of connections, and restart the replica"
                );
                None
            }
        };
        Self::join_on(store, options, thread).await
    }

    async fn join_on(store: Arc<dyn Store>, options: Options, thread: Option<LeaseThread>) -> Result<Self, Error> {
        let (state, wake) = (watch::Sender::new(State::new()), Arc::new(Notify::new()));
        let fenced = FencedStore {
            inner: store.clone(),
            key: keys::fence(&options.name),
            state: state.subscribe(),
            retry_timeout: options.lease_duration,
        };
        let process = uuid::Uuid::new_v4().to_string();
        let arrivals = Arc::new(Arrivals::default());
        let probe = Arc::new(Probe::default());
        let lease_store = thread.as_ref().map_or(&store, |thread| &thread.store).clone();
        let lease_reader = thread.as_ref().map(LeaseThread::reader);
        let watchdog = Watchdog::new(probe.clone());
        let coordinator =
            Coordinator::new(lease_store, options.clone(), process.clone(), state.clone(), arrivals.clone(), watchdog);
        let stopped = Shutdown::new();
        let stop_observers = stopped.trigger_on_drop();
        let rounds = coordinator.run(wake.clone());
        let coordinate = async move {
            rounds.await;
            drop(stop_observers);
        };
        let coordinator = match thread {
            Some(thread) => thread.run(coordinate).abort_handle(),
            None => runtime::spawn(coordinate).abort_handle(),
        };
        runtime::spawn(observe(store, arrivals, probe, wake.clone(), stopped));
        let replica = Self(Arc::new(Inner {
            options,
            process,
            state,
            store: Arc::new(fenced),
            lease_reader,
            wake,
            last_confirmation: Mutex::default(),
            coordinator,
        }));
        let joined = replica.wait_until(|state| state.fence.is_some());
        tokio::time::timeout(replica.options().join_timeout, joined).await.map_err(|_| Error::Timeout)??;
        Ok(replica)
    }

    /// The options that the replica joined with.
    pub fn options(&self) -> &Options {
        &self.0.options
    }

    /// The store through which all components must write. It rejects transactions once the replica has been removed.
    pub fn store(&self) -> Arc<dyn Store> {
        self.0.store.clone()
    }

    /// Where the requests for a logical cluster go. Every replica serves `root` itself. Returns `None` if the cluster's
    /// shard has no owner, or this replica has no lease.
    pub fn route(&self, logical_cluster: &str) -> Option<Route> {
        let shard = (logical_cluster != api::account::ROOT).then(|| Shard::of(logical_cluster));
        self.0.state.borrow().route(shard)
    }

    /// Where the work of a shard goes. Returns `None` if the shard has no owner, or this replica has no lease.
    pub fn shard_route(&self, shard: Shard) -> Option<Route> {
        self.0.state.borrow().route(Some(shard))
    }

    /// Waits, without a timeout, until a shard has a route.
    pub async fn wait_for_route(&self, shard: Shard) -> Route {
        let mut changes = self.0.state.subscribe();
        loop {
            let route = changes.borrow_and_update().route(Some(shard));
            if let Some(route) = route {
                return route;
            }
            changes.changed().await.expect("`self` holds the sender");
        }
    }

    /// Whether the lease is valid by this host's clock.
    pub fn has_lease(&self) -> bool {
        self.0.state.borrow().has_lease()
    }

    /// Checks in the store that no other replica had taken this process's shards when the call began. It fences the
    /// effects that a transaction cannot: an effect that precedes a successful call also precedes a new owner.
    ///
    /// # Errors
    /// [`Error::Deposed`] if the lease has expired, or else if the store fails.
    pub async fn confirm_lease(&self) -> Result<(), Error> {
        let called_at = Instant::now();
        // Concurrent calls share one read, so that they cannot crowd out the heartbeats.
        let confirm = async {
            let mut last_read_at = self.0.last_confirmation.lock().await;
            if last_read_at.is_none_or(|read_at| read_at <= called_at) {
                let read_at = Instant::now();
                self.read_fence().await?;
                *last_read_at = Some(read_at);
            }
            Ok(())
        };
        tokio::time::timeout(self.options().lease_duration, confirm).await.unwrap_or(Err(Error::Timeout))
    }

    async fn read_fence(&self) -> Result<(), Error> {
        if !self.has_lease() {
            return Err(Error::Deposed);
        }
        let entry = self.get_fence_entry().await?;
        let process: Option<String> = entry.as_ref().map(keys::decode).transpose()?;
        if process.as_ref() == Some(&self.0.process) { Ok(()) } else { Err(Error::Deposed) }
    }

    /// Prefers the lease's client, whose connections no tenant uses.
    async fn get_fence_entry(&self) -> Result<Option<store::Entry>, store::Error> {
        let key = keys::fence(&self.options().name);
        if let Some(reader) = &self.0.lease_reader
            && let Some(result) = reader.get(key.clone()).await
        {
            return result;
        }
        self.0.store.get(&key, None).await
    }

    /// The table at the last heartbeat.
    pub fn table(&self) -> Arc<Table> {
        self.0.state.borrow().table.clone()
    }

    /// Records how many nodes this replica's clusters have, which tells what a move of its shards would cost.
    pub fn set_node_count(&self, count: usize) {
        // No task waits for this value.
        self.0.state.send_if_modified(|state| {
            state.node_count = count;
            false
        });
    }

    /// Whether this replica is draining, drained or about to exit.
    pub fn is_leaving(&self) -> bool {
        self.0.state.borrow().phase == Phase::Leaving
    }

    /// Waits until the table differs from `known`.
    ///
    /// # Errors
    /// If the replica cannot continue.
    pub async fn table_changed(&self, known: &Table) -> Result<(), Error> {
        self.wait_until(|state| *state.table != *known).await
    }

    /// Hands over the shards that have no VMs on this host, and takes no others. The replica stays in the table, and
    /// keeps forwarding requests. Returns when that is done, or when no other replica is ready to take a shard.
    ///
    /// # Errors
    /// If the replica cannot continue.
    pub async fn drain(&self) -> Result<(), Error> {
        self.0.state.send_modify(|state| state.is_draining = true);
        self.set_phase(Phase::Leaving);
        let name = &self.options().name;
        self.wait_until(|state| {
            let members = &state.table.members;
            let is_announced = members.get(name).is_some_and(|member| member.phase == Phase::Leaving);
            let has_successor = members.values().any(|member| member.phase == Phase::Ready);
            is_announced && (!has_successor || state.table.shards_of(name).is_subset(state.pinned))
        })
        .await
    }

    /// Ends a [drain](Self::drain), so that the replica receives shards again.
    pub fn resume(&self) {
        // The phase changes first, because a leaving replica that is not draining exits.
        self.set_phase(Phase::Ready);
        self.0.state.send_modify(|state| state.is_draining = false);
    }

    /// Hands over the shards, so that the other replicas need not wait for the lease to expire. Shards with VMs on this
    /// host are kept until it does expire, which leaves time for a restart. Call this after the supervisor has stopped.
    pub async fn leave(&self) {
        self.0.state.send_modify(|state| state.is_draining = false);
        self.set_phase(Phase::Leaving);
        let left = self.wait_until(|state| state.fence.is_none());
        if tokio::time::timeout(self.options().lease_duration, left).await.is_err() {
            tracing::warn!("cannot hand over this replica's shards; they move when its lease expires");
        }
    }

    /// Stops the heartbeats, even if clones of the replica remain. Unless it has left, its shards move when the lease
    /// expires.
    pub fn abandon(&self) {
        self.0.coordinator.abort();
        // Nothing else would end a pause now, and it counts as lost time of the whole process.
        self.0.state.send_if_modified(|state| state.pause.take().is_some());
    }

    pub(crate) fn process(&self) -> &str {
        &self.0.process
    }

    pub(crate) fn state(&self) -> &watch::Sender<State> {
        &self.0.state
    }

    pub(crate) fn set_phase(&self, phase: Phase) {
        self.0.state.send_modify(|state| state.phase = phase);
        self.0.wake.notify_one();
    }

    /// Waits for a condition, or until the replica fails.
    pub(crate) async fn wait_until(&self, condition: impl Fn(&State) -> bool) -> Result<(), Error> {
        let mut changes = self.0.state.subscribe();
        let state = changes.wait_for(|state| state.failure.is_some() || condition(state)).await;
        state.expect("`self` holds the sender").failure.clone().map_or(Ok(()), Err)
    }
}

/// Runs the tasks that inform the coordinator from the main runtime, until it has stopped.
async fn observe(
    store: Arc<dyn Store>,
    arrivals: Arc<Arrivals>,
    probe: Arc<Probe>,
    wake: Arc<Notify>,
    stopped: Shutdown,
) {
    tokio::select! {
        () = stopped.triggered() => {}
        () = arrivals.follow(&*store, &wake) => {}
        () = probe.run(&*store) => {}
    }
}
