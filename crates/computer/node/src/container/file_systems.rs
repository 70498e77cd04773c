//! What a container sees of files: its own root, the kernel's file systems, and what the node lends it.
//!
//! Everything is mounted on descriptors that the kernel resolved within the container's root, so that no link in an image
//! leads a mount elsewhere.

use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{CWD, FileType, Mode, OFlags, Stat};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MountPropagationFlags, MoveMountFlags, OpenTreeFlags, UnmountFlags,
};

use super::plan::{Plan, swapped};
use super::spec::BindMount;
use crate::rootdir::{NewEntry, RootDir, open_no_follow};

const STRICT: MountAttrFlags =
    MountAttrFlags::MOUNT_ATTR_NOSUID.union(MountAttrFlags::MOUNT_ATTR_NOEXEC).union(MountAttrFlags::MOUNT_ATTR_NODEV);

/// A file system that the kernel makes.
struct KernelFileSystem {
    target: &'static str,
    kind: &'static str,
    attributes: MountAttrFlags,
    options: &'static [(&'static str, &'static str)],
}

const fn strict(
    target: &'static str,
    kind: &'static str,
    options: &'static [(&'static str, &'static str)],
) -> KernelFileSystem {
    KernelFileSystem { target, kind, attributes: STRICT, options }
}

/// In this order. Where the node lends something for the same place, that is mounted instead.
const KERNEL_FILE_SYSTEMS: &[KernelFileSystem] = &[
    strict("/proc", "proc", &[]),
    KernelFileSystem {
        target: "/dev",
        kind: "tmpfs",
        attributes: MountAttrFlags::MOUNT_ATTR_NOSUID.union(MountAttrFlags::MOUNT_ATTR_NODEV),
        options: &[("mode", "755"), ("size", "65536k")],
    },
    KernelFileSystem {
        target: "/dev/pts",
        kind: "devpts",
        attributes: MountAttrFlags::MOUNT_ATTR_NOSUID.union(MountAttrFlags::MOUNT_ATTR_NOEXEC),
        options: &[("ptmxmode", "0666"), ("mode", "0620"), ("gid", "5")],
    },
    strict("/dev/mqueue", "mqueue", &[]),
    strict("/sys", "sysfs", &[]),
    strict("/sys/fs/cgroup", "cgroup2", &[]),
    strict("/dev/shm", "tmpfs", &[("mode", "1777"), ("size", "65536k")]),
];

/// Devices that every container may use.
const DEVICES: &[&str] = &["/dev/null", "/dev/zero", "/dev/full", "/dev/random", "/dev/urandom", "/dev/tty"];

/// What the node's `/dev` has beside its devices, and a container has for itself.
const NO_DEVICES: &[&str] = &["pts", "ptmx", "console", "shm", "mqueue"];

const LINKS: &[(&str, &str)] = &[
    ("fd", "/proc/self/fd"),
    ("stdin", "/proc/self/fd/0"),
    ("stdout", "/proc/self/fd/1"),
    ("stderr", "/proc/self/fd/2"),
    ("ptmx", "pts/ptmx"),
];

const MASKED: &[&str] = &[
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/sys/devices/virtual/powercap",
    "/sys/firmware",
];

const READ_ONLY: &[&str] = &["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

/// What only a process of the container can mount, as it shows what that process may see.
const OF_PROCESSES: &[&str] = &["/proc", "/sys/fs/cgroup"];

/// A container's root without [`OF_PROCESSES`], and where they go.
pub(super) struct Entered {
    root: RootDir,
    missing: Vec<(&'static KernelFileSystem, OwnedFd)>,
}

/// Leaves the node's files for the container's, whose own layers are mounted at `root`. This process is alone in its mount
/// namespace, has all others of the container but that of processes and that of cgroups, and is no process of it.
pub(super) fn enter(root: &Path, plan: &Plan) -> Result<Entered, String> {
    rustix::mount::mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)
        .map_err(|error| format!("leave the node's mounts: {error}"))?;
    let root = RootDir::open(root).map_err(|error| format!("open the root file system: {error}"))?;
    if !plan.privileged {
        os_linux::isolation::forbid_devices(&root).map_err(|error| format!("forbid devices: {error}"))?;
    }
    for volume in &plan.image_volumes {
        make_image_volume(&root, volume, plan)
            .map_err(|error| format!("create the image's volume {}: {error}", volume.display()))?;
    }
    let own = |target: &str| !plan.binds.iter().any(|bind| bind.target == Path::new(target));
    let mut missing = Vec::new();
    for file_system in KERNEL_FILE_SYSTEMS.iter().filter(|file_system| own(file_system.target)) {
        let failed = |error| format!("mount {}: {error}", file_system.target);
        // A link could lead into what the node lends, where the files of the kernel would not be hidden.
        let target = root.ordinary_directory(Path::new(file_system.target)).map_err(failed)?;
        if OF_PROCESSES.contains(&file_system.target) {
            missing.push((file_system, target));
        } else {
            mount(file_system, target, plan).map_err(|error| failed(error.into()))?;
        }
    }
    for (name, value) in &plan.sysctls {
        let file = Path::new("/proc/sys").join(swapped(name));
        std::fs::write(file, value).map_err(|error| format!("set the kernel parameter {name}: {error}"))?;
    }
    // Before the node lends anything: what others write could change where these paths lead.
    if plan.masked {
        mask(&root, "/sys").map_err(|error| format!("hide files of the kernel: {error}"))?;
    }
    if own("/dev") {
        fill_devices(&root, plan.privileged).map_err(|error| format!("make the devices: {error}"))?;
    }
    for bind in &plan.binds {
        lend(&root, bind, plan.privileged)
            .map_err(|error| format!("mount {} at {}: {error}", bind.source.display(), bind.target.display()))?;
    }
    if !plan.privileged {
        for device in DEVICES.iter().filter(|device| own(device)) {
            give_device(&root, Path::new(device)).map_err(|error| format!("give {device}: {error}"))?;
        }
    }
    let directory = &plan.process.working_directory;
    root.make_directory(directory, &|_| None).map_err(|error| format!("chdir to {}: {error}", directory.display()))?;
    change_root(&root, plan.read_only_root).map_err(|error| format!("change the root: {error}"))?;
    Ok(Entered { root, missing })
}

impl Entered {
    /// Mounts the rest. This process is the container's.
    pub(super) fn complete(self, plan: &Plan) -> Result<(), String> {
        for (file_system, target) in self.missing {
            mount(file_system, target, plan).map_err(|error| format!("mount {}: {error}", file_system.target))?;
            if plan.masked {
                mask(&self.root, file_system.target).map_err(|error| format!("hide files of the kernel: {error}"))?;
            }
        }
        Ok(())
    }
}

fn mount(file_system: &KernelFileSystem, target: OwnedFd, plan: &Plan) -> Result<(), Errno> {
    let mut attributes = file_system.attributes;
    if plan.privileged {
        attributes.set(MountAttrFlags::MOUNT_ATTR_NODEV, file_system.target != "/dev");
    } else {
        attributes.set(MountAttrFlags::MOUNT_ATTR_RDONLY, file_system.target.starts_with("/sys"));
    }
    attach(new(file_system.kind, file_system.options, attributes)?, target)
}

/// A file system that is mounted nowhere yet.
fn new(kind: &str, options: &[(&str, &str)], attributes: MountAttrFlags) -> Result<OwnedFd, Errno> {
    let context = rustix::mount::fsopen(kind, FsOpenFlags::FSOPEN_CLOEXEC)?;
    for (name, value) in [("source", kind)].iter().chain(options) {
        rustix::mount::fsconfig_set_string(&context, *name, *value)?;
    }
    rustix::mount::fsconfig_create(&context)?;
    rustix::mount::fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, attributes)
}

/// What is mounted at a path, or a file or directory of it, to be mounted once more.
fn copy(directory: impl AsFd, path: &Path) -> Result<OwnedFd, Errno> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_RECURSIVE;
    rustix::mount::open_tree(directory, path, flags | OpenTreeFlags::AT_EMPTY_PATH)
}

fn attach(tree: OwnedFd, target: OwnedFd) -> Result<(), Errno> {
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
    rustix::mount::move_mount(tree, "", target, "", flags)
}

/// Puts links into an own `/dev`, and all devices of the node if a container may use them.
fn fill_devices(root: &RootDir, all: bool) -> std::io::Result<()> {
    let directory = root.open_at(Path::new("/dev"), OFlags::PATH | OFlags::DIRECTORY)?;
    for (name, target) in LINKS {
        rustix::fs::symlinkat(*target, &directory, *name)?;
    }
    if all { copy_devices(Path::new("/dev"), &directory) } else { Ok(()) }
}

fn copy_devices(from: &Path, to: &OwnedFd) -> std::io::Result<()> {
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let (name, metadata) = (entry.file_name(), entry.metadata()?);
        let mode = Mode::from_raw_mode(metadata.mode() & 0o777);
        if NO_DEVICES.iter().any(|other| name == *other) {
            continue;
        }
        match FileType::from_raw_mode(metadata.mode()) {
            kind @ (FileType::CharacterDevice | FileType::BlockDevice) => {
                rustix::fs::mknodat(to, &name, kind, mode, metadata.rdev())?;
            }
            FileType::Directory => {
                rustix::fs::mkdirat(to, &name, mode)?;
                copy_devices(&entry.path(), &open_no_follow(to, &name, OFlags::PATH | OFlags::DIRECTORY)?)?;
            }
            _ => {}
        }
    }
    Ok(())
}

/// Mounts a device of the node, because a container can use none that is a file of its own.
fn give_device(root: &RootDir, device: &Path) -> std::io::Result<()> {
    Ok(attach(copy(CWD, device)?, root.make_file(device)?)?)
}

/// Creates a volume that the image declares. Under a read-only root it becomes a mount of its own, which stays writable
/// and has the image's files and ownership without a copy.
fn make_image_volume(root: &RootDir, path: &Path, plan: &Plan) -> std::io::Result<()> {
    let volume = match root.open_at(path, OFlags::PATH) {
        Err(Errno::NOENT) => root.make_directory(path, &|_| None)?,
        found => found?,
    };
    if plan.read_only_root && rustix::fs::fstat(&volume)?.st_ino != rustix::fs::fstat(root)?.st_ino {
        attach(copy(&volume, Path::new(""))?, volume)?;
    }
    Ok(())
}

fn lend(root: &RootDir, bind: &BindMount, privileged: bool) -> std::io::Result<()> {
    let source = if bind.sub_path.as_os_str().is_empty() {
        rustix::fs::openat(CWD, &bind.source, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?
    } else {
        let volume = RootDir::open(&bind.source)?;
        match volume.open_at(&bind.sub_path, OFlags::PATH) {
            // Whoever may write the volume may write what is made in it.
            Err(Errno::NOENT) => {
                let Stat { st_mode: mode, st_uid: uid, st_gid: gid, .. } = rustix::fs::fstat(&volume)?;
                volume.make_directory(&bind.sub_path, &|_| Some(NewEntry::Directory { mode, uid, gid }))?
            }
            found => found?,
        }
    };
    let target = match FileType::from_raw_mode(rustix::fs::fstat(&source)?.st_mode) {
        FileType::Directory => root.make_directory(&bind.target, &|_| None)?,
        _ => root.make_file(&bind.target)?,
    };
    let tree = copy(source, Path::new(""))?;
    if !privileged {
        os_linux::isolation::forbid_devices(&tree)?;
    }
    if bind.read_only {
        os_linux::isolation::make_read_only(&tree)?;
    }
    Ok(attach(tree, target)?)
}

/// Hides what is below `above`.
fn mask(root: &RootDir, above: &str) -> std::io::Result<()> {
    let find = |path: &&str| match root.open_at(Path::new(path), OFlags::PATH) {
        _ if !path.starts_with(above) => None,
        // Not every kernel has every file.
        Err(Errno::NOENT) => None,
        found => Some(found),
    };
    for found in READ_ONLY.iter().filter_map(find) {
        let target = found?;
        let tree = copy(&target, Path::new(""))?;
        os_linux::isolation::make_read_only(&tree)?;
        attach(tree, target)?;
    }
    for found in MASKED.iter().filter_map(find) {
        let target = found?;
        let nothing = match FileType::from_raw_mode(rustix::fs::fstat(&target)?.st_mode) {
            FileType::Directory => new("tmpfs", &[], STRICT | MountAttrFlags::MOUNT_ATTR_RDONLY)?,
            _ => copy(CWD, Path::new("/dev/null"))?,
        };
        attach(nothing, target)?;
    }
    Ok(())
}

fn change_root(root: &RootDir, read_only: bool) -> std::io::Result<()> {
    if read_only {
        os_linux::isolation::make_read_only(root)?;
    }
    rustix::process::fchdir(root)?;
    // The new root lies under the old one then, in the same place; see pivot_root(2).
    rustix::process::pivot_root(".", ".")?;
    rustix::mount::unmount(".", UnmountFlags::DETACH)?;
    Ok(rustix::process::chdir("/")?)
}
