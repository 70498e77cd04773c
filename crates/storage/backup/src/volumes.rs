//! Crash-consistent copies of a cluster's volumes, which are the image files in `clusters/<cluster>/volumes`.
//!
//! A node that has a volume holds an exclusive lock on its image. An image that is not locked is copied under a shared
//! lock. An attached one is copied without pausing its node, in three steps:
//!
//! 1. The [`Attachments`] start to track which blocks the node writes.
//! 2. The image is copied while the node keeps writing.
//! 3. The `Attachments` copy the tracked blocks as they are at one instant.
//!
//! The result is what the disk would hold after a power failure at that instant. Volumes that are attached to the same
//! node share the instant. If the node belongs to another replica, that replica takes these steps: see [`Holders`].

mod changes;
mod holders;
mod in_place;
#[cfg(test)]
pub(crate) mod tests;

pub use changes::Marks;
pub use compute_api::changes::{ChangeRequest, Changes};
pub use holders::Holders;
pub(crate) use in_place::{ImageSink, stamp_unless_attached};

use crate::archive::{RecordSink, Writer};
use crate::disk::{self, Extraction};
use crate::error::blocking;
use crate::{Disk, Error, Result};
use async_trait::async_trait;
use runtime::{KeyedGuard, KeyedMutex};
use std::fs::{File, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use stored_files::{ClustersDirectory, Inventory, Kind, is_valid_handle};

/// How often a snapshot is attempted while volumes are being attached or detached.
const MAX_ATTEMPTS: usize = 4;
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The longest wait for another replica that copies the volumes of the same cluster.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(3600);
/// This is short, so that a waiting replica gets its turn between two copies of another one.
const REPLICA_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The length of an image is a multiple of this.
const BLOCK_BYTES: u64 = 4096;

/// The nodes that have volumes attached.
#[async_trait]
pub trait Attachments: Send + Sync + 'static {
    /// Starts to track the writes to those of `images` that a node of `cluster` has.
    async fn track_writes(&self, cluster: &str, images: &[PathBuf]) -> io::Result<()>;

    /// Updates the copy of each tracked image with the blocks that were written since [`Self::track_writes`], and stops
    /// tracking. Returns those images. An image that has been detached in between is not among them.
    async fn copy_writes(&self, cluster: &str, copies: &[(PathBuf, Arc<File>)]) -> io::Result<Vec<PathBuf>>;

    /// Lists the clusters that have a node on any replica. A continuous backup checks their volumes in each round.
    async fn clusters_with_nodes(&self) -> io::Result<Vec<String>>;

    /// Answers those `requests` whose image a node of `cluster` has. The copies have about `max_bytes` at most.
    async fn take_changes(
        &self,
        cluster: &str,
        requests: &[ChangeRequest],
        max_bytes: u64,
    ) -> io::Result<Vec<(PathBuf, Changes)>>;
}

/// Limits on the volumes of a new cluster.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The number of volumes.
    pub volumes: usize,
    /// Their total capacity.
    pub cluster_bytes: u64,
    /// The capacity that the cluster's account has left, if it has an account.
    pub account_bytes: Option<u64>,
}

impl Limits {
    /// Checks a number of volumes and their total capacity.
    ///
    /// # Errors
    /// [`Error::Limit`], which names the limit.
    pub fn check(&self, volumes: usize, bytes: u64) -> Result<()> {
        let needed = bytes >> 20;
        let message = if volumes > self.volumes {
            format!("a cluster can have at most {} volumes", self.volumes)
        } else if let Some(left) = self.account_bytes.filter(|left| bytes > *left) {
            format!(
                "the volumes need at least {needed} MiB, but the account's volume limit leaves {} MiB; delete a \
                 volume, purge a deleted cluster (CLI: `cluster purge`), or ask the operator to raise the limit",
                left >> 20
            )
        } else if bytes > self.cluster_bytes {
            format!(
                "the volumes need at least {needed} MiB, but the storage limit of a cluster is {} MiB; the operator \
                 can raise it (CLI: `serve --max-cluster-storage`)",
                self.cluster_bytes >> 20
            )
        } else {
            return Ok(());
        };
        Err(Error::Limit(message))
    }
}

/// The copy of one volume.
#[derive(Debug)]
pub struct Snapshot {
    /// The image's file name.
    name: String,
    file: Arc<File>,
}

impl Snapshot {
    /// Appends the volume to an archive, as `prefix` followed by its file name. This function blocks.
    pub fn write(&self, writer: &mut Writer<impl Write>, prefix: &str) -> Result<()> {
        self.write_records(writer, prefix)
    }

    /// Returns the disk space of the copy, without its holes.
    pub fn disk_bytes(&self) -> io::Result<u64> {
        Ok(std::os::unix::fs::MetadataExt::blocks(&self.file.metadata()?) * 512)
    }

    pub(crate) fn write_records(&self, writer: &mut impl RecordSink, prefix: &str) -> Result<()> {
        disk::write_file(writer, format!("{prefix}{}", self.name), &self.file)
    }
}

/// The file name of an image that could not be copied, and the cause.
pub(crate) type Failure = (String, Error);

/// The result of one attempt to copy a cluster's volumes.
pub(crate) struct Copies {
    pub(crate) snapshots: Vec<Snapshot>,
    pub(crate) failures: Vec<Failure>,
}

impl Copies {
    fn require_all(self) -> Result<Vec<Snapshot>> {
        self.failures.into_iter().next().map_or(Ok(self.snapshots), |(_, error)| Err(error))
    }
}

/// The volumes of all clusters.
pub struct Volumes {
    disk: Disk,
    attachments: Arc<dyn Attachments>,
    /// Set if the server has replicas.
    holders: Option<Arc<dyn Holders>>,
    inventory: Inventory,
    /// Serializes the snapshots of each cluster, because a node tracks writes for one snapshot at a time.
    snapshot_locks: KeyedMutex<String>,
    /// Serializes the readers of each cluster's changes.
    change_locks: KeyedMutex<String>,
}

impl Volumes {
    /// Creates the handle for a state directory.
    pub fn new(disk: Disk, attachments: Arc<dyn Attachments>) -> Self {
        Self {
            disk,
            attachments,
            holders: None,
            inventory: Inventory::default(),
            snapshot_locks: KeyedMutex::default(),
            change_locks: KeyedMutex::default(),
        }
    }

    /// Makes copies and backups report the files that `inventory` requires, but that do not exist.
    pub fn with_inventory(self, inventory: Inventory) -> Self {
        Self { inventory, ..self }
    }

    pub(crate) fn inventory(&self) -> &Inventory {
        &self.inventory
    }

    pub(crate) fn disk(&self) -> &Disk {
        &self.disk
    }

    /// Copies the volumes of a cluster to temporary files.
    ///
    /// # Errors
    /// If the disk is full, or a volume is missing or cannot be copied consistently.
    pub async fn snapshot(&self, cluster: &str) -> Result<Vec<Snapshot>> {
        self.snapshot_available(cluster).await?.require_all()
    }

    /// Like [`Self::snapshot`], but a volume that cannot be copied does not affect the others.
    pub(crate) async fn snapshot_available(&self, cluster: &str) -> Result<Copies> {
        self.copy_all(cluster, None).await
    }

    /// Copies the volumes of `source` to the new cluster `target`, durably.
    ///
    /// # Errors
    /// Like [`Self::snapshot`], or if the volumes exceed `limits`. The caller then calls [`Self::delete`] for `target`.
    pub async fn fork(&self, source: &str, target: &str, limits: Limits) -> Result<()> {
        let (disk, directory) = (self.disk.clone(), directory(&self.disk, target));
        let snapshots = self.copy_all(source, Some((directory.clone(), limits))).await?.require_all()?;
        blocking(move || Ok(snapshots.iter().try_for_each(|snapshot| disk.sync(&directory.join(&snapshot.name)))?))
            .await
    }

    /// Replaces the content of `target` with a copy of one volume. The caller fsyncs it.
    ///
    /// # Errors
    /// Like [`Self::snapshot`], or if the cluster has no volume with this handle.
    pub async fn copy_volume(&self, cluster: &str, handle: &str, target: Arc<File>) -> Result<()> {
        for _ in 1..MAX_ATTEMPTS {
            match self.try_copy_volume(cluster, handle, target.clone()).await {
                Err(Error::VolumeBusy(_)) => tokio::time::sleep(RETRY_DELAY).await,
                result => return result,
            }
        }
        self.try_copy_volume(cluster, handle, target).await
    }

    async fn try_copy_volume(&self, cluster: &str, handle: &str, target: Arc<File>) -> Result<()> {
        let name = format!("{handle}.img");
        if !is_image_name(&name) {
            return Err(io::Error::new(ErrorKind::InvalidInput, "the volume's handle is invalid").into());
        }
        let received = self.receive_copies(cluster, Some(&name)).await?.pop();
        let (_locks, source) = (self.lock_cluster(cluster).await?, directory(&self.disk, cluster));
        let Image { path, file, size, is_attached, .. } = match received {
            Some(copy) => copy,
            None => blocking(move || open_image(&source, name)).await?,
        };
        if is_attached {
            self.attachments.track_writes(cluster, std::slice::from_ref(&path)).await?;
        }
        let (disk, copy) = (self.disk.clone(), target.clone());
        blocking(move || {
            copy.set_len(0)?;
            disk.copy(&file, &copy, size)
        })
        .await?;
        if is_attached && self.attachments.copy_writes(cluster, &[(path, target)]).await?.is_empty() {
            return Err(Error::VolumeBusy(handle.to_owned()));
        }
        Ok(())
    }

    /// Returns the receiver of the volumes that an archive has for the new cluster `target`.
    pub fn importer(&self, target: &str, limits: Limits) -> Importer {
        let directory = directory(&self.disk, target);
        Importer { disk: self.disk.clone(), directory, limits, names: Vec::new(), bytes: 0, current: None }
    }

    /// Deletes the files of a cluster that was never published.
    pub async fn delete(&self, cluster: &str) -> Result<()> {
        let directory = ClustersDirectory::new(&self.disk.state_dir).path().join(cluster);
        blocking(move || remove_directory(&directory)).await
    }

    /// Excludes the other copies of a cluster's volumes.
    async fn lock_cluster(&self, cluster: &str) -> Result<(Option<File>, KeyedGuard<String>)> {
        let in_process = self.snapshot_locks.lock(cluster.to_owned()).await;
        Ok((self.lock_directory(cluster).await?, in_process))
    }

    /// Excludes the copies of other replicas on this host, which would reset the writes that a node tracks for this one.
    /// Returns the locked directory, or `None` if the cluster has never had a volume.
    async fn lock_directory(&self, cluster: &str) -> Result<Option<File>> {
        let path = directory(&self.disk, cluster);
        let opened = blocking(move || Ok(durable_files::ignore_not_found(File::open(path))?)).await?;
        let Some(directory) = opened else { return Ok(None) };
        let deadline = Instant::now() + REPLICA_TIMEOUT;
        loop {
            match directory.try_lock() {
                Ok(()) => return Ok(Some(directory)),
                Err(TryLockError::WouldBlock) if Instant::now() < deadline => self.disk.check_running()?,
                Err(TryLockError::WouldBlock) => {
                    let message = "another replica is still copying the cluster's volumes; try again later";
                    return Err(io::Error::new(ErrorKind::TimedOut, message).into());
                }
                Err(TryLockError::Error(error)) => return Err(error.into()),
            }
            tokio::time::sleep(REPLICA_POLL_INTERVAL).await;
        }
    }

    async fn copy_all(&self, cluster: &str, target: Option<(PathBuf, Limits)>) -> Result<Copies> {
        let mut attempts = 1;
        loop {
            let copies = self.try_copy_all(cluster, target.clone()).await?;
            let is_busy = copies.failures.iter().any(|(_, error)| matches!(error, Error::VolumeBusy(_)));
            if !is_busy || attempts == MAX_ATTEMPTS {
                return Ok(copies);
            }
            drop(copies);
            attempts += 1;
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn try_copy_all(&self, cluster: &str, target: Option<(PathBuf, Limits)>) -> Result<Copies> {
        let received = self.receive_copies(cluster, None).await?;
        let _locks = self.lock_cluster(cluster).await?;
        let (mut images, failures) = self.open_intact(cluster).await?;
        for copy in received {
            if let Some(image) = images.iter_mut().find(|image| image.name == copy.name) {
                *image = copy;
            }
        }
        let mut copies = self.copy_opened(cluster, images, target).await?;
        copies.failures.splice(..0, failures);
        Ok(copies)
    }

    /// Opens the images of a cluster. The failures include those that are missing or truncated.
    async fn open_intact(&self, cluster: &str) -> Result<(Vec<Image>, Vec<Failure>)> {
        let source = directory(&self.disk, cluster);
        let mut absent = self.inventory.required(Kind::Volumes, cluster).await?;
        let (mut images, mut failures) = blocking(move || open_images(&source)).await?;
        for name in images.iter().map(|image| &image.name).chain(failures.iter().map(|(name, _)| name)) {
            absent.remove(name);
        }
        for name in self.inventory.confirm_missing(Kind::Volumes, cluster, absent).await? {
            let error = Error::MissingImage(handle_of(&name));
            failures.push((name, error));
        }
        let truncated = self.inventory.truncated_images(cluster).await?;
        for Image { name, .. } in images.extract_if(.., |image| truncated.contains(&image.name)) {
            let error = Error::TruncatedImage(handle_of(&name));
            failures.push((name, error));
        }
        Ok((images, failures))
    }

    /// The caller has locked the cluster.
    async fn copy_opened(
        &self,
        cluster: &str,
        images: Vec<Image>,
        target: Option<(PathBuf, Limits)>,
    ) -> Result<Copies> {
        let attached: Vec<PathBuf> =
            images.iter().filter(|image| image.is_attached).map(|image| image.path.clone()).collect();
        if let Some((_, limits)) = &target {
            limits.check(images.len(), images.iter().map(|image| image.size).sum())?;
        }
        if !attached.is_empty() {
            self.attachments.track_writes(cluster, &attached).await?;
        }
        let disk = self.disk.clone();
        let copied =
            blocking(move || copy_images(&disk, images, target.as_ref().map(|(path, _)| path.as_path()))).await?;
        let incomplete = copied.iter().filter(|(path, _)| attached.contains(path));
        let incomplete: Vec<_> = incomplete.map(|(path, snapshot)| (path.clone(), snapshot.file.clone())).collect();
        let completed =
            if incomplete.is_empty() { Vec::new() } else { self.attachments.copy_writes(cluster, &incomplete).await? };
        let (mut snapshots, mut failures) = (Vec::new(), Vec::new());
        for (path, snapshot) in copied {
            if attached.contains(&path) && !completed.contains(&path) {
                let handle = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
                failures.push((snapshot.name, Error::VolumeBusy(handle)));
            } else {
                snapshots.push(snapshot);
            }
        }
        Ok(Copies { snapshots, failures })
    }
}

fn directory(disk: &Disk, cluster: &str) -> PathBuf {
    Kind::Volumes.path(&disk.state_dir, cluster)
}

fn handle_of(image_name: &str) -> String {
    image_name.split('.').next().unwrap_or_default().to_owned()
}

fn remove_directory(path: &Path) -> Result<()> {
    match std::fs::remove_dir_all(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error.into()),
        _ => Ok(()),
    }
}

/// Whether `name` is `<handle>.img`, or `<handle>.pending` for a volume that is being provisioned.
pub(crate) fn is_image_name(name: &str) -> bool {
    name.split_once('.')
        .is_some_and(|(handle, extension)| matches!(extension, "img" | "pending") && is_valid_handle(handle))
}

/// An open image. Unless it is attached, `file` holds a shared lock, so no node can attach it.
struct Image {
    name: String,
    path: PathBuf,
    file: File,
    size: u64,
    is_attached: bool,
    /// Whether `file` is a temporary copy from another replica.
    is_copy: bool,
}

fn open_image(directory: &Path, name: String) -> Result<Image> {
    let path = directory.join(&name);
    let file = match File::open(&path) {
        // It has been renamed or deleted since the directory was listed.
        Err(error) if error.kind() == ErrorKind::NotFound => return Err(Error::VolumeBusy(name)),
        file => file?,
    };
    let is_attached = match file.try_lock_shared() {
        Ok(()) => false,
        Err(TryLockError::WouldBlock) => true,
        Err(TryLockError::Error(error)) => return Err(error.into()),
    };
    Ok(Image { name, path, size: file.metadata()?.len(), file, is_attached, is_copy: false })
}

fn open_images(directory: &Path) -> Result<(Vec<Image>, Vec<Failure>)> {
    let (mut images, mut failures) = (Vec::new(), Vec::new());
    for name in disk::file_names(directory)?.into_iter().filter(|name| is_image_name(name)) {
        match open_image(directory, name.clone()) {
            Ok(image) => images.push(image),
            Err(error) => failures.push((name, error)),
        }
    }
    Ok((images, failures))
}

/// Copies each image into `target`, or else to a temporary file, and releases its lock.
fn copy_images(disk: &Disk, mut images: Vec<Image>, target: Option<&Path>) -> Result<Vec<(PathBuf, Snapshot)>> {
    // An earlier attempt may have left files.
    target.map_or(Ok(()), remove_directory)?;
    images.sort_by_key(|image| image.is_attached);
    let copy = |Image { name, path, file, size, is_copy, .. }| {
        if is_copy && target.is_none() {
            return Ok((path, Snapshot { name, file: Arc::new(file) }));
        }
        let copy = target.map_or_else(|| disk.scratch_file(), |target| disk.create(&target.join(&name)))?;
        disk.copy(&file, &copy, size)?;
        Ok((path, Snapshot { name, file: Arc::new(copy) }))
    };
    images.into_iter().map(copy).collect()
}

/// Writes the volumes of an untrusted archive into one cluster's directory. All methods block.
pub struct Importer {
    disk: Disk,
    directory: PathBuf,
    limits: Limits,
    names: Vec<String>,
    bytes: u64,
    current: Option<Extraction>,
}

impl Importer {
    /// Starts a volume.
    ///
    /// # Errors
    /// If the name or the size is not that of a volume, or a limit is exceeded.
    pub fn start_file(&mut self, name: String, size: u64) -> Result<()> {
        if !is_image_name(&name) || size == 0 || !size.is_multiple_of(BLOCK_BYTES) {
            return Err(Error::Damaged("a volume has an invalid name or size"));
        }
        // Usage is counted per handle, so a second image of the same volume would escape the limits.
        if self.names.iter().any(|other| other.split('.').next() == name.split('.').next()) {
            return Err(Error::Damaged("it contains a volume twice"));
        }
        self.bytes = self.bytes.saturating_add(size);
        self.limits.check(self.names.len() + 1, self.bytes)?;
        let extraction = Extraction::create(&self.disk, &self.directory.join(&name), size)?;
        self.disk.reserve_for(extraction.file(), 0)?;
        self.current = Some(extraction);
        self.names.push(name);
        Ok(())
    }

    /// Writes a part of the current volume.
    ///
    /// # Errors
    /// If the part is outside the volume, or the disk is full.
    pub fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<()> {
        self.current.as_mut().ok_or(Error::Damaged("it has data outside a file"))?.write(&self.disk, offset, bytes)
    }

    /// Fsyncs the volumes.
    pub fn finish(self) -> Result<()> {
        Ok(self.names.iter().try_for_each(|name| self.disk.sync(&self.directory.join(name)))?)
    }
}
