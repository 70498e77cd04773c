//! Connects the server of rented nodes' disks to the requester, and to the other replicas.

mod writes;

use crate::accounts::ImageQuota;
use anyhow::{Context, Result};
use api::account::account_of;
use async_trait::async_trait;
use bytes::Bytes;
use compute_api::{DiskAccess, DiskAttacher, DiskError, MachineId};
use controller_runtime::Client;
use images::StorageQuota as _;
use node_api::disk::DiskAddress;
use remote_disks::{OwnedClusters, RemoteDisks, Replicas, Stream};
use replicas::{Shard, Shards};
use requester::RevocableDisks;
use runtime::{Shutdown, TaskSet};
use server_base::ownership::{OWNER_TIMEOUT, Ownership};
use server_base::peers::Peers;
use server_base::stores::Storage;
use std::cmp::Reverse;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use store::keys::KeyKind;
use store::{KeyRange, Op, RangeOptions, Store};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

const SERVICE: &str = "disks";
/// The prefix of the store keys of attachments. Like all keys of replicas, they are in no backup.
const KEY_PREFIX: &str = KeyKind::RentedDisk.prefix();
/// A write blocks the other attachments' changes, and a handover.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// Anyone who knows the server's ticket can cause lookups, which must leave room in the store for the heartbeats.
const MAX_CONCURRENT_LOOKUPS: usize = 2;
/// Longer than the time for which `service upgrade` watches a server that is ready.
const ROLLBACK_PERIOD: Duration = Duration::from_secs(15);

/// On a replica, moves the attachments to the store, and serves the streams that other replicas forward.
pub(crate) async fn share(
    disks: &RemoteDisks,
    state_dir: &Path,
    storage: &Storage,
    client: &Client,
    peers: &Peers,
    tasks: &TaskSet,
) -> Result<()> {
    // An embedded store has attachments if it was migrated from an external one.
    if peers.ownership.replica().is_none() && storage.store.count(&KeyRange::prefix(KEY_PREFIX), None).await? == 0 {
        return Ok(());
    }
    let replicas = StoredDisks {
        state_dir: state_dir.to_owned(),
        store: storage.store.clone(),
        peers: peers.clone(),
        lookup_permits: Semaphore::new(MAX_CONCURRENT_LOOKUPS),
    };
    let secret = crate::replication::shared_secret(&*storage.vault).await?;
    let clusters = crate::replication::clusters_of_machines(client).await?;
    let shared = disks.share(Arc::new(replicas), secret.as_bytes(), clusters).await;
    shared.context("cannot move the disks of rented nodes to the store")?;
    let disks = disks.clone();
    peers.serve(SERVICE, tasks, move |stream| {
        let disks = disks.clone();
        async move {
            if let Err(error) = disks.serve_forwarded(stream).await {
                tracing::debug!(%error, "a forwarded stream of a remote disk failed");
            }
        }
    });
    Ok(())
}

/// Gives up the records in the state directory, once the upgrade that started this process can no longer roll back. The
/// server must be ready.
pub(crate) fn spawn_finish_sharing(disks: RemoteDisks, tasks: &TaskSet) {
    let shutdown = tasks.shutdown().clone();
    runtime::spawn(async move {
        while shutdown.unless_triggered(sleep(ROLLBACK_PERIOD)).await.is_some() {
            match disks.finish_sharing().await {
                Ok(()) => return,
                Err(error) => tracing::warn!(%error, "cannot delete the old records of rented nodes' disks"),
            }
        }
    });
}

pub(crate) fn clusters_in(shards: Shards) -> OwnedClusters {
    Arc::new(move |cluster| shards.contains(Shard::of(cluster)))
}

struct StoredDisks {
    state_dir: PathBuf,
    store: Arc<dyn Store>,
    peers: Peers,
    lookup_permits: Semaphore,
}

impl StoredDisks {
    fn ownership(&self) -> &Ownership {
        &self.peers.ownership
    }

    async fn write(&self, id: &str, op: Op) -> io::Result<()> {
        // The store would reject the write too, but may be unreachable.
        if !self.has_lease() {
            return Err(io::Error::other(replicas::Error::Deposed));
        }
        timeout(WRITE_TIMEOUT, writes::commit(&*self.store, id, op)).await?.map_err(io::Error::other)
    }
}

fn key(id: &str) -> Bytes {
    format!("{KEY_PREFIX}{id}").into()
}

#[async_trait]
impl Replicas for StoredDisks {
    async fn put(&self, id: &str, record: Vec<u8>) -> io::Result<()> {
        self.write(id, Op::Put { key: key(id), value: record.into() }).await
    }

    async fn delete(&self, id: &str) -> io::Result<()> {
        self.write(id, Op::Delete { key: key(id) }).await
    }

    async fn get(&self, id: &str) -> io::Result<Option<Vec<u8>>> {
        let lookup = async {
            let _permit = self.lookup_permits.acquire().await.map_err(io::Error::other)?;
            self.store.get(&key(id), None).await.map_err(io::Error::other)
        };
        Ok(timeout(OWNER_TIMEOUT, lookup).await??.map(|entry| entry.value.to_vec()))
    }

    async fn list(&self) -> io::Result<Vec<(String, Vec<u8>)>> {
        let range = KeyRange::prefix(KEY_PREFIX);
        let found = timeout(OWNER_TIMEOUT, self.store.range(&range, RangeOptions::default())).await?;
        let mut entries = found.map_err(io::Error::other)?.entries;
        entries.sort_by_key(|entry| Reverse(entry.modified));
        let id_in = |key: &[u8]| String::from_utf8_lossy(&key[KEY_PREFIX.len()..]).into_owned();
        Ok(entries.iter().map(|entry| (id_in(&entry.key), entry.value.to_vec())).collect())
    }

    fn has_lease(&self) -> bool {
        self.ownership().has_lease()
    }

    async fn confirm_lease(&self) -> io::Result<()> {
        self.ownership().confirm_lease().await.map_err(io::Error::other)
    }

    async fn image_budget_bytes(&self, cluster: &str) -> io::Result<u64> {
        let Some(account) = account_of(cluster) else { return Ok(u64::MAX) };
        let quota = ImageQuota { registry: self.peers.server.registry(), state_dir: self.state_dir.clone() };
        quota.available_bytes(account).await
    }

    async fn connect_to_owner(&self, cluster: &str) -> io::Result<Option<(Box<dyn Stream>, Shutdown)>> {
        let connected = self.peers.open_to_owner(Shard::of(cluster), SERVICE, None).await?;
        Ok(connected.map(|(stream, route)| (Box::new(stream) as Box<dyn Stream>, route.ended)))
    }
}

/// Adapts the server of network block devices to the requester's trait.
pub(crate) struct RentedDisks(pub(crate) RemoteDisks);

#[async_trait]
impl DiskAttacher for RentedDisks {
    async fn attach(&self, machine: &MachineId, file: &Path, access: DiskAccess) -> Result<DiskAddress, DiskError> {
        self.0.attach(machine, file, access).await
    }

    async fn detach(&self, machine: &MachineId, file: &Path) -> Result<(), DiskError> {
        self.0.detach(machine, file).await
    }
}

#[async_trait]
impl RevocableDisks for RentedDisks {
    async fn attach_in_cluster(
        &self,
        cluster: &str,
        machine: &MachineId,
        file: &Path,
        access: DiskAccess,
    ) -> Result<DiskAddress, DiskError> {
        self.0.attach_in_cluster(cluster, machine, file, access).await
    }

    async fn revoke(&self, machine: &MachineId) -> io::Result<()> {
        self.0.revoke(machine).await
    }
}
