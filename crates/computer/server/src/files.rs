//! Names the files through which commands find a server, and writes private files.

use anyhow::{Context, Result};
use durable_files::{AtomicFile, Durability};
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

/// The file in the state directory with the address of the running server.
pub const ADDRESS: &str = "address";
/// The file in the state directory with the URL of the gateway.
pub const GATEWAY_URL: &str = "gateway-url";
/// The file in the state directory in which a server with an external store lists its replicas.
pub const REPLICAS: &str = "replicas.json";
/// The administrator's kubeconfig in the state directory.
pub const ADMIN_KUBECONFIG: &str = "admin.kubeconfig";

/// Creates a directory and its parents with mode 0700.
pub fn private_directory(path: &Path) -> Result<()> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .with_context(|| format!("cannot create the directory {}", path.display()))
}

/// Atomically replaces a file, with mode 0600. An unchanged file is not rewritten, so this also works on a full disk.
/// The directory is not fsynced, because the file systems of some home directories reject that.
pub fn write_private(path: &Path, content: &str) -> Result<()> {
    if is_private(path) && fs::read(path).is_ok_and(|existing| existing == content.as_bytes()) {
        return Ok(());
    }
    AtomicFile::new(path)
        .durability(Durability::Content)
        .write(content)
        .with_context(|| format!("cannot write {}", path.display()))
}

fn is_private(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|file| file.permissions().mode() & 0o077 == 0)
}

/// Only logs the error of a full disk. The server keeps serving, because the operator may need the API to free space.
pub(crate) fn tolerate_full_disk(result: Result<()>) -> Result<()> {
    match result {
        Err(error) if is_disk_full(&error) => tracing::error!(error = format!("{error:#}"), "the disk is full"),
        result => result?,
    }
    Ok(())
}

/// Whether the error was caused by a full disk or an exceeded disk quota.
fn is_disk_full(error: &anyhow::Error) -> bool {
    let causes = error.chain().filter_map(|cause| cause.downcast_ref::<io::Error>());
    causes.into_iter().any(|cause| matches!(cause.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt as _;

    #[test]
    fn an_unchanged_file_is_not_rewritten() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        let write = |content: &str| {
            write_private(&path, content).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), content);
            fs::metadata(&path).unwrap().ino()
        };
        let first_inode = write("a");
        assert_eq!(write("a"), first_inode);
        assert_ne!(write("b"), first_inode);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        write("b");
        assert!(is_private(&path), "the file should be private again");
    }

    #[test]
    fn a_failed_write_leaves_no_temporary_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("taken");
        fs::create_dir(&path).unwrap();
        assert!(!is_disk_full(&write_private(&path, "a").unwrap_err()));
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
        let full = io::Error::from(ErrorKind::StorageFull);
        assert!(is_disk_full(&anyhow::Error::from(full).context("cannot write")));
    }
}
