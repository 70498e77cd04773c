//! Lets several processes run the states of one store, each for the accounts of its own *shards*.
//!
//! A state is annotated with its account's shard when it is created, because a contract can outlive its account. A
//! driver holds the states of its shards in memory, and ignores all others.

use super::inbox::{Acknowledgement, Delivery};
use super::{Driver, Role, StateSync};
use crate::{ErrorKind, Object, Result, unavailable};
use async_trait::async_trait;
use atproto::Did;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::{OwnedMutexGuard, watch};

const SHARD_ANNOTATION: &str = "market.socialweb.computer/shard";

/// The processes that share a store, as one of them sees them.
#[async_trait]
pub trait Sharding: Send + Sync + 'static {
    /// A name for this process that stays the same across restarts.
    fn name(&self) -> &str;

    /// Returns the shard for an account's new states.
    async fn shard_of(&self, account: &Did) -> Result<u8>;

    /// Passes `message` to [`Driver::receive_forwarded`] of a shard's owner, and returns its result.
    async fn forward(&self, shard: u8, message: Vec<u8>) -> Result<Vec<u8>>;
}

pub(super) struct Shards {
    pub(super) sharding: Arc<dyn Sharding>,
    /// Changes only while all transition locks are held.
    pub(super) held: watch::Sender<BTreeSet<u8>>,
}

/// The process that runs a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Location {
    /// This one.
    Here,
    /// The owner of this shard, which may be this process while it is loading the shard.
    Shard(u8),
    /// There is no such state.
    Nowhere,
}

fn shard_in(annotations: &BTreeMap<String, String>) -> Option<u8> {
    annotations.get(SHARD_ANNOTATION)?.parse().ok()
}

impl<R: Role> Driver<R> {
    /// Whether other processes run some of the stored states.
    pub(crate) fn is_sharded(&self) -> bool {
        self.0.shards.is_some()
    }

    /// Whether a state is in one of this process's shards. If so, its absence from memory means that it was deleted.
    pub fn holds(&self, object: &Object<R::State>) -> bool {
        let Some(shards) = &self.0.shards else { return true };
        shard_in(&object.annotations).is_some_and(|shard| shards.held.borrow().contains(&shard))
    }

    /// Finds a state, in the store if necessary.
    pub async fn locate(&self, name: &str) -> Result<Location> {
        if self.get(name).is_some() {
            return Ok(Location::Here);
        }
        if !self.is_sharded() {
            return Ok(Location::Nowhere);
        }
        let Some(object) = self.table::<R::State>(R::KIND).get(name).await? else { return Ok(Location::Nowhere) };
        let unassigned = || ErrorKind::Unavailable.error(format!("{name} has no shard yet"));
        shard_in(&object.annotations).map(Location::Shard).ok_or_else(unassigned)
    }

    /// Returns the shard of an account, unless this process holds it.
    pub async fn foreign_shard_of(&self, account: &Did) -> Result<Option<u8>> {
        let Some(shards) = &self.0.shards else { return Ok(None) };
        let shard = shards.sharding.shard_of(account).await?;
        Ok((!shards.held.borrow().contains(&shard)).then_some(shard))
    }

    /// Returns the annotation that a new state of an account needs.
    pub(crate) async fn shard_annotation(&self, account: &Did) -> Result<Option<(String, String)>> {
        let Some(shards) = &self.0.shards else { return Ok(None) };
        Ok(Some((SHARD_ANNOTATION.to_owned(), shards.sharding.shard_of(account).await?.to_string())))
    }

    /// Completes at the next change of the shards after this call.
    pub(crate) fn shards_changed(&self) -> impl Future<Output = ()> + use<R> {
        let changes = self.0.shards.as_ref().map(|shards| shards.held.subscribe());
        async move {
            match changes {
                Some(mut changes) => drop(changes.changed().await),
                None => std::future::pending().await,
            }
        }
    }

    /// Loads the states of the shards that `held` adds, and continues them. Their previous owner must have stopped, or be
    /// unable to write. It has no effect on a driver without shards.
    pub async fn grow(&self, held: BTreeSet<u8>) -> Result<()> {
        let Some(shards) = &self.0.shards else { return Ok(()) };
        let objects = self.list_with_shards(&*shards.sharding).await?;
        let state_syncs = self.state_syncs().list().await?;
        let _locks = self.lock_all_transitions().await;
        let previous = shards.held.borrow().clone();
        let is_new = |shard: u8| held.contains(&shard) && !previous.contains(&shard);
        for object in objects.into_iter().filter(|object| shard_in(&object.annotations).is_some_and(is_new)) {
            self.update_memory(object.name.clone(), Some(object));
        }
        // This comes last, so that `holds` never reports a state as deleted that has yet to be loaded.
        shards.held.send_replace(held);
        for object in state_syncs {
            if let StateSync::Message(delivery) = object.state {
                self.resume_delivery(delivery);
            }
        }
        Ok(())
    }

    /// Stops the states of the shards that are not in `held`, and removes them from memory only.
    pub async fn shrink(&self, held: BTreeSet<u8>) {
        let Some(shards) = &self.0.shards else { return };
        let _locks = self.lock_all_transitions().await;
        shards.held.send_replace(held);
        for object in self.list().iter().filter(|object| !self.holds(object)) {
            self.update_memory(object.name.clone(), None);
        }
    }

    /// Lists the stored states. It first assigns a shard to those that a server without replicas has created.
    async fn list_with_shards(&self, sharding: &dyn Sharding) -> Result<Vec<Object<R::State>>> {
        let table = self.table::<R::State>(R::KIND);
        let objects = table.list().await?;
        let mut is_changed = false;
        for object in objects.iter().filter(|object| !object.annotations.contains_key(SHARD_ANNOTATION)) {
            let Some(rfp) = R::rfp(&object.state) else { continue };
            let shard = sharding.shard_of(&self.account_for(rfp)).await?;
            table.annotate_if_absent(&object.name, SHARD_ANNOTATION, &shard.to_string()).await?;
            is_changed = true;
        }
        if is_changed { table.list().await } else { Ok(objects) }
    }

    async fn lock_all_transitions(&self) -> Vec<OwnedMutexGuard<()>> {
        let mut guards = Vec::new();
        for lock in &self.0.transition_locks {
            guards.push(lock.clone().lock_owned().await);
        }
        guards
    }

    pub(super) async fn forward(&self, shard: u8, delivery: &Delivery) -> Acknowledgement {
        let Some(shards) = &self.0.shards else { return Ok(None) };
        let response = shards.sharding.forward(shard, serde_json::to_vec(delivery).map_err(unavailable)?).await?;
        serde_json::from_slice(&response).map_err(unavailable)?
    }

    /// Handles a message that another process has authenticated and passed to [`Sharding::forward`].
    pub async fn receive_forwarded(&self, message: &[u8]) -> Vec<u8> {
        let receive = async { self.enqueue(serde_json::from_slice(message).map_err(unavailable)?)?.await };
        let acknowledgement: Acknowledgement = receive.await;
        serde_json::to_vec(&acknowledgement).expect("an acknowledgement has only strings")
    }
}
