//! Resolves a container's user and groups from the Pod spec, the image configuration and the image's files.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::rootdir::RootDir;

/// The user settings that are known before the root file system is mounted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct UserRequest {
    /// The image's `User`: `user`, `uid`, `user:group`, ...
    #[serde(rename = "image")]
    pub(super) image_user: String,
    pub(super) uid: Option<u32>,
    pub(super) gid: Option<u32>,
    pub(super) supplemental_groups: Vec<u32>,
    pub(super) non_root: bool,
    /// Whether to ignore the memberships in `/etc/group`.
    pub(super) strict_groups: bool,
}

/// Numeric IDs and the home directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ResolvedUser {
    pub(super) uid: u32,
    pub(super) gid: u32,
    pub(super) groups: Vec<u32>,
    pub(super) home: String,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum UserError {
    #[error("unable to find user {0}: no matching entries in passwd file")]
    UnknownUser(String),
    #[error("unable to find group {0}: no matching entries in group file")]
    UnknownGroup(String),
    #[error("uids and gids must be in range 0-{MAX_ID}")]
    IdOutOfRange,
    #[error("container has runAsNonRoot and image will run as root")]
    RootForbidden,
    #[error("cannot read the users of the image")]
    Read(#[from] io::Error),
}

/// Excludes IDs that are negative as `i32`. The kernel treats -1 as "unchanged".
const MAX_ID: u32 = i32::MAX.cast_unsigned();

/// `/etc/passwd` and `/etc/group` are truncated to this size.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// Resolves the user against `/etc/passwd` and `/etc/group` in a root file system.
pub(super) fn resolve_in(root: &RootDir, request: &UserRequest) -> Result<ResolvedUser, UserError> {
    let read = |path| -> io::Result<String> {
        Ok(String::from_utf8_lossy(&root.read(Path::new(path), MAX_FILE_BYTES)?.unwrap_or_default()).into_owned())
    };
    resolve(request, &read("/etc/passwd")?, &read("/etc/group")?)
}

/// Resolves the user against the contents of `/etc/passwd` and `/etc/group`.
pub(super) fn resolve(request: &UserRequest, passwd_file: &str, group_file: &str) -> Result<ResolvedUser, UserError> {
    let (image_user, image_group) = match request.image_user.split_once(':') {
        Some((user, group)) => (user, Some(group).filter(|group| !group.is_empty())),
        None => (request.image_user.as_str(), None),
    };
    let find_by_uid = |uid: u32| parse_passwd(passwd_file).find(|entry| entry.uid == uid);
    let (uid, entry) = match request.uid {
        Some(uid) => (uid, find_by_uid(uid)),
        None if image_user.is_empty() => (0, find_by_uid(0)),
        // A numeric user is a uid, even if a user has that name.
        None => match (image_user.parse(), parse_passwd(passwd_file).find(|entry| entry.name == image_user)) {
            (Ok(uid), _) => (uid, find_by_uid(uid)),
            (Err(_), Some(entry)) => (entry.uid, Some(entry)),
            (Err(_), None) => return Err(UserError::UnknownUser(image_user.to_owned())),
        },
    };
    let gid = match (request.gid, image_group) {
        (Some(gid), _) => gid,
        // The image's group applies only if the image's user does.
        (None, Some(name)) if request.uid.is_none() => {
            match (name.parse(), parse_groups(group_file).find(|(group_name, ..)| *group_name == name)) {
                (Ok(gid), _) | (Err(_), Some((_, gid, _))) => gid,
                (Err(_), None) => return Err(UserError::UnknownGroup(name.to_owned())),
            }
        }
        (None, _) => entry.as_ref().map_or(0, |entry| entry.gid),
    };
    let mut group_ids = vec![gid];
    if let Some(entry) = entry.as_ref().filter(|_| !request.strict_groups) {
        group_ids.extend(
            parse_groups(group_file)
                .filter(|(_, _, members)| members.split(',').any(|name| name == entry.name))
                .map(|(_, gid, _)| gid),
        );
    }
    group_ids.extend(&request.supplemental_groups);
    group_ids.sort_unstable();
    group_ids.dedup();
    if uid > MAX_ID || group_ids.last().is_some_and(|gid| *gid > MAX_ID) {
        return Err(UserError::IdOutOfRange);
    }
    if request.non_root && uid == 0 {
        return Err(UserError::RootForbidden);
    }
    let home = entry.map(|entry| entry.home.to_owned()).filter(|home| !home.is_empty());
    Ok(ResolvedUser { uid, gid, groups: group_ids, home: home.unwrap_or_else(|| "/".to_owned()) })
}

struct PasswdEntry<'a> {
    name: &'a str,
    uid: u32,
    gid: u32,
    home: &'a str,
}

fn parse_passwd(passwd_file: &str) -> impl Iterator<Item = PasswdEntry<'_>> {
    passwd_file.lines().filter_map(|line| {
        let mut fields = line.split(':');
        let (name, _, uid, gid) = (fields.next()?, fields.next()?, fields.next()?, fields.next()?);
        let (_, home) = (fields.next(), fields.next().unwrap_or_default());
        Some(PasswdEntry { name, uid: uid.parse().ok()?, gid: gid.parse().ok()?, home })
    })
}

/// Yields the name, gid and comma-separated members of each group.
fn parse_groups(group_file: &str) -> impl Iterator<Item = (&str, u32, &str)> {
    group_file.lines().filter_map(|line| {
        let mut fields = line.split(':');
        let (name, _, gid) = (fields.next()?, fields.next()?, fields.next()?);
        Some((name, gid.parse().ok()?, fields.next().unwrap_or_default()))
    })
}
