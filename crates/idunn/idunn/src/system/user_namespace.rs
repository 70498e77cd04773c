//! Gives an unprivileged process the right to create other namespaces.

use os_linux::isolation::unshare;
use rustix::thread::UnshareFlags;
use std::{fs, io};

/// Moves this single-threaded process into a new user namespace, in which its user and group keep their IDs.
pub(crate) fn enter_new() -> io::Result<()> {
    let uid = rustix::process::geteuid().as_raw();
    let gid = rustix::process::getegid().as_raw();
    unshare(UnshareFlags::NEWUSER)?;
    fs::write("/proc/self/uid_map", format!("{uid} {uid} 1"))?;
    fs::write("/proc/self/setgroups", "deny")?;
    fs::write("/proc/self/gid_map", format!("{gid} {gid} 1"))
}
