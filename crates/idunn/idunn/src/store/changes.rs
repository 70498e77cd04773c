//! The changes of a target that did not stay in service: rejected versions of its binding and its secrets, and commits
//! that were rolled back.
//!
//! Only the daemon writes these records. No admitted configuration depends on them, so an unreadable one counts as empty.

use crate::config::binding::Binding;
use crate::config::document::Document;
use crate::config::document::text::Revision;
use crate::system::paths::Paths;
use crate::util::atomic_file::replace_file;
use idunn_runtime::{Digest, Name};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// The latest deployment that tried new versions, and those versions.
const ATTEMPT_FILE: &str = "attempt.json";
/// Each rejected version and the deployment that failed with it, newest first.
const REJECTED_FILE: &str = "rejected.json";
/// The commits that were rolled back, newest first.
const ROLLED_BACK_FILE: &str = "rolled-back.json";
const MAX_ENTRIES: usize = 64;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct RolledBack {
    commit: Revision,
    rollback: Name,
    /// The deployment that put the commit in service again.
    redeployed_by: Option<Name>,
}

/// The records of one target.
pub(crate) struct Changes {
    directory: PathBuf,
}

impl Changes {
    pub(crate) fn of(paths: &Paths, target: &Name) -> Self {
        Self { directory: paths.state.join("changes").join(target.as_str()) }
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the directory with the encrypted secrets of deployments that may have to be undone.
    pub(crate) fn deployment_secrets(&self) -> PathBuf {
        self.directory.join("secrets")
    }

    /// Records that a deployment uses versions that are not admitted.
    pub(crate) fn add_attempt(&self, id: &Name, versions: &[Digest]) -> io::Result<()> {
        let mut attempted = self.attempted_by(id);
        if versions.iter().all(|version| attempted.contains(version)) {
            return Ok(());
        }
        attempted.retain(|version| !versions.contains(version));
        attempted.extend_from_slice(versions);
        self.write(ATTEMPT_FILE, &(id, attempted))
    }

    /// Marks the versions that a deployment tried as rejected.
    pub(crate) fn reject(&self, id: &Name) -> io::Result<()> {
        self.set_verdict(&self.attempted_by(id), Some(id))
    }

    /// Clears earlier rejections of the versions that a deployment tried.
    pub(crate) fn admit(&self, id: &Name) -> io::Result<()> {
        self.set_verdict(&self.attempted_by(id), None)
    }

    /// Returns the deployment that failed with a version.
    pub(crate) fn rejected_by(&self, version: &Digest) -> Option<Name> {
        let rejected: Vec<(Digest, Name)> = self.read(REJECTED_FILE);
        rejected.into_iter().find(|(known, _)| known == version).map(|(_, id)| id)
    }

    /// Records that a deployment put `commit` in service. `rolled_back` is the commit that it left, if it is a rollback.
    pub(crate) fn set_commit(&self, id: &Name, commit: &Revision, rolled_back: Option<Revision>) -> io::Result<()> {
        let before: Vec<RolledBack> = self.read(ROLLED_BACK_FILE);
        let mut entries = before.clone();
        if let Some(left) = rolled_back.filter(|left| left != commit) {
            entries.retain(|entry| entry.commit != left);
            entries.insert(0, RolledBack { commit: left, rollback: id.clone(), redeployed_by: None });
            entries.truncate(MAX_ENTRIES);
        }
        for entry in &mut entries {
            if entry.commit == *commit && entry.redeployed_by.is_none() {
                entry.redeployed_by = Some(id.clone());
            }
        }
        if entries == before { Ok(()) } else { self.write(ROLLED_BACK_FILE, &entries) }
    }

    /// Returns the rollback that left `commit`, unless a deployment other than `except` has returned to it since.
    pub(crate) fn rolled_back_by(&self, commit: &Revision, except: Option<&Name>) -> Option<Name> {
        let entries: Vec<RolledBack> = self.read(ROLLED_BACK_FILE);
        let entry = entries.into_iter().find(|entry| entry.commit == *commit)?;
        let is_in_effect = entry.redeployed_by.is_none() || entry.redeployed_by.as_ref() == except;
        is_in_effect.then_some(entry.rollback)
    }

    /// Returns the commits that were rolled back and not deployed since, oldest first.
    pub(crate) fn rolled_back_commits(&self) -> Vec<Revision> {
        let entries: Vec<RolledBack> = self.read(ROLLED_BACK_FILE);
        entries.into_iter().rev().filter(|entry| entry.redeployed_by.is_none()).map(|entry| entry.commit).collect()
    }

    /// Returns whether any rollback has been recorded.
    pub(crate) fn has_rollbacks(&self) -> bool {
        self.directory.join(ROLLED_BACK_FILE).exists()
    }

    fn attempted_by(&self, id: &Name) -> Vec<Digest> {
        match self.read::<Option<(Name, Vec<Digest>)>>(ATTEMPT_FILE) {
            Some((deployment, versions)) if deployment == *id => versions,
            _ => Vec::new(),
        }
    }

    /// Records the transaction that failed with these versions, or clears their rejection.
    pub(crate) fn set_verdict(&self, attempted: &[Digest], rejected_by: Option<&Name>) -> io::Result<()> {
        let before: Vec<(Digest, Name)> = self.read(REJECTED_FILE);
        let mut rejected: Vec<(Digest, Name)> = Vec::new();
        if let Some(deployment) = rejected_by {
            rejected.extend(attempted.iter().map(|version| (*version, deployment.clone())));
        }
        rejected.extend(before.iter().filter(|(version, _)| !attempted.contains(version)).cloned());
        rejected.truncate(MAX_ENTRIES);
        if rejected == before { Ok(()) } else { self.write(REJECTED_FILE, &rejected) }
    }

    fn read<T: DeserializeOwned + Default>(&self, name: &str) -> T {
        let text = fs::read(self.directory.join(name)).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }

    fn write(&self, name: &str, value: &impl Serialize) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
        self.directory.ancestors().take(2).try_for_each(durable_files::sync_parent)?;
        replace_file(&self.directory.join(name), 0o600, &serde_json::to_vec(value)?)
    }
}

/// Identifies a binding together with the last modification of its variables and secrets. A binding that failed is
/// therefore untried again once a file that it names has been corrected.
pub(crate) fn binding_version(binding: &Document<Binding>) -> Digest {
    let mut text = binding.text().to_owned();
    for path in binding.workload.secret_files.values().cloned().chain(binding.workload.environment_file.clone()) {
        let modified = path.as_path().metadata().and_then(|metadata| metadata.modified()).ok();
        let since_epoch = modified.and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok());
        text += &format!("\0{}", since_epoch.unwrap_or_default().as_nanos());
    }
    Digest::of(text)
}
