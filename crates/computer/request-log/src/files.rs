//! Stores each cluster's access log in `clusters/<logical cluster>/requests.json`. All functions block.

use api::account::account_of;
use api::requests::{RETENTION, RequestReport};
use durable_files::{AtomicFile, Durability, ignore_not_found, remove_if_exists};
use jiff::Timestamp;
use std::collections::{BTreeMap, BinaryHeap};
use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use stored_files::{ClustersDirectory, Kind};

const FILE_NAME: &str = Kind::AccessLog.declaration().name;

#[derive(Clone)]
pub(super) struct ReportFiles {
    clusters_dir: PathBuf,
}

struct StoredReport {
    cluster: String,
    modified: Timestamp,
    bytes: u64,
}

impl ReportFiles {
    pub(super) fn new(state_dir: &Path) -> Self {
        Self { clusters_dir: ClustersDirectory::new(state_dir).path().to_owned() }
    }

    /// A cluster without a file has had no traffic. A damaged file is an error of the kind `InvalidData`.
    pub(super) fn read(&self, cluster: &str) -> io::Result<RequestReport> {
        let Some(json) = ignore_not_found(fs::read(self.path(cluster)))? else { return Ok(RequestReport::default()) };
        serde_json::from_slice(&json).map_err(|error| io::Error::new(ErrorKind::InvalidData, error))
    }

    pub(super) fn append(&self, cluster: &str, added: RequestReport, max_entries: usize) -> io::Result<()> {
        let mut report = match self.read(cluster) {
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                tracing::warn!(cluster, %error, "replacing a damaged access log");
                RequestReport::default()
            }
            report => report?,
        };
        report.merge(added);
        report.trim(Timestamp::now(), max_entries);
        DirBuilder::new().recursive(true).mode(0o700).create(self.clusters_dir.join(cluster))?;
        AtomicFile::new(self.path(cluster)).durability(Durability::Content).write(serde_json::to_vec(&report)?)
    }

    /// Removes the file of a deleted cluster, and its directory unless that has other files.
    pub(super) fn remove(&self, cluster: &str) -> io::Result<()> {
        remove_if_exists(&self.path(cluster))?;
        match fs::remove_dir(self.clusters_dir.join(cluster)) {
            Ok(()) => durable_files::sync(&self.clusters_dir),
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::DirectoryNotEmpty) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Deletes the files that have expired, and those that exceed `max_total_bytes`.
    pub(super) fn sweep(&self, now: Timestamp, max_total_bytes: u64) -> io::Result<()> {
        let Some(entries) = ignore_not_found(fs::read_dir(&self.clusters_dir))? else { return Ok(()) };
        let mut retained = Vec::new();
        for entry in entries {
            let cluster = entry?.file_name().to_string_lossy().into_owned();
            let metadata = match fs::metadata(self.path(&cluster)) {
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => continue,
                metadata => metadata?,
            };
            let modified = Timestamp::try_from(metadata.modified()?).map_err(io::Error::other)?;
            if now.duration_since(modified) < RETENTION {
                retained.push(StoredReport { cluster, modified, bytes: metadata.len() });
            } else {
                remove_if_exists(&self.path(&cluster))?;
            }
        }
        select_excess(retained, max_total_bytes).iter().try_for_each(|cluster| remove_if_exists(&self.path(cluster)))
    }

    fn path(&self, cluster: &str) -> PathBuf {
        self.clusters_dir.join(cluster).join(FILE_NAME)
    }
}

/// Returns the clusters whose files must be deleted. The account that uses the most space loses its oldest file first.
fn select_excess(mut reports: Vec<StoredReport>, max_total_bytes: u64) -> Vec<String> {
    let sum = |reports: &[StoredReport]| reports.iter().map(|report| report.bytes).sum::<u64>();
    let mut total_bytes = sum(&reports);
    reports.sort_by_key(|report| std::cmp::Reverse(report.modified));
    let mut by_account: BTreeMap<String, Vec<StoredReport>> = BTreeMap::new();
    for report in reports {
        by_account.entry(account_of(&report.cluster).unwrap_or_default().to_owned()).or_default().push(report);
    }
    let mut sizes: BinaryHeap<_> =
        by_account.iter().map(|(account, reports)| (sum(reports), account.clone())).collect();
    let mut excess = Vec::new();
    while total_bytes > max_total_bytes
        && let Some((account_bytes, account)) = sizes.pop()
    {
        if let Some(oldest) = by_account.get_mut(&account).and_then(Vec::pop) {
            total_bytes -= oldest.bytes;
            sizes.push((account_bytes - oldest.bytes, account));
            excess.push(oldest.cluster);
        }
    }
    excess
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::requests::LogEntry;

    fn one_connection() -> RequestReport {
        let entry = LogEntry::new(Timestamp::now(), [192, 0, 2, 1].into(), "TCP", "default/db:5432", "");
        let mut report = RequestReport::default();
        report.count(&entry);
        report.log.push_back(entry);
        report
    }

    #[test]
    fn a_file_is_bounded_replaced_if_damaged_and_deleted_when_it_expires() {
        let state_dir = tempfile::tempdir().unwrap();
        let files = ReportFiles::new(state_dir.path());
        for _ in 0..3 {
            files.append("shop", one_connection(), 2).unwrap();
        }
        let report = files.read("shop").unwrap();
        assert_eq!((report.log.len(), report.hours.iter().map(|hour| hour.connections).sum::<u64>()), (2, 3));

        fs::write(files.path("shop"), "").unwrap();
        assert_eq!(files.read("shop").unwrap_err().kind(), ErrorKind::InvalidData);
        files.append("shop", one_connection(), 2).unwrap();
        files.sweep(Timestamp::now(), u64::MAX).unwrap();
        assert_eq!(files.read("shop").unwrap().log.len(), 1);
        files.sweep(Timestamp::now() + RETENTION, u64::MAX).unwrap();
        assert!(!files.path("shop").exists());
    }

    #[test]
    fn the_largest_account_loses_its_oldest_files() {
        let clusters = ["quiet-bbbbbbbbbbbbbbbb", "a-aaaaaaaaaaaaaaaa", "b-aaaaaaaaaaaaaaaa", "c-aaaaaaaaaaaaaaaa"];
        let report = |(second, cluster): (i64, &str)| StoredReport {
            cluster: cluster.to_owned(),
            modified: Timestamp::from_second(second).unwrap(),
            bytes: 10,
        };
        let reports = || (0..).zip(clusters).map(report).collect();
        assert_eq!(select_excess(reports(), 40), Vec::<String>::new());
        assert_eq!(select_excess(reports(), 20), clusters[1..3]);
    }
}
