//! Finds the replica that owns a shard. With the embedded store, this process owns all of them.

use api::account::ROOT;
use apimachinery::status::ApiError;
use controller_runtime::Partition;
use replicas::{Replica, Route, Shard, Shards};
use std::any::Any;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long work waits for an owner. It covers a failover with the default lease duration.
pub const OWNER_TIMEOUT: Duration = Duration::from_secs(15);

/// This replica's view of the shards' owners. Clones share the same state.
#[derive(Clone)]
pub struct Ownership {
    replica: Option<Replica>,
    accounts: apiserver::Accounts,
    loaded: watch::Sender<Shards>,
}

impl Ownership {
    /// Creates a view in which no shard is loaded yet.
    pub fn new(replica: Option<Replica>, accounts: apiserver::Accounts) -> Self {
        Self { replica, accounts, loaded: watch::Sender::default() }
    }

    /// Returns `None` with the embedded store.
    pub fn replica(&self) -> Option<&Replica> {
        self.replica.as_ref()
    }

    /// Returns `None` if the shard has no owner, or this replica has no lease.
    pub fn route(&self, shard: Shard) -> Option<Route> {
        self.replica.as_ref().map_or_else(|| Some(Route::unshared()), |replica| replica.shard_route(shard))
    }

    /// Like [`Self::route`], but waits for up to [`OWNER_TIMEOUT`].
    pub async fn wait_for_route(&self, shard: Shard) -> Option<Route> {
        let Some(replica) = &self.replica else { return Some(Route::unshared()) };
        tokio::time::timeout(OWNER_TIMEOUT, replica.wait_for_route(shard)).await.ok()
    }

    /// Whether this replica owns a shard, has loaded it, and has a valid lease.
    pub fn owns(&self, shard: Shard) -> bool {
        self.loaded.borrow().contains(shard) && self.route(shard).is_some_and(|route| route.remote.is_none())
    }

    /// See [`Replica::has_lease`].
    pub fn has_lease(&self) -> bool {
        self.replica.as_ref().is_none_or(Replica::has_lease)
    }

    /// See [`Replica::confirm_lease`].
    pub async fn confirm_lease(&self) -> Result<(), replicas::Error> {
        match &self.replica {
            Some(replica) => replica.confirm_lease().await,
            None => Ok(()),
        }
    }

    /// The addresses of the other replicas.
    pub fn others(&self) -> Vec<Arc<str>> {
        let Some(replica) = &self.replica else { return Vec::new() };
        let table = replica.table();
        let others = table.members.iter().filter(|(name, _)| **name != replica.options().name);
        others.map(|(_, member)| member.address.as_str().into()).collect()
    }

    /// Records the shards whose state this replica has loaded.
    pub fn set_loaded(&self, shards: Shards) {
        self.loaded.send_replace(shards);
    }

    /// The shard of the account of a DID. It changes if the account is deleted and created again. The leader is
    /// responsible for a DID that has no account.
    pub async fn shard_of_account(&self, did: &str) -> Result<Shard, ApiError> {
        let account = self.accounts.get(did).await?.and_then(|workspace| workspace.spec.cluster);
        Ok(account.as_deref().map_or(Shard::ROOT, Shard::of))
    }
}

/// Returns the informers' view of a set of shards.
pub fn partition(shards: Shards) -> Arc<dyn Partition> {
    Arc::new(ShardPartition(shards))
}

struct ShardPartition(Shards);

impl Partition for ShardPartition {
    fn contains_cluster(&self, cluster: &str) -> bool {
        self.0.contains(Shard::of(cluster))
    }

    fn contains_object(&self, cluster: &str, object: &dyn Any) -> bool {
        self.0.contains(Shard::of_object(cluster, object))
    }

    fn is_divided(&self, cluster: &str) -> bool {
        cluster == ROOT
    }

    fn shard_mask(&self) -> Option<u64> {
        Some(self.0.mask())
    }
}
