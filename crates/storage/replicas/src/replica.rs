//! The handle of this process's replica.

use crate::coordinator::Coordinator;
use crate::fence::FencedStore;
use crate::state::State;
use crate::{Error, Options, Phase, Route, Shard, Table, keys};
use std::sync::Arc;
use store::Store;
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;

/// A member of the table of replicas. Clones share the same state. Dropping the last one stops the heartbeats.
#[derive(Clone)]
pub struct Replica(Arc<Inner>);

struct Inner {
    options: Options,
    state: watch::Sender<State>,
    store: Arc<dyn Store>,
    wake: Arc<Notify>,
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
        let (state, wake) = (watch::Sender::new(State::new()), Arc::new(Notify::new()));
        let fenced = FencedStore {
            inner: store.clone(),
            key: keys::fence(&options.name),
            state: state.subscribe(),
            retry_timeout: options.lease_duration,
        };
        let coordinator = Coordinator::new(store, options.clone(), state.clone());
        let coordinator = runtime::spawn(coordinator.run(wake.clone())).abort_handle();
        let replica = Self(Arc::new(Inner { options, state, store: Arc::new(fenced), wake, coordinator }));
        let joined = replica.wait_until(|state| state.fence.is_some());
        tokio::time::timeout(replica.options().join_timeout, joined).await.map_err(|_| Error::Timeout)??;
        Ok(replica)
    }

    /// The options that the replica joined with.
    #[must_use]
    pub fn options(&self) -> &Options {
        &self.0.options
    }

    /// The store through which all components must write. It rejects transactions once the replica has been removed.
    #[must_use]
    pub fn store(&self) -> Arc<dyn Store> {
        self.0.store.clone()
    }

    /// Where the requests for a logical cluster go. Every replica serves `root` itself. Returns `None` if the cluster's
    /// shard has no owner, or this replica has no lease.
    #[must_use]
    pub fn route(&self, logical_cluster: &str) -> Option<Route> {
        let shard = (logical_cluster != api::account::ROOT).then(|| Shard::of(logical_cluster));
        self.0.state.borrow().route(shard)
    }

    /// The table at the last heartbeat.
    #[must_use]
    pub fn table(&self) -> Arc<Table> {
        self.0.state.borrow().table.clone()
    }

    /// Waits until the table differs from `known`.
    ///
    /// # Errors
    /// If the replica cannot continue.
    pub async fn table_changed(&self, known: &Table) -> Result<(), Error> {
        self.wait_until(|state| *state.table != *known).await
    }

    /// Hands over the shards, so that the other replicas need not wait for the lease to expire. Shards with VMs on this
    /// host are kept until it does expire, which leaves time for a restart. Call this after the supervisor has stopped.
    pub async fn leave(&self) {
        self.set_phase(Phase::Leaving);
        let left = self.wait_until(|state| state.fence.is_none());
        if tokio::time::timeout(self.options().lease_duration, left).await.is_err() {
            tracing::warn!("cannot hand over this replica's shards; they move when its lease expires");
        }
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
