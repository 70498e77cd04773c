//! The kernel's random numbers in a machine that is the copy of another.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::fd::AsRawFd;

/// `RNDRESEEDCRNG` of `linux/random.h`.
const RESEED: libc::Ioctl = 0x5207;

/// Mixes `secret` into the kernel's random numbers, which from here on depend on it. Two copies of one machine draw
/// the same numbers until each has had a secret of its own.
///
/// # Errors
/// When this process may not, or the kernel has no random numbers yet.
pub fn reseed(secret: &[u8]) -> io::Result<()> {
    let mut device = OpenOptions::new().write(true).open("/dev/urandom")?;
    device.write_all(secret)?;
    // SAFETY: this request takes no argument.
    #[allow(unsafe_code)]
    let result = unsafe { libc::ioctl(device.as_raw_fd(), RESEED) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
