//! Reseeds the kernel's random number generator in a VM that was restored from a snapshot.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::fd::AsRawFd;

/// The ioctl that forces a reseed, from `linux/random.h`.
const RNDRESEEDCRNG: libc::Ioctl = 0x5207;

/// Mixes `entropy` into the entropy pool and forces a reseed. Until then, VMs restored from the same snapshot generate
/// the same numbers.
///
/// # Errors
/// When the caller lacks `CAP_SYS_ADMIN`, or the generator is not initialized.
pub fn reseed(entropy: &[u8]) -> io::Result<()> {
    let mut device = OpenOptions::new().write(true).open("/dev/urandom")?;
    device.write_all(entropy)?;
    // SAFETY: this request takes no argument.
    #[allow(unsafe_code)]
    let result = unsafe { libc::ioctl(device.as_raw_fd(), RNDRESEEDCRNG) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
