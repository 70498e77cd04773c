//! Former names of public items, re-exported at their original paths.

use std::io;
use std::path::Path;
use std::process::Command;

/// The former name of [`crate::listen_fds`].
pub mod passed {
    /// See [`crate::listen_fds::descriptor`].
    #[deprecated(note = "moved to `listen_fds::descriptor`")]
    pub fn descriptor(name: &str) -> std::io::Result<Option<std::os::fd::OwnedFd>> {
        crate::listen_fds::descriptor(name)
    }
}

/// The former name of [`crate::sched`].
pub mod turns {
    /// See [`crate::sched::set_batch_policy`].
    #[deprecated(note = "renamed to `sched::set_batch_policy`")]
    pub fn interrupt_nobody() -> std::io::Result<()> {
        crate::sched::set_batch_policy()
    }
}

/// See [`crate::child::reap_automatically`].
#[deprecated(note = "renamed to `reap_automatically`")]
pub fn forget() {
    crate::child::reap_automatically();
}

/// See [`crate::memory::trim`].
#[deprecated(note = "renamed to `trim`")]
pub fn give_back() {
    crate::memory::trim();
}

/// See [`crate::isolation::drop_privileges`].
#[deprecated(note = "renamed to `drop_privileges`")]
pub fn give_up_privileges(uid: u32, gid: u32) -> io::Result<()> {
    crate::isolation::drop_privileges(uid, gid)
}

/// See [`crate::isolation::bind_mount_in_child`].
#[deprecated(note = "renamed to `bind_mount_in_child`")]
pub fn show_instead(command: &mut Command, source: &Path, target: &Path) -> io::Result<()> {
    crate::isolation::bind_mount_in_child(command, source, target)
}
