//! The files of archived logs: `<state>/clusters/<cluster>/logs/<Pod uid>/<container>[.previous].log`.
//!
//! A Pod's directory gets its name by a rename when all its logs are written. It remains, empty, if the logs are
//! deleted to make room, so that they are not copied again. All functions block.

use super::text;
use durable_files::ignore_not_found;
use node_api::tunnel::LogOptions;
use std::collections::HashSet;
use std::fs::{self, DirBuilder, DirEntry, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use stored_files::{ClustersDirectory, Kind};

const LOGS_DIR: &str = Kind::PodLogs.declaration().name;
/// The first line of a file, which gives the format's version.
const HEADER_COMPLETE: &[u8] = b"pod-log/1 complete\n";
const HEADER_TRUNCATED: &[u8] = b"pod-log/1 truncated\n";
/// The directory of the Pod whose logs are being written. A cluster has one writer.
const STAGING_DIR: &str = ".staging";
/// File sizes are rounded up to whole blocks, so that the size limit also bounds the number of files.
const BLOCK_BYTES: u64 = 4096;

/// The logs of finished Pods in a state directory.
#[derive(Clone, Debug)]
pub struct LogArchive {
    clusters_dir: PathBuf,
    /// Maximum size of one container's log, timestamps included. The newest lines are kept.
    pub max_container_bytes: usize,
    /// Maximum size of one cluster's logs. The logs of the Pods that were archived first are deleted first.
    pub max_cluster_bytes: usize,
}

/// The result of [`LogArchive::read`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchivedLog {
    /// The selected lines.
    pub text: Vec<u8>,
    /// Whether the container wrote older lines that were not kept.
    pub truncated: bool,
}

impl LogArchive {
    /// The archive in a state directory, with the default limits. Creates no file.
    pub fn new(state_dir: &Path) -> Self {
        Self {
            clusters_dir: state_dir.join(ClustersDirectory::NAME),
            max_container_bytes: 4 << 20,
            max_cluster_bytes: 128 << 20,
        }
    }

    /// Reads a container's log. Returns `None` if the archive does not have it.
    ///
    /// # Errors
    /// If the file cannot be read or has an unknown format.
    pub fn read(
        &self,
        cluster: &str,
        uid: &str,
        container: &str,
        options: &LogOptions,
    ) -> io::Result<Option<ArchivedLog>> {
        let path =
            join_checked(&join_checked(&self.directory(cluster)?, uid)?, &file_name(container, options.previous))?;
        let Some(bytes) = ignore_not_found(fs::read(path))? else { return Ok(None) };
        let body = bytes.strip_prefix(HEADER_COMPLETE).or_else(|| bytes.strip_prefix(HEADER_TRUNCATED));
        let body =
            body.ok_or_else(|| io::Error::new(ErrorKind::InvalidData, "the archived log has an unknown format"))?;
        let text = text::select(body, options, jiff::Timestamp::now());
        Ok(Some(ArchivedLog { text, truncated: bytes.starts_with(HEADER_TRUNCATED) }))
    }

    /// The uids of the Pods that have been archived.
    pub(crate) fn archived_pod_uids(&self, cluster: &str) -> io::Result<HashSet<String>> {
        Ok(entries(&self.directory(cluster)?)?
            .iter()
            .filter_map(|entry| entry.file_name().into_string().ok())
            .collect())
    }

    /// The clusters that have archived logs.
    pub(super) fn clusters(&self) -> io::Result<Vec<String>> {
        let with_logs = entries(&self.clusters_dir)?.into_iter().filter(|entry| entry.path().join(LOGS_DIR).exists());
        Ok(with_logs.filter_map(|entry| entry.file_name().into_string().ok()).collect())
    }

    /// Stores the logs of a Pod under their [`file_name`]s, after deleting older logs to make room.
    pub(super) fn save(&self, cluster: &str, uid: &str, logs: &[(String, ArchivedLog)]) -> io::Result<()> {
        let directory = self.directory(cluster)?;
        let staging = directory.join(STAGING_DIR);
        ignore_not_found(fs::remove_dir_all(&staging))?;
        let size = |log: &ArchivedLog| ((HEADER_TRUNCATED.len() + log.text.len()) as u64).next_multiple_of(BLOCK_BYTES);
        let needed_bytes = logs.iter().map(|(_, log)| size(log)).sum();
        evict_oldest(&directory, (self.max_cluster_bytes as u64).saturating_sub(needed_bytes))?;
        DirBuilder::new().recursive(true).mode(0o700).create(&staging)?;
        for (name, log) in logs {
            let mut file = File::create(join_checked(&staging, name)?)?;
            file.write_all(if log.truncated { HEADER_TRUNCATED } else { HEADER_COMPLETE })?;
            file.write_all(&log.text)?;
            // The kernel's own file times are too coarse to order consecutive Pods.
            file.set_modified(std::time::SystemTime::now())?;
            file.sync_all()?;
        }
        durable_files::sync(&staging)?;
        durable_files::rename(&staging, &join_checked(&directory, uid)?)
    }

    /// Deletes the logs of all Pods except these. Returns the uids of the Pods that remain.
    pub(super) fn retain(&self, cluster: &str, uids: &HashSet<String>) -> io::Result<HashSet<String>> {
        let directory = self.directory(cluster)?;
        let (kept, deleted): (HashSet<_>, _) =
            self.archived_pod_uids(cluster)?.into_iter().partition(|uid| uids.contains(uid));
        for uid in deleted {
            ignore_not_found(fs::remove_dir_all(directory.join(uid)))?;
        }
        if kept.is_empty() {
            ignore_not_found(fs::remove_dir(directory))?;
        }
        Ok(kept)
    }

    fn directory(&self, cluster: &str) -> io::Result<PathBuf> {
        Ok(join_checked(&self.clusters_dir, cluster)?.join(LOGS_DIR))
    }
}

pub(super) fn file_name(container: &str, previous: bool) -> String {
    format!("{container}{}.log", if previous { ".previous" } else { "" })
}

/// Deletes the oldest files of a cluster until the others take at most `max_bytes`.
fn evict_oldest(directory: &Path, max_bytes: u64) -> io::Result<()> {
    let mut files = Vec::new();
    for pod in entries(directory)? {
        for file in entries(&pod.path())? {
            let metadata = file.metadata()?;
            files.push((metadata.modified()?, metadata.len().next_multiple_of(BLOCK_BYTES), file.path()));
        }
    }
    files.sort_unstable();
    let mut total_bytes = 0;
    for (_, bytes, path) in files.into_iter().rev() {
        total_bytes += bytes;
        if total_bytes > max_bytes {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

fn join_checked(directory: &Path, name: &str) -> io::Result<PathBuf> {
    if name.is_empty() || name.starts_with('.') || name.contains('/') {
        return Err(io::Error::new(ErrorKind::InvalidInput, format!("{name:?} is not a valid file name")));
    }
    Ok(directory.join(name))
}

fn entries(directory: &Path) -> io::Result<Vec<DirEntry>> {
    ignore_not_found(fs::read_dir(directory))?.into_iter().flatten().collect()
}
