//! Classic BPF filters on sockets (`SO_ATTACH_FILTER`).

use std::io;
use std::os::fd::{AsFd, AsRawFd};

/// One instruction: opcode, jump offset if true, jump offset if false, and constant.
pub type Instruction = (u16, u8, u8, u32);

/// Makes the kernel drop every datagram for `socket` for which `program` returns 0. The filter cannot be removed.
///
/// # Errors
/// When the program is invalid or too long.
pub fn attach_locked(socket: impl AsFd, program: &[Instruction]) -> io::Result<()> {
    let mut filter: Vec<_> = program.iter().map(|&(code, jt, jf, k)| libc::sock_filter { code, jt, jf, k }).collect();
    let len = u16::try_from(filter.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
    set_option(&socket, libc::SO_ATTACH_FILTER, &libc::sock_fprog { len, filter: filter.as_mut_ptr() })?;
    set_option(&socket, libc::SO_LOCK_FILTER, &1_i32)
}

fn set_option<T>(socket: &impl AsFd, name: i32, value: &T) -> io::Result<()> {
    let (socket, length) = (socket.as_fd().as_raw_fd(), size_of::<T>() as libc::socklen_t);
    // SAFETY: the kernel only reads `length` bytes of `value`, and copies what they point to before it returns.
    #[allow(unsafe_code)]
    let result = unsafe { libc::setsockopt(socket, libc::SOL_SOCKET, name, std::ptr::from_ref(value).cast(), length) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
