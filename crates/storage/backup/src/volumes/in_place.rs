//! Reads the volumes of a cluster without a copy, for a backup on a disk that has no space for one.
//!
//! Each image is read while its node keeps writing. The node then reports the [changes](compute_api::changes) of that
//! time, which are read again. An image without a node is not locked, and is consistent if its stamp has stayed the same.
//!
//! A node tracks its changes for one reader. The continuous backup of these volumes therefore waits meanwhile, and
//! compares them whole afterwards.

use super::{Failure, Image, MAX_ATTEMPTS, Marks, RETRY_DELAY, Volumes, directory, handle_of};
use crate::disk::file_names;
use crate::error::blocking;
use crate::{Error, Result};
use compute_api::changes::{Changes, stamp};
use runtime::KeyedGuard;
use std::fs::{File, TryLockError};
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use stored_files::content;
use tokio::runtime::Handle;

/// Returns the space that the copies of a cluster's volumes may take.
///
/// Half of the free space is left to the running volumes. A replica copies whenever it can, because it cannot exclude
/// another replica's continuous backup, which would reset the changes of a read in place.
fn max_copy_bytes(free_bytes: u64, has_replicas: bool) -> u64 {
    if has_replicas { free_bytes } else { free_bytes / 2 }
}

/// Receives the content of images in any order. All methods block. An [`Error::Repository`] ends the whole backup.
pub(crate) trait ImageSink {
    /// The content of one image.
    type Content;

    /// Starts an image of `size` bytes that are all zero.
    fn create(&mut self, size: u64) -> Result<Self::Content>;

    /// Replaces a range with that of `source`. The range is aligned as [`Changes`] are.
    fn update(&mut self, content: &mut Self::Content, source: &File, range: Range<u64>) -> Result<()>;
}

/// The images as of one instant by their file name, and the others.
pub(crate) type ReadImages<C> = (Vec<(String, C)>, Vec<Failure>);

impl Volumes {
    /// Excludes the other readers of a cluster's changes in this process.
    pub(crate) async fn lock_changes(&self, cluster: &str) -> KeyedGuard<String> {
        self.change_locks.lock(cluster.to_owned()).await
    }

    /// Whether a [snapshot](Self::snapshot) of the cluster leaves enough free space.
    pub(crate) async fn has_space_for_copies(&self, cluster: &str) -> Result<bool> {
        let disk = self.disk.clone();
        let directory = directory(&disk, cluster);
        let has_replicas = self.holders.is_some();
        blocking(move || {
            let mut images =
                file_names(&directory)?.into_iter().filter_map(|name| File::open(directory.join(name)).ok());
            let Some(first) = images.next() else { return Ok(true) };
            let mut bytes = first.metadata()?.blocks() * 512;
            for image in images {
                bytes += image.metadata()?.blocks() * 512;
            }
            let scratch = disk.scratch_file()?;
            let free_bytes = content::free_bytes(&scratch)?.saturating_sub(disk.min_free_bytes);
            Ok(bytes <= max_copy_bytes(free_bytes, has_replicas) || content::reflink(&first, &scratch))
        })
        .await
    }

    /// Passes the volumes of a cluster to `sink`. This function blocks.
    pub(crate) fn read_in_place<S: ImageSink>(&self, cluster: &str, sink: &mut S) -> Result<ReadImages<S::Content>> {
        let _lock = self.wait(async { Ok(self.lock_changes(cluster).await) })?;
        let mut attempts = 1;
        loop {
            let (images, failures) = self.try_read_in_place(cluster, sink)?;
            let is_busy = failures.iter().any(|(_, error)| matches!(error, Error::VolumeBusy(_)));
            if !is_busy {
                return Ok((images, failures));
            }
            if attempts == MAX_ATTEMPTS {
                return Ok((images, failures.into_iter().map(|failure| self.explain(failure)).collect()));
            }
            attempts += 1;
            std::thread::sleep(RETRY_DELAY);
        }
    }

    /// Adds the cause that only a replica has: the continuous backup of another one resets the changes in each round.
    fn explain(&self, (name, error): Failure) -> Failure {
        if self.holders.is_none() || !matches!(error, Error::VolumeBusy(_)) {
            return (name, error);
        }
        let message = format!("{error}. The disk has no space for its copy, so free some, or back up on the leader");
        (name, io::Error::other(message).into())
    }

    fn try_read_in_place<S: ImageSink>(&self, cluster: &str, sink: &mut S) -> Result<ReadImages<S::Content>> {
        let (images, mut failures) = self.wait(self.open_intact(cluster))?;
        let mut stamps = Vec::new();
        let mut marks = Vec::new();
        for image in &images {
            stamps.push(stamp(&image.file.metadata()?));
            if image.is_attached {
                marks.push(Marks::new(image.name.clone(), None));
            } else {
                // No Pod waits for the upload.
                image.file.unlock()?;
            }
        }
        let next_marks: Vec<Marks> =
            marks.iter().map(|marks| Marks::new(marks.name.clone(), Some(marks.next.clone()))).collect();
        let take_changes = |marks: Vec<Marks>, max_bytes| {
            if marks.is_empty() { Ok(Vec::new()) } else { self.wait(self.take_changes(cluster, marks, max_bytes)) }
        };
        take_changes(marks, 0)?;
        let mut contents = Vec::new();
        for image in &images {
            match read_whole(sink, image) {
                Err(error @ Error::Repository(_)) => return Err(error),
                content => contents.push(content),
            }
        }
        let answers = take_changes(next_marks, u64::MAX)?;

        let mut complete = Vec::new();
        for ((image, content), first_stamp) in images.into_iter().zip(contents).zip(stamps) {
            let answer = answers.iter().find(|answer| answer.name == image.name);
            let busy = || Error::VolumeBusy(handle_of(&image.name));
            let result = content.and_then(|mut content| {
                // Opening a file makes NFS fetch its attributes.
                let file = File::open(&image.path).map_err(|_| busy())?;
                let is_consistent = match answer.map(|answer| (&answer.changes, &answer.copy)) {
                    _ if file.metadata()?.len() != image.size => false,
                    Some((Changes::None, _)) => true,
                    Some((Changes::Copied(ranges), copy)) => {
                        ranges.iter().try_for_each(|range| sink.update(&mut content, copy, range.clone()))?;
                        true
                    }
                    Some(_) => false,
                    None => !image.is_attached && stamp_unless_attached(&file)? == Some(first_stamp),
                };
                if is_consistent { Ok(content) } else { Err(busy()) }
            });
            match result {
                Ok(content) => complete.push((image.name, content)),
                Err(error @ Error::Repository(_)) => return Err(error),
                Err(error) => failures.push((image.name, error)),
            }
        }
        Ok((complete, failures))
    }

    fn wait<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let result = Handle::current().block_on(self.disk.shutdown.unless_triggered(work));
        result.unwrap_or_else(|| Err(io::Error::other("the process is stopping").into()))
    }
}

fn read_whole<S: ImageSink>(sink: &mut S, image: &Image) -> Result<S::Content> {
    let mut content = sink.create(image.size)?;
    // After the holder of another host has synced the image, this drops what NFS has cached of it.
    let file = File::open(&image.path).map_err(|_| Error::VolumeBusy(handle_of(&image.name)))?;
    sink.update(&mut content, &file, 0..image.size)?;
    Ok(content)
}

/// The lock is released at once, so that no Pod waits for a reader.
pub(crate) fn stamp_unless_attached(image: &File) -> io::Result<Option<String>> {
    match image.try_lock_shared() {
        Ok(()) => {
            let metadata = image.metadata();
            image.unlock()?;
            Ok(Some(stamp(&metadata?)))
        }
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::max_copy_bytes;

    #[test]
    fn only_a_replica_uses_all_free_space_for_copies() {
        assert_eq!([false, true].map(|has_replicas| max_copy_bytes(100, has_replicas)), [50, 100]);
    }
}
