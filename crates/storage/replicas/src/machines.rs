//! Records which replica runs each VM (*machine*).
//!
//! A VM stays on its host when its cluster moves to another replica. A replica therefore writes a record before it
//! starts a VM. A later owner of the cluster finds that record, and neither starts the VM again nor reports it as lost.
//! To release the VM, the owner writes a request, which the replica on the VM's host carries out when it can.

use crate::{Error, Replica, Shard, keys};
use async_trait::async_trait;
use bytes::Bytes;
use compute_api::{
    Accepted, Architecture, DiskAccess, DiskAttacher, DiskError, MachineId, MachineState, NodeExpiry, NodeProvider,
    NodeRequest, ProvisionError, ProvisionOptions,
};
use node_api::disk::DiskAddress;
use parking_lot::{Mutex, MutexGuard};
use runtime::{BoxError, error_chain};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use store::{Commit, Condition, KeyRange, Op, RangeOptions, Txn};

const ON_ANOTHER_HOST: &str = "the VM runs on the host of another replica";

#[derive(Serialize, Deserialize)]
struct Record {
    replica: String,
    shard: Shard,
}

/// A [`NodeProvider`] that wraps the provider of this host's VMs. Clones share the same state.
pub struct Machines<P: ?Sized> {
    local: Arc<P>,
    /// `None` if the server has no replicas.
    records: Option<Arc<Records>>,
}

impl<P: ?Sized> Clone for Machines<P> {
    fn clone(&self) -> Self {
        Self { local: self.local.clone(), records: self.records.clone() }
    }
}

impl<P: ?Sized> std::fmt::Debug for Machines<P> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Machines").finish_non_exhaustive()
    }
}

impl<P: NodeProvider + ?Sized> Machines<P> {
    /// Passes all calls to `local`, for a server that is the only user of its store.
    pub fn unshared(local: Arc<P>) -> Self {
        Self { local, records: None }
    }

    /// Loads this replica's records. `claims` maps the machine of each `NodeClaim` to its logical cluster. It is used
    /// to record the VMs that were started before the server had replicas.
    pub async fn open(local: Arc<P>, replica: Replica, claims: &BTreeMap<MachineId, String>) -> Result<Self, BoxError> {
        let stored = replica.store().range(&KeyRange::prefix(keys::MACHINES_PREFIX), RangeOptions::default()).await?;
        let records = Records { replica, own: Mutex::default() };
        for entry in &stored.entries {
            let record: Record = keys::decode(entry)?;
            if record.replica == records.name() {
                records.remember(&id_in(&entry.key, keys::MACHINES_PREFIX.len()), record.shard);
            }
        }
        for id in local.list().await?.iter().filter(|id| !records.is_own(id)) {
            if let Some(cluster) = claims.get(id) {
                records.claim(id, Shard::of(cluster)).await?;
            }
        }
        Ok(Self { local, records: Some(Arc::new(records)) })
    }

    /// Destroys the VMs on this host that other replicas have released. Call this periodically.
    pub async fn release_requested(&self) -> Result<(), BoxError> {
        let Some(records) = &self.records else { return Ok(()) };
        let prefix = keys::release_request(records.name(), "");
        let requests =
            records.replica.store().range(&KeyRange::prefix(prefix.clone()), RangeOptions::default()).await?;
        for id in requests.entries.iter().map(|entry| id_in(&entry.key, prefix.len())) {
            if records.is_starting(&id) {
                continue;
            }
            match self.local.release(&id).await {
                Ok(()) => records.delete(&id).await?,
                Err(error) => tracing::warn!(%id, error, "cannot destroy a VM that another replica has released"),
            }
        }
        Ok(())
    }

    /// Returns the name of the replica that runs a VM. It is `None` for a rented machine, and if there are no replicas.
    pub async fn replica_of(&self, id: &MachineId) -> Result<Option<String>, Error> {
        let Some(records) = &self.records else { return Ok(None) };
        if records.is_own(id) {
            return Ok(Some(records.name().to_owned()));
        }
        let entry = records.replica.store().get(&keys::machine(&id.0), None).await?;
        Ok(entry.as_ref().map(keys::decode::<Record>).transpose()?.map(|record| record.replica))
    }

    fn is_remote(&self, id: &MachineId) -> bool {
        self.records.as_ref().is_some_and(|records| !records.is_own(id))
    }
}

fn id_in(key: &Bytes, prefix_len: usize) -> MachineId {
    MachineId(String::from_utf8_lossy(&key[prefix_len..]).into_owned())
}

/// The records in the store, and a copy of those that name this replica.
struct Records {
    replica: Replica,
    own: Mutex<BTreeMap<MachineId, OwnMachine>>,
}

struct OwnMachine {
    shard: Shard,
    /// Each running provision holds a clone.
    starting: Arc<()>,
}

impl Records {
    fn name(&self) -> &str {
        &self.replica.options().name
    }

    fn own(&self) -> MutexGuard<'_, BTreeMap<MachineId, OwnMachine>> {
        self.own.lock()
    }

    fn is_own(&self, id: &MachineId) -> bool {
        self.own().contains_key(id)
    }

    fn is_starting(&self, id: &MachineId) -> bool {
        self.own().get(id).is_some_and(|machine| Arc::strong_count(&machine.starting) > 1)
    }

    /// Pins the machine's shard to this replica. The machine counts as starting until the result is dropped.
    fn remember(&self, id: &MachineId, shard: Shard) -> Arc<()> {
        let mut own = self.own();
        let starting = own.entry(id.clone()).or_insert(OwnMachine { shard, starting: Arc::default() }).starting.clone();
        self.publish_pins(&own);
        starting
    }

    fn forget(&self, id: &MachineId) {
        let mut own = self.own();
        own.remove(id);
        self.publish_pins(&own);
    }

    fn publish_pins(&self, own: &BTreeMap<MachineId, OwnMachine>) {
        let pinned = own.values().map(|machine| machine.shard).collect();
        self.replica.state().send_modify(|state| state.pinned = pinned);
    }

    /// Records the machine for this replica, and returns the result of [`Self::remember`]. Returns `None` if another
    /// replica has recorded it.
    async fn claim(&self, id: &MachineId, shard: Shard) -> Result<Option<Arc<()>>, Error> {
        let was_own = self.is_own(id);
        let starting = self.remember(id, shard);
        let (key, record) = (keys::machine(&id.0), Record { replica: self.name().to_owned(), shard });
        let txn = Txn { conditions: vec![(key.clone(), Condition::Absent)], ops: vec![keys::put(key, &record)] };
        let is_own = match self.replica.store().commit(txn).await {
            Ok(Commit::Done { .. }) => Ok(true),
            Ok(Commit::Conflict { current: None, .. }) => Ok(false),
            Ok(Commit::Conflict { current: Some(entry), .. }) => {
                keys::decode::<Record>(&entry).map(|record| record.replica == self.name())
            }
            Err(error) => Err(error.into()),
        };
        if !was_own && !matches!(is_own, Ok(true)) {
            self.forget(id);
        }
        Ok(is_own?.then_some(starting))
    }

    /// Deletes the record of one of this replica's machines, and the request to release it.
    async fn delete(&self, id: &MachineId) -> Result<(), Error> {
        let ops = [keys::machine(&id.0), keys::release_request(self.name(), &id.0)].map(|key| Op::Delete { key });
        self.replica.store().commit(Txn { conditions: Vec::new(), ops: ops.into() }).await?;
        self.forget(id);
        Ok(())
    }

    /// Asks the replica that runs a machine to destroy it. The record stays until then.
    async fn request_release(&self, id: &MachineId) -> Result<(), Error> {
        let (store, key) = (self.replica.store(), keys::machine(&id.0));
        let Some(entry) = store.get(&key, None).await? else { return Ok(()) };
        let record: Record = keys::decode(&entry)?;
        let request = keys::put(keys::release_request(&record.replica, &id.0), &());
        // A conflict means that the machine has been destroyed meanwhile.
        store.commit(Txn { conditions: vec![(key, Condition::Present)], ops: vec![request] }).await?;
        Ok(())
    }
}

#[async_trait]
impl<P: NodeProvider + ?Sized> NodeProvider for Machines<P> {
    async fn provision(&self, request: &NodeRequest, options: &ProvisionOptions) -> Result<Accepted, ProvisionError> {
        let Some(records) = self.records.clone() else { return self.local.provision(request, options).await };
        let (local, request, options) = (self.local.clone(), request.clone(), options.clone());
        // A separate task, so that stopping the controllers cannot leave a record without its VM.
        let task = runtime::spawn(async move {
            let claimed = records.claim(&request.id, Shard::of(&request.cluster)).await;
            let Some(_starting) = claimed.map_err(|error| ProvisionError::Failed(error_chain(&error)))? else {
                return Ok(Accepted { expiry: Some(NodeExpiry::Unlimited) });
            };
            let result = local.provision(&request, &options).await;
            if result.is_err()
                && let Err(error) = records.delete(&request.id).await
            {
                tracing::warn!(id = %request.id, error = error_chain(&error), "cannot delete the record of a VM");
            }
            result
        });
        task.await.map_err(|error| ProvisionError::Failed(error.to_string()))?
    }

    fn architectures(&self) -> Vec<Architecture> {
        self.local.architectures()
    }

    async fn observe(&self, id: &MachineId) -> MachineState {
        if self.is_remote(id) {
            return MachineState::Unknown { reason: ON_ANOTHER_HOST.to_owned() };
        }
        self.local.observe(id).await
    }

    async fn joined(&self, id: &MachineId) {
        self.local.joined(id).await;
    }

    /// For a VM on another host, this succeeds once the request is stored, because that host may never return.
    async fn release(&self, id: &MachineId) -> Result<(), String> {
        let Some(records) = &self.records else { return self.local.release(id).await };
        // The controllers of a paused replica keep running, and their caches may be stale.
        if !records.replica.has_lease() {
            return Err(Error::Deposed.to_string());
        }
        let result = if records.is_own(id) && !records.is_starting(id) {
            self.local.release(id).await?;
            records.delete(id).await
        } else {
            records.request_release(id).await
        };
        result.map_err(|error| error_chain(&error))
    }

    async fn list(&self) -> Result<Vec<MachineId>, String> {
        self.local.list().await
    }

    fn is_rented(&self, id: &MachineId) -> bool {
        self.local.is_rented(id)
    }

    async fn cloud_offerings(&self) -> Option<Vec<compute_api::pricing::Offering>> {
        self.local.cloud_offerings().await
    }

    fn bill(&self, id: &MachineId) -> Option<compute_api::pricing::Bill> {
        self.local.bill(id)
    }
}

#[async_trait]
impl<P: NodeProvider + DiskAttacher + ?Sized> DiskAttacher for Machines<P> {
    async fn attach(&self, id: &MachineId, file: &Path, access: DiskAccess) -> Result<DiskAddress, DiskError> {
        if self.is_remote(id) {
            return Err(DiskError::Failed(format!("{ON_ANOTHER_HOST}; start that replica, or delete the node")));
        }
        self.local.attach(id, file, access).await
    }

    async fn detach(&self, id: &MachineId, file: &Path) -> Result<(), DiskError> {
        if self.is_remote(id) {
            return Err(DiskError::Failed(ON_ANOTHER_HOST.to_owned()));
        }
        self.local.detach(id, file).await
    }
}
