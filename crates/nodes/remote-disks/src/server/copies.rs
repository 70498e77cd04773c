//! Copies files on the replicas' shared file system. Every function blocks.
//!
//! A container image is in the cache of one host, but a node reads it for as long as its containers run. It is
//! therefore served from a copy in `clusters/<cluster>/rented-images`, which every later owner of the cluster can read.

use durable_files::{AtomicFile, ignore_not_found};
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use stored_files::{ClustersDirectory, Kind, content};

/// The directory in the state directory that all replicas share.
pub(super) const SHARED_DIRECTORY: &str = ClustersDirectory::NAME;
/// The maximum size of the images that the rented nodes of one cluster use at a time.
const MAX_IMAGE_BYTES_PER_CLUSTER: u64 = 32 << 30;
/// A copy must leave this much space free.
const MIN_FREE_BYTES: u64 = 128 << 20;
/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

/// Returns the path of the file that is served for `path`, if that is a copy. Both are relative to the state directory.
pub(super) fn image_copy_of(path: &Path, cluster: Option<&str>) -> Option<PathBuf> {
    if path.starts_with(SHARED_DIRECTORY) {
        return None;
    }
    Some(Path::new(&Kind::RentedImages.relative_path(cluster?)).join(path.file_name()?))
}

/// Lists the other files in the directory of `copy`.
pub(super) fn other_copies(copy: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = ignore_not_found(fs::read_dir(durable_files::parent_directory(copy)))?;
    let mut paths: Vec<PathBuf> =
        entries.into_iter().flatten().map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
    paths.retain(|path| path != copy);
    Ok(paths)
}

/// Copies an image, unless its copy exists. The name of an image determines its content.
pub(super) fn copy_image(source: &Path, copy: &Path, budget_bytes: u64) -> io::Result<()> {
    if copy.try_exists()? {
        return Ok(());
    }
    if fs::metadata(source)?.len() > budget_bytes {
        let message = "the images on rented nodes exceed the account's limit on volumes; use smaller images, or delete \
                       volumes";
        return Err(io::Error::new(ErrorKind::QuotaExceeded, message));
    }
    let directory = durable_files::parent_directory(copy);
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    // The temporary name is random, so that a deposed owner cannot rename its successor's partial copy.
    let staged = AtomicFile::new(copy).stage()?;
    let source = File::open(source)?;
    let mut total_bytes = source.metadata()?.len();
    for entry in fs::read_dir(directory)? {
        total_bytes += ignore_not_found(entry?.metadata())?.map_or(0, |metadata| metadata.len());
    }
    if total_bytes > MAX_IMAGE_BYTES_PER_CLUSTER {
        let limit = MAX_IMAGE_BYTES_PER_CLUSTER >> 30;
        let message = format!("the images on a cluster's rented nodes may have at most {limit} GiB; use smaller ones");
        return Err(io::Error::new(ErrorKind::QuotaExceeded, message));
    }
    copy_content(&source, staged.file())?;
    staged.commit()?;
    directory.ancestors().skip(1).take(2).try_for_each(durable_files::sync)
}

/// Copies `source` to the empty file `target`. They share their blocks if the file system supports reflinks.
pub(super) fn copy_content(source: &File, target: &File) -> io::Result<()> {
    if content::reflink(source, target) {
        return Ok(());
    }
    let metadata = source.metadata()?;
    // A file system that reports no holes may also count them as allocated.
    if content::has_holes(source, metadata.len())? {
        require_free_space(target, metadata.blocks() * BLOCK_BYTES)?;
    }
    content::copy(source, target, metadata.len(), |bytes| require_free_space(target, bytes))
}

fn require_free_space(target: &File, bytes: u64) -> io::Result<()> {
    let free_bytes = content::free_bytes(target)?;
    let needed_bytes = bytes + MIN_FREE_BYTES;
    if free_bytes < needed_bytes {
        let message = format!(
            "the shared file system is full ({} MiB free, {} MiB needed); its operator must free space",
            free_bytes >> 20,
            needed_bytes >> 20
        );
        return Err(io::Error::new(ErrorKind::StorageFull, message));
    }
    Ok(())
}
