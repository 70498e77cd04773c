//! Names the files through which commands find a server, and handles the errors of writing them.

use anyhow::{Context, Result};
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

/// The file in the state directory with the address of the running server.
pub const ADDRESS: &str = "address";
/// The file in the state directory with the URL of the gateway.
pub const GATEWAY_URL: &str = "gateway-url";
/// The file in a bidder's state directory with the URL of its status page.
pub const STATUS_URL: &str = "status-url";
/// The file in the state directory in which a server with an external store lists its replicas.
pub const REPLICAS: &str = "replicas.json";
/// The file in the state directory that asks a replica to drain. The replica removes it when it has done so.
pub const DRAIN_REQUEST: &str = "drain-request";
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

/// Only logs the error of a full disk. The server keeps serving, because the operator may need the API to free space.
pub fn tolerate_full_disk(result: Result<(), impl Into<anyhow::Error>>) -> Result<()> {
    match result.map_err(Into::into) {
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
    use durable_files::AtomicFile;

    #[test]
    fn a_failed_write_leaves_no_temporary_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("taken");
        fs::create_dir(&path).unwrap();
        let error = AtomicFile::new(&path).write_if_changed("a").unwrap_err();
        assert!(error.to_string().contains("/taken"), "{error}");
        assert!(!is_disk_full(&error.into()));
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
        let full = io::Error::from(ErrorKind::StorageFull);
        assert!(is_disk_full(&anyhow::Error::from(full).context("cannot write")));
    }
}
