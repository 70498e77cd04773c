//! The followed files of one kind and owner, such as the volumes of a cluster. At most one task works on them.

use super::file::FollowedFile;
use super::{Connection, images, trees};
use crate::Result;
use crate::error::blocking;
use crate::repository::objects::Objects;
use crate::repository::timeline::chunk_map::MapFile;
use crate::server::NOT_MOUNTED;
use crate::volumes::Volumes;
use api::account::owning_account;
use jiff::Timestamp;
use parking_lot::Mutex;
use runtime::KeyedSemaphore;
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use store::keys::KeyKind;
use store::{Revision, Store};
use stored_files::{Backup, Kind, Owner};
use tokio::sync::Semaphore;
use vault::Key;

/// The steps that run at a time. Long ones have their own limit, so that they do not hold up the short ones.
const MAX_SHORT_STEPS: usize = 8;
const MAX_LONG_STEPS: usize = 2;
/// How often a running task checks that the owner of its directory exists.
const OWNER_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The parts that all tasks share.
#[derive(Clone)]
pub(super) struct Context {
    pub(super) connection: Connection,
    /// The objects of `connection`.
    pub(super) objects: Objects,
    pub(super) key: Key,
    pub(super) maps: Arc<MapFile>,
    pub(super) store: Arc<dyn Store>,
    pub(super) volumes: Arc<Volumes>,
    pub(super) last_moment: Arc<Mutex<String>>,
    pub(super) limits: Arc<Limits>,
}

impl Context {
    pub(super) fn last_moment(&self) -> String {
        self.last_moment.lock().clone()
    }

    /// Returns a context whose work can also be cancelled alone.
    fn child(&self) -> Self {
        let connection = self.connection.child();
        Self { objects: connection.session().objects, connection, ..self.clone() }
    }

    /// Whether the files of `owner` belong to a cluster or an account that exists. Those of a fork in progress do not.
    async fn has_owner(&self, kind: Kind, owner: &str) -> Result<bool> {
        if kind.declaration().owner == Owner::ImageStore {
            return Ok(true);
        }
        Ok(self.store.get(KeyKind::LogicalCluster.key(owner).as_bytes(), None).await?.is_some())
    }

    async fn wait_for_deletion(&self, kind: Kind, owner: &str) {
        loop {
            tokio::time::sleep(OWNER_POLL_INTERVAL).await;
            if matches!(self.has_owner(kind, owner).await, Ok(false)) {
                return;
            }
        }
    }
}

pub(super) struct Limits {
    /// For the changed blocks of volumes, and for the comparison of small volumes.
    pub(super) short_steps: Limit,
    pub(super) large_volumes: Limit,
    pub(super) trees: Limit,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            short_steps: Limit::new(MAX_SHORT_STEPS),
            large_volumes: Limit::new(MAX_LONG_STEPS),
            trees: Limit::new(MAX_LONG_STEPS),
        }
    }
}

/// Limits the steps that run at a time. One account gets half of them.
pub(super) struct Limit {
    all: Semaphore,
    by_account: KeyedSemaphore<String>,
}

impl Limit {
    fn new(steps: usize) -> Self {
        Self { all: Semaphore::new(steps), by_account: KeyedSemaphore::new(steps / 2) }
    }
}

pub(super) struct Directory {
    pub(super) kind: Kind,
    pub(super) owner: String,
    /// By their path below the state directory.
    pub(super) files: BTreeMap<String, FollowedFile>,
    /// The files that the last task has found deleted.
    pub(super) removed: Vec<String>,
    /// The paths that the last task could not read, and the causes.
    pub(super) failures: BTreeMap<String, String>,
    /// The maps have the writes before this time, except in `failures`.
    pub(super) read_at: Timestamp,
    /// Whether a task has compared the files with the store's records of those that must exist.
    pub(super) is_verified: bool,
    /// The stamp of the index or of the directory itself, when the files were last read. Volumes have none.
    pub(super) stamp: Option<String>,
    /// The last restore in place that had begun when a task had read the volumes.
    pub(super) last_restore: Option<Revision>,
}

impl Directory {
    pub(super) fn new(kind: Kind, owner: String, read_at: Timestamp) -> Self {
        Self {
            kind,
            owner,
            files: BTreeMap::new(),
            removed: Vec::new(),
            failures: BTreeMap::new(),
            read_at,
            is_verified: false,
            stamp: None,
            last_restore: None,
        }
    }

    pub(super) fn relative_path(&self) -> String {
        self.kind.relative_path(&self.owner)
    }

    pub(super) fn path(&self, context: &Context) -> PathBuf {
        self.kind.path(&context.volumes.disk().state_dir, &self.owner)
    }

    fn has_images(&self) -> bool {
        self.kind.declaration().backup == Backup::DiskImages
    }

    /// Whether a task would find nothing to do. It reads only metadata. This function blocks.
    pub(super) fn is_unchanged(&self, context: &Context) -> bool {
        let is_unchanged =
            if self.has_images() { images::are_unchanged(self, context) } else { trees::is_unchanged(self, context) };
        self.failures.is_empty() && is_unchanged.unwrap_or(false)
    }

    /// Moves the files that `is_removed` selects to `removed`.
    pub(super) fn remove_files(&mut self, is_removed: impl Fn(&str) -> bool) {
        self.removed.extend(self.files.extract_if(.., |path, _| is_removed(path)).map(|(path, _)| path));
    }

    pub(super) fn file(&mut self, context: &Context, path: &str) -> Result<&mut FollowedFile> {
        Ok(match self.files.entry(path.to_owned()) {
            std::collections::btree_map::Entry::Occupied(entry) => entry.into_mut(),
            std::collections::btree_map::Entry::Vacant(entry) => entry.insert(FollowedFile::new(context)?),
        })
    }

    /// The task. A failure is recorded in `failures`. Fails only if a step has panicked.
    pub(super) async fn follow(self, shared: Arc<Context>) -> Result<Self> {
        let context = Arc::new(shared.child());
        let kind = self.kind;
        let owner = self.owner.clone();
        let mut upload = pin!(self.upload_changes(&context));
        // Invariant: no task outlasts its owner. A round cannot cancel it, because a full repository blocks rounds too.
        tokio::select! {
            result = &mut upload => return result,
            () = context.wait_for_deletion(kind, &owner) => {}
        }
        let deleted_at = Timestamp::now();
        context.connection.cancel.trigger();
        let mut directory = upload.await?;
        // The maps may refer to chunks that were not uploaded.
        directory.clear(deleted_at);
        Ok(directory)
    }

    async fn upload_changes(mut self, context: &Arc<Context>) -> Result<Self> {
        self.failures.clear();
        self.is_verified = true;
        let started_at = Timestamp::now();
        let is_in_use = self.is_in_use(context).await;
        match is_in_use {
            Ok(true) if self.has_images() => {
                self = images::follow(self, context).await?;
                let restored = context.store.get(KeyKind::LastRestore.key(&self.owner).as_bytes(), None).await;
                match restored {
                    Ok(entry) => self.last_restore = entry.map(|entry| entry.modified),
                    Err(error) => drop(self.failures.insert(self.relative_path(), error.to_string())),
                }
            }
            Ok(true) => return Ok(self.step(context, &context.limits.trees, trees::follow).await?.0),
            Ok(false) => self.clear(started_at),
            Err(error) => drop(self.failures.insert(self.relative_path(), error.to_string())),
        }
        Ok(self)
    }

    /// Whether the directory has an owner. Fails if it has one, and its disk is not mounted.
    async fn is_in_use(&self, context: &Context) -> Result<bool> {
        if !context.has_owner(self.kind, &self.owner).await? {
            return Ok(false);
        }
        let is_in_clusters = self.kind.declaration().owner != Owner::ImageStore;
        if is_in_clusters && !context.volumes.inventory().is_mounted().await? {
            return Err(io::Error::other(NOT_MOUNTED).into());
        }
        Ok(true)
    }

    /// Removes all files, because the directory had no owner at `time`.
    fn clear(&mut self, time: Timestamp) {
        self.remove_files(|_| true);
        self.failures.clear();
        self.stamp = None;
        self.last_restore = None;
        self.read_at = time;
    }

    /// Runs `work` on a blocking thread. Records its error for the whole directory, and then returns `None`.
    pub(super) async fn step<T: Send + 'static>(
        mut self,
        context: &Arc<Context>,
        limit: &Limit,
        work: impl FnOnce(&mut Self, &Context) -> Result<T> + Send + 'static,
    ) -> Result<(Self, Option<T>)> {
        let account = owning_account(&self.owner).unwrap_or_default().to_owned();
        let _account_permit = limit.by_account.acquire(account).await;
        let _permit = limit.all.acquire().await.map_err(io::Error::other)?;
        let context = context.clone();
        blocking(move || {
            let result = work(&mut self, &context);
            if let Err(error) = &result {
                self.failures.insert(self.relative_path(), error.to_string());
            }
            Ok((self, result.ok()))
        })
        .await
    }
}
