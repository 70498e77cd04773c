//! The uids and the cgroup with which a server that is not root confines each of its VMs.
//!
//! Before each start of the server, root gives its account:
//!
//! - A user namespace with a range of uids that no other account has.
//! - Under systemd, the right to move processes between the two units of the role's slice. One runs the server, and the
//!   other has a delegated cgroup for the VMs.
//!
//! Delegating the server's own cgroup would not do. systemd starts a process in that cgroup, which the kernel refuses
//! while it has children with limits, so the server could not restart while a VM runs. `DelegateSubgroup=` avoids that
//! only in some versions of systemd.

use crate::account::Account;
use crate::error::Result;
use crate::files;
use crate::layout::{PROGRAM, Role};
use os_linux::user_namespace::{self, ID_COUNT};
use runtime::IoContext;
use std::ops::Range;
use std::path::{Path, PathBuf};

/// The start of a range that neither systemd nor the default `/etc/subuid` allocation uses. A server that runs as root
/// takes its first [`ID_COUNT`] uids.
const FIRST_UID: u32 = 0x7000_0000;

/// The file on which the user namespace of a role is mounted.
#[must_use]
pub fn user_namespace_file(role: Role) -> PathBuf {
    format!("/run/{PROGRAM}/{role}.userns").into()
}

/// The directory of the delegated cgroup of a role. It exists only under systemd with cgroup v2.
#[must_use]
pub fn cgroup_dir(role: Role) -> PathBuf {
    slice_dir(role).join(unit_name(role))
}

pub(crate) fn unit_name(role: Role) -> String {
    format!("{PROGRAM}-{role}-vms.service")
}

pub(crate) fn slice_name(role: Role) -> String {
    format!("system-socialweb-{role}.slice")
}

pub(crate) fn slice_dir(role: Role) -> PathBuf {
    Path::new("/sys/fs/cgroup/system.slice/system-socialweb.slice").join(slice_name(role))
}

/// The uids of a role's VMs on the host, unless its server runs as root.
pub(crate) fn uids(role: Role) -> Range<u32> {
    let first = match role {
        Role::Gateway => FIRST_UID + ID_COUNT,
        Role::Bidder => FIRST_UID + 2 * ID_COUNT,
    };
    first..first + ID_COUNT
}

/// Gives the account the resources of a role, unless it has them. Requires root.
pub(crate) fn grant(role: Role, user: &str) -> Result<()> {
    let account = Account::get(user)?;
    if account.uid == 0 {
        return Ok(());
    }
    // A move needs write access to this file of the cgroups' common ancestor. The slice has no other processes.
    let procs_file = slice_dir(role).join("cgroup.procs");
    if procs_file.exists() {
        std::os::unix::fs::chown(&procs_file, Some(account.uid), None).path_context("set the owner of", &procs_file)?;
    }
    let file = user_namespace_file(role);
    if user_namespace::open(&file).path_context("open", &file)?.is_none() {
        files::create_directory(file.parent().expect("the file is in a directory"), 0o755)?;
        let created = user_namespace::create(&file, account.uid, account.gid, uids(role).start);
        created.path_context("create the user namespace", &file)?;
    }
    Ok(())
}

/// Takes back the resources of a role, so that it can be installed with another account.
pub(crate) fn revoke(role: Role) -> Result<()> {
    let procs_file = slice_dir(role).join("cgroup.procs");
    let restored = durable_files::ignore_not_found(std::os::unix::fs::chown(&procs_file, Some(0), None));
    restored.path_context("set the owner of", &procs_file)?;
    let file = user_namespace_file(role);
    Ok(user_namespace::remove(&file).path_context("remove", &file)?)
}
