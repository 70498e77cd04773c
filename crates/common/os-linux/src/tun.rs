//! Creates TUN interfaces.

use rustix::fs::{Mode, OFlags};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

/// Creates a TUN interface, which exists until the returned descriptor is closed. The descriptor is non-blocking, and
/// each read or write transfers one IP packet without any extra header.
///
/// # Errors
/// When the name is too long, the kernel has no TUN driver, or the caller lacks `CAP_NET_ADMIN`.
pub fn open(name: &str) -> io::Result<OwnedFd> {
    let device = rustix::fs::open("/dev/net/tun", OFlags::RDWR | OFlags::CLOEXEC | OFlags::NONBLOCK, Mode::empty())?;
    attach(&device, name, libc::IFF_TUN | libc::IFF_NO_PI)?;
    Ok(device)
}

/// Creates an interface for a descriptor of the TUN driver, in the network namespace in which that was opened.
pub(crate) fn attach(device: &OwnedFd, name: &str, flags: libc::c_int) -> io::Result<()> {
    if name.len() >= libc::IFNAMSIZ {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("the interface name {name:?} is too long")));
    }
    // A `struct ifreq`: the zero-terminated name, followed by the flags.
    let mut request = [0_u8; size_of::<libc::ifreq>()];
    request[..name.len()].copy_from_slice(name.as_bytes());
    request[libc::IFNAMSIZ..][..2].copy_from_slice(&(flags as u16).to_ne_bytes());
    // SAFETY: the kernel copies one `ifreq` from and to the buffer, which has that size and outlives the call.
    #[allow(unsafe_code)]
    let result = unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
