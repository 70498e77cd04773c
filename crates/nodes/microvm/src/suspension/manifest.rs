//! The file that marks a machine as suspended, and identifies everything that its saved memory depends on.

use super::disks::SavedDisk;
use super::{SuspensionError, damaged, if_found};
use crate::{Error, files};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The version of all files of a saved state.
const FORMAT_VERSION: u64 = 1;

/// The disk space of a suspended machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedSize {
    /// The saved memory and devices.
    pub memory_bytes: u64,
    /// Those, the used part of the node's disk, and the attached images. Volumes are not included.
    pub total_bytes: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Manifest {
    version: u64,
    pub size: SavedSize,
    pub devices_sha256: String,
    /// The paths are relative to the machine's directory.
    pub files: Vec<(PathBuf, Stamp)>,
    pub disks: Vec<SavedDisk>,
}

impl Manifest {
    pub(super) fn new(
        size: SavedSize,
        devices_sha256: String,
        files: Vec<(PathBuf, Stamp)>,
        disks: Vec<SavedDisk>,
    ) -> Self {
        Self { version: FORMAT_VERSION, size, devices_sha256, files, disks }
    }

    pub(super) fn read(path: &Path) -> Result<Self, SuspensionError> {
        let json = if_found(fs::read(path), path)?.ok_or_else(damaged)?;
        let manifest: Value = serde_json::from_slice(&json).map_err(|_| damaged())?;
        if manifest["version"].as_u64() > Some(FORMAT_VERSION) {
            let message = "a newer release saved the node; upgrade the server, or discard the node with `cluster stop`";
            return Err(SuspensionError::Failed(message.to_owned()));
        }
        Self::deserialize(manifest).map_err(|_| damaged())
    }

    pub(super) fn write(&self, path: &Path) -> Result<(), Error> {
        files::write_atomically(path, &[serde_json::json!(self).to_string().as_bytes()])
    }
}

/// The metadata by which a change to a file shows. A checksum would take time in proportion to the file's size.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Stamp {
    inode: u64,
    pub bytes: u64,
    /// The modification time, in seconds and nanoseconds.
    modified: Option<(i64, i64)>,
    /// The time of the last status change, which no program can set.
    changed: Option<(i64, i64)>,
}

impl Stamp {
    /// For a file of a cache, whose content is fixed and whose times record its use.
    pub(super) fn of_shared_file(file: &Metadata) -> Self {
        Self { inode: file.ino(), bytes: file.len(), modified: None, changed: None }
    }

    /// For a file of the machine itself, whose mode a resume changes.
    pub(super) fn of_private_file(file: &Metadata) -> Self {
        Self { modified: Some((file.mtime(), file.mtime_nsec())), ..Self::of_shared_file(file) }
    }

    pub(super) fn of_volume(file: &Metadata) -> Self {
        Self { changed: Some((file.ctime(), file.ctime_nsec())), ..Self::of_private_file(file) }
    }

    pub(super) fn matches(&self, file: &Metadata) -> bool {
        let current = Self::of_volume(file);
        (self.inode, self.bytes) == (current.inode, current.bytes)
            && (self.modified.is_none() || self.modified == current.modified)
            && (self.changed.is_none() || self.changed == current.changed)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_newer_format_is_kept_and_a_damaged_one_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("manifest.json");
        let read = |text: &str| fs::write(&path, text).map(|()| Manifest::read(&path).unwrap_err()).unwrap();
        assert!(matches!(read(r#"{"version": 2}"#), SuspensionError::Failed(_)));
        for text in ["", r#"{"version": 1"#, r#"{"version": 1}"#] {
            assert_eq!(read(text), damaged(), "{text}");
        }
    }
}
