//! Directories that must belong to the right people before anything is in them.

use super::Standing;
use crate::accounts;
use crate::document::text::{AbsolutePath, GroupName, Login};
use rustix::fs::{CWD, Gid, Uid, chownat};
use std::fmt;
use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Directory {
    path: AbsolutePath,
    /// A login, or whoever runs Idunn.
    user: Option<Login>,
    /// A group, or the user's.
    group: Option<GroupName>,
    /// What those who need it must be able to do.
    least: u32,
    /// What anybody may be able to do, and can in a new one.
    most: u32,
    /// Whether it is a service's state.
    is_state: bool,
}

impl Directory {
    /// The directory of a file that Idunn believes: only its owner may write there.
    pub(super) fn around(file: &AbsolutePath) -> Option<Self> {
        let path = file.as_path().parent()?.to_str()?.parse().ok()?;
        Some(Self { path, user: None, group: None, least: 0o700, most: 0o755, is_state: false })
    }

    /// The same, of somebody else.
    pub(super) fn of_user(self, user: &Login) -> Self {
        Self { user: Some(user.clone()), ..self }
    }

    /// The state of a service: whoever is in the group writes, and what they make belongs to the group too. Without root,
    /// services run as whoever runs Idunn, and need no group.
    pub(super) fn of_state(path: AbsolutePath, group: Option<&GroupName>) -> Self {
        let mode = if group.is_some() { 0o2770 } else { 0o700 };
        Self { path, user: None, group: group.cloned(), least: mode, most: mode, is_state: true }
    }

    /// The ids of its owners, as far as they are said and exist.
    fn owners(&self) -> io::Result<(u32, Option<u32>)> {
        let user = match &self.user {
            None => rustix::process::geteuid().as_raw(),
            Some(login) => {
                let found = accounts::user(login.as_str())?;
                found.ok_or_else(|| io::Error::other(format!("there is no user {login}")))?.0
            }
        };
        let group = self.group.as_ref().map(|group| accounts::group(group.as_str())).transpose()?.flatten();
        Ok((user, group))
    }

    pub(super) fn look(&self) -> Standing {
        let path = &self.path;
        if self.is_state && self.group.is_none() && rustix::process::geteuid().is_root() {
            let why = "every process of the service is another user: name a group for them, `workload.state_group`";
            return Standing::Wrong(why.to_owned());
        }
        let found = match fs::symlink_metadata(path.as_path()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Standing::Missing,
            Err(error) => return Standing::Wrong(format!("it cannot be looked at: {error}")),
            Ok(found) => found,
        };
        let (user, group) = match self.owners() {
            Ok(owners) => owners,
            Err(error) => return Standing::Wrong(format!("its owner is not known: {error}")),
        };
        let mode = found.mode() & 0o7777;
        let excess = mode & !self.most;
        Standing::Wrong(if !found.is_dir() {
            "it is no directory".to_owned()
        } else if found.uid() != user {
            let (is, wanted) = (accounts::login(found.uid()), accounts::login(user));
            format!("it belongs to {is}: `chown {wanted} {path}` if that is right")
        } else if let Some(group) = self.group.as_ref().filter(|_| group != Some(found.gid())) {
            format!("it is not the group's: `chgrp {group} {path}` if that is right")
        } else if mode & 0o1000 != 0 {
            "it is everybody's: name a place of its own in the binding".to_owned()
        } else if mode & self.least != self.least {
            format!(
                "its mode {mode:04o} keeps people out who need it: `chmod {:04o} {path}` if that is right",
                self.most
            )
        } else if excess != 0 {
            let why = format!("its mode {mode:04o} lets too many people in: `chmod {:04o} {path}`", mode & self.most);
            // Whoever may write there could put anything in the place of what is believed.
            return if excess & 0o022 == 0 { Standing::Weak(why) } else { Standing::Wrong(why) };
        } else {
            return Standing::There;
        })
    }

    /// Makes it, with every directory above that is missing. Until it has its owners, nobody else can enter.
    pub(super) fn make(&self) -> io::Result<()> {
        let path = self.path.as_path();
        if let Some(parent) = path.parent() {
            DirBuilder::new().recursive(true).mode(0o755).create(parent)?;
        }
        DirBuilder::new().mode(0o700).create(path)?;
        let (user, group) = self.owners()?;
        if user != rustix::process::geteuid().as_raw() || group.is_some() {
            chownat(
                CWD,
                path,
                Some(Uid::from_raw(user)),
                group.map(Gid::from_raw),
                rustix::fs::AtFlags::SYMLINK_NOFOLLOW,
            )?;
        }
        fs::set_permissions(path, Permissions::from_mode(self.most))
    }
}

impl fmt::Display for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "directory {}", self.path)?;
        if let Some(user) = &self.user {
            write!(f, " of {user}")?;
        }
        if let Some(group) = &self.group {
            write!(f, " of the group {group}")?;
        }
        write!(f, ", mode {:04o}", self.most)
    }
}
