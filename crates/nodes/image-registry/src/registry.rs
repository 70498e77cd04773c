//! The files of one account's registry. They are in `clusters/<account ID>/registry`, which replicas share and which is
//! deleted with the account.
//!
//! | File | Content |
//! | --- | --- |
//! | `index.json` | The [`Index`]. It is replaced atomically, after the blobs that it refers to are durable |
//! | `blobs/<digest>` | A verified layer, configuration or manifest |
//! | `uploads/<repository hash>-<ID>` | An unfinished upload |
//! | `index.lock` | Locked while the index or the blobs change |
//! | `blobs.lock` | A backup holds a shared lock on it, which postpones the deletion of blobs |

mod queue;
mod recovery;
mod uploads;

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;
use stored_files::Kind;

use durable_files::{AtomicFile, ignore_not_found, remove_if_exists};
use jiff::Timestamp;
use oci::Digest;

use crate::index::Index;
use crate::manifest::Manifest;
use crate::{ErrorKind, Image, Reference, Removal, Repository, Result, Retention, Selector, retention};
pub use recovery::Recovery;
pub(crate) use uploads::Upload;

const INDEX_FILE: &str = "index.json";
const INDEX_LOCK_FILE: &str = "index.lock";
const BLOBS_LOCK_FILE: &str = "blobs.lock";
const BLOBS_DIRECTORY: &str = "blobs";
const UPLOADS_DIRECTORY: &str = "uploads";
/// Limits the memory of a request, which reads the whole index.
const MAX_INDEX_BYTES: usize = 4 << 20;
/// Files are charged in multiples of this size.
const BLOCK_BYTES: u64 = 4096;
/// Pushes leave this much of the disk free, because the store and the volumes may share it.
const MIN_FREE_BYTES: u64 = 256 << 20;
/// How long a blob waits for a manifest that refers to it.
const PENDING_BLOB_LIFETIME: Duration = Duration::from_secs(6 * 3600);

/// The registry of one account. All state is on disk, and every method but [`Self::with_index`] blocks.
#[derive(Clone, Debug)]
pub struct Registry {
    directory: PathBuf,
}

impl Registry {
    /// Returns the registry of an account ID. `clusters_dir` is `clusters` in the state directory. The first push
    /// creates the files.
    pub fn of_account(clusters_dir: &Path, account: &str) -> Self {
        Self { directory: clusters_dir.join(account).join(Kind::Registry.declaration().name) }
    }

    /// Returns the registries of all accounts that have pushed.
    pub fn all(clusters_dir: &Path) -> io::Result<Vec<Self>> {
        let entries = list(clusters_dir)?;
        let registries =
            entries.iter().map(|entry| Self::of_account(clusters_dir, &entry.file_name().to_string_lossy()));
        Ok(registries.filter(Self::exists).collect())
    }

    /// Returns the space that counts toward the account's storage limit, including unfinished uploads.
    pub fn used_bytes(&self) -> io::Result<u64> {
        let mut total_bytes = 0;
        // A file that moves from the uploads to the blobs during the scan is not counted twice in this order.
        for directory in [self.path(BLOBS_DIRECTORY), self.path(UPLOADS_DIRECTORY)] {
            for entry in list(&directory)? {
                let metadata = ignore_not_found(entry.metadata())?;
                total_bytes += metadata.map_or(0, |metadata| metadata.len().next_multiple_of(BLOCK_BYTES));
            }
        }
        Ok(total_bytes)
    }

    /// Lists the images by repository, newest first.
    pub fn images(&self) -> Result<Vec<Image>> {
        Ok(self.read_index()?.images())
    }

    /// Returns the files that the index of the registry in `directory` refers to, relative to that directory.
    pub fn listed_files(directory: &Path) -> Result<Vec<String>> {
        let index = Self { directory: directory.to_owned() }.read_index()?;
        Ok(index.referenced().iter().map(|digest| format!("{BLOBS_DIRECTORY}/{}", digest.hex())).collect())
    }

    /// Opens a layer, configuration or manifest. The file stays readable if its image is removed.
    pub fn open_blob(&self, digest: &Digest) -> Result<File> {
        let file = ignore_not_found(File::open(self.blob_path(digest)))?;
        file.ok_or_else(|| ErrorKind::BlobUnknown.with(format!("this account has no blob {digest}")))
    }

    /// Removes images, and deletes the blobs that no other image needs.
    pub fn remove(&self, repository: &Repository, removal: &Removal) -> Result<()> {
        // This fails for an account that has never pushed, without creating its files.
        self.read_index()?.remove(repository, removal)?;
        if matches!(removal, Removal::Repository) {
            self.remove_uploads_to(repository)?;
        }
        self.shrink(|index| index.remove(repository, removal))
    }

    /// Returns the references that `removal` would break.
    pub fn broken_by(
        &self,
        repository: &Repository,
        removal: &Removal,
        mut in_use: Vec<Reference>,
    ) -> Result<Vec<Reference>> {
        let before = self.read_index()?;
        let mut after = before.clone();
        after.remove(repository, removal)?;
        in_use.retain(|reference| reference.resolve(&before) != reference.resolve(&after));
        Ok(in_use)
    }

    /// The ID of the registry's account.
    pub fn account(&self) -> &str {
        self.directory.parent().and_then(Path::file_name).and_then(|name| name.to_str()).unwrap_or_default()
    }

    /// Returns the retention rule, if there is one.
    pub fn retention(&self) -> Result<Option<Retention>> {
        Ok(self.read_index()?.retention)
    }

    /// Stores or removes the retention rule. It removes no image.
    pub fn set_retention(&self, rule: Option<Retention>) -> Result<()> {
        if rule.is_some() {
            self.create_directories()?;
        }
        self.shrink(|index| {
            index.retention = rule;
            Ok(())
        })
    }

    /// Returns the images that `rule` would remove. `in_use` must be complete.
    pub fn select_for_removal(&self, rule: Retention, in_use: &[Reference]) -> Result<Vec<Image>> {
        let index = self.read_index()?;
        Ok(retention::select(rule, &index, self.describe(index.images()), in_use, Timestamp::now()))
    }

    /// Whether [`Self::apply_retention`] may remove an image.
    pub fn has_expiring_images(&self) -> Result<bool> {
        let index = self.read_index()?;
        Ok(index.retention.is_some() || !retention::select_deployed(&index, &[], Timestamp::now()).is_empty())
    }

    /// Applies the stored rule, and returns the images that it has removed. Without a rule, it removes the unused images
    /// that `deploy` has pushed. `in_use` must be complete.
    pub fn apply_retention(&self, in_use: &[Reference]) -> Result<Vec<Image>> {
        let mut removed = Vec::new();
        self.shrink(|index| {
            removed = match index.retention {
                Some(rule) => retention::select(rule, index, self.describe(index.images()), in_use, Timestamp::now()),
                None => retention::select_deployed(index, in_use, Timestamp::now()),
            };
            index.remove_images(&removed);
            Ok(())
        })?;
        Ok(removed)
    }

    /// Deletes expired uploads, the blobs of abandoned pushes, and the files that a crash or a backup left behind.
    pub fn clean(&self, now: Timestamp) -> Result<()> {
        self.remove_expired_uploads(now)?;
        self.shrink(|index| {
            index.remove_pending(|_, uploaded_at| uploaded_at + PENDING_BLOB_LIFETIME < now);
            Ok(())
        })
    }

    /// Deletes the uploads and blobs of a repository's unfinished pushes.
    pub(crate) fn abandon_pushes(&self, repository: &Repository) -> Result<()> {
        self.remove_uploads_to(repository)?;
        self.shrink(|index| {
            index.remove_pending(|pushed_to, _| pushed_to == repository);
            Ok(())
        })
    }

    /// Retains an existing blob for a push to `repository`. Returns false if the account does not have the blob.
    pub(crate) fn mount_blob(&self, repository: &Repository, digest: &Digest) -> Result<bool> {
        if !self.exists() {
            return Ok(false);
        }
        let _lock = self.lock_index()?;
        if !self.has_blob(digest)? {
            return Ok(false);
        }
        let mut index = self.read_index()?;
        index.add_pending(repository, digest.clone(), Timestamp::now())?;
        self.write_index(&encode_within_limit(&index)?)?;
        Ok(true)
    }

    /// Stores a manifest if the account has everything that it refers to.
    pub(crate) fn put_manifest(
        &self,
        repository: &Repository,
        selector: &Selector,
        manifest: &Manifest,
        content: &[u8],
    ) -> Result<()> {
        self.create_directories()?;
        let _lock = self.lock_index()?;
        for blob in manifest.blobs.iter().chain(&manifest.children) {
            let digest = &blob.digest;
            let Some(metadata) = ignore_not_found(self.blob_path(digest).metadata())? else {
                let message = format!("the manifest refers to {digest}, which this account does not have; push again");
                return Err(ErrorKind::ManifestBlobUnknown.with(message));
            };
            if metadata.len() != blob.size {
                let message = format!("invalid manifest: {digest} has {} bytes, not {}", metadata.len(), blob.size);
                return Err(ErrorKind::ManifestInvalid.with(message));
            }
        }
        let mut index = self.read_index()?;
        index.add_manifest(repository, selector, manifest, Timestamp::now())?;
        let encoded_index = encode_within_limit(&index)?;
        if !self.has_blob(&manifest.digest)? {
            AtomicFile::new(self.blob_path(&manifest.digest)).write(content)?;
        }
        self.write_index(&encoded_index)
    }

    pub(crate) fn has_blob(&self, digest: &Digest) -> io::Result<bool> {
        self.blob_path(digest).try_exists()
    }

    /// Fails if writing `bytes` would leave too little of the disk free.
    pub(crate) fn check_disk(&self, bytes: u64) -> Result<()> {
        let disk = rustix::fs::statvfs(&self.directory).map_err(io::Error::from)?;
        if disk.f_bavail.saturating_mul(disk.f_frsize) < MIN_FREE_BYTES.saturating_add(bytes) {
            return Err(io::Error::from(io::ErrorKind::StorageFull).into());
        }
        Ok(())
    }

    #[expect(clippy::disallowed_methods, reason = "the server writes the index, and limits its entries")]
    pub(crate) fn read_index(&self) -> Result<Index> {
        let Some(content) = ignore_not_found(fs::read(self.path(INDEX_FILE)))? else { return Ok(Index::default()) };
        Ok(serde_json::from_slice(&content).map_err(io::Error::other)?)
    }

    fn write_index(&self, encoded_index: &[u8]) -> Result<()> {
        Ok(AtomicFile::new(self.path(INDEX_FILE)).write(encoded_index)?)
    }

    /// Applies a change that adds nothing to the index, and deletes the blobs that it no longer refers to.
    fn shrink(&self, change: impl FnOnce(&mut Index) -> Result<()>) -> Result<()> {
        if !self.exists() {
            return Ok(());
        }
        let _lock = self.lock_index()?;
        let previous = self.read_index()?;
        let mut index = previous.clone();
        change(&mut index)?;
        if index != previous {
            self.write_index(&encode(&index)?)?;
        }
        let Some(_blobs_lock) = FileLock::try_acquire(self.open_lock_file(BLOBS_LOCK_FILE)?)? else { return Ok(()) };
        let referenced = index.referenced();
        for entry in list(&self.path(BLOBS_DIRECTORY))? {
            let digest = Digest::from_hex(&entry.file_name().to_string_lossy());
            if !digest.is_ok_and(|digest| referenced.contains(&digest)) {
                remove_if_exists(&entry.path())?;
            }
        }
        Ok(())
    }

    fn exists(&self) -> bool {
        self.directory.is_dir()
    }

    fn create_directories(&self) -> io::Result<()> {
        for directory in [self.path(BLOBS_DIRECTORY), self.path(UPLOADS_DIRECTORY)] {
            if !directory.is_dir() {
                DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
                // The registry, the account's directory and `clusters` may each have a new entry.
                self.directory.ancestors().take(3).try_for_each(durable_files::sync)?;
            }
        }
        Ok(())
    }

    fn lock_index(&self) -> io::Result<FileLock> {
        let file = self.open_lock_file(INDEX_LOCK_FILE)?;
        file.lock()?;
        Ok(FileLock(file))
    }

    /// NFS grants an exclusive lock only on a file that is open for writing.
    fn open_lock_file(&self, name: &str) -> io::Result<File> {
        File::options().write(true).create(true).truncate(false).mode(0o600).open(self.path(name))
    }

    fn blob_path(&self, digest: &Digest) -> PathBuf {
        self.path(BLOBS_DIRECTORY).join(digest.hex())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }
}

/// An exclusively locked file. It is unlocked explicitly, because a child process that is between `fork` and `exec`
/// would keep the lock of a file that is only closed.
struct FileLock(File);

impl FileLock {
    fn try_acquire(file: File) -> io::Result<Option<Self>> {
        match file.try_lock() {
            Ok(()) => Ok(Some(Self(file))),
            Err(fs::TryLockError::WouldBlock) => Ok(None),
            Err(fs::TryLockError::Error(error)) => Err(error),
        }
    }
}

impl Drop for FileLock {
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}

fn encode(index: &Index) -> io::Result<Vec<u8>> {
    serde_json::to_vec(index).map_err(io::Error::other)
}

fn encode_within_limit(index: &Index) -> Result<Vec<u8>> {
    let encoded = encode(index)?;
    if encoded.len() > MAX_INDEX_BYTES {
        return Err(ErrorKind::LimitExceeded.with(format!(
            "the account's list of images has reached its limit of {} MiB; delete images with `socialweb-computer \
             registry remove`",
            MAX_INDEX_BYTES >> 20
        )));
    }
    Ok(encoded)
}

/// Lists a directory, which need not exist.
fn list(directory: &Path) -> io::Result<Vec<fs::DirEntry>> {
    ignore_not_found(fs::read_dir(directory))?.into_iter().flatten().collect()
}
