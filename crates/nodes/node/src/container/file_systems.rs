//! Sets up a container's mounts: its root, the kernel's pseudo file systems, and bind mounts from the node.
//!
//! Mount targets are descriptors that the kernel has resolved within the container's root, so a symlink in an image
//! cannot redirect a mount.
//!
//! This code runs in the helper process that creates the container. `Plan` is the container's validated configuration.

use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{CWD, FileType, Mode, OFlags, Stat};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MountPropagationFlags, MoveMountFlags, OpenTreeFlags, UnmountFlags,
};

use super::plan::{Plan, swap_separators};
use super::spec::{BindMount, Propagation};
use crate::rootdir::{NewEntry, RootDir, open_no_follow};

const NOSUID_NOEXEC_NODEV: MountAttrFlags =
    MountAttrFlags::MOUNT_ATTR_NOSUID.union(MountAttrFlags::MOUNT_ATTR_NOEXEC).union(MountAttrFlags::MOUNT_ATTR_NODEV);

/// A pseudo file system such as procfs.
struct KernelFileSystem {
    target: &'static str,
    fs_type: &'static str,
    attributes: MountAttrFlags,
    options: &'static [(&'static str, &'static str)],
}

/// Describes a file system that is mounted with `nosuid`, `noexec` and `nodev`.
const fn restricted(
    target: &'static str,
    fs_type: &'static str,
    options: &'static [(&'static str, &'static str)],
) -> KernelFileSystem {
    KernelFileSystem { target, fs_type, attributes: NOSUID_NOEXEC_NODEV, options }
}

/// Mounted in this order. A bind mount with the same target replaces an entry.
const KERNEL_FILE_SYSTEMS: &[KernelFileSystem] = &[
    restricted("/proc", "proc", &[]),
    KernelFileSystem {
        target: "/dev",
        fs_type: "tmpfs",
        attributes: MountAttrFlags::MOUNT_ATTR_NOSUID.union(MountAttrFlags::MOUNT_ATTR_NODEV),
        options: &[("mode", "755"), ("size", "65536k")],
    },
    KernelFileSystem {
        target: "/dev/pts",
        fs_type: "devpts",
        attributes: MountAttrFlags::MOUNT_ATTR_NOSUID.union(MountAttrFlags::MOUNT_ATTR_NOEXEC),
        options: &[("ptmxmode", "0666"), ("mode", "0620"), ("gid", "5")],
    },
    restricted("/dev/mqueue", "mqueue", &[]),
    restricted("/sys", "sysfs", &[]),
    restricted("/sys/fs/cgroup", "cgroup2", &[]),
    restricted("/dev/shm", "tmpfs", &[("mode", "1777"), ("size", "65536k")]),
];

/// Devices that every container may use.
const DEVICES: &[&str] = &["/dev/null", "/dev/zero", "/dev/full", "/dev/random", "/dev/urandom", "/dev/tty"];

/// The numbers of `/dev/net/tun`, which any container may use from a volume, as under runc. Creating an interface still
/// needs `CAP_NET_ADMIN`.
const TUN_DEVICE: (u32, u32) = (10, 200);

/// Entries of the node's `/dev` that are not copied, because each container has its own.
const PRIVATE_DEV_ENTRIES: &[&str] = &["pts", "ptmx", "console", "shm", "mqueue"];

const DEV_SYMLINKS: &[(&str, &str)] = &[
    ("fd", "/proc/self/fd"),
    ("stdin", "/proc/self/fd/0"),
    ("stdout", "/proc/self/fd/1"),
    ("stderr", "/proc/self/fd/2"),
    ("ptmx", "pts/ptmx"),
];

const MASKED_PATHS: &[&str] = &[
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

const READ_ONLY_PATHS: &[&str] = &["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

const PROC: &str = "/proc";
const CGROUP: &str = "/sys/fs/cgroup";
/// Mounts that reflect the PID or cgroup namespace of the mounting process, so the container must create them.
const DEFERRED_MOUNTS: &[&str] = &[PROC, CGROUP];

/// A container's root, with the targets of the [`DEFERRED_MOUNTS`] that are still missing.
pub(super) struct PendingMounts {
    root: RootDir,
    deferred: Vec<(&'static KernelFileSystem, OwnedFd)>,
}

/// Sets up the mounts under `root` and pivots into it.
///
/// The caller must be alone in its mount namespace, and in all of the container's namespaces except PID and cgroup.
pub(super) fn set_up_and_pivot(root: &Path, plan: &Plan) -> Result<PendingMounts, String> {
    let bind_error = |bind: &BindMount, error: std::io::Error| {
        format!("mount {} at {}: {error}", bind.source.display(), bind.target.display())
    };
    // The mounts of this namespace are still peers of the node's, and so is a clone that is made now.
    let mut peer_clones = Vec::new();
    for bind in &plan.bind_mounts {
        let clone = plan.mount_propagation.contains_key(&bind.target).then(|| clone_source(bind));
        peer_clones.push(clone.transpose().map_err(|error| bind_error(bind, error))?);
    }
    rustix::mount::mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)
        .map_err(|error| format!("make mounts private: {error}"))?;
    let root = RootDir::open(root).map_err(|error| format!("open the root file system: {error}"))?;
    if !plan.privileged {
        os_linux::isolation::forbid_devices(&root).map_err(|error| format!("forbid devices: {error}"))?;
    }
    for (index, volume) in plan.image_volumes.iter().enumerate() {
        create_image_volume(&root, volume, &plan.image_volumes_dir.join(index.to_string()), plan)
            .map_err(|error| format!("create the image's volume {}: {error}", volume.display()))?;
    }
    let has_no_bind_mount = |target: &str| !plan.bind_mounts.iter().any(|bind| bind.target == Path::new(target));
    let mut deferred = Vec::new();
    for file_system in KERNEL_FILE_SYSTEMS.iter().filter(|file_system| has_no_bind_mount(file_system.target)) {
        let mount_error = |error| format!("mount {}: {error}", file_system.target);
        // Reject symlinks: one could point into a bind mount, where kernel files would not be masked.
        let target = root.create_directory_no_follow(Path::new(file_system.target)).map_err(mount_error)?;
        if plan.privileged && file_system.fs_type == "cgroup2" {
            // In the node's cgroup namespace, a new mount would reset options of the node's, such as `nsdelegate`.
            let mounted = clone_mount(CWD, Path::new(file_system.target)).and_then(|clone| attach_mount(clone, target));
            mounted.map_err(|error| mount_error(error.into()))?;
        } else if DEFERRED_MOUNTS.contains(&file_system.target) {
            deferred.push((file_system, target));
        } else {
            mount_kernel_fs(file_system, target, plan).map_err(|error| mount_error(error.into()))?;
        }
    }
    for (name, value) in &plan.sysctls {
        let file = Path::new("/proc/sys").join(swap_separators(name));
        std::fs::write(file, value).map_err(|error| format!("set the kernel parameter {name}: {error}"))?;
    }
    // Mask before adding bind mounts, whose other writers could redirect these paths.
    if plan.mask_kernel_paths {
        mask_paths(&root, "/sys").map_err(|error| format!("mask kernel paths: {error}"))?;
    }
    if has_no_bind_mount("/dev") {
        populate_dev(&root, plan.privileged).map_err(|error| format!("populate /dev: {error}"))?;
    }
    for (bind, peer_clone) in plan.bind_mounts.iter().zip(peer_clones) {
        peer_clone
            .map_or_else(|| clone_source(bind), Ok)
            .and_then(|detached_mount| attach_bind_mount(&root, bind, detached_mount, plan))
            .map_err(|error| bind_error(bind, error))?;
    }
    if !plan.privileged {
        for device in DEVICES.iter().filter(|device| has_no_bind_mount(device)) {
            bind_device(&root, Path::new(device)).map_err(|error| format!("mount {device}: {error}"))?;
        }
    }
    let directory = &plan.process.working_directory;
    root.create_directory(directory, &|_| None)
        .map_err(|error| format!("chdir to {}: {error}", directory.display()))?;
    change_root(&root, plan.read_only_root).map_err(|error| format!("change the root: {error}"))?;
    Ok(PendingMounts { root, deferred })
}

impl PendingMounts {
    /// Must be called in the container's process.
    pub(super) fn mount_proc(&mut self, plan: &Plan) -> Result<(), String> {
        self.mount(PROC, plan)
    }

    /// Creates the last mount. Must be called in the container's cgroup namespace.
    pub(super) fn complete(mut self, plan: &Plan) -> Result<(), String> {
        self.mount(CGROUP, plan)
    }

    /// Creates one of the [`DEFERRED_MOUNTS`], if it is missing.
    fn mount(&mut self, path: &str, plan: &Plan) -> Result<(), String> {
        if let Some(index) = self.deferred.iter().position(|(file_system, _)| file_system.target == path) {
            let (file_system, target) = self.deferred.remove(index);
            mount_kernel_fs(file_system, target, plan)
                .map_err(|error| format!("mount {}: {error}", file_system.target))?;
            if plan.mask_kernel_paths {
                mask_paths(&self.root, file_system.target).map_err(|error| format!("mask kernel paths: {error}"))?;
            }
        }
        Ok(())
    }
}

fn mount_kernel_fs(file_system: &KernelFileSystem, target: OwnedFd, plan: &Plan) -> Result<(), Errno> {
    let mut attributes = file_system.attributes;
    if plan.privileged {
        attributes.set(MountAttrFlags::MOUNT_ATTR_NODEV, file_system.target != "/dev");
    } else {
        attributes.set(MountAttrFlags::MOUNT_ATTR_RDONLY, file_system.target.starts_with("/sys"));
    }
    attach_mount(create_mount(file_system.fs_type, file_system.options, attributes)?, target)
}

/// Creates a detached mount of a new file system.
fn create_mount(fs_type: &str, options: &[(&str, &str)], attributes: MountAttrFlags) -> Result<OwnedFd, Errno> {
    let context = rustix::mount::fsopen(fs_type, FsOpenFlags::FSOPEN_CLOEXEC)?;
    for (name, value) in [("source", fs_type)].iter().chain(options) {
        rustix::mount::fsconfig_set_string(&context, *name, *value)?;
    }
    rustix::mount::fsconfig_create(&context)?;
    rustix::mount::fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, attributes)
}

/// Creates a detached recursive bind mount of a path.
fn clone_mount(directory: impl AsFd, path: &Path) -> Result<OwnedFd, Errno> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_RECURSIVE;
    rustix::mount::open_tree(directory, path, flags | OpenTreeFlags::AT_EMPTY_PATH)
}

fn attach_mount(detached_mount: impl AsFd, target: OwnedFd) -> Result<(), Errno> {
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
    rustix::mount::move_mount(detached_mount, "", target, "", flags)
}

/// Creates the standard symlinks in `/dev`. With `copy_node_devices`, also copies the node's device nodes.
fn populate_dev(root: &RootDir, copy_node_devices: bool) -> std::io::Result<()> {
    let directory = root.open_at(Path::new("/dev"), OFlags::PATH | OFlags::DIRECTORY)?;
    for (name, target) in DEV_SYMLINKS {
        rustix::fs::symlinkat(*target, &directory, *name)?;
    }
    if copy_node_devices { copy_devices(Path::new("/dev"), &directory) } else { Ok(()) }
}

fn copy_devices(from: &Path, to: &OwnedFd) -> std::io::Result<()> {
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let (name, metadata) = (entry.file_name(), entry.metadata()?);
        let mode = Mode::from_raw_mode(metadata.mode() & 0o777);
        if PRIVATE_DEV_ENTRIES.iter().any(|other| name == *other) {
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

/// Bind-mounts a device of the node, because the container's own mounts are `nodev`.
fn bind_device(root: &RootDir, device: &Path) -> std::io::Result<()> {
    Ok(attach_mount(clone_mount(CWD, device)?, root.create_file(device)?)?)
}

/// Creates a volume that the image declares.
///
/// An empty volume is a bind mount of `node_dir`, because programs such as dockerd mount overlays in it, and an overlay
/// cannot be the upper layer of another. A volume with files stays in the root file system, which saves a copy. Under a
/// read-only root it becomes a mount of its own, which stays writable.
fn create_image_volume(root: &RootDir, path: &Path, node_dir: &Path, plan: &Plan) -> std::io::Result<()> {
    let volume = match root.open_at(path, OFlags::PATH) {
        Err(Errno::NOENT) => root.create_directory(path, &|_| None)?,
        opened => opened?,
    };
    let (stat, root_stat) = (rustix::fs::fstat(&volume)?, rustix::fs::fstat(root)?);
    if (stat.st_dev, stat.st_ino) == (root_stat.st_dev, root_stat.st_ino) {
        return Ok(());
    }
    if FileType::from_raw_mode(stat.st_mode) == FileType::Directory && is_empty_directory(&volume)? {
        std::fs::create_dir_all(node_dir)?;
        std::os::unix::fs::chown(node_dir, Some(stat.st_uid), Some(stat.st_gid))?;
        rustix::fs::chmod(node_dir, Mode::from_raw_mode(stat.st_mode))?;
        let detached_mount = clone_mount(CWD, node_dir)?;
        if !plan.privileged {
            os_linux::isolation::forbid_devices(&detached_mount)?;
        }
        attach_mount(detached_mount, volume)?;
    } else if plan.read_only_root {
        attach_mount(clone_mount(&volume, Path::new(""))?, volume)?;
    }
    Ok(())
}

fn is_empty_directory(directory: &OwnedFd) -> std::io::Result<bool> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    for entry in rustix::fs::Dir::new(rustix::fs::openat(directory, ".", flags, Mode::empty())?)? {
        if !matches!(entry?.file_name().to_bytes(), b"." | b"..") {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Creates a detached recursive bind mount of the source of `bind`.
fn clone_source(bind: &BindMount) -> std::io::Result<OwnedFd> {
    let source = if bind.sub_path.as_os_str().is_empty() {
        rustix::fs::openat(CWD, &bind.source, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?
    } else {
        let volume = RootDir::open(&bind.source)?;
        match volume.open_at(&bind.sub_path, OFlags::PATH) {
            // A new subPath inherits the volume's owner and mode.
            Err(Errno::NOENT) => {
                let Stat { st_mode: mode, st_uid: uid, st_gid: gid, .. } = rustix::fs::fstat(&volume)?;
                volume.create_directory(&bind.sub_path, &|_| Some(NewEntry::Directory { mode, uid, gid }))?
            }
            opened => opened?,
        }
    };
    Ok(clone_mount(source, Path::new(""))?)
}

fn attach_bind_mount(root: &RootDir, bind: &BindMount, detached_mount: OwnedFd, plan: &Plan) -> std::io::Result<()> {
    let source = rustix::fs::fstat(&detached_mount)?;
    let file_type = FileType::from_raw_mode(source.st_mode);
    let target = match file_type {
        FileType::Directory => root.create_directory(&bind.target, &|_| None)?,
        _ => root.create_file(&bind.target)?,
    };
    let device = (rustix::fs::major(source.st_rdev), rustix::fs::minor(source.st_rdev));
    let is_tun = file_type == FileType::CharacterDevice && device == TUN_DEVICE;
    if !plan.privileged && !is_tun && !crate::block::is_volume_device(&bind.source) {
        os_linux::isolation::forbid_devices(&detached_mount)?;
    }
    if bind.read_only {
        os_linux::isolation::make_read_only(&detached_mount)?;
    }
    attach_mount(&detached_mount, target)?;
    if plan.mount_propagation.get(&bind.target) == Some(&Propagation::HostToContainer) {
        let mount_point = format!("/proc/self/fd/{}", detached_mount.as_raw_fd());
        rustix::mount::mount_change(mount_point, MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?;
    }
    Ok(())
}

/// Applies [`READ_ONLY_PATHS`] and [`MASKED_PATHS`] to the paths under `prefix`.
fn mask_paths(root: &RootDir, prefix: &str) -> std::io::Result<()> {
    let open_existing = |path: &&str| match root.open_at(Path::new(path), OFlags::PATH) {
        _ if !path.starts_with(prefix) => None,
        // Not every kernel has every file.
        Err(Errno::NOENT) => None,
        opened => Some(opened),
    };
    for opened in READ_ONLY_PATHS.iter().filter_map(open_existing) {
        let target = opened?;
        let detached_mount = clone_mount(&target, Path::new(""))?;
        os_linux::isolation::make_read_only(&detached_mount)?;
        attach_mount(detached_mount, target)?;
    }
    for opened in MASKED_PATHS.iter().filter_map(open_existing) {
        let target = opened?;
        let empty_mount = match FileType::from_raw_mode(rustix::fs::fstat(&target)?.st_mode) {
            FileType::Directory => create_mount("tmpfs", &[], NOSUID_NOEXEC_NODEV | MountAttrFlags::MOUNT_ATTR_RDONLY)?,
            _ => clone_mount(CWD, Path::new("/dev/null"))?,
        };
        attach_mount(empty_mount, target)?;
    }
    Ok(())
}

fn change_root(root: &RootDir, read_only: bool) -> std::io::Result<()> {
    if read_only {
        os_linux::isolation::make_read_only(root)?;
    }
    rustix::process::fchdir(root)?;
    // This stacks the old root on top of the new one; see pivot_root(2).
    rustix::process::pivot_root(".", ".")?;
    rustix::mount::unmount(".", UnmountFlags::DETACH)?;
    Ok(rustix::process::chdir("/")?)
}
