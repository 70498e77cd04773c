//! Reads and writes *brakes*: files that pause the deployments or the automatic restarts of one service (target).
//!
//! `idunn-provision` engages and clears them, and the daemon reads them. A brake belongs to the operator or to a
//! *steward*, an unprivileged user who is responsible for the service. The binding, which is the operator's
//! configuration file, gives its path.
//!
//! A brake is trusted because of who owns its file, not because of its content. A missing file means that the brake is
//! off. A file that cannot be verified counts as engaged until its owner clears it.

#[cfg(test)]
mod tests;

use crate::config::binding::Binding;
use crate::system::accounts;
use crate::system::permissions::check_permissions;
use crate::util::text::sanitize;
use cultcache::{CommitError, File, Options};
use idunn_promotion::{Brake, BrakeOwner, BrakeState};
use idunn_runtime::{Name, unix_millis};
use serde::{Deserialize, Serialize};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// The key of a brake file's only record. `cultcache`, the record file library, stores values by type and key.
const RECORD_KEY: &str = "stop";

/// The operations that a brake pauses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Scope {
    /// Deployments and rollbacks: the deployment brake.
    Deployment,
    /// Automatic restarts of the current release: the lifecycle brake.
    Restart,
}

/// The content of a brake file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct BrakeRecord {
    scope: Scope,
    /// The service's unique name, so that the file cannot be mistaken for another service's brake.
    service_id: Name,
    /// Incremented on each change.
    sequence: u64,
    engaged: bool,
    /// The user who made the last change.
    by: String,
    reason: String,
    /// Unix time in milliseconds.
    at: u64,
}

impl cultcache::Record for BrakeRecord {
    const TYPE: &'static str = "idunn.stop";
    const SCHEMA: &'static str = "idunn.stop.v1";
}

/// Reads a binding's deployment brakes: the operator's, and the steward's if there is one.
pub(crate) fn deployment(binding: &Binding) -> Vec<Brake> {
    let file = |path: &Path| BrakeFile::new(path, Scope::Deployment, binding.runtime_id().clone());
    let operator = file(binding.deployment_brake().as_path()).read_as_operator(&binding.target);
    let steward = binding.brakes.steward.as_ref().map(|steward| {
        let file = file(steward.store.as_path());
        let brake_state = match accounts::user(steward.user.as_str()) {
            Ok(Some((uid, _))) if uid != 0 => file.read(&[uid]),
            Ok(Some(_)) => BrakeState::Unreadable(format!("{} has UID 0 and cannot be a steward", steward.user)),
            Ok(None) => BrakeState::Unreadable(format!("this host has no user {}", steward.user)),
            Err(error) => BrakeState::Unreadable(format!("the users of this host cannot be read: {error}")),
        };
        // Stewards need not be able to read the binding.
        let clear_command = file.clear_command(&binding.target, &file.selector_flags());
        Brake { owner: BrakeOwner::Steward(steward.user.to_string()), state: brake_state, clear_command }
    });
    std::iter::once(operator).chain(steward).collect()
}

/// Reads a binding's lifecycle brake, which pauses automatic restarts.
pub(crate) fn lifecycle(binding: &Binding) -> Brake {
    let file = BrakeFile::new(binding.lifecycle_brake().as_path(), Scope::Restart, binding.runtime_id().clone());
    file.read_as_operator(&binding.target)
}

/// A brake file, which need not exist.
#[derive(Clone, Debug)]
pub(crate) struct BrakeFile {
    path: PathBuf,
    scope: Scope,
    service_id: Name,
}

/// An error from changing a brake.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BrakeError {
    /// The directory is missing, or is not exclusively the caller's.
    #[error("{0}; only the owner of a brake can engage or clear it")]
    Directory(String),
    /// The existing file is invalid.
    #[error("{path} is invalid ({why}) and already counts as engaged; clear it first")]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The description of the problem.
        why: String,
    },
    /// The invalid file could not be renamed.
    #[error("cannot set {path} aside")]
    Aside {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// It could not be written.
    #[error(transparent)]
    Write(#[from] CommitError),
}

impl BrakeFile {
    /// Creates a handle without opening the file.
    pub(crate) fn new(path: impl Into<PathBuf>, scope: Scope, service_id: Name) -> Self {
        Self { path: path.into(), scope, service_id }
    }

    /// Reads the brake. The file must belong to one of `owners`.
    pub(crate) fn read(&self, owners: &[u32]) -> BrakeState {
        match self.load(owners) {
            Ok(None) => BrakeState::Absent,
            Ok(Some(BrakeRecord { engaged: true, by: changed_by, reason, .. })) => {
                BrakeState::Engaged { by: sanitize(&changed_by), reason: sanitize(&reason) }
            }
            Ok(Some(_)) => BrakeState::Clear,
            Err(cause) => BrakeState::Unreadable(sanitize(&cause)),
        }
    }

    /// Engages the brake. It takes effect at the next step that can be paused.
    pub(crate) fn engage(&self, changed_by: &str, reason: &str) -> Result<(), BrakeError> {
        let owner = self.check_own_directory()?;
        let previous =
            self.load(&[owner]).map_err(|cause| BrakeError::Unreadable { path: self.path.clone(), why: cause })?;
        self.write(previous.as_ref(), true, changed_by, reason)
    }

    /// Clears the brake. An invalid file is renamed, and its new path is returned.
    pub(crate) fn clear(&self, changed_by: &str, reason: &str) -> Result<Option<PathBuf>, BrakeError> {
        let owner = self.check_own_directory()?;
        let (previous, backup) = match self.load(&[owner]) {
            Ok(previous) => (previous, None),
            Err(_) => {
                let backup = self.path.with_added_extension(format!("unreadable-{}", unix_millis()));
                let moved = fs::rename(&self.path, &backup);
                moved.map_err(|source| BrakeError::Aside { path: self.path.clone(), source })?;
                (None, Some(backup))
            }
        };
        self.write(previous.as_ref(), false, changed_by, reason)?;
        Ok(backup)
    }

    /// Returns the flags that select this brake without a binding.
    fn selector_flags(&self) -> String {
        format!("--store {} --runtime-id {}", self.path.display(), self.service_id)
    }

    /// Returns the command that clears this brake, or that creates its directory if that is missing.
    fn clear_command(&self, target: &Name, selector: &str) -> String {
        let subcommand = match self.scope {
            _ if !self.directory().exists() => return format!("idunn-provision target {target}"),
            Scope::Deployment => "deployment-brake-clear",
            Scope::Restart => "lifecycle-brake-release",
        };
        format!("idunn-provision {subcommand} {selector}")
    }

    /// Reads an operator's brake, which must belong to root or to the daemon's user.
    fn read_as_operator(&self, target: &Name) -> Brake {
        let brake_state = self.read(&[0, rustix::process::geteuid().as_raw()]);
        Brake {
            owner: BrakeOwner::Operator,
            state: brake_state,
            clear_command: self.clear_command(target, target.as_str()),
        }
    }

    fn load(&self, owners: &[u32]) -> Result<Option<BrakeRecord>, String> {
        check_permissions(self.directory(), owners, "directory").map_err(|reason| reason.to_string())?;
        if matches!(fs::symlink_metadata(&self.path), Err(error) if error.kind() == io::ErrorKind::NotFound) {
            return Ok(None);
        }
        check_permissions(&self.path, owners, "file").map_err(|reason| reason.to_string())?;
        let snapshot = self.file().read().map_err(|error| runtime::error_chain(&error))?;
        match snapshot.owner() {
            None => return Ok(None),
            // The file may have been replaced since the check above.
            Some(owner) if !owners.contains(&owner) => return Err("its owner has just changed".to_owned()),
            Some(_) => {}
        }
        let record = snapshot.get::<BrakeRecord>(RECORD_KEY).map_err(|error| runtime::error_chain(&error))?;
        let record = record.ok_or("it contains no brake record")?;
        if record.scope != self.scope {
            return Err("it contains another kind of brake".to_owned());
        }
        if record.service_id != self.service_id {
            return Err(format!("it is for the runtime {}, not {}", record.service_id, self.service_id));
        }
        Ok(Some(record))
    }

    fn write(
        &self,
        previous: Option<&BrakeRecord>,
        engaged: bool,
        changed_by: &str,
        reason: &str,
    ) -> Result<(), BrakeError> {
        let sequence = previous.map_or(0, |previous| previous.sequence).saturating_add(1);
        let (changed_by, reason) = (sanitize(changed_by), sanitize(reason));
        let (scope, service_id) = (self.scope, self.service_id.clone());
        let record = BrakeRecord { scope, service_id, sequence, engaged, by: changed_by, reason, at: unix_millis() };
        let file = self.file();
        let snapshot = file.read().map_err(CommitError::from)?;
        let mut change = snapshot.change();
        change.put(RECORD_KEY, &record).expect("the record was just read, and its fields are serializable");
        file.commit(change)?;
        Ok(())
    }

    /// Brake files are world-readable.
    fn file(&self) -> File {
        File::new(&self.path, Options { mode: 0o644, ..Options::default() })
    }

    fn directory(&self) -> &Path {
        self.path.parent().unwrap_or(&self.path)
    }

    fn check_own_directory(&self) -> Result<u32, BrakeError> {
        let uid = rustix::process::geteuid().as_raw();
        check_permissions(self.directory(), &[uid], "directory")
            .map_err(|reason| BrakeError::Directory(reason.to_string()))?;
        Ok(uid)
    }
}
