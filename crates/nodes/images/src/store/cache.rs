//! The size-limited cache of the container images that the host has pulled. A file is *pinned* while a pull or a node's
//! VM holds a shared lock on it. Unpinned files are evicted one by one, least recently used first, so an image may be
//! only partly present.
//!
//! | File | Content |
//! | --- | --- |
//! | `<key>.layer` | A layer or a prefix of it. It is verified before every use. |
//! | `<key>.erofs` | A complete root file system. |
//! | `<key>.json` | The [`Record`] of a `name@digest` for one architecture. |

use durable_files::ignore_not_found;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::time::Duration;

use oci::protocol::Image;
use oci::registry::BlobFile;
use oci::{Architecture, Digest, Error, IoContext};
use serde::{Deserialize, Serialize};

use super::{PARSER_VERSION, PinnedImage, files, platform_key};
use crate::CacheLimits;

/// Maximum space that a writer reserves ahead. Writers reserve in batches, because each reservation scans the cache.
const MAX_RESERVATION_BYTES: u64 = 16 << 20;
/// Maximum number of files in the cache, which limits the duration of a scan.
const MAX_FILES: usize = 32_768;
/// Larger records are evicted without being read.
const MAX_RECORD_BYTES: u64 = 64 << 10;
const MAX_NAMES_PER_IMAGE: usize = 64;
pub(crate) const WRITE_CONTEXT: &str = "write to the host's image cache";

/// A pulled image.
#[derive(Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) image: Image,
    #[serde(default)]
    pub(super) architecture: Architecture,
    /// The names by which it was pulled. Only listings use them, because each cluster keeps its own map from names to
    /// digests.
    pub(super) names: BTreeSet<String>,
    pub(super) layers: Vec<Digest>,
    #[serde(default)]
    parser_version: u32,
}

impl Record {
    /// An image without a user runs as root, so its configuration is read again if the parser may have missed one.
    fn is_reliable(&self) -> bool {
        self.parser_version >= PARSER_VERSION || !self.image.config.user.is_empty()
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Cache {
    pub(crate) directory: PathBuf,
    pub(crate) limits: CacheLimits,
}

impl Cache {
    pub(crate) fn rootfs_path(&self, key: &Digest) -> PathBuf {
        self.path(key, "erofs")
    }

    /// Like [`Self::find`], for a pull, which reads the configuration again if an earlier parser may have missed its user.
    pub(crate) fn find_reliable(
        &self,
        repo_digest: &str,
        architecture: Architecture,
    ) -> io::Result<Option<PinnedImage>> {
        if self.is_stale(repo_digest, architecture) {
            return Ok(None);
        }
        self.find(repo_digest, architecture)
    }

    /// Whether the cache has an image whose user an earlier parser may have missed.
    pub(crate) fn is_stale(&self, repo_digest: &str, architecture: Architecture) -> bool {
        read_record(&self.record_path(repo_digest, architecture)).is_some_and(|record| !record.is_reliable())
    }

    /// Returns a pulled image unless part of it was evicted.
    pub(crate) fn find(&self, repo_digest: &str, architecture: Architecture) -> io::Result<Option<PinnedImage>> {
        let path = self.record_path(repo_digest, architecture);
        let Some(Record { image, .. }) = read_record(&path) else { return Ok(None) };
        let rootfs = self.rootfs_path(&image.rootfs);
        let pinned = PinnedImage::open(image, rootfs)?;
        // Pinning the record briefly marks it as recently used.
        files::pin_existing(&path)?;
        Ok(pinned)
    }

    /// Records a pulled image, or adds a name to its record.
    pub(crate) fn insert(
        &self,
        name: String,
        image: Image,
        architecture: Architecture,
        layers: Vec<Digest>,
    ) -> Result<(), Error> {
        let path = self.record_path(image.repo_digest.as_deref().unwrap_or_default(), architecture);
        let new_record = Record { image, architecture, names: BTreeSet::new(), layers, parser_version: PARSER_VERSION };
        let existing = read_record(&path);
        let is_stored = existing.as_ref().is_some_and(Record::is_reliable);
        let mut record = match existing {
            Some(record) if is_stored => record,
            Some(stale) => Record { names: stale.names, ..new_record },
            None => new_record,
        };
        let has_new_name = record.names.len() < MAX_NAMES_PER_IMAGE && record.names.insert(name);
        if is_stored && !has_new_name {
            return Ok(());
        }
        let content = serde_json::to_vec(&record).context(WRITE_CONTEXT)?;
        self.evict_to_fit(content.len() as u64)?;
        files::replace_atomically(&path, &content).context(WRITE_CONTEXT)
    }

    /// Opens or creates the file of a layer.
    pub(crate) fn open_layer(&self, key: &Digest) -> Result<CacheFile<files::LockedFile>, Error> {
        files::create_directory(&self.directory).context(WRITE_CONTEXT)?;
        let path = self.path(key, "layer");
        let file =
            files::pin(&path, File::options().write(true).create(true).truncate(false)).context(WRITE_CONTEXT)?;
        self.evict_to_fit(0)?;
        Ok(self.writer(file))
    }

    /// Wraps a pinned cache file, so that writes to it respect the cache's limits.
    pub(crate) fn writer<F>(&self, file: F) -> CacheFile<F> {
        CacheFile { file, cache: self.clone(), reserved_bytes: Mutex::new(0) }
    }

    /// Evicts the least recently used files until `bytes` more fit. Evicts nothing if that would not be enough.
    ///
    /// Callers pass sizes of data that has arrived, so a manifest cannot claim space by declaring large layers.
    fn evict_to_fit(&self, bytes: u64) -> Result<(), Error> {
        let mut entries = files::list(&self.directory).context(WRITE_CONTEXT)?;
        let disk = rustix::fs::statvfs(&self.directory).context(WRITE_CONTEXT)?;
        let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
        let used_bytes: u64 = entries.iter().map(|entry| entry.bytes).sum();
        let bytes_over_limit = (used_bytes + bytes).saturating_sub(self.limits.max_bytes);
        let disk_shortfall = self.limits.min_free_bytes.saturating_add(bytes).saturating_sub(free_bytes);
        entries.sort();
        let mut unused = entries.iter().filter(|entry| !self.is_in_use(entry));
        let (mut victims, mut freed_bytes) = (Vec::new(), 0);
        while freed_bytes < bytes_over_limit.max(disk_shortfall) || entries.len() - victims.len() > MAX_FILES {
            let Some(entry) = unused.next() else {
                if freed_bytes >= disk_shortfall {
                    return Err(Error::CacheFull { limit_mib: self.limits.max_bytes >> 20 });
                }
                let (free_mib, reserve_mib) = (free_bytes >> 20, self.limits.min_free_bytes >> 20);
                let message =
                    format!("No space left on device ({free_mib} MiB are free, and pulls leave {reserve_mib} MiB)");
                return Err(io::Error::new(io::ErrorKind::StorageFull, message)).context(WRITE_CONTEXT);
            };
            freed_bytes += entry.bytes;
            victims.push(&entry.path);
        }
        victims.into_iter().try_for_each(|path| files::remove_unless_pinned(path)).context(WRITE_CONTEXT)
    }

    /// A record is in use while its file system is pinned.
    fn is_in_use(&self, entry: &files::Entry) -> bool {
        let record = (is_record(entry) && entry.bytes <= MAX_RECORD_BYTES).then(|| read_record(&entry.path)).flatten();
        files::is_pinned(&record.map_or_else(|| entry.path.clone(), |record| self.rootfs_path(&record.image.rootfs)))
    }

    pub(super) fn records(&self) -> io::Result<Vec<Record>> {
        let entries = files::list(&self.directory)?;
        Ok(entries.iter().filter(|entry| is_record(entry)).filter_map(|entry| read_record(&entry.path)).collect())
    }

    /// Removes the matching records, and their files unless they are pinned or shared. Returns whether any matched.
    pub(super) fn remove(&self, matches: impl Fn(&Record) -> bool) -> io::Result<bool> {
        let (removed, remaining): (Vec<_>, Vec<_>) = self.records()?.into_iter().partition(matches);
        let shared: BTreeSet<_> = remaining.iter().flat_map(|record| self.files_of(record)).collect();
        for record in &removed {
            ignore_not_found(fs::remove_file(
                self.record_path(record.image.repo_digest.as_deref().unwrap_or_default(), record.architecture),
            ))?;
            self.files_of(record)
                .filter(|path| !shared.contains(path))
                .try_for_each(|path| files::remove_unless_pinned(&path))?;
        }
        Ok(!removed.is_empty())
    }

    /// Removes the temporary files of killed processes and applies a lowered size limit.
    pub(super) fn clean(&self) -> io::Result<()> {
        let entries = files::list(&self.directory)?;
        entries
            .iter()
            .filter(|entry| entry.is_temporary())
            .try_for_each(|entry| files::remove_unless_pinned(&entry.path))?;
        if !entries.is_empty()
            && let Err(error) = self.evict_to_fit(0)
        {
            tracing::warn!(error = runtime::error_chain(&error), "the image cache exceeds its limits");
        }
        Ok(())
    }

    /// Removes the files that are not in use, and were last used at least `min_age` ago.
    pub(crate) fn remove_unused(&self, min_age: Duration) -> io::Result<()> {
        for entry in files::list(&self.directory)? {
            let age = entry.last_used.elapsed().unwrap_or_default();
            if age >= min_age && !self.is_in_use(&entry) {
                files::remove_unless_pinned(&entry.path)?;
            }
        }
        Ok(())
    }

    fn files_of(&self, record: &Record) -> impl Iterator<Item = PathBuf> {
        record.layers.iter().map(|key| self.path(key, "layer")).chain([self.rootfs_path(&record.image.rootfs)])
    }

    fn record_path(&self, repo_digest: &str, architecture: Architecture) -> PathBuf {
        self.path(&Digest::of(platform_key(repo_digest, architecture).as_bytes()), "json")
    }

    fn path(&self, key: &Digest, extension: &str) -> PathBuf {
        self.directory.join(key.hex()).with_extension(extension)
    }
}

fn is_record(entry: &files::Entry) -> bool {
    entry.path.extension().is_some_and(|extension| extension == "json")
}

/// An unreadable record is a cache miss.
fn read_record(path: &Path) -> Option<Record> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

/// A pinned file that grows within the limits of the cache.
pub(crate) struct CacheFile<F> {
    file: F,
    cache: Cache,
    reserved_bytes: Mutex<u64>,
}

impl<F: Deref<Target = File> + Send + Sync> BlobFile for CacheFile<F> {
    fn file(&self) -> &File {
        &self.file
    }

    fn reserve(&self, bytes: u64) -> Result<(), Error> {
        let mut reserved_bytes = self.reserved_bytes.lock();
        if *reserved_bytes < bytes {
            let reservation = MAX_RESERVATION_BYTES.min(self.cache.limits.max_bytes / 64).max(bytes);
            self.cache.evict_to_fit(reservation)?;
            *reserved_bytes = reservation;
        }
        *reserved_bytes -= bytes;
        Ok(())
    }
}
