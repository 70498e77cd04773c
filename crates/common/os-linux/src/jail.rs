//! Starts a detached process with its own namespaces, root directory, user and cgroups.
//!
//! The set-up runs between `fork` and `exec` in a copy of a multithreaded process, where it must not allocate. So
//! [`Jail`] prepares every path and string beforehand.

use crate::process::{self, DetachedOptions, Process};
use rustix::fs::{self as raw, CWD, FileType, Gid, Mode, OFlags, Uid};
use rustix::io::{Errno, FdFlags};
use rustix::mount::{self, MountFlags, MountPropagationFlags, UnmountFlags};
use rustix::thread::{self, UnshareFlags};
use std::ffi::{CStr, CString};
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The directory in which the new root is assembled. It exists on every host, and contains no source of a bind mount.
const STAGING_DIR: &CStr = c"/sys";
/// The uid and gid inside a user namespace. It is not 0, so `exec` drops all capabilities.
const NAMESPACE_UID: u32 = 1000;

/// The user of a jailed process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum User {
    /// The uid and gid are `base` plus the process ID, so no other running jail has them. Requires root.
    Unique {
        /// The first ID of a range of 2^22 unused IDs.
        base: u32,
    },
    /// The caller's user, in a new user namespace.
    Namespaced,
}

/// The network namespace of a jailed process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Network {
    /// A new namespace without a usable interface.
    Empty,
    /// The caller's namespace.
    Host,
}

/// One entry of the new root. Paths are relative to it.
#[derive(Debug)]
enum Entry {
    Directory(CString),
    File(CString),
    Bind { source: CString, target: CString, is_writable: bool },
    Device { target: CString, device_number: u64 },
    Copy { source: File, target: CString },
}

/// New mount, IPC and UTS namespaces with an initially empty root directory.
#[derive(Debug)]
pub struct Jail {
    user: User,
    network: Network,
    entries: Vec<Entry>,
    bound_paths: Vec<PathBuf>,
    copied_bytes: u64,
}

impl Jail {
    /// A jail that contains no files.
    #[must_use]
    pub fn new(user: User, network: Network) -> Self {
        Self { user, network, entries: Vec::new(), bound_paths: Vec::new(), copied_bytes: 0 }
    }

    /// Mounts a file or directory read-only at its own absolute path.
    ///
    /// # Errors
    /// When it does not exist.
    pub fn bind(&mut self, path: &Path) -> io::Result<()> {
        let is_directory = fs::metadata(path)?.is_dir();
        if !self.bound_paths.iter().any(|bound| path.starts_with(bound)) {
            self.bound_paths.push(path.to_owned());
            self.add_mount(path, path, is_directory)?;
        }
        Ok(())
    }

    /// Mounts a file read-only at another path.
    ///
    /// # Errors
    /// When a path contains a NUL byte.
    pub fn bind_file_at(&mut self, source: &Path, target: &Path) -> io::Result<()> {
        self.add_mount(source, target, false)
    }

    /// Mounts a file at another path, so that the process can write to it if its mode allows that.
    ///
    /// # Errors
    /// When a path contains a NUL byte.
    pub fn bind_writable_file_at(&mut self, source: &Path, target: &Path) -> io::Result<()> {
        let target = self.add_parents(target)?;
        self.entries.push(Entry::File(target.clone()));
        self.entries.push(Entry::Bind { source: c_path(source)?, target, is_writable: true });
        Ok(())
    }

    /// Gives the process the caller's access to a character device.
    ///
    /// # Errors
    /// When it does not exist.
    pub fn device(&mut self, path: &Path) -> io::Result<()> {
        let metadata = fs::metadata(path)?;
        // A user namespace cannot create device nodes, and a device that all users can open needs no new node.
        if self.user == User::Namespaced || metadata.mode() & 0o006 == 0o006 {
            return self.bind(path);
        }
        let target = self.add_parents(path)?;
        self.entries.push(Entry::Device { target, device_number: metadata.rdev() });
        Ok(())
    }

    /// Gives the process a writable copy of a file, held in memory.
    ///
    /// # Errors
    /// When it cannot be opened.
    pub fn copy(&mut self, source: &Path, target: &Path) -> io::Result<()> {
        let (source, target) = (File::open(source)?, self.add_parents(target)?);
        self.copied_bytes += source.metadata()?.len();
        self.entries.push(Entry::Copy { source, target });
        Ok(())
    }

    fn add_mount(&mut self, source: &Path, target: &Path, is_directory: bool) -> io::Result<()> {
        let target = self.add_parents(target)?;
        self.entries.push(if is_directory { Entry::Directory(target.clone()) } else { Entry::File(target.clone()) });
        self.entries.push(Entry::Bind { source: c_path(source)?, target, is_writable: false });
        Ok(())
    }

    /// Adds the directories above `path`, and returns it relative to the new root.
    fn add_parents(&mut self, path: &Path) -> io::Result<CString> {
        let relative = path.strip_prefix("/").map_err(|_| io::ErrorKind::InvalidInput)?;
        let mut parent = PathBuf::new();
        for component in relative.parent().into_iter().flatten() {
            parent.push(component);
            self.entries.push(Entry::Directory(c_path(&parent)?));
        }
        c_path(relative)
    }

    /// Returns the function that moves a forked child into the jail.
    fn into_pre_exec_hook(self) -> io::Result<impl Fn() -> io::Result<()> + Send + Sync> {
        let uid_map = format!("{NAMESPACE_UID} {} 1", rustix::process::geteuid().as_raw());
        let gid_map = format!("{NAMESPACE_UID} {} 1", rustix::process::getegid().as_raw());
        let root_options = CString::new(format!("mode=755,nr_inodes=256,size={}", self.copied_bytes + 4096))?;
        let mut flags = UnshareFlags::NEWNS | UnshareFlags::NEWIPC | UnshareFlags::NEWUTS;
        flags.set(UnshareFlags::NEWNET, self.network == Network::Empty);
        flags.set(UnshareFlags::NEWUSER, self.user == User::Namespaced);
        Ok(move || {
            // SAFETY: the forked child has one thread, and its descriptor table is not unshared.
            #[allow(unsafe_code)]
            unsafe { thread::unshare_unsafe(flags) }?;
            if self.user == User::Namespaced {
                write_file(c"/proc/self/setgroups", "deny")?;
                write_file(c"/proc/self/uid_map", &uid_map)?;
                write_file(c"/proc/self/gid_map", &gid_map)?;
            }
            mount::mount_change(c"/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
            mount::mount(c"tmpfs", STAGING_DIR, c"tmpfs", MountFlags::NOSUID, root_options.as_c_str())?;
            rustix::process::chdir(STAGING_DIR)?;
            let umask = rustix::process::umask(Mode::empty());
            self.entries.iter().try_for_each(Entry::create)?;
            rustix::process::umask(umask);
            rustix::process::pivot_root(c".", c".")?;
            mount::unmount(c".", UnmountFlags::DETACH)?;
            rustix::process::chdir(c"/")?;
            if let User::Unique { base } = self.user {
                let id = base + std::process::id();
                let (uid, gid) = (Uid::from_raw(id), Gid::from_raw(id));
                thread::set_thread_groups(&[])?;
                thread::set_thread_res_gid(gid, gid, gid)?;
                thread::set_thread_res_uid(uid, uid, uid)?;
            }
            Ok(thread::set_no_new_privs(true)?)
        })
    }
}

impl Entry {
    fn create(&self) -> io::Result<()> {
        let (flags, mode) = (OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC, Mode::from(0o666));
        match self {
            Self::Directory(path) => match raw::mkdir(path, Mode::from(0o755)) {
                Ok(()) | Err(Errno::EXIST) => Ok(()),
                Err(error) => Err(error.into()),
            },
            Self::File(path) => Ok(raw::open(path, flags, mode).map(drop)?),
            Self::Bind { source, target, is_writable } => {
                mount::mount_bind_recursive(source, target)?;
                let attributes = libc::MOUNT_ATTR_NOSUID | if *is_writable { 0 } else { libc::MOUNT_ATTR_RDONLY };
                crate::isolation::set_mount_attributes(CWD, target, libc::AT_RECURSIVE, (attributes, 0))
            }
            Self::Device { target, device_number } => {
                Ok(raw::mknodat(CWD, target, FileType::CharacterDevice, mode, *device_number)?)
            }
            Self::Copy { source, target } => crate::sparse::copy(source, raw::open(target, flags, mode)?),
        }
    }
}

/// The confinement of a process. The default is none.
#[derive(Debug, Default)]
pub struct Confinement {
    /// Its namespaces, root directory and user.
    pub jail: Option<Jail>,
    /// Open `cgroup.procs` or `tasks` files of the cgroups that it joins.
    pub cgroups: Vec<OwnedFd>,
    /// Descriptors that it inherits under their present numbers.
    pub inherited: Vec<OwnedFd>,
}

/// Starts a process as [`process::spawn_detached`] does, and confines it.
///
/// # Errors
/// When the kernel rejects a step, or the program cannot be started.
pub fn spawn(mut command: Command, options: DetachedOptions, confinement: Confinement) -> io::Result<Process> {
    let Confinement { jail, cgroups, inherited } = confinement;
    let enter_jail = jail.map(Jail::into_pre_exec_hook).transpose()?;
    let confine = move || {
        // PID 0 stands for the writing process.
        cgroups.iter().try_for_each(|cgroup| rustix::io::write(cgroup, b"0").map(drop))?;
        inherited.iter().try_for_each(|fd| rustix::io::fcntl_setfd(fd, FdFlags::empty()))?;
        enter_jail.as_ref().map_or(Ok(()), |enter| enter())
    };
    process::detach(&mut command, options);
    // SAFETY: the closure runs between fork and exec. It makes only system calls, and neither allocates nor locks.
    #[allow(unsafe_code)]
    unsafe {
        command.pre_exec(confine);
    }
    process::spawn(&mut command)
}

fn write_file(path: &CStr, content: &str) -> io::Result<()> {
    rustix::io::write(raw::open(path, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())?, content.as_bytes())?;
    Ok(())
}

fn c_path(path: &Path) -> io::Result<CString> {
    Ok(CString::new(path.as_os_str().as_bytes())?)
}
