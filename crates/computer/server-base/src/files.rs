//! Names the files through which commands find a server, and handles the errors of writing them.

use anyhow::Result;
use std::io::{self, ErrorKind};

pub use gateway_protocol::files::{
    ADDRESS, ADMIN_KUBECONFIG, DRAIN_REQUEST, GATEWAY_SOCKET, GATEWAY_URL, REPLICAS, STATUS_URL, private_directory,
};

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
    use std::fs;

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
