//! The signed reports that allowed the steps of a target's deployments, in one JSON file per step.

use crate::util::atomic_file::replace_file;
use idunn_promotion::Phase;
use idunn_runtime::{Digest, Name};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

const MAX_STEPS: usize = 64;
const MAX_BYTES: u64 = 16 << 20;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StepReports {
    pub(crate) deployment: Name,
    pub(crate) instance: Digest,
    /// The phase that the reports allowed the deployment to enter.
    pub(crate) phase: Phase,
    pub(crate) unix_millis: u64,
    /// The reports by signer: `service`, `odin` or `host NAME`.
    pub(crate) reports: BTreeMap<String, SignedReport>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SignedReport {
    pub(crate) summary: String,
    /// The signed bytes and the records with their public keys, in Base64.
    pub(crate) documents: BTreeMap<String, String>,
}

pub(crate) struct ReportStore {
    directory: PathBuf,
}

impl ReportStore {
    pub(crate) fn new(state_dir: &Path, target: &Name) -> Self {
        Self { directory: state_dir.join("reports").join(target.as_str()) }
    }

    /// Durably stores the reports for a revision of the target's state, and removes the oldest beyond the limits.
    pub(crate) fn add(&self, revision: u64, step: &StepReports) -> io::Result<()> {
        if !self.directory.exists() {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
            self.directory.ancestors().take(2).try_for_each(durable_files::sync_parent)?;
        }
        let new_path = self.path(revision);
        replace_file(&new_path, 0o600, &serde_json::to_vec(step)?)?;
        let mut total_bytes = 0;
        for (index, path) in self.files()?.into_iter().rev().enumerate() {
            total_bytes += fs::metadata(&path)?.len();
            if path != new_path && (index >= MAX_STEPS || total_bytes > MAX_BYTES) {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    /// Lists the steps, oldest first.
    pub(crate) fn list(&self) -> io::Result<Vec<StepReports>> {
        let mut steps = Vec::new();
        for path in self.files()? {
            let Some(bytes) = durable_files::ignore_not_found(fs::read(&path))? else { continue };
            let step = serde_json::from_slice(&bytes)
                .map_err(|error| io::Error::other(format!("{} is damaged: {error}; remove it", path.display())))?;
            steps.push(step);
        }
        Ok(steps)
    }

    fn path(&self, revision: u64) -> PathBuf {
        self.directory.join(format!("{revision:020}.json"))
    }

    fn files(&self) -> io::Result<Vec<PathBuf>> {
        let Some(entries) = durable_files::ignore_not_found(fs::read_dir(&self.directory))? else {
            return Ok(Vec::new());
        };
        let mut files = entries.map(|entry| entry.map(|entry| entry.path())).collect::<io::Result<Vec<_>>>()?;
        files.retain(|path| path.extension().is_some_and(|extension| extension == "json"));
        files.sort();
        Ok(files)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_steps_are_kept() {
        let directory = test_support::tempdir();
        let target: Name = "ledger".parse().unwrap();
        let store = ReportStore::new(directory.path(), &target);
        for revision in 0..=MAX_STEPS as u64 {
            let step = StepReports {
                deployment: target.clone(),
                instance: Digest::of("instance"),
                phase: Phase::Routing,
                unix_millis: revision,
                reports: BTreeMap::new(),
            };
            store.add(revision, &step).unwrap();
        }
        let steps = store.list().unwrap();
        assert_eq!(steps.len(), MAX_STEPS);
        assert_eq!(steps[0].unix_millis, 1);
    }
}
