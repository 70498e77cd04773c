//! Starts a detached process with its own namespaces, root directory, user and cgroups.
//!
//! The set-up runs between `fork` and `exec` in a copy of a multithreaded process, where it must not allocate. So
//! [`Jail`] prepares every path and string beforehand.

use crate::process::{self, DetachedOptions, Process};
use crate::socket_filter::Instruction;
use crate::tap::TapNamespace;
use rustix::fs::{self as raw, CWD, FileType, Gid, Mode, OFlags, Uid};
use rustix::io::{Errno, FdFlags};
use rustix::mount::{self, MountFlags, MountPropagationFlags, UnmountFlags};
use rustix::process::Signal;
use rustix::thread::{self, LinkNameSpaceType, UnshareFlags};
use std::ffi::{CStr, CString};
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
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
    /// The uid and gid are `base` plus the process ID, so no other running jail has them. Requires root, or
    /// [`Jail::join_user_namespace`].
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
    SharedDirectory(CString),
    File(CString),
    Bind { source: CString, target: CString, is_writable: bool },
    Device { target: CString, device_number: u64 },
    Copy { source: File, target: CString },
}

/// New mount, IPC and UTS namespaces with an initially empty root directory.
#[derive(Debug)]
pub struct Jail {
    user: User,
    user_namespace: Option<OwnedFd>,
    dies_with_parent: bool,
    network: Network,
    tap_namespace: Option<TapNamespace>,
    entries: Vec<Entry>,
    bound_paths: Vec<PathBuf>,
    copied_bytes: u64,
}

impl Jail {
    /// A jail that contains no files.
    pub fn new(user: User, network: Network) -> Self {
        Self {
            user,
            user_namespace: None,
            dies_with_parent: false,
            network,
            tap_namespace: None,
            entries: Vec::new(),
            bound_paths: Vec::new(),
            copied_bytes: 0,
        }
    }

    /// Builds the jail in a [user namespace](crate::user_namespace) that the caller owns and that maps the IDs of
    /// [`User::Unique`]. The process keeps the caller's supplementary groups. Call it before adding devices.
    pub fn join_user_namespace(&mut self, namespace: OwnedFd) {
        self.user_namespace = Some(namespace);
    }

    /// Kills the process when the thread that has started it exits.
    pub fn kill_with_parent(&mut self) {
        self.dies_with_parent = true;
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
        if self.user == User::Namespaced || self.user_namespace.is_some() || metadata.mode() & 0o006 == 0o006 {
            return self.bind(path);
        }
        let target = self.add_parents(path)?;
        self.entries.push(Entry::Device { target, device_number: metadata.rdev() });
        Ok(())
    }

    /// Replaces the jail's network with one whose only interface is the TAP [`INTERFACE_NAME`](crate::tap::INTERFACE_NAME).
    /// Returns the non-blocking descriptor of its peer. Each read or write transfers one Ethernet frame, and a read gets
    /// only the frames for which `filter` does not return 0.
    ///
    /// # Errors
    /// When `/dev/net/tun` cannot be opened, or the kernel lacks one of the modules `sch_ingress`, `cls_u32` and
    /// `act_mirred`.
    pub fn add_tap(&mut self, filter: &[Instruction]) -> io::Result<OwnedFd> {
        let (namespace, peer) = TapNamespace::create(self.user_namespace.as_ref(), filter)?;
        self.device(Path::new("/dev/net/tun"))?;
        self.tap_namespace = Some(namespace);
        Ok(peer)
    }

    /// Adds a directory in which the process can create sockets. The caller reaches them through `/proc/PID/root`,
    /// whatever the process's user, because the process gets an empty umask.
    ///
    /// # Errors
    /// When the path is relative or contains a NUL byte.
    pub fn shared_dir(&mut self, path: &Path) -> io::Result<()> {
        let target = self.add_parents(path)?;
        self.entries.push(Entry::SharedDirectory(target));
        Ok(())
    }

    /// Gives the process a writable copy of a file, held in memory.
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
        flags.set(UnshareFlags::NEWNET, self.network == Network::Empty && self.tap_namespace.is_none());
        flags.set(UnshareFlags::NEWUSER, self.user == User::Namespaced);
        let has_shared_dir = self.entries.iter().any(|entry| matches!(entry, Entry::SharedDirectory(_)));
        Ok(move || {
            if let Some(namespace) = &self.user_namespace {
                thread::move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::User))?;
            }
            if let Some(namespace) = &self.tap_namespace {
                namespace.enter(match self.user {
                    User::Unique { base } => base + std::process::id(),
                    User::Namespaced => rustix::process::geteuid().as_raw(),
                })?;
            }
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
            rustix::process::umask(if has_shared_dir { Mode::empty() } else { umask });
            rustix::process::pivot_root(c".", c".")?;
            mount::unmount(c".", UnmountFlags::DETACH)?;
            rustix::process::chdir(c"/")?;
            if let User::Unique { base } = self.user {
                let id = base + std::process::id();
                let (uid, gid) = (Uid::from_raw(id), Gid::from_raw(id));
                // In a user namespace, the groups give access to the devices.
                if self.user_namespace.is_none() {
                    thread::set_thread_groups(&[])?;
                }
                thread::set_thread_res_gid(gid, gid, gid)?;
                thread::set_thread_res_uid(uid, uid, uid)?;
            }
            // A change of the user clears this setting.
            if self.dies_with_parent {
                rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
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
            Self::SharedDirectory(path) => Ok(raw::mkdir(path, Mode::from(0o777))?),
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
