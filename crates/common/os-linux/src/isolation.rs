//! Walls around a process that is being made: forks, namespaces of its own, mounts that it cannot write.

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

/// Makes a copy of this process, which must have no other thread: a lock that one held would stay locked in the copy.
///
/// # Errors
/// When this process has more threads, or the kernel makes no more processes.
pub fn fork() -> io::Result<Fork> {
    one_thread()?;
    // SAFETY: this thread is the only one, so nothing in the copy is left half done.
    #[allow(unsafe_code)]
    let pid = unsafe { libc::fork() };
    match pid {
        -1 => Err(io::Error::last_os_error()),
        pid => Ok(Pid::from_raw(pid).map_or(Fork::Child, Fork::Parent)),
    }
}

/// Moves this process, which must have no other thread, into new namespaces; of a process namespace, its children.
///
/// # Errors
/// When this process has more threads, or the kernel refuses, as it does without `CAP_SYS_ADMIN` and a user namespace.
pub fn unshare(flags: UnshareFlags) -> io::Result<()> {
    one_thread()?;
    // SAFETY: unsharing the table of descriptors is what can break others, and there is no other thread.
    #[allow(unsafe_code)]
    unsafe { rustix::thread::unshare_unsafe(flags) }.map_err(Into::into)
}

fn one_thread() -> io::Result<()> {
    // Changes nothing, and is refused to a process with more threads; see unshare(2).
    let check = UnshareFlags::from_bits_retain(libc::CLONE_THREAD.cast_unsigned());
    // SAFETY: it changes nothing.
    #[allow(unsafe_code)]
    let alone = match unsafe { rustix::thread::unshare_unsafe(check) } {
        Ok(()) => true,
        Err(Errno::INVAL) => false,
        // A filter of system calls may not let it through.
        Err(_) => std::fs::read_dir("/proc/self/task")?.count() == 1,
    };
    if alone { Ok(()) } else { Err(io::Error::other("this process has several threads, and only one is allowed here")) }
}

/// Gives up every privilege, for this thread and for whatever program it becomes: root becomes the user and group, and
/// anybody loses the capabilities that a user namespace gave. To be called while there is one thread.
///
/// # Errors
/// When the kernel refuses, after which the process must end.
pub fn give_up_privileges(uid: u32, gid: u32) -> io::Result<()> {
    one_thread()?;
    become_user(uid, gid, &[], CapabilitySet::empty())?;
    Ok(rustix::thread::set_no_new_privs(true)?)
}

/// Becomes a user, if this is root, and keeps no capability but these, for this thread and for whatever program it becomes.
/// To be called while there is one thread.
///
/// # Errors
/// When the kernel refuses, after which the process must end.
pub fn become_user(uid: u32, gid: u32, groups: &[u32], keep: CapabilitySet) -> io::Result<()> {
    for capability in (0..u64::BITS).map(|number| CapabilitySet::from_bits_retain(1 << number)) {
        if keep.contains(capability) {
            continue;
        }
        match rustix::thread::remove_capability_from_bounding_set(capability) {
            Ok(()) => {}
            Err(Errno::INVAL) => break, // The kernel knows no more of them.
            // Without privileges there is nothing to give up.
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
    let kept = rustix::thread::capabilities(None)?.permitted.intersection(keep);
    let sets = CapabilitySets { effective: kept, permitted: kept, inheritable: CapabilitySet::empty() };
    Ok(rustix::thread::set_capabilities(None, sets)?)
}

/// Makes the mount at `path` and all below it read-only, or writable again.
///
/// # Errors
/// When `path` is no mount point or the kernel refuses.
pub fn set_read_only(path: &Path, read_only: bool) -> io::Result<()> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    let flag = libc::MOUNT_ATTR_RDONLY;
    change_mount(CWD, &path, libc::AT_RECURSIVE, if read_only { (flag, 0) } else { (0, flag) })
}

/// Makes one mount read-only, and none below it. It may be one that is not to be seen anywhere yet.
///
/// # Errors
/// When the descriptor is not of a mount's root or the kernel refuses.
pub fn make_read_only(mount: impl AsFd) -> io::Result<()> {
    change_mount(mount.as_fd(), c"", libc::AT_EMPTY_PATH, (libc::MOUNT_ATTR_RDONLY, 0))
}

/// Makes devices that are files of a mount, or of one below it, unusable there.
///
/// # Errors
/// When the descriptor is not of a mount's root or the kernel refuses.
pub fn forbid_devices(mount: impl AsFd) -> io::Result<()> {
    change_mount(mount.as_fd(), c"", libc::AT_EMPTY_PATH | libc::AT_RECURSIVE, (libc::MOUNT_ATTR_NODEV, 0))
}

pub(crate) fn change_mount(
    directory: BorrowedFd<'_>,
    path: &CStr,
    flags: libc::c_int,
    (set, clear): (u64, u64),
) -> io::Result<()> {
    let attributes = libc::mount_attr { attr_set: set, attr_clr: clear, propagation: 0, userns_fd: 0 };
    // SAFETY: the path ends in NUL, the structure is as long as said, and both live until the call returns.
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

/// Installs a filter of system calls, for this thread and whatever program it becomes. Each instruction is a `sock_filter` of
/// the kernel: code, the two jumps, and the number.
///
/// # Errors
/// When the kernel refuses, as it does without `CAP_SYS_ADMIN` unless new privileges are forbidden.
pub fn filter_system_calls(program: impl IntoIterator<Item = (u16, u8, u8, u32)>) -> io::Result<()> {
    let mut filter: Vec<libc::sock_filter> =
        program.into_iter().map(|(code, jt, jf, k)| libc::sock_filter { code, jt, jf, k }).collect();
    let length = u16::try_from(filter.len()).map_err(io::Error::other)?;
    let program = libc::sock_fprog { len: length, filter: filter.as_mut_ptr() };
    // SAFETY: the program is as long as said and lives until the call returns; the kernel checks and copies it.
    #[allow(unsafe_code)]
    let result = unsafe { libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, 0, &raw const program) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Lets the program of `command`, and nobody else, find the content of one directory in place of another's.
///
/// # Errors
/// When a path has a NUL character. What the kernel refuses is an error of the command's start.
pub fn show_instead(command: &mut Command, content: &Path, place: &Path) -> io::Result<()> {
    let [content, place] = [content, place].map(|path| CString::new(path.as_os_str().as_bytes()));
    let (content, place) = (content?, place?);
    let (uid, gid) = (rustix::process::geteuid(), rustix::process::getegid());
    let own_ids = (!uid.is_root()).then(|| (format!("{uid} {uid} 1"), format!("{gid} {gid} 1")));
    let enter = move || {
        let mut namespaces = UnshareFlags::NEWNS;
        namespaces.set(UnshareFlags::NEWUSER, own_ids.is_some());
        // SAFETY: a forked child has one thread.
        #[allow(unsafe_code)]
        unsafe { rustix::thread::unshare_unsafe(namespaces) }?;
        if let Some((uid, gid)) = &own_ids {
            for (file, text) in [(c"uid_map", uid.as_str()), (c"setgroups", "deny"), (c"gid_map", gid)] {
                let own = rustix::fs::openat(CWD, c"/proc/self", OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
                let file = rustix::fs::openat(own, file, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())?;
                rustix::io::write(file, text.as_bytes())?;
            }
        }
        mount_change(c"/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
        Ok(mount_bind(content.as_c_str(), place.as_c_str())?)
    };
    // SAFETY: the closure runs between fork and exec. It only makes system calls with texts that are ready, allocates
    // nothing and takes no lock.
    #[allow(unsafe_code)]
    unsafe {
        command.pre_exec(enter);
    }
    Ok(())
}

/// Makes 127.0.0.1 work in a new network namespace.
///
/// # Errors
/// When the kernel refuses.
pub fn raise_loopback() -> io::Result<()> {
    let socket = rustix::net::socket(AddressFamily::INET, SocketType::DGRAM, None)?;
    // SAFETY: all zeros is a valid value of this structure of integers.
    #[allow(unsafe_code)]
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (to, from) in request.ifr_name.iter_mut().zip(b"lo") {
        *to = from.cast_signed();
    }
    request.ifr_ifru.ifru_flags = (libc::IFF_UP | libc::IFF_RUNNING) as libc::c_short;
    // SAFETY: the request is complete and outlives the call, which reads it only.
    #[allow(unsafe_code)]
    let result = unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCSIFFLAGS, &raw const request) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
