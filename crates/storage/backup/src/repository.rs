//! A repository of incremental, encrypted backups in S3-compatible storage or a directory.
//!
//! ```text
//! format/VERSION            Its name is the repository's format version
//! backups/ID.KEY            A backup's manifest. It is written last, so a listed backup is whole
//! catalogs/ID.CONTENT.PART  The parts of a backup's archives: one with the store's entries, one with the files' chunk IDs
//! packs/KEY.RANDOM.LENGTH   Chunks of files, which all backups with this key share
//! expired/ID                Hides a backup, whose objects are deleted after a grace period
//! damaged/PACK              Makes the next backup upload the chunks of this pack again
//! locks/OPERATION.RANDOM    Keeps the deletion of packs apart from running backups
//! probes/CHECKSUM           An upload with a wrong checksum. It is deleted at once, if the bucket accepts it
//! recovery/                 The server's keys, encrypted for a recovery secret. The module `recovery` describes them
//! servers/                  Which server has replaced which. The module `lineage` describes them
//! moments/, changes/        The objects of a continuous backup. The module `timeline` describes them
//! ```
//!
//! An object with data has a unique name and is never replaced. Readers write nothing, not even a lock: the grace
//! period protects them, and they look for a chunk again if it has moved to another pack.
//!
//! `KEY` is the ID of the server's key. After a rotation, new backups share no object with the earlier ones. `ID` ends
//! with the ID of the server that took the backup, and a server expires only its own backups.

mod bucket;
mod catalog;
mod checksums;
mod chunk_table;
mod failure;
mod follower;
mod index;
mod inspection;
mod lineage;
mod listings;
mod location;
mod lock;
mod manifest;
mod objects;
mod outline;
mod pack;
mod plan;
mod prune;
mod read;
mod recovery;
mod retention;
#[cfg(test)]
mod tests;
mod timeline;
mod timeouts;
mod upload;
mod verify;

pub use bucket::BucketSettings;
pub use follower::{Follower, LastMoment, Progress, RoundError, UploadError};
pub use lineage::Predecessor;
pub use location::{Location, S3Options};
pub use manifest::{
    BackupInfo, ClusterInfo, Listing, Space, UnreadableBackup, exact_time_of, new_server_id, server_of,
};
pub use plan::{Gap, RestorePlan, RestoreSummary, ScheduledBackup, Survey};
pub use prune::Pruned;
pub use read::BackupReader;
pub use retention::Retention;
pub use timeline::{Delay, MomentInfo, Timeline};
pub use upload::Source;
pub use verify::{DamagedBackup, Verification};

use crate::error::blocking;
use crate::{Disk, Error, Result};
use inspection::InspectionCache;
use manifest::ManifestCache;
use objects::{Backend, Objects};
use runtime::Shutdown;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use store::Entry;
use timeline::presence::AddedPacks;
use vault::Key;

/// Stands for the ID of the newest backup that can be read, apart from those that a server took after its replacement.
pub const LATEST: &str = "latest";

/// A backup repository, and the keys for it. Clones share the same state.
///
/// Dropping the future of an operation stops it at its next request, and leaves the repository consistent.
#[derive(Clone)]
pub struct Repository {
    backend: Arc<Backend>,
    keys: Arc<[Key]>,
    scratch: Disk,
    manifests: Arc<ManifestCache>,
    added_packs: Arc<AddedPacks>,
    inspections: Arc<InspectionCache>,
    is_read_only: bool,
    describe_cluster: fn(&Entry) -> Option<ClusterInfo>,
}

impl Repository {
    /// Creates the handle without a request. The last of `keys` encrypts new backups. Temporary files go to `scratch`.
    ///
    /// # Errors
    /// If no client can be built for `location`.
    pub fn open(location: &Location, keys: Vec<Key>, scratch: Disk) -> Result<Self> {
        let backend = Arc::new(location.connect()?);
        Ok(Self {
            backend,
            keys: keys.into(),
            scratch,
            manifests: Arc::default(),
            added_packs: Arc::default(),
            inspections: Arc::default(),
            is_read_only: false,
            describe_cluster: |_| None,
        })
    }

    /// Sets the function that decodes the entry of a Cluster object for the [`BackupInfo::clusters`] of a moment.
    pub fn with_cluster_decoder(self, describe_cluster: fn(&Entry) -> Option<ClusterInfo>) -> Self {
        Self { describe_cluster, ..self }
    }

    /// Makes this handle use what `other`, which has the same location, has read of the objects that never change.
    pub fn with_caches_of(self, other: &Self) -> Self {
        Self { added_packs: other.added_packs.clone(), inspections: other.inspections.clone(), ..self }
    }

    /// Returns a handle with other keys.
    pub fn with_keys(self, keys: Vec<Key>) -> Self {
        Self { keys: keys.into(), ..self }
    }

    /// Returns a handle through which every write and deletion fails.
    pub fn read_only(self) -> Self {
        Self { is_read_only: true, ..self }
    }

    /// The number of bytes that this handle and its clones have written to the repository.
    pub fn uploaded_bytes(&self) -> u64 {
        self.backend.uploaded_bytes()
    }

    /// Whether the location has a repository. The first write creates one.
    ///
    /// # Errors
    /// If the storage fails or has a newer format.
    pub async fn exists(&self) -> Result<bool> {
        self.run(|session| session.objects.check_format()).await
    }

    /// Whether the repository has the manifest of a backup, which may have expired.
    pub async fn contains(&self, id: &str) -> Result<bool> {
        let id = id.to_owned();
        self.run(move |session| Ok(session.backups()?.iter().any(|backup| backup.id == id))).await
    }

    /// Lists the backups of all servers, except expired ones.
    ///
    /// # Errors
    /// If the storage fails or has a newer format. A damaged manifest is not an error.
    pub async fn list(&self) -> Result<Listing> {
        self.run(|session| session.list()).await
    }

    /// Lists the continuous backups of all servers whose key is known, by the time of their last moment.
    ///
    /// # Errors
    /// If the storage fails or has a newer format.
    pub async fn timelines(&self) -> Result<Vec<Timeline>> {
        self.run(|session| session.timelines()).await
    }

    /// Lists the IDs of the moments that can be restored, oldest first.
    pub async fn moments(&self) -> Result<Vec<String>> {
        let history = self.run(|session| session.history()).await?;
        let readable = history.restorable().filter(|moment| self.keys.iter().any(|key| key.id() == moment.key_id));
        Ok(readable.map(|moment| moment.id.clone()).collect())
    }

    /// Returns the ID of the last moment that has no write after `time`, of the current server or a predecessor.
    ///
    /// # Errors
    /// [`Error::NoSuchMoment`], if the repository has unrelated servers, or if the storage fails.
    pub async fn moment_at(&self, time: jiff::Timestamp) -> Result<String> {
        self.run(move |session| plan::moment_at(session, time)).await
    }

    /// Lists the repository, and determines what a restore of each server gives now.
    ///
    /// # Errors
    /// If the storage or the temporary directory fails. Damage is part of the result.
    pub async fn survey(&self) -> Result<Survey> {
        self.run(plan::survey).await
    }

    /// Returns what a restore of the server gives now.
    pub async fn plan_restore(&self) -> Result<RestorePlan> {
        self.survey().await?.plan().cloned()
    }

    /// Like [`Self::plan_restore`], for a restore that leaves out damaged files.
    pub async fn plan_partial_restore(&self) -> Result<RestorePlan> {
        self.run(plan::newest_listed).await
    }

    /// Returns the IDs of the last backups and moments that descend from the state `id` of `server`.
    pub async fn last_successors(&self, server: &str, id: &str) -> Result<BTreeSet<String>> {
        let server = server.to_owned();
        let id = id.to_owned();
        self.run(move |session| plan::last_successors(session, &server, &id)).await
    }

    /// Lists the backups from which `server` restores its clusters, oldest first.
    pub async fn own_backups(&self, server: &str) -> Result<Vec<BackupInfo>> {
        let server = server.to_owned();
        let list = move |session: &Session| {
            let all = session.backups()?;
            let ancestry = session.own_ancestry(&server, &all)?;
            let mut backups = session.listing_of(&all)?.backups;
            backups.retain(|info| ancestry.contains(info.server(), info.created_at));
            Ok(backups)
        };
        self.run(list).await
    }

    /// Like [`Self::moment_at`], among the moments from which `server` restores its clusters.
    ///
    /// # Errors
    /// [`Error::NoSuchMoment`], or if the storage fails.
    pub async fn own_moment_at(&self, server: &str, time: jiff::Timestamp) -> Result<String> {
        let server = server.to_owned();
        let find = move |session: &Session| {
            let history = session.history()?;
            session.moment_at(&history, &session.own_ancestry(&server, &history.backups)?, time)
        };
        self.run(find).await
    }

    /// Returns the server that has replaced `server`. The first call with a `predecessor` makes `server` the current one,
    /// unless another server has become that since the restore.
    pub async fn check_lineage(&self, server: &str, predecessor: Option<Predecessor>) -> Result<Option<String>> {
        let server = server.to_owned();
        // An idle server repeats this call, so it checks the format only before it writes.
        let cancel = CancelOnDrop(self.scratch.shutdown.child());
        let session = self.session(cancel.0.clone());
        blocking(move || session.check_lineage(&server, predecessor)).await
    }

    /// Returns the highest generation in the lineage of `server`, for [`Predecessor::known_generation`].
    pub async fn generation(&self, server: &str) -> Result<u32> {
        let server = server.to_owned();
        self.run(move |session| Ok(session.lineages()?.generation(&server))).await
    }

    /// Makes a replaced server the current one again, and returns the server that it replaces.
    pub async fn promote(&self, server: &str) -> Result<Option<String>> {
        let server = server.to_owned();
        self.run(move |session| session.promote(&server)).await
    }

    /// Lists the servers that another one has replaced.
    pub async fn replaced_servers(&self) -> Result<BTreeSet<String>> {
        self.run(|session| Ok(session.lineages()?.replaced())).await
    }

    /// Returns the ID of the checkpoint from which a moment is replayed, and the number of the moments in between. It looks
    /// in listings for all objects that the moment needs.
    ///
    /// # Errors
    /// [`Error::NoSuchBackup`] if the moment cannot be restored, [`Error::DamagedBackup`] if an object is missing or has
    /// another size, or if the storage fails.
    pub async fn check_moment(&self, moment: &str) -> Result<(String, u64)> {
        let moment = moment.to_owned();
        self.run(move |session| timeline::presence::check(session, &moment)).await
    }

    /// Makes a moment a checkpoint, so that pruning can delete the earlier ones. It reads only the repository.
    ///
    /// # Errors
    /// If the moment is damaged, the storage fails, or another process is pruning.
    pub async fn create_checkpoint(&self, moment: &str) -> Result<BackupInfo> {
        let moment = moment.to_owned();
        self.run(move |session| timeline::checkpoint::create(session, &moment)).await
    }

    /// Opens the backup or the moment `id`, or the [`LATEST`] backup. The reader skips each file whose path `files` rejects.
    ///
    /// # Errors
    /// [`Error::NoSuchBackup`], or if the manifest cannot be read.
    pub async fn read(&self, id: &str, files: impl Fn(&str) -> bool + Send + 'static) -> Result<BackupReader> {
        let id = id.to_owned();
        let reading = self.session(self.scratch.shutdown.clone());
        let open = move |session: &Session| {
            let id = match session.find(&id) {
                Ok(info) if info.moment.is_none() => return BackupReader::new(reading, info, Box::new(files)),
                Ok(checkpoint) => checkpoint.id,
                Err(Error::NoSuchBackup(_)) => id,
                Err(error) => return Err(error),
            };
            BackupReader::of_moment(reading, session, session.replay(&session.history()?, &id)?, Box::new(files))
        };
        self.run(open).await
    }

    /// Takes a backup for the server with the ID `server`. It uploads only the chunks that the repository lacks, and
    /// reads each new object back unless the storage verifies checksums.
    ///
    /// # Errors
    /// If the store, the disk or the storage fails, or another process is pruning.
    pub async fn create(&self, source: Source, server: &str) -> Result<BackupInfo> {
        let server = server.to_owned();
        self.run(move |session| upload::create(session, &source, &server, None)).await
    }

    /// Downloads and authenticates everything. Unless the handle is read-only, it marks damaged packs, so that the next
    /// backup uploads their chunks again.
    ///
    /// # Errors
    /// If the storage fails. Damage is part of the result.
    pub async fn verify(&self) -> Result<Verification> {
        self.run(verify::verify).await
    }

    /// Expires the backups of `server` that `retention` does not keep, and deletes what expired before the grace
    /// period. The backups in `damaged` displace no intact one.
    pub async fn prune(&self, server: &str, retention: Retention, damaged: BTreeSet<String>) -> Result<Pruned> {
        let server = server.to_owned();
        self.run(move |session| prune::prune(session, &server, retention, &damaged)).await
    }

    /// Like [`Self::prune`], and frees all unneeded space at once, even if the storage accepts no write. A running restore
    /// may fail.
    ///
    /// # Errors
    /// If the storage fails, or another process starts to use the repository meanwhile.
    pub async fn prune_now(&self, server: &str, retention: Retention, damaged: BTreeSet<String>) -> Result<Pruned> {
        let server = server.to_owned();
        self.run(move |session| prune::prune_now(session, &server, retention, &damaged)).await
    }

    /// Like [`Self::prune`], for only the moments and checkpoints of continuous backups. It deletes no checkpoint.
    ///
    /// # Errors
    /// If the storage fails, or another process is pruning.
    pub async fn prune_timelines(&self, server: &str, retention: Retention, damaged: BTreeSet<String>) -> Result<()> {
        let server = server.to_owned();
        self.run(move |session| prune::prune_timelines(session, &server, retention, &damaged)).await
    }

    /// Expires a backup or a whole timeline of any server. It has no grace period if the storage accepts no write.
    ///
    /// # Errors
    /// If it does not exist, or is the newest complete backup.
    pub async fn expire(&self, id: &str) -> Result<()> {
        let id = id.to_owned();
        self.run(move |session| prune::expire(session, &id, false)).await
    }

    /// Like [`Self::expire`], also for the newest complete backup.
    ///
    /// # Errors
    /// If it does not exist.
    pub async fn force_expire(&self, id: &str) -> Result<()> {
        let id = id.to_owned();
        self.run(move |session| prune::expire(session, &id, true)).await
    }

    fn session(&self, cancel: Shutdown) -> Session {
        let mut objects = Objects::new(self.backend.clone(), cancel);
        objects.is_read_only = self.is_read_only;
        Session {
            objects,
            keys: self.keys.clone(),
            scratch: self.scratch.clone(),
            manifests: self.manifests.clone(),
            added_packs: self.added_packs.clone(),
            inspections: self.inspections.clone(),
            describe_cluster: self.describe_cluster,
        }
    }

    /// Checks the format version, and runs `operation` on a blocking thread.
    async fn run<T: Send + 'static>(
        &self,
        operation: impl FnOnce(&Session) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let cancel = CancelOnDrop(self.scratch.shutdown.child());
        let session = self.session(cancel.0.clone());
        blocking(move || session.objects.check_format().and_then(|_| operation(&session))).await
    }
}

/// Prints the location, which has no credentials.
impl fmt::Display for Repository {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.backend.name)
    }
}

/// The context of one operation. All methods block.
struct Session {
    objects: Objects,
    keys: Arc<[Key]>,
    scratch: Disk,
    manifests: Arc<ManifestCache>,
    added_packs: Arc<AddedPacks>,
    inspections: Arc<InspectionCache>,
    describe_cluster: fn(&Entry) -> Option<ClusterInfo>,
}

impl Session {
    /// The key that encrypts new objects.
    fn active_key(&self) -> Result<&Key> {
        self.keys.last().ok_or_else(|| Error::Repository("the key file is empty".to_owned()))
    }

    fn key(&self, id: &str) -> Result<&Key> {
        self.keys.iter().find(|key| key.id() == id).ok_or_else(|| Error::MissingKey(id.to_owned()))
    }
}

struct CancelOnDrop(Shutdown);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.trigger();
    }
}

/// Returns random bytes in hexadecimal digits.
fn random_hex<const BYTES: usize>() -> String {
    data_encoding::HEXLOWER.encode(&rand::random::<[u8; BYTES]>())
}

/// Whether `text` consists of `length` hexadecimal digits.
fn is_hex(text: &str, length: usize) -> bool {
    text.len() == length && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Encrypts `data`, which then decrypts only under the same `name`. No store key has the prefix of the associated data.
fn seal(key: &Key, name: &[u8], data: &[u8]) -> Result<Vec<u8>> {
    Ok(key.seal(&[SEAL_PREFIX, name].concat(), data).ok_or_else(crate::archive::random_failed)?)
}

fn unseal(key: &Key, name: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
    key.unseal(&[SEAL_PREFIX, name].concat(), sealed)
}

const SEAL_PREFIX: &[u8] = b"\0repository ";
/// The length of a key's ID.
const KEY_ID_LENGTH: usize = 16;
