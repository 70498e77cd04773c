//! The files with which people stop deployments and restarts: who may write them, and what they say.
//!
//! A stop counts by who owns its file, not by what the file says of itself. No file is no stop. Whatever cannot be judged
//! holds, until its owner clears it.

#[cfg(test)]
mod tests;

use crate::accounts;
use crate::binding::Binding;
use crate::guard::guarded;
use cultcache::{CommitError, File, Options};
use idunn_promotion::{Owner, Reading, Stop};
use idunn_runtime::{Name, unix_millis};
use serde::{Deserialize, Serialize};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

const KEY: &str = "stop";
/// Characters of what a record says that are shown.
const MOST_SHOWN: usize = 400;

/// What a stop holds up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Scope {
    /// Deployments and rollbacks: the deployment stop.
    Deployment,
    /// Restarts of what is admitted: the lifecycle brake.
    Restart,
}

/// What the file holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    scope: Scope,
    runtime: Name,
    /// Rises by one with each change.
    sequence: u64,
    engaged: bool,
    by: String,
    reason: String,
    /// In milliseconds since 1970.
    at: u64,
}

impl cultcache::Record for Record {
    const TYPE: &'static str = "idunn.stop";
    const SCHEMA: &'static str = "idunn.stop.v1";
}

/// The deployment stops that a binding names, as they are now: the operator's, and the steward's if there is one.
#[must_use]
pub fn deployment(binding: &Binding) -> Vec<Stop> {
    let file = |path: &Path| StopFile::new(path, Scope::Deployment, binding.runtime_id().clone());
    let operator = file(binding.deployment_brake().as_path()).of_operator(&binding.target);
    let steward = binding.brakes.steward.as_ref().map(|steward| {
        let file = file(steward.store.as_path());
        let reading = match accounts::user(steward.user.as_str()) {
            Ok(Some((uid, _))) if uid != 0 => file.read(&[uid]),
            Ok(Some(_)) => Reading::Unreadable(format!("{} is root, who is no steward", steward.user)),
            Ok(None) => Reading::Unreadable(format!("this host has no user {}", steward.user)),
            Err(error) => Reading::Unreadable(format!("the users of this host cannot be read: {error}")),
        };
        // Stewards need not be able to read the binding.
        let clear = file.remedy(&binding.target, &file.place());
        Stop { owner: Owner::Steward(steward.user.to_string()), reading, clear }
    });
    std::iter::once(operator).chain(steward).collect()
}

/// The lifecycle brake that a binding names, as it is now.
#[must_use]
pub fn lifecycle(binding: &Binding) -> Stop {
    let file = StopFile::new(binding.lifecycle_brake().as_path(), Scope::Restart, binding.runtime_id().clone());
    file.of_operator(&binding.target)
}

/// A stop's file, which need not exist.
#[derive(Clone, Debug)]
pub struct StopFile {
    path: PathBuf,
    scope: Scope,
    runtime: Name,
}

/// Why a stop was not changed.
#[derive(Debug, thiserror::Error)]
pub enum StopError {
    /// Its directory is not the caller's own.
    #[error("{0}; whoever owns a stop engages and clears it as themselves")]
    Directory(String),
    /// Nobody can say what is engaged there.
    #[error("{path} cannot be judged ({why}), which holds already; clear it first")]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        why: String,
    },
    /// What was there could not be moved away.
    #[error("cannot set {path} aside")]
    Aside {
        /// The file.
        path: PathBuf,
        /// What went wrong.
        source: io::Error,
    },
    /// It could not be written.
    #[error(transparent)]
    Write(#[from] CommitError),
}

impl StopFile {
    /// Names a file; nothing is opened.
    #[must_use]
    pub fn new(path: impl Into<PathBuf>, scope: Scope, runtime: Name) -> Self {
        Self { path: path.into(), scope, runtime }
    }

    /// What it says, if it belongs to one of these users.
    #[must_use]
    pub fn read(&self, owners: &[u32]) -> Reading {
        match self.judge(owners) {
            Ok(None) => Reading::Absent,
            Ok(Some(Record { engaged: true, by, reason, .. })) => {
                Reading::Engaged { by: plain(&by), reason: plain(&reason) }
            }
            Ok(Some(_)) => Reading::Clear,
            Err(why) => Reading::Unreadable(plain(&why)),
        }
    }

    /// Stops, from the next step on that can still be held.
    ///
    /// # Errors
    /// When the file cannot be judged, is not this user's, or cannot be written.
    pub fn engage(&self, by: &str, reason: &str) -> Result<(), StopError> {
        let owner = self.own_directory()?;
        let before = self.judge(&[owner]).map_err(|why| StopError::Unreadable { path: self.path.clone(), why })?;
        self.write(before.as_ref(), true, by, reason)
    }

    /// Lets work go on. What cannot be judged is set aside, beside the file, and named in the answer.
    ///
    /// # Errors
    /// When the file is not this user's, or cannot be written.
    pub fn clear(&self, by: &str, reason: &str) -> Result<Option<PathBuf>, StopError> {
        let owner = self.own_directory()?;
        let (before, aside) = match self.judge(&[owner]) {
            Ok(before) => (before, None),
            Err(_) => {
                let aside = self.path.with_added_extension(format!("unreadable-{}", unix_millis()));
                let moved = fs::rename(&self.path, &aside);
                moved.map_err(|source| StopError::Aside { path: self.path.clone(), source })?;
                (None, Some(aside))
            }
        };
        self.write(before.as_ref(), false, by, reason)?;
        Ok(aside)
    }

    /// What names it to a command that cannot look it up.
    fn place(&self) -> String {
        format!("--store {} --runtime-id {}", self.path.display(), self.runtime)
    }

    /// The command that lets a target go on that this holds: without a directory there is nothing to clear yet.
    fn remedy(&self, target: &Name, which: &str) -> String {
        let verb = match self.scope {
            _ if !self.directory().exists() => return format!("idunn-provision target {target}"),
            Scope::Deployment => "deployment-brake-clear",
            Scope::Restart => "lifecycle-brake-release",
        };
        format!("idunn-provision {verb} {which}")
    }

    /// The operator is root, or whoever runs Idunn.
    fn of_operator(&self, target: &Name) -> Stop {
        let reading = self.read(&[0, rustix::process::geteuid().as_raw()]);
        Stop { owner: Owner::Operator, reading, clear: self.remedy(target, target.as_str()) }
    }

    fn judge(&self, owners: &[u32]) -> Result<Option<Record>, String> {
        guarded(self.directory(), owners, "directory").map_err(|why| why.to_string())?;
        if matches!(fs::symlink_metadata(&self.path), Err(error) if error.kind() == io::ErrorKind::NotFound) {
            return Ok(None);
        }
        guarded(&self.path, owners, "file").map_err(|why| why.to_string())?;
        let snapshot = self.file().read().map_err(|error| runtime::error_chain(&error))?;
        match snapshot.owner() {
            None => return Ok(None),
            // It may have been replaced since it was looked at.
            Some(owner) if !owners.contains(&owner) => return Err("its owner has just changed".to_owned()),
            Some(_) => {}
        }
        let record = snapshot.get::<Record>(KEY).map_err(|error| runtime::error_chain(&error))?;
        let record = record.ok_or("it holds no stop")?;
        if record.scope != self.scope {
            return Err("it holds another kind of stop".to_owned());
        }
        if record.runtime != self.runtime {
            return Err(format!("it is for the runtime {}, not {}", record.runtime, self.runtime));
        }
        Ok(Some(record))
    }

    fn write(&self, before: Option<&Record>, engaged: bool, by: &str, reason: &str) -> Result<(), StopError> {
        let sequence = before.map_or(0, |before| before.sequence).saturating_add(1);
        let (by, reason) = (plain(by), plain(reason));
        let (scope, runtime) = (self.scope, self.runtime.clone());
        let record = Record { scope, runtime, sequence, engaged, by, reason, at: unix_millis() };
        let file = self.file();
        let snapshot = file.read().map_err(CommitError::from)?;
        let mut change = snapshot.change();
        change.put(KEY, &record).expect("it was read a moment ago, and text can be written");
        file.commit(change)?;
        Ok(())
    }

    /// Everybody may read who stops what, and why.
    fn file(&self) -> File {
        File::new(&self.path, Options { mode: 0o644, ..Options::default() })
    }

    fn directory(&self) -> &Path {
        self.path.parent().unwrap_or(&self.path)
    }

    fn own_directory(&self) -> Result<u32, StopError> {
        let user = rustix::process::geteuid().as_raw();
        guarded(self.directory(), &[user], "directory").map_err(|why| StopError::Directory(why.to_string()))?;
        Ok(user)
    }
}

/// What others wrote, so that it can neither fill a terminal nor command it.
pub(crate) fn plain(text: &str) -> String {
    text.chars().map(|one| if one.is_control() { ' ' } else { one }).take(MOST_SHOWN).collect()
}
