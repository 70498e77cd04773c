//! Primitives for sandboxing a process: fork, namespaces, privileges, mount attributes and seccomp.

#[cfg(test)]
mod tests;

use rustix::fs::{CWD, Mode, OFlags};
use rustix::io::Errno;
use rustix::mount::{MountPropagationFlags, mount_bind, mount_change};
use rustix::net::{AddressFamily, SocketType};
use rustix::process::{Gid, Pid, Uid};
use rustix::thread::{CapabilitySet, CapabilitySets, UnshareFlags};
use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

/// Which side of a [`fork`] this is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fork {
    /// The caller, with the id of its new child.
    Parent(Pid),
    /// The new process.
    Child,
}

/// Forks this process. It must be single-threaded, because another thread's locks would stay held in the child.
///
/// # Errors
/// When the process has several threads, or `fork` fails.
pub fn fork() -> io::Result<Fork> {
    ensure_single_threaded()?;
    // SAFETY: there is only one thread, so the child's state is consistent.
    #[allow(unsafe_code)]
    let pid = unsafe { libc::fork() };
    match pid {
        -1 => Err(io::Error::last_os_error()),
        pid => Ok(Pid::from_raw(pid).map_or(Fork::Child, Fork::Parent)),
    }
}

/// Moves this single-threaded process into new namespaces. A new PID namespace applies only to its children.
///
/// # Errors
/// When the process has several threads, or has neither `CAP_SYS_ADMIN` nor a new user namespace.
pub fn unshare(flags: UnshareFlags) -> io::Result<()> {
    ensure_single_threaded()?;
    // SAFETY: unsharing the descriptor table can only break other threads, and there are none.
    #[allow(unsafe_code)]
    unsafe { rustix::thread::unshare_unsafe(flags) }.map_err(Into::into)
}

fn ensure_single_threaded() -> io::Result<()> {
    // Unsharing CLONE_THREAD has no effect, and fails in a multithreaded process; see unshare(2).
    let clone_thread = UnshareFlags::from_bits_retain(libc::CLONE_THREAD.cast_unsigned());
    // SAFETY: it changes nothing.
    #[allow(unsafe_code)]
    let single_threaded = match unsafe { rustix::thread::unshare_unsafe(clone_thread) } {
        Ok(()) => true,
        Err(Errno::INVAL) => false,
        // A seccomp filter may deny the call.
        Err(_) => std::fs::read_dir("/proc/self/task")?.count() == 1,
    };
    if single_threaded {
        Ok(())
    } else {
        Err(io::Error::other("this process has several threads, and only one is allowed here"))
    }
}

/// Drops all capabilities and sets `no_new_privs`. Root also switches to `uid` and `gid`. The process must be
/// single-threaded.
///
/// # Errors
/// When a system call fails. The process must then exit.
pub fn drop_privileges(uid: u32, gid: u32) -> io::Result<()> {
    ensure_single_threaded()?;
    become_user(uid, gid, &[], CapabilitySet::empty())?;
    Ok(rustix::thread::set_no_new_privs(true)?)
}

/// Drops all capabilities except `keep`, also across `exec`. Root also switches to the given user and groups. The
/// process must be single-threaded.
///
/// # Errors
/// When a system call fails. The process must then exit.
pub fn become_user(uid: u32, gid: u32, groups: &[u32], keep: CapabilitySet) -> io::Result<()> {
    for capability in (0..u64::BITS).map(|number| CapabilitySet::from_bits_retain(1 << number)) {
        if keep.contains(capability) {
            continue;
        }
        match rustix::thread::remove_capability_from_bounding_set(capability) {
            Ok(()) => {}
            Err(Errno::INVAL) => break, // Past the kernel's last capability.
            // An unprivileged process has no capabilities to drop.
            Err(Errno::PERM) if !rustix::process::geteuid().is_root() => break,
            Err(error) => return Err(error.into()),
        }
    }
    if rustix::process::geteuid().is_root() {
        let groups: Vec<Gid> = groups.iter().copied().map(Gid::from_raw).collect();
        let (uid, gid) = (Uid::from_raw(uid), Gid::from_raw(gid));
        rustix::thread::set_thread_groups(&groups)?;
        rustix::thread::set_thread_res_gid(gid, gid, gid)?;
        rustix::thread::set_thread_res_uid(uid, uid, uid)?;
    }
    let retained = rustix::thread::capabilities(None)?.permitted.intersection(keep);
    let sets = CapabilitySets { effective: retained, permitted: retained, inheritable: CapabilitySet::empty() };
    Ok(rustix::thread::set_capabilities(None, sets)?)
}

/// Makes the mount at `path` and all below it read-only, or writable again.
///
/// # Errors
/// When `path` is not a mount point, or `mount_setattr` fails.
pub fn set_read_only(path: &Path, read_only: bool) -> io::Result<()> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    let flag = libc::MOUNT_ATTR_RDONLY;
    set_mount_attributes(CWD, &path, libc::AT_RECURSIVE, if read_only { (flag, 0) } else { (0, flag) })
}

/// Makes one mount read-only, without its submounts. The mount may be detached.
///
/// # Errors
/// When the descriptor is not the root of a mount, or `mount_setattr` fails.
pub fn make_read_only(mount: impl AsFd) -> io::Result<()> {
    set_mount_attributes(mount.as_fd(), c"", libc::AT_EMPTY_PATH, (libc::MOUNT_ATTR_RDONLY, 0))
}

/// Sets `nodev` on a mount and its submounts.
///
/// # Errors
/// When the descriptor is not the root of a mount, or `mount_setattr` fails.
pub fn forbid_devices(mount: impl AsFd) -> io::Result<()> {
    set_mount_attributes(mount.as_fd(), c"", libc::AT_EMPTY_PATH | libc::AT_RECURSIVE, (libc::MOUNT_ATTR_NODEV, 0))
}

pub(crate) fn set_mount_attributes(
    directory: BorrowedFd<'_>,
    path: &CStr,
    flags: libc::c_int,
    (set, clear): (u64, u64),
) -> io::Result<()> {
    let attributes = libc::mount_attr { attr_set: set, attr_clr: clear, propagation: 0, userns_fd: 0 };
    // SAFETY: the path is NUL-terminated, the size matches the struct, and both outlive the call.
    #[allow(unsafe_code)]
    let result = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            directory.as_raw_fd(),
            path.as_ptr(),
            flags,
            &raw const attributes,
            size_of::<libc::mount_attr>(),
        )
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Installs a seccomp filter on this thread. Each instruction has the fields of `sock_filter`: `(code, jt, jf, k)`.
///
/// # Errors
/// When the filter is invalid, or the thread has neither `CAP_SYS_ADMIN` nor `no_new_privs`.
pub fn filter_system_calls(program: impl IntoIterator<Item = (u16, u8, u8, u32)>) -> io::Result<()> {
    let mut filter: Vec<libc::sock_filter> =
        program.into_iter().map(|(code, jt, jf, k)| libc::sock_filter { code, jt, jf, k }).collect();
    let length = u16::try_from(filter.len()).map_err(io::Error::other)?;
    let program = libc::sock_fprog { len: length, filter: filter.as_mut_ptr() };
    // SAFETY: the length matches the program, which outlives the call. The kernel validates and copies it.
    #[allow(unsafe_code)]
    let result = unsafe { libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, 0, &raw const program) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Runs `command` in a private mount namespace in which `source` is bind-mounted over `target`.
///
/// # Errors
/// When a path contains a NUL byte. Mount errors are returned when the command is spawned.
pub fn bind_mount_in_child(command: &mut Command, source: &Path, target: &Path) -> io::Result<()> {
    let [source, target] = [source, target].map(|path| CString::new(path.as_os_str().as_bytes()));
    let (source, target) = (source?, target?);
    let (uid, gid) = (rustix::process::geteuid(), rustix::process::getegid());
    let id_maps = (!uid.is_root()).then(|| (format!("{uid} {uid} 1"), format!("{gid} {gid} 1")));
    let enter_namespace = move || {
        let mut namespaces = UnshareFlags::NEWNS;
        namespaces.set(UnshareFlags::NEWUSER, id_maps.is_some());
        // SAFETY: a forked child has one thread.
        #[allow(unsafe_code)]
        unsafe { rustix::thread::unshare_unsafe(namespaces) }?;
        if let Some((uid, gid)) = &id_maps {
            for (file, text) in [(c"uid_map", uid.as_str()), (c"setgroups", "deny"), (c"gid_map", gid)] {
                let proc_self = rustix::fs::openat(CWD, c"/proc/self", OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
                let file = rustix::fs::openat(proc_self, file, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())?;
                rustix::io::write(file, text.as_bytes())?;
            }
        }
        mount_change(c"/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
        Ok(mount_bind(source.as_c_str(), target.as_c_str())?)
    };
    // SAFETY: the closure runs between fork and exec. It makes only system calls, and neither allocates nor locks.
    #[allow(unsafe_code)]
    unsafe {
        command.pre_exec(enter_namespace);
    }
    Ok(())
}

/// Brings up the loopback interface of the current network namespace.
///
/// # Errors
/// When the caller lacks `CAP_NET_ADMIN`.
pub fn raise_loopback() -> io::Result<()> {
    let socket = rustix::net::socket(AddressFamily::INET, SocketType::DGRAM, None)?;
    // SAFETY: all zeros is a valid value of this structure of integers.
    #[allow(unsafe_code)]
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (name_byte, byte) in request.ifr_name.iter_mut().zip(b"lo") {
        *name_byte = libc::c_char::from_ne_bytes([*byte]);
    }
    request.ifr_ifru.ifru_flags = (libc::IFF_UP | libc::IFF_RUNNING) as libc::c_short;
    // SAFETY: the request is complete and outlives the call, which reads it only.
    #[allow(unsafe_code)]
    let result = unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCSIFFLAGS, &raw const request) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
