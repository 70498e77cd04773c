//! A user namespace that root creates for an unprivileged account, and keeps alive by mounting it on a file.
//!
//! The account owns the namespace, so it can join it, use every ID that is mapped there, and signal the processes in it.
//! This needs neither a capability nor a setuid program. See [`Jail::join_user_namespace`](crate::jail::Jail).

use rustix::io::Errno;
use rustix::mount::{UnmountFlags, mount_bind, unmount};
use rustix::net::{
    self, AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketFlags, SocketType,
};
use rustix::thread::{self, LinkNameSpaceType, UnshareFlags};
use std::fs::{self, File};
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The number of IDs that a namespace gets in addition to its owner's. It is the kernel's limit of process IDs.
pub const ID_COUNT: u32 = 1 << 22;
/// The first of these IDs, as the processes in the namespace see it.
pub const FIRST_INNER_ID: u32 = 0x7000_0000;

/// Creates a namespace that belongs to `uid` and `gid`, and mounts it on `path`. It maps [`ID_COUNT`] uids and gids to
/// those of the host from `first_id` on. Requires root.
///
/// # Errors
/// When the host denies user namespaces to the account, or mounts to the caller.
pub fn create(path: &Path, uid: u32, gid: u32, first_id: u32) -> io::Result<()> {
    // The process keeps the namespace alive until its input is closed.
    let mut command = Command::new("cat");
    command.uid(uid).gid(gid).current_dir("/").stdin(Stdio::piped()).stdout(Stdio::null());
    // SAFETY: the closure runs between fork and exec, in a process with one thread, and makes one system call.
    #[allow(unsafe_code)]
    unsafe {
        command.pre_exec(|| Ok(thread::unshare_unsafe(UnshareFlags::NEWUSER)?));
    }
    let mut child = command.spawn()?;
    let proc_dir = PathBuf::from(format!("/proc/{}", child.id()));
    let map_and_mount = || {
        let id_map = |own_id| format!("{own_id} {own_id} 1\n{FIRST_INNER_ID} {first_id} {ID_COUNT}\n");
        // Dropping a group could lift a restriction that applies to its members.
        fs::write(proc_dir.join("setgroups"), "deny")?;
        fs::write(proc_dir.join("uid_map"), id_map(uid))?;
        fs::write(proc_dir.join("gid_map"), id_map(gid))?;
        File::create(path)?;
        Ok(mount_bind(proc_dir.join("ns/user"), path)?)
    };
    let result = map_and_mount();
    child.wait()?;
    result
}

/// Opens the namespace that is mounted on `path`. Returns `None` if there is none.
pub fn open(path: &Path) -> io::Result<Option<File>> {
    const NSFS_MAGIC: rustix::fs::FsWord = 0x6e73_6673;
    match File::open(path) {
        Ok(file) => Ok((rustix::fs::fstatfs(&file)?.f_type == NSFS_MAGIC).then_some(file)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Creates a pair of datagram sockets that belong to a new, empty network namespace. The caller must own `namespace`.
///
/// # Errors
/// When the kernel rejects a step.
pub fn isolated_datagram_pair(namespace: &File) -> io::Result<(UnixDatagram, UnixDatagram)> {
    // Only a process with one thread can join a user namespace, so a child creates the sockets and sends them back.
    let ((receiver, sender), namespace) = (UnixDatagram::pair()?, namespace.try_clone()?);
    let create_and_send = move || {
        thread::move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::User))?;
        // SAFETY: the forked child has one thread, and its descriptor table is not unshared.
        #[allow(unsafe_code)]
        unsafe { thread::unshare_unsafe(UnshareFlags::NEWNET) }?;
        let (first, second) = net::socketpair(AddressFamily::UNIX, SocketType::DGRAM, SocketFlags::CLOEXEC, None)?;
        let sockets = [first.as_fd(), second.as_fd()];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&sockets));
        net::sendmsg(&sender, &[IoSlice::new(&[0])], &mut control, SendFlags::empty())?;
        Ok(())
    };
    let mut command = Command::new("true");
    // SAFETY: the closure runs between fork and exec. It makes only system calls, and neither allocates nor locks.
    #[allow(unsafe_code)]
    unsafe {
        command.pre_exec(create_and_send);
    }
    command.status()?;

    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let flags = RecvFlags::CMSG_CLOEXEC | RecvFlags::DONTWAIT;
    net::recvmsg(&receiver, &mut [IoSliceMut::new(&mut [0])], &mut control, flags)?;
    let sockets: Vec<OwnedFd> = match control.drain().next() {
        Some(RecvAncillaryMessage::ScmRights(sockets)) => sockets.collect(),
        _ => Vec::new(),
    };
    // The kernel drops the descriptors for which the process has no room.
    let [first, second] = <[OwnedFd; 2]>::try_from(sockets).map_err(|_| Errno::MFILE)?;
    Ok((first.into(), second.into()))
}

/// Unmounts and deletes `path`, if it exists. Processes in the namespace keep running.
///
/// # Errors
/// When the caller is not root.
pub fn remove(path: &Path) -> io::Result<()> {
    // Concurrent calls of `create` leave several mounts.
    while open(path)?.is_some() {
        unmount(path, UnmountFlags::DETACH)?;
    }
    match rustix::fs::unlink(path) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
