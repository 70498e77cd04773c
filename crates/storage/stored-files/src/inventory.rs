//! Records in the store which files must exist, so that a missing file can be told from a deleted one.
//!
//! | Key | Meaning |
//! | --- | --- |
//! | `files/<path in the state directory>` | This file must exist. For a disk image, the value is its length |
//! | `files/directory-id` | The ID of the [`ClustersDirectory`] that has these files |
//! | `files/initialized` | The files of earlier releases have been recorded |
//!
//! A record is written after its file is durable, and removed before the file is deleted. A file is therefore missing if
//! it has a record both before and after an attempt to open it. The records of a deleted logical cluster do not count.

mod lengths;
mod records;
mod survey;
#[cfg(test)]
mod tests;

pub use lengths::{record_restored_length, restored_value};
pub use survey::Survey;

use crate::kinds::IMAGE_SUFFIX;
use crate::{ClustersDirectory, INDEX_FILE, Kind, Proof, is_valid_handle};
use records::{Precondition, Records};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};
use store::Store;
use store::keys::KeyKind;
use tokio::sync::broadcast;

/// The store key with the ID of the directory `clusters`. No backup includes it, because a restore creates a new directory.
pub(crate) const DIRECTORY_ID_KEY: &str = KeyKind::DirectoryId.prefix();
/// An ID that no directory has.
const UNKNOWN_DIRECTORY_ID: &str = "unknown";
const INITIALIZED_KEY: &str = KeyKind::FilesInitialized.prefix();
/// A subscriber that is this far behind misses reports, which the next survey repeats.
const MAX_QUEUED_REPORTS: usize = 1024;

/// Returns the files that the index in a directory lists, relative to that directory, or none if there is no index. It
/// gets the kinds with [`Proof::Index`], and may block.
pub type IndexReader = fn(Kind, &Path) -> io::Result<Vec<String>>;

/// The records of the files that must exist. Clones share the same state.
///
/// The default inventory records nothing. It is for replicas that do not share their files.
#[derive(Clone, Default)]
pub struct Inventory(Option<Arc<Inner>>);

struct Inner {
    records: Records,
    state_dir: PathBuf,
    read_index: IndexReader,
    reports: broadcast::Sender<String>,
}

impl fmt::Debug for Inventory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inventory").finish_non_exhaustive()
    }
}

impl Inventory {
    /// Creates the handle, without I/O.
    pub fn new(store: Arc<dyn Store>, state_dir: &Path, read_index: IndexReader) -> Self {
        let reports = broadcast::Sender::new(MAX_QUEUED_REPORTS);
        Self(Some(Arc::new(Inner { records: Records(store), state_dir: state_dir.to_owned(), read_index, reports })))
    }

    /// Records the files of an earlier release, once per store: those that exist, and the disk images that `expected`
    /// returns as pairs of a logical cluster and a handle.
    ///
    /// # Errors
    /// If the store or the disk fails. The next call continues.
    pub async fn initialize(
        &self,
        expected: impl Future<Output = io::Result<Vec<(String, String)>>>,
    ) -> io::Result<()> {
        let Some(inner) = &self.0 else { return Ok(()) };
        if inner.records.get(INITIALIZED_KEY).await?.is_some() {
            return Ok(());
        }
        let mut images = inner.records.all().await?;
        let mut has_images = false;
        for cluster in inner.list(ClustersDirectory::NAME).await? {
            let names = inner.existing_images(&cluster).await?;
            has_images |= !names.is_empty();
            images.entry((Kind::Volumes, cluster)).or_default().extend(names);
        }
        let expected = expected.await?;
        // Without an ID, the first check would adopt the empty mount point of a disk that is not mounted.
        if !expected.is_empty() && !has_images {
            inner.records.put(DIRECTORY_ID_KEY, UNKNOWN_DIRECTORY_ID).await?;
        }
        for (cluster, handle) in expected {
            if is_valid_handle(&handle) {
                images.entry((Kind::Volumes, cluster)).or_default().insert(crate::image_name(&handle));
            }
        }
        for ((kind, owner), names) in &images {
            inner.records.add(*kind, owner, names, Precondition::OwnerExists).await?;
        }
        inner.record_indexes().await?;
        inner.records.put(INITIALIZED_KEY, "true").await
    }

    /// Records the committed disk images of a cluster that have no record yet, and the lengths of those that have grown.
    pub async fn record_images(&self, cluster: &str, handles: &[&str]) -> io::Result<()> {
        let Some(inner) = &self.0 else { return Ok(()) };
        let recorded = inner.records.names(Kind::Volumes, cluster).await?;
        let names = handles.iter().map(|handle| crate::image_name(handle));
        let new_names: BTreeSet<String> = names.filter(|name| !recorded.contains(name)).collect();
        inner.add(Kind::Volumes, cluster, &new_names, Precondition::OwnerExists).await?;
        inner.compare_lengths(cluster).await.map(drop)
    }

    /// Records the disk images of a cluster that is about to be published.
    pub async fn record_staged(&self, cluster: &str) -> io::Result<()> {
        let Some(inner) = &self.0 else { return Ok(()) };
        let names = inner.existing_images(cluster).await?;
        inner.add(Kind::Volumes, cluster, &names, Precondition::None).await?;
        inner.compare_lengths(cluster).await.map(drop)
    }

    /// Records the indexes that exist and have no record yet. An index is deleted only with its owner.
    pub async fn record_indexes(&self) -> io::Result<()> {
        let Some(inner) = &self.0 else { return Ok(()) };
        inner.record_indexes().await
    }

    /// Removes the record of a disk image. The caller deletes the image afterwards.
    pub async fn forget_image(&self, cluster: &str, handle: &str) -> io::Result<()> {
        let Some(inner) = &self.0 else { return Ok(()) };
        inner.records.remove(Kind::Volumes, cluster, &crate::image_name(handle)).await
    }

    /// Removes all records of a cluster or an account. The caller deletes its directory afterwards.
    pub async fn forget_owner(&self, logical_cluster: &str) -> io::Result<()> {
        let Some(inner) = &self.0 else { return Ok(()) };
        inner.records.remove_owner(logical_cluster).await
    }

    /// Returns each kind and owner that has a record.
    pub async fn owners(&self) -> io::Result<Vec<(Kind, String)>> {
        let Some(inner) = &self.0 else { return Ok(Vec::new()) };
        Ok(inner.records.all().await?.into_keys().collect())
    }

    /// Returns the files of one kind and owner that must exist, relative to [`Kind::path`].
    pub async fn required(&self, kind: Kind, owner: &str) -> io::Result<BTreeSet<String>> {
        let Some(inner) = &self.0 else { return Ok(BTreeSet::new()) };
        inner.required(kind, owner).await
    }

    /// Takes [`Self::required`] files that the caller has not found, and returns those that were not deleted on purpose.
    pub async fn confirm_missing(&self, kind: Kind, owner: &str, absent: BTreeSet<String>) -> io::Result<Vec<String>> {
        let Some(inner) = &self.0 else { return Ok(Vec::new()) };
        inner.confirm_missing(kind, owner, absent).await
    }

    /// Notifies the subscribers in this process that a cluster lacks a disk image.
    pub fn report_missing_image(&self, cluster: &str) {
        if let Some(inner) = &self.0 {
            inner.report_missing_image(cluster);
        }
    }

    /// Returns a receiver of the logical clusters in which this process finds a disk image missing.
    pub fn subscribe(&self) -> Option<broadcast::Receiver<String>> {
        self.0.as_ref().map(|inner| inner.reports.subscribe())
    }
}

impl Inner {
    async fn add(
        &self,
        kind: Kind,
        owner: &str,
        names: &BTreeSet<String>,
        precondition: Precondition,
    ) -> io::Result<()> {
        if names.is_empty() {
            return Ok(());
        }
        // This binds the records to the directory that has their files.
        self.is_mounted().await?;
        self.records.add(kind, owner, names, precondition).await
    }

    async fn record_indexes(&self) -> io::Result<()> {
        let recorded = self.records.all().await?;
        for kind in Kind::ALL.iter().copied().filter(|kind| kind.declaration().proof == Proof::Index) {
            let mut owners = self.list(kind.declaration().owner.parent()).await?;
            owners.retain(|owner| !recorded.contains_key(&(kind, owner.clone())));
            let state_dir = self.state_dir.clone();
            let owners = blocking(move || {
                owners.retain(|owner| kind.path(&state_dir, owner).join(INDEX_FILE).is_file());
                Ok(owners)
            });
            for owner in owners.await? {
                self.add(kind, &owner, &[INDEX_FILE.to_owned()].into(), Precondition::OwnerExists).await?;
            }
        }
        Ok(())
    }

    async fn required(&self, kind: Kind, owner: &str) -> io::Result<BTreeSet<String>> {
        if kind.declaration().proof == Proof::None {
            return Ok(BTreeSet::new());
        }
        let recorded = self.records.names(kind, owner).await?;
        if recorded.is_empty() || !self.records.has_owner(kind, owner).await? {
            return Ok(BTreeSet::new());
        }
        self.with_listed(kind, owner, recorded).await
    }

    /// Adds the files that the index lists, if the kind has one.
    async fn with_listed(&self, kind: Kind, owner: &str, mut names: BTreeSet<String>) -> io::Result<BTreeSet<String>> {
        if kind.declaration().proof == Proof::Index {
            let directory = kind.path(&self.state_dir, owner);
            let read_index = self.read_index;
            names.extend(blocking(move || read_index(kind, &directory)).await?);
        }
        Ok(names)
    }

    async fn confirm_missing(&self, kind: Kind, owner: &str, absent: BTreeSet<String>) -> io::Result<Vec<String>> {
        if absent.is_empty() {
            return Ok(Vec::new());
        }
        let missing: Vec<String> = self.required(kind, owner).await?.intersection(&absent).cloned().collect();
        if kind == Kind::Volumes && !missing.is_empty() {
            self.report_missing_image(owner);
        }
        Ok(missing)
    }

    fn report_missing_image(&self, cluster: &str) {
        // There is no subscriber while the controllers are stopped.
        let _ = self.reports.send(cluster.to_owned());
    }

    async fn existing_images(&self, cluster: &str) -> io::Result<BTreeSet<String>> {
        let mut names = self.list(&Kind::Volumes.relative_path(cluster)).await?;
        names.retain(|name| name.strip_suffix(IMAGE_SUFFIX).is_some_and(is_valid_handle));
        Ok(names)
    }

    async fn list(&self, relative: &str) -> io::Result<BTreeSet<String>> {
        let directory = self.state_dir.join(relative);
        blocking(move || file_names(&directory)).await
    }
}

/// Lists a directory. The result is empty if there is no such directory, and the caller compares it with the records.
fn file_names(directory: &Path) -> io::Result<BTreeSet<String>> {
    match std::fs::read_dir(directory) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            Ok(BTreeSet::new())
        }
        entries => entries?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect(),
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    runtime::spawn_blocking(work).await.map_err(io::Error::other)?
}
