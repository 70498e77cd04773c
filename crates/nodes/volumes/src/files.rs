//! The disk images on the host that back one cluster's persistent volumes and snapshots. Each is named by its *handle*,
//! such as the `spec.csi.volumeHandle` of its PersistentVolume. The file operations block.
//!
//! An image is `<handle>.pending` until its PersistentVolume exists, and is then *committed* by renaming it to
//! `<handle>.img`. A pending image has never been attached to a node, so it holds no data of its own and may be
//! removed. A committed image is removed only by its object's policy or with its cluster.
//!
//! The copy of another image starts as a *reservation*: the empty file `<handle>.from-<source handle>`, whose length
//! counts toward the limits. The data goes into `<handle>.copy-<time>`, which becomes the pending image when it is
//! complete. Forks and backups include neither of these files.

use crate::Options;
use durable_files::{AtomicFile, StagedFile, ignore_not_found};
use os_linux::ext4::{self, Durability};
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use stored_files::{ClustersDirectory, Kind, is_valid_handle};

const COMMITTED_EXTENSION: &str = "img";
const PENDING_EXTENSION: &str = "pending";
const RESERVATION_PREFIX: &str = "from-";
const COPY_PREFIX: &str = "copy-";
/// The temporary file name of an image that is being formatted. A cluster creates only one image at a time.
const FORMATTING_FILE: &str = "formatting";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Image {
    pub bytes: u64,
    pub state: ImageState,
}

/// The states of an image, in the order in which it passes through them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ImageState {
    Reserved { source: String },
    Pending,
    Committed,
}

/// The initial content of a volume that is not a copy.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Format {
    Ext4,
    Zeros,
}

#[derive(Clone, Debug)]
pub(crate) struct ImageFiles {
    dir: PathBuf,
    clusters_dir: ClustersDirectory,
    min_free_bytes: u64,
}

impl ImageFiles {
    pub(crate) fn new(options: &Options, cluster: &str) -> Self {
        let dir = Kind::Volumes.path(&options.state_dir, cluster);
        Self { dir, clusters_dir: ClustersDirectory::new(&options.state_dir), min_free_bytes: options.min_free_bytes }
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
            let message = "a volumeHandle has 1 to 63 letters, digits and dashes";
            return Err(io::Error::new(ErrorKind::InvalidInput, message));
        }
        Ok(self.dir.join(handle).with_extension(COMMITTED_EXTENSION))
    }

    pub(crate) fn list(&self) -> io::Result<BTreeMap<String, Image>> {
        let mut images: BTreeMap<String, Image> = BTreeMap::new();
        for name in self.file_names()? {
            let Some((handle, extension)) = name.split_once('.') else { continue };
            let state = match (extension, extension.strip_prefix(RESERVATION_PREFIX)) {
                (COMMITTED_EXTENSION, _) => ImageState::Committed,
                (PENDING_EXTENSION, _) => ImageState::Pending,
                (_, Some(source)) => ImageState::Reserved { source: source.to_owned() },
                _ => continue,
            };
            // A reservation stays until its image is committed.
            if images.get(handle).is_none_or(|other| other.state < state)
                && let Some(metadata) = ignore_not_found(fs::metadata(self.dir.join(&name)))?
            {
                images.insert(handle.to_owned(), Image { bytes: metadata.len(), state });
            }
        }
        Ok(images)
    }

    fn file_names(&self) -> io::Result<Vec<String>> {
        let entries = ignore_not_found(fs::read_dir(&self.dir))?.into_iter().flatten();
        entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    }

    /// Creates a pending image, unless the volume has an image.
    pub(crate) fn create(&self, handle: &str, bytes: u64, format: Format) -> io::Result<()> {
        let committed = self.path(handle)?;
        let pending = committed.with_extension(PENDING_EXTENSION);
        if pending.try_exists()? || committed.try_exists()? {
            return Ok(());
        }
        self.require_free_space()?;
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        self.write_sparse_file(pending, bytes, format)?;
        // `<cluster>`, `clusters` and the state directory may have a new entry too.
        self.dir.ancestors().skip(1).take(3).try_for_each(durable_files::sync)
    }

    fn write_sparse_file(&self, path: PathBuf, bytes: u64, format: Format) -> io::Result<()> {
        // This is a new inode, because an mke2fs process that outlived a killed control plane may still write to the old
        // one.
        let staged = AtomicFile::new(path).temporary_path(self.dir.join(FORMATTING_FILE)).stage()?;
        staged.file().set_len(bytes)?;
        if let Format::Ext4 = format {
            ext4::format(staged.path(), Durability::Journaled)?;
        }
        staged.commit().map(drop)
    }

    /// Reserves `bytes` for a copy of the committed image `source`.
    pub(crate) fn reserve(&self, handle: &str, source: &str, bytes: u64) -> io::Result<()> {
        fs::metadata(self.path(source)?)?;
        self.require_free_space()?;
        let reservation = self.path(handle)?.with_extension(format!("{RESERVATION_PREFIX}{source}"));
        self.write_sparse_file(reservation, bytes, Format::Zeros)
    }

    /// Returns the source of a reserved image and an empty file for its data, or `None` if the image is not reserved.
    pub(crate) fn begin_copy(&self, handle: &str) -> io::Result<Option<(String, StagedFile)>> {
        let Some(Image { state: ImageState::Reserved { source }, .. }) = self.list()?.remove(handle) else {
            return Ok(None);
        };
        // Each attempt has its own file, because an earlier one may still be running in this or another replica.
        self.remove_files(handle, |extension| extension.starts_with(COPY_PREFIX))?;
        let path = self.path(handle)?;
        let temporary = path.with_extension(format!("{COPY_PREFIX}{}", jiff::Timestamp::now().as_nanosecond()));
        let staged = AtomicFile::new(path.with_extension(PENDING_EXTENSION)).temporary_path(temporary).stage()?;
        Ok(Some((source, staged)))
    }

    /// Extends a complete copy to the reserved size, and makes it the pending image. If the source has outgrown the
    /// reservation, removes both, so that the limits are checked again.
    pub(crate) fn finish_copy(&self, handle: &str, staged: StagedFile) -> io::Result<()> {
        let Some(Image { state: ImageState::Reserved { .. }, bytes }) = self.list()?.remove(handle) else {
            return Ok(());
        };
        if staged.file().metadata()?.len() > bytes {
            return self.discard_pending(handle);
        }
        staged.file().set_len(bytes)?;
        staged.commit().map(drop)
    }

    /// Makes a pending image permanent, and returns the size of the image.
    pub(crate) fn commit(&self, handle: &str) -> io::Result<u64> {
        let committed = self.path(handle)?;
        let pending = committed.with_extension(PENDING_EXTENSION);
        if !committed.try_exists()? && pending.try_exists()? {
            self.remove_files(handle, |extension| extension.starts_with(RESERVATION_PREFIX))?;
            ignore_not_found(fs::rename(pending, &committed))?;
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

    /// Removes every file of a handle except its committed image.
    pub(crate) fn discard_pending(&self, handle: &str) -> io::Result<()> {
        self.remove_files(handle, |extension| extension != COMMITTED_EXTENSION)
    }

    fn remove_files(&self, handle: &str, is_selected: impl Fn(&str) -> bool) -> io::Result<()> {
        let mut names = self.file_names()?;
        names.retain(|name| {
            name.split_once('.').is_some_and(|(stem, extension)| stem == handle && is_selected(extension))
        });
        // A reservation sorts after its partial copy, so a crash cannot leave data that counts toward no limit.
        names.sort();
        names.iter().try_for_each(|name| durable_files::remove_if_exists(&self.dir.join(name)))
    }

    /// Deletes an image that no node has attached.
    pub(crate) fn delete(&self, handle: &str) -> io::Result<()> {
        let path = self.path(handle)?;
        self.discard_pending(handle)?;
        let _lock = match ClustersDirectory::try_lock(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                return Err(io::Error::other("the volume is still attached to a node"));
            }
            lock => lock?,
        };
        fs::remove_file(path)?;
        durable_files::sync(&self.dir)
    }

    fn require_free_space(&self) -> io::Result<()> {
        let free = self.clusters_dir.free_bytes()?;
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
        files.create("v", 10 << 30, Format::Ext4).unwrap();
        assert_eq!(files.list().unwrap()["v"], Image { bytes: 10 << 30, state: ImageState::Pending });
        assert_eq!(files.commit("v").unwrap(), 10 << 30);
        let path = files.path("v").unwrap();
        assert!(fs::metadata(&path).unwrap().blocks() * 512 < 8 << 20, "the image is sparse");

        fs::write(&path, "data").unwrap();
        files.create("v", 16 << 20, Format::Ext4).unwrap();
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
    fn a_copy_counts_from_its_reservation_and_only_its_last_attempt_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let files = ImageFiles::new(&Options::new(dir.path().to_owned()), "c");
        files.create("v", 4096, Format::Zeros).unwrap();
        files.commit("v").unwrap();
        assert_eq!(files.reserve("w", "../other", 8192).unwrap_err().kind(), ErrorKind::InvalidInput);
        files.reserve("w", "v", 8192).unwrap();
        let (_, abandoned) = files.begin_copy("w").unwrap().unwrap();
        let (source, staged) = files.begin_copy("w").unwrap().unwrap();
        assert_eq!(files.list().unwrap()["w"], Image { bytes: 8192, state: ImageState::Reserved { source } });
        assert_eq!(files.finish_copy("w", abandoned).unwrap_err().kind(), ErrorKind::NotFound);
        assert_eq!(files.commit("w").unwrap_err().kind(), ErrorKind::NotFound, "an incomplete copy was committed");

        fs::write(staged.path(), "data").unwrap();
        files.finish_copy("w", staged).unwrap();
        assert_eq!(files.list().unwrap()["w"], Image { bytes: 8192, state: ImageState::Pending });
        assert!(files.begin_copy("w").unwrap().is_none());
        assert_eq!(files.commit("w").unwrap(), 8192);
        assert!(fs::read(files.path("w").unwrap()).unwrap().starts_with(b"data"));

        files.reserve("outgrown", "v", 4096).unwrap();
        let (_, staged) = files.begin_copy("outgrown").unwrap().unwrap();
        staged.file().set_len(8192).unwrap();
        files.finish_copy("outgrown", staged).unwrap();
        assert_eq!(files.file_names().unwrap().len(), 2, "{:?}", files.file_names());
    }

    #[test]
    fn a_handle_cannot_leave_the_directory_of_its_cluster() {
        let files = ImageFiles::new(&Options::new("/state".into()), "c");
        for handle in ["", "..", "../../other/volumes/v", "/v", "v.img", &"v".repeat(64)] {
            assert_eq!(files.path(handle).unwrap_err().kind(), ErrorKind::InvalidInput, "{handle}");
        }
    }
}
