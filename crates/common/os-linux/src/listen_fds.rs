//! Named file descriptors that are inherited through systemd's `LISTEN_FDS` protocol.

#[cfg(test)]
mod tests;

use std::io;
use std::os::fd::{FromRawFd, OwnedFd, RawFd};

/// The first descriptor after standard input, output and error.
const LISTEN_FDS_START: RawFd = 3;

/// Returns a duplicate of the descriptor named `name` in `LISTEN_FDNAMES`, if `LISTEN_PID` is this process.
///
/// The original stays open, so the call can be repeated, but it is marked close-on-exec.
///
/// # Errors
/// When the variables name a descriptor that is not open.
pub fn descriptor(name: &str) -> io::Result<Option<OwnedFd>> {
    let variable = |name| std::env::var(name).ok();
    let fd_number = fd_number(
        name,
        std::process::id(),
        variable("LISTEN_PID").as_deref(),
        variable("LISTEN_FDS").as_deref(),
        variable("LISTEN_FDNAMES").as_deref(),
    );
    fd_number.map(duplicate).transpose()
}

fn fd_number(
    name: &str,
    own_pid: u32,
    listen_pid: Option<&str>,
    count: Option<&str>,
    names: Option<&str>,
) -> Option<RawFd> {
    if listen_pid?.parse() != Ok(own_pid) {
        return None;
    }
    let count: usize = count?.parse().ok()?;
    let index = names?.split(':').take(count).position(|inherited| inherited == name)?;
    RawFd::try_from(index).ok()?.checked_add(LISTEN_FDS_START)
}

fn duplicate(inherited: RawFd) -> io::Result<OwnedFd> {
    // SAFETY: both calls accept any integer, fail on an invalid descriptor, and access no memory.
    #[allow(unsafe_code)]
    let new_fd = unsafe {
        libc::fcntl(inherited, libc::F_SETFD, libc::FD_CLOEXEC);
        libc::fcntl(inherited, libc::F_DUPFD_CLOEXEC, LISTEN_FDS_START)
    };
    if new_fd < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor is new and has no other owner.
    #[allow(unsafe_code)]
    Ok(unsafe { OwnedFd::from_raw_fd(new_fd) })
}
