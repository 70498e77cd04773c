//! The ext4 disk images on the host that back one cluster's persistent volumes. Each is named by its *handle*, the
//! `spec.csi.volumeHandle` of its PersistentVolume. The file operations block.
//!
//! An image is `<handle>.pending` until its PersistentVolume exists, and is then *committed* by renaming it to
//! `<handle>.img`. A pending image has never been attached to a node, so it holds no data and may be removed. A
//! committed image is removed only by the reclaim policy or with its cluster.

use crate::Options;
use durable_files::{AtomicFile, ignore_not_found};
use os_linux::ext4::{self, Durability};
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

const COMMITTED_EXTENSION: &str = "img";
const PENDING_EXTENSION: &str = "pending";
/// The temporary file name of an image that is being formatted. A cluster creates only one image at a time.
const FORMATTING_FILE: &str = "formatting";
const MAX_HANDLE_LENGTH: usize = 63;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Image {
    pub bytes: u64,
    pub pending: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct ImageFiles {
    dir: PathBuf,
    min_free_bytes: u64,
}

/// Whether a handle can be a file name. Tenants can write any text into a PersistentVolume.
pub(crate) fn is_valid_handle(handle: &str) -> bool {
    (1..=MAX_HANDLE_LENGTH).contains(&handle.len()) && handle.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'-')
}

/// The space that unprivileged users have on the disk of `path`.
pub(crate) fn free_bytes(path: &Path) -> io::Result<u64> {
    let stats = rustix::fs::statvfs(path)?;
    Ok(stats.f_bavail.saturating_mul(stats.f_frsize))
}

impl ImageFiles {
    pub(crate) fn new(options: &Options, cluster: &str) -> Self {
        let dir = options.state_dir.join("clusters").join(cluster).join("volumes");
        Self { dir, min_free_bytes: options.min_free_bytes }
    }

    /// Runs an operation on one volume, on a blocking thread.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        &self,
        handle: &str,
        operation: impl FnOnce(&Self, &str) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (files, handle) = (self.clone(), handle.to_owned());
        runtime::spawn_blocking(move || operation(&files, &handle)).await.map_err(io::Error::other)?
    }

    /// The path of a committed image.
    pub(crate) fn path(&self, handle: &str) -> io::Result<PathBuf> {
        if !is_valid_handle(handle) {
            let message = format!("a volumeHandle has 1 to {MAX_HANDLE_LENGTH} letters, digits and dashes");
            return Err(io::Error::new(ErrorKind::InvalidInput, message));
        }
        Ok(self.dir.join(handle).with_extension(COMMITTED_EXTENSION))
    }

    pub(crate) fn list(&self) -> io::Result<BTreeMap<String, Image>> {
        let mut images = BTreeMap::new();
        for entry in ignore_not_found(fs::read_dir(&self.dir))?.into_iter().flatten() {
            let entry = entry?;
            let name = entry.file_name();
            if let Some((handle, extension @ (COMMITTED_EXTENSION | PENDING_EXTENSION))) =
                name.to_str().and_then(|name| name.split_once('.'))
            {
                images.insert(
                    handle.to_owned(),
                    Image { bytes: entry.metadata()?.len(), pending: extension == PENDING_EXTENSION },
                );
            }
        }
        Ok(images)
    }

    /// Creates a pending image, unless the volume has an image.
    pub(crate) fn create(&self, handle: &str, bytes: u64) -> io::Result<()> {
        let committed = self.path(handle)?;
        let pending = committed.with_extension(PENDING_EXTENSION);
        if pending.try_exists()? || committed.try_exists()? {
            return Ok(());
        }
        self.require_free_space()?;
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        // This is a new inode, because an mke2fs process that outlived a killed control plane may still write to the old
        // one.
        let staged = AtomicFile::new(pending).temporary_path(self.dir.join(FORMATTING_FILE)).stage()?;
        staged.file().set_len(bytes)?;
        ext4::format(staged.path(), Durability::Journaled)?;
        staged.commit()?;
        // `<cluster>`, `clusters` and the state directory may have a new entry too.
        self.dir.ancestors().skip(1).take(3).try_for_each(durable_files::sync)
    }

    /// Makes a pending image permanent, and returns the size of the image.
    pub(crate) fn commit(&self, handle: &str) -> io::Result<u64> {
        let committed = self.path(handle)?;
        if !committed.try_exists()? {
            ignore_not_found(fs::rename(committed.with_extension(PENDING_EXTENSION), &committed))?;
        }
        durable_files::sync(&self.dir)?;
        self.size_bytes(handle)
    }

    pub(crate) fn size_bytes(&self, handle: &str) -> io::Result<u64> {
        Ok(fs::metadata(self.path(handle)?)?.len())
    }

    /// Extends an image to at least `bytes`.
    pub(crate) fn grow(&self, handle: &str, bytes: u64) -> io::Result<()> {
        let file = File::options().write(true).open(self.path(handle)?)?;
        if file.metadata()?.len() < bytes {
            self.require_free_space()?;
            file.set_len(bytes)?;
        }
        file.sync_all()
    }

    pub(crate) fn discard_pending(&self, handle: &str) -> io::Result<()> {
        ignore_not_found(fs::remove_file(self.path(handle)?.with_extension(PENDING_EXTENSION))).map(drop)
    }

    /// Deletes an image that no node has attached.
    pub(crate) fn delete(&self, handle: &str) -> io::Result<()> {
        let path = self.path(handle)?;
        let Some(file) = ignore_not_found(File::open(&path))? else { return self.discard_pending(handle) };
        file.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => io::Error::other("the volume is still attached to a node"),
            TryLockError::Error(error) => error,
        })?;
        fs::remove_file(path)?;
        durable_files::sync(&self.dir)
    }

    fn require_free_space(&self) -> io::Result<()> {
        let free = free_bytes(self.dir.ancestors().find(|dir| dir.exists()).unwrap_or(&self.dir))?;
        if free >= self.min_free_bytes {
            return Ok(());
        }
        let (free, needed) = (free >> 20, self.min_free_bytes >> 20);
        let message =
            format!("the host's disk is full ({free} MiB free, {needed} MiB needed); its operator must free space");
        Err(io::Error::new(ErrorKind::StorageFull, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;

    #[test]
    fn a_committed_image_is_never_reformatted_shrunk_or_deleted_while_attached() {
        let dir = tempfile::tempdir().unwrap();
        let files = ImageFiles::new(&Options::new(dir.path().to_owned()), "c");
        files.create("v", 10 << 30).unwrap();
        assert_eq!(files.list().unwrap()["v"], Image { bytes: 10 << 30, pending: true });
        assert_eq!(files.commit("v").unwrap(), 10 << 30);
        let path = files.path("v").unwrap();
        assert!(fs::metadata(&path).unwrap().blocks() * 512 < 8 << 20, "the image is sparse");

        fs::write(&path, "data").unwrap();
        files.create("v", 16 << 20).unwrap();
        files.commit("v").unwrap();
        files.discard_pending("v").unwrap();
        files.grow("v", 1).unwrap();
        let attachment = File::open(&path).unwrap();
        attachment.lock().unwrap();
        assert_eq!(files.delete("v").unwrap_err().to_string(), "the volume is still attached to a node");
        assert_eq!(fs::read(&path).unwrap(), b"data");

        attachment.unlock().unwrap();
        files.delete("v").unwrap();
        assert!(files.list().unwrap().is_empty());
    }

    #[test]
    fn a_handle_cannot_leave_the_directory_of_its_cluster() {
        let files = ImageFiles::new(&Options::new("/state".into()), "c");
        for handle in ["", "..", "../../other/volumes/v", "/v", "v.img", &"v".repeat(64)] {
            assert_eq!(files.path(handle).unwrap_err().kind(), ErrorKind::InvalidInput, "{handle}");
        }
    }
}
