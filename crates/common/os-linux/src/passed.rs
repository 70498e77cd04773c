//! Descriptors that whoever started this process passed to it by name, as systemd does.

#[cfg(test)]
mod tests;

use std::io;
use std::os::fd::{FromRawFd, OwnedFd, RawFd};

/// The first descriptor behind standard input, output and error.
const FIRST: RawFd = 3;

/// A descriptor of what was passed as `name`, or `None` when nothing was.
///
/// The variables `LISTEN_PID`, `LISTEN_FDS` and `LISTEN_FDNAMES` say what was passed to whom. The descriptor itself
/// stays, so that every call answers the same, but no program that this process starts gets it.
///
/// # Errors
/// When the variables name a descriptor that is not open.
pub fn descriptor(name: &str) -> io::Result<Option<OwnedFd>> {
    let variable = |name| std::env::var(name).ok();
    let number = number(
        name,
        std::process::id(),
        variable("LISTEN_PID").as_deref(),
        variable("LISTEN_FDS").as_deref(),
        variable("LISTEN_FDNAMES").as_deref(),
    );
    number.map(second_of).transpose()
}

fn number(name: &str, own: u32, pid: Option<&str>, count: Option<&str>, names: Option<&str>) -> Option<RawFd> {
    if pid?.parse() != Ok(own) {
        return None;
    }
    let count: usize = count?.parse().ok()?;
    let at = names?.split(':').take(count).position(|passed| passed == name)?;
    RawFd::try_from(at).ok()?.checked_add(FIRST)
}

fn second_of(passed: RawFd) -> io::Result<OwnedFd> {
    // SAFETY: both calls take any number and fail when it is no open descriptor. They change no memory.
    #[allow(unsafe_code)]
    let second = unsafe {
        libc::fcntl(passed, libc::F_SETFD, libc::FD_CLOEXEC);
        libc::fcntl(passed, libc::F_DUPFD_CLOEXEC, FIRST)
    };
    if second < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the kernel made this descriptor just now for this call alone.
    #[allow(unsafe_code)]
    Ok(unsafe { OwnedFd::from_raw_fd(second) })
}
