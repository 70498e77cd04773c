//! Holds the images that ran when a cluster fell asleep, until the replacements of its Pods have started.
//!
//! The files are in the cluster's directory, so they count toward its account's storage limit, all replicas can read
//! them, and neither an eviction nor the removal of an image affects them.
//!
//! | File | Content |
//! | --- | --- |
//! | `index.json` | The list of [`Entry`] values |
//! | `<key>.image` | The description of an image |
//! | `<key>.erofs` | A root file system. It is a hard link if the store is on the same file system |
//! | `<key>.staged` | A root file system that the index does not list yet |

mod plan;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use durable_files::{AtomicFile, ignore_not_found, remove_if_exists};
use oci::protocol::Image;
use oci::{Architecture, Digest};
use serde::{Deserialize, Serialize};
use stored_files::{INDEX_FILE, KEPT_IMAGES_DIRECTORY, Kind, content};

use crate::Store;
use crate::attachments::{Attachments, status_id};
use crate::grants::Grants;
use crate::store::cache::Cache;
use crate::store::{Owner, PinnedImage, cache_key, files};
pub(crate) use plan::Plan;

const DESCRIPTION: &str = "image";
const ROOTFS: &str = "erofs";
const STAGED: &str = "staged";
/// How long the copies of an unfinished attempt wait for the next one.
const STAGED_LIFETIME: Duration = Duration::from_secs(3600);

/// The image that the Pods of one revision start for one name.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// The hash of the revision's key.
    pub(crate) revision: Digest,
    /// The full name in the Pod's spec.
    pub(crate) name: String,
    pub(crate) architecture: Architecture,
    /// The image's [`status_id`].
    pub(crate) id: String,
    /// `None` if the host lacks the image, so that the node has to pull the digest.
    rootfs: Option<Digest>,
}

impl Entry {
    fn key(&self) -> (Digest, String, Architecture) {
        (self.revision.clone(), self.name.clone(), self.architecture)
    }
}

/// The kept images of one cluster. Every method that returns a `Result` blocks.
#[derive(Clone)]
pub(crate) struct KeptImages {
    pub(crate) cluster_dir: PathBuf,
    pub(crate) owner: Owner,
    pub(crate) store: Store,
    /// The caches in which the cluster's pulled images can be.
    pub(crate) caches: Vec<Cache>,
}

impl KeptImages {
    /// Reads the index. A damaged one is empty, so that the cluster can still start its Pods.
    pub(crate) fn entries(&self) -> io::Result<Vec<Entry>> {
        let content = ignore_not_found(fs::read(self.directory().join(INDEX_FILE)))?;
        Ok(content.and_then(|content| serde_json::from_slice(&content).ok()).unwrap_or_default())
    }

    /// Returns those of the revisions that have a kept file system.
    pub(crate) fn find_on_host(&self, mut revisions: BTreeSet<String>) -> io::Result<BTreeSet<String>> {
        let with_files = self.entries()?.into_iter().filter(|entry| entry.rootfs.is_some());
        let on_host: BTreeSet<Digest> = with_files.map(|entry| entry.revision).collect();
        revisions.retain(|revision| on_host.contains(&Digest::of(revision.as_bytes())));
        Ok(revisions)
    }

    /// Opens the kept image with this [`status_id`]. It prefers the store's file, so that the charge can end while the
    /// Pod runs.
    pub(crate) fn open(&self, id: &str, architecture: Architecture) -> io::Result<Option<PinnedImage>> {
        let content = ignore_not_found(fs::read(self.description_path(id, architecture)))?;
        let Some(image) = content.and_then(|content| serde_json::from_slice::<Image>(&content).ok()) else {
            return Ok(None);
        };
        for path in self.attachable_paths(&image.rootfs) {
            if let Some(pinned) = PinnedImage::open(image.clone(), path)? {
                return Ok(Some(pinned));
            }
        }
        Ok(None)
    }

    /// The paths from which the cluster's nodes can have attached a file system. The kept file is the last.
    pub(crate) fn attachable_paths(&self, rootfs: &Digest) -> Vec<PathBuf> {
        let mut paths = self.store_paths(rootfs);
        paths.push(self.path(rootfs, ROOTFS));
        paths
    }

    pub(crate) fn attachments(&self) -> Attachments {
        Attachments { directory: self.grants().directory.join("attached") }
    }

    pub(crate) fn grants(&self) -> Grants {
        Grants { directory: self.cluster_dir.join(Kind::ImageGrants.declaration().name) }
    }

    /// Links or copies the file systems of a plan. It can run beside the other methods.
    pub(crate) fn stage(&self, plan: &Plan) -> io::Result<()> {
        files::create_directory(&self.directory())?;
        for (rootfs, source) in &plan.sources {
            let staged = self.path(rootfs, STAGED);
            if !self.has_rootfs(rootfs) && fs::hard_link(source, &staged).is_err() {
                copy_file(source, &staged)?;
            }
        }
        Ok(())
    }

    /// Adds the entries of a staged plan to the index.
    pub(crate) fn commit(&self, plan: &Plan) -> io::Result<()> {
        for rootfs in plan.sources.keys() {
            let path = self.path(rootfs, ROOTFS);
            if !path.try_exists()? {
                fs::rename(self.path(rootfs, STAGED), path)?;
            }
        }
        for (image, architecture) in &plan.images {
            let path = self.description_path(status_id(image), *architecture);
            files::replace_atomically(&path, &serde_json::to_vec(image)?)?;
        }
        let replaced: BTreeSet<_> = plan.entries.iter().map(Entry::key).collect();
        let mut entries = self.entries()?;
        entries.retain(|entry| !replaced.contains(&entry.key()));
        entries.truncate(plan::MAX_ENTRIES.saturating_sub(plan.entries.len()));
        entries.extend(plan.entries.iter().cloned());
        self.write_index(&entries)?;
        self.remove_unlisted(&entries).map(drop)
    }

    /// Drops the entries of all revisions except the `needed` ones. Returns whether entries or staged files remain.
    pub(crate) fn release(&self, needed: &BTreeSet<String>) -> io::Result<bool> {
        if !self.directory().try_exists()? {
            return Ok(false);
        }
        let needed: BTreeSet<Digest> = needed.iter().map(|revision| Digest::of(revision.as_bytes())).collect();
        let mut entries = self.entries()?;
        let previous_count = entries.len();
        entries.retain(|entry| needed.contains(&entry.revision));
        if entries.len() < previous_count {
            self.write_index(&entries)?;
        }
        let has_staged_files = self.remove_unlisted(&entries)?;
        Ok(has_staged_files || !entries.is_empty())
    }

    fn write_index(&self, entries: &[Entry]) -> io::Result<()> {
        let path = self.directory().join(INDEX_FILE);
        if entries.is_empty() {
            return remove_if_exists(&path);
        }
        files::replace_atomically(&path, &serde_json::to_vec(entries)?)
    }

    /// Removes the files that no entry needs. Returns whether staged files remain.
    fn remove_unlisted(&self, entries: &[Entry]) -> io::Result<bool> {
        let mut listed = BTreeSet::new();
        for entry in entries {
            if let Some(rootfs) = &entry.rootfs {
                listed.insert(self.path(rootfs, ROOTFS));
                listed.insert(self.description_path(&entry.id, entry.architecture));
            }
        }
        let mut has_staged_files = false;
        for file in files::list(&self.directory())?.into_iter().filter(|file| !listed.contains(&file.path)) {
            let extension = file.path.extension().and_then(|extension| extension.to_str());
            if file.is_temporary() || extension == Some(STAGED) {
                if file.last_used.elapsed().unwrap_or_default() < STAGED_LIFETIME {
                    has_staged_files = true;
                } else {
                    remove_if_exists(&file.path)?;
                }
            } else if extension == Some(DESCRIPTION) {
                remove_if_exists(&file.path)?;
            } else if extension == Some(ROOTFS) {
                self.remove_rootfs(&file.path)?;
            }
        }
        Ok(has_staged_files)
    }

    /// Leaves a file that is attached and that the store lacks, because the next sleep needs it again.
    fn remove_rootfs(&self, path: &Path) -> io::Result<()> {
        let key = path.file_stem().and_then(|stem| Digest::from_hex(stem.to_str()?).ok());
        let store_paths = key.map(|key| self.store_paths(&key)).unwrap_or_default();
        if store_paths.iter().any(|original| is_same_file(original, path)) {
            return remove_if_exists(path);
        }
        files::remove_unless_pinned(path)
    }

    fn has_rootfs(&self, rootfs: &Digest) -> bool {
        self.path(rootfs, ROOTFS).exists() || self.path(rootfs, STAGED).exists()
    }

    fn store_paths(&self, rootfs: &Digest) -> Vec<PathBuf> {
        let mut paths = vec![self.store.imported.rootfs_path(rootfs)];
        paths.extend(self.caches.iter().map(|cache| cache.rootfs_path(rootfs)));
        paths
    }

    fn description_path(&self, id: &str, architecture: Architecture) -> PathBuf {
        self.path(&cache_key([id, architecture.as_str()]), DESCRIPTION)
    }

    fn path(&self, key: &Digest, extension: &str) -> PathBuf {
        self.directory().join(key.hex()).with_extension(extension)
    }

    fn directory(&self) -> PathBuf {
        self.cluster_dir.join(KEPT_IMAGES_DIRECTORY)
    }
}

/// Creates no directory, because the cluster can be deleted during a long copy.
fn copy_file(source: &Path, target: &Path) -> io::Result<()> {
    let source = File::open(source)?;
    let staged = AtomicFile::new(target).temporary_affixes(files::TEMPORARY_PREFIX, "").stage()?;
    let copy = staged.file();
    if !content::reflink(&source, copy) {
        content::copy(&source, copy, source.metadata()?.len(), |bytes| content::require_free_space(copy, bytes))?;
    }
    staged.commit().map(drop)
}

fn is_same_file(left: &Path, right: &Path) -> bool {
    match (left.metadata(), right.metadata()) {
        (Ok(left), Ok(right)) => left.dev() == right.dev() && left.ino() == right.ino(),
        _ => false,
    }
}
