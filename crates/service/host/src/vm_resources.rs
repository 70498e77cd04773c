//! The uids and the cgroup with which a server that is not root confines each of its VMs.
//!
//! Before each start of the server, root gives its account:
//!
//! - A user namespace with a range of uids that no other account has.
//! - Under systemd, the right to move processes between the two units of the service's slice. One runs the server, and the
//!   other has a delegated cgroup for the VMs.
//!
//! Delegating the server's own cgroup would not do. systemd starts a process in that cgroup, which the kernel refuses
//! while it has children with limits, so the server could not restart while a VM runs. `DelegateSubgroup=` avoids that
//! only in some versions of systemd.

use crate::account::Account;
use crate::error::{Error, Result};
use crate::files;
use crate::layout::{PROGRAM, ServiceLayout};
use crate::service_id::{ServerKind, ServiceId};
use os_linux::user_namespace::{self, ID_COUNT};
use runtime::IoContext;
use std::ops::Range;
use std::path::{Path, PathBuf};

/// The start of a range that neither systemd nor the default `/etc/subuid` allocation uses. A server that runs as root
/// takes its first [`ID_COUNT`] uids.
const FIRST_UID: u32 = 0x7000_0000;
/// The numbers of the named bidders' ranges. The next range ends at 2^31, and systemd reserves a part of it.
const NAMED_RANGES: Range<u32> = 3..63;

/// The file on which the user namespace of a service is mounted.
pub fn delegated_user_namespace(id: &ServiceId) -> PathBuf {
    format!("/run/{PROGRAM}/{}.userns", id.label()).into()
}

/// The directory of the delegated cgroup of a service. It exists only under systemd with cgroup v2.
pub fn delegated_cgroup(id: &ServiceId) -> PathBuf {
    slice_dir(id).join(unit_name(id))
}

pub(crate) fn unit_name(id: &ServiceId) -> String {
    format!("{PROGRAM}-{}-vms.service", id.label())
}

pub(crate) fn slice_name(id: &ServiceId) -> String {
    // A hyphen would put the slice inside that of another bidder, whose account could then move its processes.
    format!("system-socialweb-{}.slice", id.label().replace('-', "_"))
}

pub(crate) fn slice_dir(id: &ServiceId) -> PathBuf {
    Path::new("/sys/fs/cgroup/system.slice/system-socialweb.slice").join(slice_name(id))
}

/// The uids of a service's VMs on the host, unless its server runs as root. Returns `None` if it has no range.
pub(crate) fn uids(layout: &ServiceLayout) -> Result<Option<Range<u32>>> {
    let first = range_number(layout)?.map(|number| FIRST_UID + number * ID_COUNT);
    Ok(first.map(|first| first..first + ID_COUNT))
}

fn range_number(layout: &ServiceLayout) -> Result<Option<u32>> {
    match (layout.id.kind(), layout.id.name()) {
        (ServerKind::Gateway, _) => Ok(Some(1)),
        (ServerKind::Bidder, None) => Ok(Some(2)),
        (ServerKind::Bidder, Some(_)) => read_range_number(&layout.uid_range_file()),
        (ServerKind::Requester, _) => Ok(None),
    }
}

fn read_range_number(file: &Path) -> Result<Option<u32>> {
    let Some(bytes) = files::read(file)? else { return Ok(None) };
    match String::from_utf8_lossy(&bytes).trim().parse() {
        Ok(number) if NAMED_RANGES.contains(&number) => Ok(Some(number)),
        _ => Err(Error::Refused(format!("{} is damaged; delete it, and uninstall its bidder", file.display()))),
    }
}

/// Assigns a free range of uids to a named bidder, which keeps it until it is uninstalled. The caller holds the lock of
/// the host.
pub(crate) fn reserve_uids(layout: &ServiceLayout) -> Result<()> {
    if layout.id.name().is_none() || range_number(layout)?.is_some() {
        return Ok(());
    }
    let mut used = Vec::new();
    for other in ServiceLayout::list(&layout.root)? {
        used.extend(range_number(&other)?);
    }
    let Some(number) = NAMED_RANGES.into_iter().find(|number| !used.contains(number)) else {
        return Err(Error::Refused(format!("a host can have {} named bidders; uninstall one", NAMED_RANGES.len())));
    };
    files::replace(&layout.uid_range_file(), format!("{number}\n").as_bytes(), 0o644)
}

/// Gives the account the resources of a service, unless it has them. Requires root.
pub(crate) fn grant(id: &ServiceId, user: &str) -> Result<()> {
    let account = Account::get(user)?;
    if account.uid == 0 {
        return Ok(());
    }
    let Some(uids) = uids(&ServiceLayout::new("/", id.clone()))? else {
        return Err(Error::Refused(format!("the {id} has no uids for VMs; run `{PROGRAM} service install {id}`")));
    };
    // A move needs write access to this file of the cgroups' common ancestor. The slice has no other processes.
    let procs_file = slice_dir(id).join("cgroup.procs");
    if procs_file.exists() {
        std::os::unix::fs::chown(&procs_file, Some(account.uid), None).path_context("set the owner of", &procs_file)?;
    }
    let file = delegated_user_namespace(id);
    if user_namespace::open(&file).path_context("open", &file)?.is_none() {
        files::create_directory(file.parent().expect("the file is in a directory"), 0o755)?;
        let created = user_namespace::create(&file, account.uid, account.gid, uids.start);
        created.path_context("create the user namespace", &file)?;
    }
    Ok(())
}

/// Takes back the resources of a service, so that it can be installed with another account.
pub(crate) fn revoke(id: &ServiceId) -> Result<()> {
    let procs_file = slice_dir(id).join("cgroup.procs");
    let restored = durable_files::ignore_not_found(std::os::unix::fs::chown(&procs_file, Some(0), None));
    restored.path_context("set the owner of", &procs_file)?;
    let file = delegated_user_namespace(id);
    Ok(user_namespace::remove(&file).path_context("remove", &file)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_service_keeps_its_own_uids() {
        let root = tempfile::tempdir().unwrap();
        let reserve = |id: &str| {
            let layout = ServiceLayout::new(root.path(), id.parse::<ServiceId>().unwrap());
            files::create_directory(&layout.program_dir(), 0o755).unwrap();
            reserve_uids(&layout).unwrap();
            uids(&layout).unwrap().unwrap().start
        };
        let first_uids = ["bidder@b", "bidder@a", "bidder@b", "gateway", "bidder"].map(reserve);
        assert_eq!(first_uids, [0x70c0_0000, 0x7100_0000, 0x70c0_0000, 0x7040_0000, 0x7080_0000]);
    }
}
