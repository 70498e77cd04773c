//! Checks and creates directories that need a specific owner and mode.

use super::RequirementStatus;
use crate::config::document::text::{AbsolutePath, GroupName, Login};
use crate::system::accounts;
use rustix::fs::{CWD, Gid, Uid, chownat};
use std::fmt;
use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Directory {
    path: AbsolutePath,
    /// The owner. Defaults to the current user.
    user: Option<Login>,
    /// The group. Defaults to the user's group.
    group: Option<GroupName>,
    /// The permission bits that must be set.
    required_mode: u32,
    /// The permission bits that may be set, and the mode of a new directory.
    allowed_mode: u32,
    /// Whether it is a service's state directory.
    is_state: bool,
}

impl Directory {
    /// The directory of a trusted file. Only its owner may write to it.
    pub(super) fn parent_of(file: &AbsolutePath) -> Option<Self> {
        let path = file.as_path().parent()?.to_str()?.parse().ok()?;
        Some(Self { path, user: None, group: None, required_mode: 0o700, allowed_mode: 0o755, is_state: false })
    }

    /// Sets the owner.
    pub(super) fn owned_by(self, user: &Login) -> Self {
        Self { user: Some(user.clone()), ..self }
    }

    /// A state directory, which is group-writable and setgid. Without root, services run as the daemon's user and need
    /// no group.
    pub(super) fn for_state(path: AbsolutePath, group: Option<&GroupName>) -> Self {
        let mode = if group.is_some() { 0o2770 } else { 0o700 };
        Self { path, user: None, group: group.cloned(), required_mode: mode, allowed_mode: mode, is_state: true }
    }

    /// Resolves the UID, and the GID if a group is configured and exists.
    fn resolve_owner(&self) -> io::Result<(u32, Option<u32>)> {
        let uid = match &self.user {
            None => rustix::process::geteuid().as_raw(),
            Some(login) => {
                let account = accounts::user(login.as_str())?;
                account.ok_or_else(|| io::Error::other(format!("there is no user {login}")))?.0
            }
        };
        let group = self.group.as_ref().map(|group| accounts::group(group.as_str())).transpose()?.flatten();
        Ok((uid, group))
    }

    pub(super) fn check(&self) -> RequirementStatus {
        let path = &self.path;
        if self.is_state && self.group.is_none() && rustix::process::geteuid().is_root() {
            let reason = "each process of the service runs as a different user: set `workload.state_group`";
            return RequirementStatus::Invalid(reason.to_owned());
        }
        let metadata = match fs::symlink_metadata(path.as_path()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return RequirementStatus::Missing,
            Err(error) => return RequirementStatus::Invalid(format!("cannot stat it: {error}")),
            Ok(metadata) => metadata,
        };
        let (uid, group) = match self.resolve_owner() {
            Ok(owners) => owners,
            Err(error) => return RequirementStatus::Invalid(format!("cannot resolve its owner: {error}")),
        };
        let mode = metadata.mode() & 0o7777;
        let excess_bits = mode & !self.allowed_mode;
        RequirementStatus::Invalid(if !metadata.is_dir() {
            "it is not a directory".to_owned()
        } else if metadata.uid() != uid {
            let (actual, expected) = (accounts::login(metadata.uid()), accounts::login(uid));
            format!("it belongs to {actual}: check the path, then run `chown {expected} {path}`")
        } else if let Some(group) = self.group.as_ref().filter(|_| group != Some(metadata.gid())) {
            format!("it has the wrong group: check the path, then run `chgrp {group} {path}`")
        } else if mode & 0o1000 != 0 {
            // The sticky bit marks a directory such as `/tmp`.
            "it is a shared directory: set a dedicated one in the binding".to_owned()
        } else if mode & self.required_mode != self.required_mode {
            format!(
                "its mode {mode:04o} is too restrictive: check the path, then run `chmod {:04o} {path}`",
                self.allowed_mode
            )
        } else if excess_bits != 0 {
            let reason =
                format!("its mode {mode:04o} is too permissive: run `chmod {:04o} {path}`", mode & self.allowed_mode);
            // Extra write access is an error, because it lets other users replace trusted files.
            return if excess_bits & 0o022 == 0 {
                RequirementStatus::Warning(reason)
            } else {
                RequirementStatus::Invalid(reason)
            };
        } else {
            return RequirementStatus::Present;
        })
    }

    /// Creates the directory and its parents. It stays private until its owner is set.
    pub(super) fn create(&self) -> io::Result<()> {
        let path = self.path.as_path();
        if let Some(parent) = path.parent() {
            DirBuilder::new().recursive(true).mode(0o755).create(parent)?;
        }
        DirBuilder::new().mode(0o700).create(path)?;
        let (uid, gid) = self.resolve_owner()?;
        if uid != rustix::process::geteuid().as_raw() || gid.is_some() {
            chownat(
                CWD,
                path,
                Some(Uid::from_raw(uid)),
                gid.map(Gid::from_raw),
                rustix::fs::AtFlags::SYMLINK_NOFOLLOW,
            )?;
        }
        fs::set_permissions(path, Permissions::from_mode(self.allowed_mode))
    }
}

impl fmt::Display for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "directory {}", self.path)?;
        if let Some(user) = &self.user {
            write!(f, ", owner {user}")?;
        }
        if let Some(group) = &self.group {
            write!(f, ", group {group}")?;
        }
        write!(f, ", mode {:04o}", self.allowed_mode)
    }
}
