//! Tracks suspended nodes: their volumes must not change, and their files count toward the account's limit on volumes.
//!
//! The files of a node are on its host. Each node has a record in `clusters/<cluster>/suspended` instead, which all
//! replicas can read. After a resume, the record has the size of the files that the VM still holds. The functions block.

use crate::accounts::queue_key;
use api::Cluster;
use compute_api::MachineId;
use controller_runtime::{Change, ObjectKey};
use durable_files::{AtomicFile, ignore_not_found};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const EXTENSION: &str = "bytes";

/// The logical clusters whose nodes are suspended, or are about to be.
#[derive(Clone, Default)]
pub(crate) struct SuspendedClusters(Arc<Mutex<BTreeSet<String>>>);

impl SuspendedClusters {
    /// Records a changed `Cluster`. Returns the key to reconcile if its suspension has ended.
    pub(crate) fn apply(&self, change: &Change<Cluster>) -> Option<ObjectKey> {
        let logical_cluster = change.object().status.logical_cluster.as_deref()?;
        if change.after.as_ref().is_some_and(|cluster| cluster.suspension_step().is_some()) {
            self.0.lock().insert(logical_cluster.to_owned());
            return None;
        }
        self.0.lock().remove(logical_cluster).then(|| queue_key(logical_cluster))
    }

    pub(crate) fn contains(&self, logical_cluster: &str) -> bool {
        self.0.lock().contains(logical_cluster)
    }
}

fn directory(state_dir: &Path, cluster: &str) -> PathBuf {
    stored_files::Kind::SavedMemory.path(state_dir, cluster)
}

fn path(state_dir: &Path, cluster: &str, machine: &MachineId) -> PathBuf {
    directory(state_dir, cluster).join(format!("{machine}.{EXTENSION}"))
}

/// Charges a node's files to its cluster.
pub fn charge(state_dir: &Path, cluster: &str, machine: &MachineId, bytes: u64) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory(state_dir, cluster))?;
    AtomicFile::new(path(state_dir, cluster, machine)).write_if_changed(bytes.to_string()).map(drop)
}

/// Ends the charge for a node. Succeeds if there is none.
pub fn release(state_dir: &Path, cluster: &str, machine: &MachineId) -> io::Result<()> {
    durable_files::remove_if_exists(&path(state_dir, cluster, machine))
}

/// Ends the charges for all nodes of a cluster except `machines`.
pub fn release_except(state_dir: &Path, cluster: &str, machines: &[MachineId]) -> io::Result<()> {
    let kept: Vec<PathBuf> = machines.iter().map(|machine| path(state_dir, cluster, machine)).collect();
    for entry in ignore_not_found(fs::read_dir(directory(state_dir, cluster)))?.into_iter().flatten() {
        let record = entry?.path();
        if !kept.contains(&record) {
            durable_files::remove_if_exists(&record)?;
        }
    }
    Ok(())
}

pub(crate) fn total_bytes(state_dir: &Path, cluster: &str) -> io::Result<u64> {
    let mut total_bytes = 0;
    for entry in ignore_not_found(fs::read_dir(directory(state_dir, cluster)))?.into_iter().flatten() {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == EXTENSION) {
            let text = ignore_not_found(fs::read_to_string(path))?;
            total_bytes += text.and_then(|text| text.parse::<u64>().ok()).unwrap_or(0);
        }
    }
    Ok(total_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_resumed_nodes_keep_a_charge() -> io::Result<()> {
        let state = tempfile::tempdir()?;
        let [resumed, discarded] = ["a", "b"].map(|id| MachineId(id.to_owned()));
        charge(state.path(), "c", &resumed, 100)?;
        charge(state.path(), "c", &discarded, 200)?;
        charge(state.path(), "c", &resumed, 30)?;
        release_except(state.path(), "c", &[resumed])?;
        assert_eq!(total_bytes(state.path(), "c")?, 30);
        Ok(())
    }
}
