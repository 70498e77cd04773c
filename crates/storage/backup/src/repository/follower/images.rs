//! Follows the disk images of one cluster.
//!
//! The node that has an image reports the blocks that it has written. If those are unknown, the whole image is compared
//! with its map while the node keeps writing. The next report then has the writes of that time, and makes the map the
//! content at one instant. An image without a node is consistent if its stamp has not changed during the comparison.

use super::directory::{Context, Directory};
use super::file::{Basis, FollowedFile};
use crate::disk::file_names;
use crate::repository::pack::CHUNK_BYTES;
use crate::server::{MISSING, TRUNCATED};
use crate::volumes::{Marks, is_image_name, stamp_unless_attached};
use crate::{Error, Result};
use compute_api::changes::{Changes, stamp};
use durable_files::ignore_not_found;
use jiff::Timestamp;
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use stored_files::Kind;

/// More changes than this are found by a comparison, which needs no temporary space and does not slow the node's writes.
const MAX_COPIED_BYTES: u64 = 1 << 30;
/// The comparison of an image with less data is a short step.
const SMALL_IMAGE_BYTES: u64 = 256 << 20;
const MAX_COMPARISONS: usize = 2;

/// An image whose changes are unknown.
struct Comparison {
    path: String,
    /// The basis of its map afterwards.
    basis: Basis,
    disk_bytes: u64,
}

/// Whether the images are those of the maps, and no node has written to them. This function blocks.
pub(super) fn are_unchanged(directory: &Directory, context: &Context) -> Result<bool> {
    let paths = list(directory, context)?;
    if !paths.iter().eq(directory.files.keys()) {
        return Ok(false);
    }
    for (path, file) in &directory.files {
        if !file.is_consistent || !file.basis.is_stamp(&stamp(&open(context, path)?.metadata()?)) {
            return Ok(false);
        }
    }
    Ok(true)
}

pub(super) async fn follow(mut directory: Directory, context: &Arc<Context>) -> Result<Directory> {
    let _lock = context.volumes.lock_changes(&directory.owner).await;
    let limits = &context.limits;
    for attempt in 0..=MAX_COMPARISONS {
        // After a comparison, a node's changes must be accepted at any size. Another comparison would not end.
        let max_bytes = if attempt == 0 { MAX_COPIED_BYTES } else { u64::MAX };
        let work = move |directory: &mut Directory, context: &Context| apply_changes(directory, context, max_bytes);
        let comparisons;
        (directory, comparisons) = directory.step(context, &limits.short_steps, work).await?;
        let comparisons = comparisons.unwrap_or_default();
        if comparisons.is_empty() {
            break;
        }
        for comparison in comparisons {
            if attempt == MAX_COMPARISONS {
                let reason = "the volume keeps moving between nodes, or the host's disk has no space for its changes";
                directory.failures.insert(comparison.path, reason.to_owned());
                continue;
            }
            let is_small = comparison.disk_bytes < SMALL_IMAGE_BYTES;
            let limit = if is_small { &limits.short_steps } else { &limits.large_volumes };
            let work = move |directory: &mut Directory, context: &Context| compare(directory, context, comparison);
            (directory, _) = directory.step(context, limit, work).await?;
        }
    }
    Ok(directory)
}

/// Applies the changes that the nodes report, and returns the images for which that is not enough.
fn apply_changes(directory: &mut Directory, context: &Context, max_bytes: u64) -> Result<Vec<Comparison>> {
    let started_at = Timestamp::now();
    let paths = list(directory, context)?;
    let mut comparisons = Vec::new();
    let mut marks = Vec::new();
    let mut present = BTreeSet::new();
    let mut unwritten = Vec::new();
    let inventory = context.volumes.inventory();
    let truncated = context.objects.wait(async { Ok(inventory.truncated_images(&directory.owner).await?) })?;
    for path in paths {
        let Some(image) = ignore_not_found(open(context, &path))? else { continue };
        present.insert(path.clone());
        // Like a lost image, it keeps its last content.
        if truncated.iter().any(|name| name == name_of(&path)) {
            directory.failures.insert(path, TRUNCATED.to_owned());
            continue;
        }
        let metadata = image.metadata()?;
        let file = directory.file(context, &path)?;
        if file.basis.is_stamp(&stamp(&metadata)) {
            file.is_consistent = true;
            unwritten.push((path, image));
        } else if let Some(stamp) = stamp_unless_attached(&image)? {
            file.is_consistent = false;
            comparisons.push(Comparison { path, basis: Basis::Stamp(stamp), disk_bytes: metadata.blocks() * 512 });
        } else {
            marks.push(marks_of(&path, file));
        }
    }
    if !marks.is_empty() {
        // The node may write to another volume before it answers, and its volumes must share one instant.
        for (path, image) in unwritten {
            if stamp_unless_attached(&image)?.is_none() {
                marks.push(marks_of(&path, directory.file(context, &path)?));
            }
        }
        comparisons.extend(apply_answers(directory, context, marks, max_bytes)?);
    }
    remove_absent(directory, context, &present)?;
    if comparisons.is_empty() && !directory.failures.contains_key(&directory.relative_path()) {
        directory.read_at = started_at;
    }
    Ok(comparisons)
}

fn marks_of(path: &str, file: &FollowedFile) -> Marks {
    Marks::new(name_of(path).to_owned(), file.basis.mark())
}

fn apply_answers(
    directory: &mut Directory,
    context: &Context,
    marks: Vec<Marks>,
    max_bytes: u64,
) -> Result<Vec<Comparison>> {
    // A request that has failed may have replaced a mark. The next answer is then `Unknown`.
    let answers = context.objects.wait(context.volumes.take_changes(&directory.owner, marks.clone(), max_bytes))?;
    let mut comparisons = Vec::new();
    for Marks { name, next, .. } in marks {
        let path = format!("{}/{name}", directory.relative_path());
        let Some(answer) = answers.iter().find(|answer| answer.name == name) else {
            directory.failures.insert(path, Error::VolumeBusy(name).to_string());
            continue;
        };
        directory.failures.remove(&path);
        let metadata = open(context, &path)?.metadata()?;
        let file = directory.file(context, &path)?;
        let size = metadata.len();
        // The ID of a partial last chunk depends on its length.
        let keeps_chunks = size == file.size() || file.size().is_multiple_of(CHUNK_BYTES as u64);
        let basis = if answer.changes == Changes::None { file.basis.mark() } else { Some(next) };
        let basis = basis.map_or(Basis::Unknown, Basis::Mark);
        let ranges = match &answer.changes {
            Changes::None if keeps_chunks => &[][..],
            Changes::Copied(ranges) if keeps_chunks => ranges,
            _ => {
                file.basis = Basis::Unknown;
                comparisons.push(Comparison { path, basis, disk_bytes: metadata.blocks() * 512 });
                continue;
            }
        };
        file.update(context, &answer.copy, size, ranges, basis)?;
        file.is_consistent = true;
    }
    Ok(comparisons)
}

fn compare(directory: &mut Directory, context: &Context, Comparison { path, basis, .. }: Comparison) -> Result<()> {
    let Some(image) = ignore_not_found(open(context, &path))? else { return Ok(()) };
    if matches!(basis, Basis::Stamp(_)) {
        // A killed node leaves unsynced writes. A power failure could undo them, and keep the stamp.
        image.sync_all()?;
    }
    directory.file(context, &path)?.compare(context, &image, image.metadata()?.len(), basis)
}

/// Removes the images that were deleted on purpose. A lost one keeps its last content.
fn remove_absent(directory: &mut Directory, context: &Context, present: &BTreeSet<String>) -> Result<()> {
    let inventory = context.volumes.inventory();
    let confirm = async {
        let mut absent = inventory.required(Kind::Volumes, &directory.owner).await?;
        absent.retain(|name| !present.iter().any(|path| name_of(path) == name));
        Ok(inventory.confirm_missing(Kind::Volumes, &directory.owner, absent).await?)
    };
    let missing = context.objects.wait(confirm)?;
    directory.remove_files(|path| !present.contains(path) && !missing.iter().any(|name| name == name_of(path)));
    for name in missing {
        directory.failures.insert(format!("{}/{name}", directory.relative_path()), MISSING.to_owned());
    }
    Ok(())
}

/// Returns the paths of the images, relative to the state directory.
fn list(directory: &Directory, context: &Context) -> io::Result<Vec<String>> {
    let names = file_names(&directory.path(context))?.into_iter().filter(|name| is_image_name(name));
    Ok(names.map(|name| format!("{}/{name}", directory.relative_path())).collect())
}

/// Opening a file makes NFS fetch its attributes, and drop the cached data if it has changed.
fn open(context: &Context, path: &str) -> io::Result<File> {
    File::open(context.volumes.disk().state_dir.join(path))
}

fn name_of(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}
