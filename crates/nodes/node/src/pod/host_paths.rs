//! Checks `hostPath` types and applies `fsGroup` ownership. Every function blocks.
//!
//! See "hostPath volume types" and `fsGroupChangePolicy` in the Kubernetes documentation.

use k8s_openapi::api::core::v1::HostPathVolumeSource;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt, lchown};
use std::path::{Path, PathBuf};

/// A `hostPath` volume: a path on the node and its expected file type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HostPath {
    pub(crate) path: PathBuf,
    /// The `hostPath.type`. An empty string accepts any file type.
    pub(crate) type_: String,
}

impl HostPath {
    pub(crate) fn of(source: &HostPathVolumeSource) -> Self {
        Self { path: source.path.clone().into(), type_: source.type_.clone().unwrap_or_default() }
    }

    /// Creates the path if its type allows that, and checks the type of an existing path.
    pub(crate) fn prepare(&self) -> io::Result<()> {
        let path = &self.path;
        let is_missing = !path.exists();
        match self.type_.as_str() {
            "" | "DirectoryOrCreate" if is_missing => return fs::create_dir_all(path),
            "" => return Ok(()),
            "FileOrCreate" if is_missing => return fs::File::create(path).map(drop),
            _ => {}
        }
        let metadata = fs::metadata(path).ok();
        let has_type = |predicate: fn(&Metadata) -> bool| metadata.as_ref().is_some_and(predicate);
        let (matches, expected_type) = match self.type_.as_str() {
            "Directory" | "DirectoryOrCreate" => (has_type(Metadata::is_dir), "a directory"),
            "File" | "FileOrCreate" => (has_type(Metadata::is_file), "a file"),
            "Socket" => (has_type(|metadata| metadata.file_type().is_socket()), "a socket file"),
            "CharDevice" => (has_type(|metadata| metadata.file_type().is_char_device()), "a character device"),
            "BlockDevice" => (has_type(|metadata| metadata.file_type().is_block_device()), "a block device"),
            other => return Err(io::Error::other(format!("{other} is an invalid volume type"))),
        };
        let mismatch =
            || io::Error::other(format!("hostPath type check failed: {} is not {expected_type}", path.display()));
        if matches { Ok(()) } else { Err(mismatch()) }
    }
}

/// Gives `fs_group` read and write access to a tree, and sets the setgid bit on its directories. Unless `always_chown`
/// is set, skips the tree if its root already matches.
pub(crate) fn apply_fs_group(dir: &Path, fs_group: u32, always_chown: bool) -> io::Result<()> {
    const FILE_MODE: u32 = 0o660;
    const DIRECTORY_MODE: u32 = 0o2770;
    let root = fs::metadata(dir)?;
    if !always_chown && root.gid() == fs_group && root.mode() & DIRECTORY_MODE == DIRECTORY_MODE {
        return Ok(());
    }
    let apply_ownership = |path: &Path, metadata: &Metadata| {
        let required_mode = if metadata.is_dir() { DIRECTORY_MODE } else { FILE_MODE };
        if metadata.gid() == fs_group && metadata.mode() & required_mode == required_mode {
            return Ok(());
        }
        lchown(path, None, Some(fs_group))?;
        if metadata.is_symlink() {
            return Ok(());
        }
        fs::set_permissions(path, fs::Permissions::from_mode(metadata.mode() & 0o7777 | required_mode))
    };
    // Another Pod that shares the volume may delete files meanwhile.
    let ignore_deleted = |result: io::Result<()>| match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    };
    let mut pending_dirs = vec![dir.to_owned()];
    while let Some(current_dir) = pending_dirs.pop() {
        let mut visit = |entry: fs::DirEntry| {
            let metadata = entry.metadata()?;
            pending_dirs.extend(metadata.is_dir().then(|| entry.path()));
            apply_ownership(&entry.path(), &metadata)
        };
        ignore_deleted(
            fs::read_dir(current_dir)
                .and_then(|mut entries| entries.try_for_each(|entry| ignore_deleted(visit(entry?)))),
        )?;
    }
    // The root comes last, because its ownership records that the change is complete.
    apply_ownership(dir, &root)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_created_or_type_checked() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("file"), "").unwrap();
        fs::create_dir(dir.path().join("dir")).unwrap();
        let type_error = |name: &str, kind: &str| {
            format!("hostPath type check failed: {} is not {kind}", dir.path().join(name).display())
        };
        for (name, type_, expected) in [
            ("new/one", "", String::new()),
            ("file", "", String::new()),
            ("made", "DirectoryOrCreate", String::new()),
            ("made-file", "FileOrCreate", String::new()),
            ("dir", "Directory", String::new()),
            ("file", "File", String::new()),
            ("absent", "Directory", type_error("absent", "a directory")),
            ("file", "DirectoryOrCreate", type_error("file", "a directory")),
            ("dir", "FileOrCreate", type_error("dir", "a file")),
            ("file", "Socket", type_error("file", "a socket file")),
            ("file", "BlockDevice", type_error("file", "a block device")),
        ] {
            let result = HostPath { path: dir.path().join(name), type_: type_.into() }.prepare();
            assert_eq!(result.map_err(|error| error.to_string()).err().unwrap_or_default(), expected, "{name} {type_}");
        }
        assert!(dir.path().join("new/one").is_dir() && dir.path().join("made-file").is_file());
    }

    #[test]
    fn fs_group_is_applied_without_following_symlinks() {
        let dir = tempfile::tempdir().unwrap();
        let (volume, outside) = (dir.path().join("volume"), dir.path().join("outside"));
        fs::create_dir_all(volume.join("sub")).unwrap();
        for file in [volume.join("sub/file"), outside.clone()] {
            fs::write(&file, "").unwrap();
            fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
        }
        std::os::unix::fs::symlink(&outside, volume.join("link")).unwrap();
        // Changing a file to the caller's own group does not require root.
        let fs_group = fs::metadata(&volume).unwrap().gid();
        apply_fs_group(&volume, fs_group, false).unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().mode() & 0o7777;
        assert_eq!(mode(&volume.join("sub/file")), 0o660);
        assert_eq!(mode(&volume.join("sub")) & 0o2770, 0o2770);
        assert_eq!(mode(&outside), 0o600);
        fs::set_permissions(volume.join("sub/file"), fs::Permissions::from_mode(0o600)).unwrap();
        apply_fs_group(&volume, fs_group, false).unwrap();
        assert_eq!(mode(&volume.join("sub/file")), 0o600, "the root already matches");
        apply_fs_group(&volume, fs_group, true).unwrap();
        assert_eq!(mode(&volume.join("sub/file")), 0o660);
    }
}
