//! Lets several replicas of a server serve the same disks, each for the clusters that it owns.
//!
//! The records are in the replicas' store, and the files on the file system that all of them mount at `clusters`. When
//! a cluster moves, its new owner loads the records and locks the files. `takeover` handles a lock that the former
//! owner still holds.

use super::RemoteDisks;
use super::record::Record;
use super::registry::Registry;
use async_trait::async_trait;
use compute_api::MachineId;
use ring::hmac;
use runtime::Shutdown;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::runtime::Handle;

const COPY_BUFFER_BYTES: usize = 64 << 10;

/// A byte stream.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// The replicas of a server, as one of them sees them. Every call has a time limit.
#[async_trait]
pub trait Replicas: Send + Sync + 'static {
    /// Stores a record durably. It has no effect once another replica has taken this replica's clusters. A call that
    /// fails may still take effect, but not after a later write of the record has succeeded.
    async fn put(&self, id: &str, record: Vec<u8>) -> io::Result<()>;

    /// Deletes a record, with the guarantees of [`put`](Self::put). Succeeds if there is none.
    async fn delete(&self, id: &str) -> io::Result<()>;

    /// Reads the current version of a record.
    async fn get(&self, id: &str) -> io::Result<Option<Vec<u8>>>;

    /// Reads all records with their IDs, newest first.
    async fn list(&self) -> io::Result<Vec<(String, Vec<u8>)>>;

    /// Whether this replica's lease is valid by its own clock. It must not block.
    fn has_lease(&self) -> bool;

    /// Succeeds only if no other replica had taken this replica's clusters when the call began.
    async fn confirm_lease(&self) -> io::Result<()>;

    /// The size of the largest image that the account of a cluster may still copy to the shared file system.
    async fn image_budget_bytes(&self, cluster: &str) -> io::Result<u64>;

    /// Opens a stream to [`RemoteDisks::serve_forwarded`] of a cluster's owner. The signal is triggered when the cluster
    /// moves. Returns `None` if this replica is the owner.
    async fn connect_to_owner(&self, cluster: &str) -> io::Result<Option<(Box<dyn Stream>, Shutdown)>>;
}

/// Tells whether this replica owns a logical cluster.
pub type OwnedClusters = Arc<dyn Fn(&str) -> bool + Send + Sync>;

/// The records in the replicas' store.
#[derive(Clone)]
pub(super) struct SharedRecords {
    pub replicas: Arc<dyn Replicas>,
    key: hmac::Key,
    runtime: Handle,
}

impl SharedRecords {
    pub(super) fn blocking_put(&self, record: &Record) -> io::Result<()> {
        self.runtime.block_on(self.replicas.put(&record.id(), record.seal(&self.key)?))
    }

    pub(super) fn blocking_delete(&self, id: &str) -> io::Result<()> {
        self.runtime.block_on(self.replicas.delete(id))
    }

    fn decode(&self, id: &str, bytes: &[u8]) -> io::Result<Record> {
        let describe = |error| io::Error::other(format!("cannot read the disk attachment {id}: {error}"));
        Record::unseal(&self.key, id, bytes).map_err(describe)
    }

    /// Returns the cluster of the attachment with this ID, if there is one.
    pub(super) async fn cluster_of(&self, id: &str) -> io::Result<Option<String>> {
        let Some(bytes) = self.replicas.get(id).await? else { return Ok(None) };
        Ok(self.decode(id, &bytes)?.cluster)
    }
}

impl RemoteDisks {
    /// Moves the attachments to the store of `replicas`, where their tokens are encrypted with `secret`. `clusters` has
    /// the logical cluster of each machine; the attachments of other machines are deleted. No disk is served until
    /// [`grow`](Self::grow). Call this at most once, and then [`finish_sharing`](Self::finish_sharing).
    ///
    /// # Errors
    /// When a record cannot be stored, or an image cannot be copied to the shared file system.
    pub async fn share(
        &self,
        replicas: Arc<dyn Replicas>,
        secret: &[u8],
        clusters: BTreeMap<MachineId, String>,
    ) -> io::Result<()> {
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
        let shared = SharedRecords { replicas, key, runtime: Handle::current() };
        self.shared.set(shared.clone()).map_err(|_| io::Error::other("the disks are already shared"))?;
        self.with_registry(move |registry| registry.share(shared, &clusters)).await
    }

    /// Deletes the records that [`share`](Self::share) has left in the state directory for a rollback. An attach or a
    /// detach does so too. It must precede the move of a cluster to another replica.
    ///
    /// # Errors
    /// When a record cannot be deleted. The caller retries.
    pub async fn finish_sharing(&self) -> io::Result<()> {
        self.with_registry(Registry::finish_sharing).await
    }

    /// Loads the attachments of the clusters that `owned` adds. A file that a former owner still locks becomes available
    /// later. It has no effect without [`share`](Self::share).
    ///
    /// # Errors
    /// When the records cannot be read or updated. The caller retries.
    pub async fn grow(&self, owned: OwnedClusters) -> io::Result<()> {
        let Some(shared) = self.shared.get() else { return Ok(()) };
        // A cancelled call must not load anything after a later `shrink`.
        let epoch = self.with_registry(|registry| Ok(registry.epoch())).await?;
        let mut records = Vec::new();
        for (id, bytes) in shared.replicas.list().await? {
            records.push(shared.decode(&id, &bytes)?);
        }
        self.with_registry(move |registry| registry.grow(epoch, owned, records)).await
    }

    /// Ends the sessions and unlocks the files of the clusters that are not in `owned`. Their records remain for the next
    /// owner. It has no effect without [`share`](Self::share).
    pub async fn shrink(&self, owned: OwnedClusters) -> io::Result<()> {
        if self.shared.get().is_none() {
            return Ok(());
        }
        self.with_registry(move |registry| {
            registry.shrink(owned);
            Ok(())
        })
        .await
    }
}

/// Passes a client's stream, from which `token` has been read, to the owner of its disk.
pub(super) async fn forward(
    mut client: impl AsyncRead + AsyncWrite + Unpin,
    token: &[u8],
    mut owner: Box<dyn Stream>,
    moved: Shutdown,
) -> io::Result<()> {
    let copy = async {
        owner.write_all(token).await?;
        owner.flush().await?;
        tokio::io::copy_bidirectional_with_sizes(&mut client, &mut owner, COPY_BUFFER_BYTES, COPY_BUFFER_BYTES).await
    };
    moved.unless_triggered(copy).await.transpose().map(drop)
}
