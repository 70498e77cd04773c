//! Proves that a file lock in `clusters` excludes the other replicas. Only that lock keeps two VMs from one volume.
//!
//! Each replica holds a lock for as long as it sends heartbeats. A starting replica tries to take the locks of the
//! others, and must fail.

use anyhow::{Context, Result};
use async_trait::async_trait;
use replicas::{Member, Requirement};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::time::Duration;
use stored_files::ClustersDirectory;
use tokio::task::AbortHandle;

/// The key in [`Member::shared_flags`] of a replica that holds its lock. One that has started on a full disk holds none.
pub(super) const HOLDS_LOCK: &str = "holds-lock";
/// An NFS client does not recover the locks that it has lost in a partition, so the replica takes its lock again.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
const FIX: &str = "Mount `clusters` from a file system that enforces flock(2) across hosts, such as NFSv4 or CephFS, \
                   without options such as `nolock`. Or disable volumes on all replicas with --max-cluster-storage 0";

/// This replica's lock. Dropping it releases the lock.
pub(super) struct OwnLock(AbortHandle);

impl OwnLock {
    /// Returns `None` if the disk has no space for the file, because a server must start on a full disk.
    pub(super) async fn take(directory: &ClustersDirectory, replica: &str) -> Result<Option<Self>> {
        match lock(directory, replica).await {
            Ok(file) => {
                let renewal = runtime::spawn(renew(file, directory.clone(), replica.to_owned()));
                Ok(Some(Self(renewal.abort_handle())))
            }
            Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
                tracing::warn!(%error, "cannot create the file by which other replicas test the locks in `clusters`");
                Ok(None)
            }
            Err(error) => Err(error).with_context(|| format!("cannot lock a file in {}", directory.path().display())),
        }
    }
}

impl Drop for OwnLock {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn lock(directory: &ClustersDirectory, replica: &str) -> io::Result<File> {
    let directory = directory.clone();
    let replica = replica.to_owned();
    runtime::spawn_blocking(move || directory.lock_replica(&replica)).await?
}

async fn renew(mut file: File, directory: ClustersDirectory, replica: String) {
    loop {
        tokio::time::sleep(RENEWAL_INTERVAL).await;
        match lock(&directory, &replica).await {
            Ok(renewed) => {
                // Closing a file on NFS waits for the server.
                let previous = std::mem::replace(&mut file, renewed);
                let _ = runtime::spawn_blocking(move || drop(previous)).await;
            }
            Err(error) => tracing::debug!(%error, "cannot renew this replica's lock in `clusters`"),
        }
    }
}

/// Requires that the lock of each other replica excludes this one.
pub(super) struct ExclusiveLocks {
    pub(super) directory: ClustersDirectory,
    /// This replica's [`Member::shared_settings`], which include the ID of the directory.
    pub(super) shared_settings: BTreeMap<String, String>,
}

#[async_trait]
impl Requirement for ExclusiveLocks {
    async fn violation(&self, name: &str, member: &Member) -> Option<String> {
        // The join itself reports a different setting, with a better message.
        if !member.shared_flags.contains_key(HOLDS_LOCK) || member.shared_settings != self.shared_settings {
            return None;
        }
        let directory = self.directory.clone();
        let replica = name.to_owned();
        let is_locked = runtime::spawn_blocking(move || directory.is_replica_locked(&replica)).await;
        let path = self.directory.path().display();
        match is_locked.map_err(io::Error::other).flatten() {
            Ok(true) => None,
            Ok(false) => Some(format!(
                "its file lock in {path} does not exclude this replica, so two VMs could write to one volume. {FIX}"
            )),
            Err(error) => Some(format!("cannot test its file lock in {path}: {error}. {FIX}")),
        }
    }
}
