//! Sets up a service's namespaces, mounts and resource limits. Runs in the service's process before `exec`.
//!
//! A `Launch` holds the service's settings, including the host paths that it may read or write.

use super::keeper::Request;
use crate::system::user_namespace;
use crate::workload::descriptors::{KeyFiles, is_descriptor};
use crate::workload::{DEFAULT_OPEN_FILES_LIMIT, Error, Network, scratch};
use os_linux::isolation::{drop_privileges, raise_loopback, set_read_only, unshare};
use runtime::IoContext;
use rustix::fs::{CWD, FileType, Gid, Mode, Uid, chown, fstat};
use rustix::mount::{
    MountFlags, MountPropagationFlags, MoveMountFlags, OpenTreeFlags, mount, mount_bind, mount_change, move_mount,
    open_tree,
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::thread::UnshareFlags;
use std::ffi::CString;
use std::fs;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, symlink};
use std::path::{Path, PathBuf};

/// The credentials directory inside the sandbox.
pub(super) const CREDENTIALS: &str = "/run/credentials";

/// Shared or personal directories that are replaced with an empty tmpfs. The launch's paths are mounted into them.
const MASKED_DIRECTORIES: [&str; 5] = ["/tmp", "/var/tmp", "/run", "/home", "/root"];

/// The entries of [`MASKED_DIRECTORIES`] that a service may write to.
const WRITABLE_DIRECTORIES: [&str; 2] = ["/tmp", "/var/tmp"];

/// Devices that every program expects.
const DEVICES: [&str; 6] = ["/dev/null", "/dev/zero", "/dev/full", "/dev/random", "/dev/urandom", "/dev/tty"];

/// Puts future children of this process into a new PID namespace. Without root, this first needs a user namespace,
/// which maps the user to itself.
pub(super) fn unshare_pid_namespace() -> Result<(), Error> {
    if !rustix::process::geteuid().is_root() {
        user_namespace::enter_new().with_context(|| {
            "create a user namespace, without which only root can run services here \
             (see `sysctl kernel.unprivileged_userns_clone user.max_user_namespaces`)"
                .to_owned()
        })?;
    }
    Ok(unshare(UnshareFlags::NEWPID).context("create a PID namespace")?)
}

/// Checks that the namespaces can be created.
pub(super) fn check() -> Result<(), Error> {
    unshare_pid_namespace()?;
    Ok(unshare(UnshareFlags::NEWNS | UnshareFlags::NEWIPC).context("create a mount namespace")?)
}

/// Applies the whole sandbox and drops privileges. The caller then calls `exec`, and passes on the returned keys.
pub(super) fn enter(request: &Request) -> Result<Option<KeyFiles>, Error> {
    apply_limits(request)?;
    let launch = &request.launch;
    let mut flags = UnshareFlags::NEWNS | UnshareFlags::NEWIPC;
    if launch.network == Network::None {
        flags |= UnshareFlags::NEWNET;
    }
    unshare(flags).context("create the service's namespaces")?;
    if launch.network == Network::None {
        raise_loopback().context("bring up the service's loopback interface")?;
    }
    // The service must be able to traverse new mount points, regardless of the daemon's umask.
    rustix::process::umask(Mode::WGRP | Mode::WOTH);
    set_up_mounts(request)?;
    mount_scratch_directories(&request.scratch)?;
    rustix::process::umask(Mode::RWXO);
    let keys = KeyFiles::open(Path::new(CREDENTIALS)).context("open the signing keys")?;
    drop_privileges(request.uid, request.gid)
        .with_context(|| format!("become user {} and group {}", request.uid, request.gid))?;
    Ok(keys)
}

fn apply_limits(request: &Request) -> Result<(), Error> {
    let limits = &request.launch.limits;
    let set_limit = |resource, limit: u64| setrlimit(resource, Rlimit { current: Some(limit), maximum: Some(limit) });
    // A core dump would contain secrets.
    set_limit(Resource::Core, 0).context("forbid core dumps")?;
    let hard_limit = request.open_files.or(getrlimit(Resource::Nofile).maximum);
    let open_files = request.open_files.unwrap_or(DEFAULT_OPEN_FILES_LIMIT).min(hard_limit.unwrap_or(u64::MAX));
    setrlimit(Resource::Nofile, Rlimit { current: Some(open_files), maximum: hard_limit })
        .with_context(|| format!("allow {open_files} open files (`workload.open_files`)"))?;
    match &request.cgroup {
        Some(group) => Ok(group.join().context("join its control group")?),
        None => set_limit(Resource::Data, limits.data_bytes())
            // The limit is per UID, so it is meaningful only for a dynamic user.
            .and_then(|()| match request.launch.user {
                None => set_limit(Resource::Nproc, limits.tasks.into()),
                Some(_) => Ok(()),
            })
            .context("limit memory and processes")
            .map_err(Error::from),
    }
}

/// Makes the file system read-only except for the launch's writable paths, masks shared directories, and mounts a
/// private `/tmp`, `/dev` and `/proc`.
fn set_up_mounts(request: &Request) -> Result<(), Error> {
    let launch = &request.launch;
    let private = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
    mount_change("/", private).context("separate the service's mounts from the host's")?;

    // Clone these mounts before masking, and attach them again afterwards.
    let mut visible: Vec<PathBuf> = DEVICES.iter().map(PathBuf::from).filter(|path| path.exists()).collect();
    visible.extend(launch.read_only.iter().chain(&launch.read_write).chain(&launch.devices).cloned());
    visible.push(launch.executable.clone());
    visible.extend(resolv_conf_target(launch.network));
    // Sort parents before their children.
    visible.sort();
    visible.dedup();
    let cloned: Vec<(&PathBuf, OwnedFd)> = visible
        .iter()
        .map(|path| {
            let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_RECURSIVE;
            let tree =
                open_tree(CWD, path, flags).with_context(|| format!("mount {} in the sandbox", path.display()))?;
            Ok((path, tree))
        })
        .collect::<Result<_, Error>>()?;

    let tmpfs_bytes = request.max_tmpfs_bytes;
    for path in MASKED_DIRECTORIES.iter().filter(|path| is_directory(path)) {
        let mode = if WRITABLE_DIRECTORIES.contains(path) { "1777" } else { "755" };
        mount_tmpfs(path, &format!("mode={mode},size={tmpfs_bytes}"))?;
    }
    mount_dev(tmpfs_bytes)?;
    for (path, tree) in cloned {
        let attach = || -> io::Result<()> {
            create_mount_point(path, FileType::from_raw_mode(fstat(&tree)?.st_mode).is_dir())?;
            Ok(move_mount(&tree, "", CWD, path, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?)
        };
        attach().with_context(|| format!("mount {} in the sandbox", path.display()))?;
    }
    write_credentials(request).context("hand over the credentials")?;
    add_accounts(request).context("give the service's user a name")?;
    let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    mount("proc", "/proc", "proc", flags, c"hidepid=2").context("mount the service's own /proc")?;

    set_read_only(Path::new("/"), true).context("make the file system read-only")?;
    // A trial run writes the ID maps of its user namespace in `/proc`. The kernel's settings there belong to root.
    let scratch_paths = WRITABLE_DIRECTORIES
        .iter()
        .chain(&["/dev/shm", "/proc"])
        .map(Path::new)
        .filter(|path| path.is_dir())
        .map(|path| (path, false));
    // The flag is applied recursively, parents first, so each listed path ends up with its own setting.
    let launch_paths = visible.iter().map(|path| (path.as_path(), !launch.read_write.contains(path)));
    for (path, read_only) in scratch_paths.chain(launch_paths) {
        set_read_only(path, read_only).with_context(|| format!("set the access mode of {}", path.display()))?;
    }
    Ok(())
}

/// Runs after the release has become read-only, which its bind mounts inherit.
fn mount_scratch_directories(directories: &[PathBuf]) -> Result<(), Error> {
    for (index, directory) in directories.iter().enumerate() {
        let original = scratch::original(index);
        let action = || format!("mount {} at {}", directory.display(), original.display());
        fs::create_dir(&original).with_context(action)?;
        mount_bind(directory, &original).with_context(action)?;
        mount_tmpfs(&directory.to_string_lossy(), scratch::MOUNT_OPTIONS)?;
    }
    Ok(())
}

/// Returns the target of `/etc/resolv.conf` if masking `/run` would hide it.
fn resolv_conf_target(network: Network) -> Option<PathBuf> {
    let path = fs::canonicalize("/etc/resolv.conf").ok()?;
    (network == Network::Host && path.starts_with("/run")).then_some(path)
}

fn is_directory(path: &str) -> bool {
    fs::symlink_metadata(path).is_ok_and(|metadata| metadata.is_dir())
}

fn mount_tmpfs(path: &str, options: &str) -> Result<(), Error> {
    let options = CString::new(options).expect("options are made of numbers and letters");
    let flags = MountFlags::NOSUID | MountFlags::NODEV;
    Ok(mount("tmpfs", path, "tmpfs", flags, options.as_c_str())
        .with_context(|| format!("create the service's own {path}"))?)
}

fn mount_dev(tmpfs_bytes: u64) -> Result<(), Error> {
    mount_tmpfs("/dev", "mode=755,size=64k")?;
    let action = || "create the service's own /dev".to_owned();
    fs::create_dir("/dev/shm").with_context(action)?;
    mount_tmpfs("/dev/shm", &format!("mode=1777,size={tmpfs_bytes}"))?;
    for (link, target) in [("fd", "fd"), ("stdin", "fd/0"), ("stdout", "fd/1"), ("stderr", "fd/2")] {
        symlink(format!("/proc/self/{target}"), format!("/dev/{link}")).with_context(action)?;
    }
    Ok(())
}

/// Creates a mount point. It can be missing only inside a masked directory.
fn create_mount_point(path: &Path, is_dir: bool) -> io::Result<()> {
    if path.exists() {
        return Ok(());
    }
    if is_dir {
        return fs::create_dir_all(path);
    }
    fs::create_dir_all(path.parent().unwrap_or(path))?;
    fs::File::create(path).map(drop)
}

/// Adds the dynamic user and group to the sandbox's `/etc/passwd` and `/etc/group`. Many programs fail without a name.
fn add_accounts(request: &Request) -> io::Result<()> {
    let Request { uid, gid, .. } = request;
    let name = format!("idunn-{uid}");
    for (file, id, entry) in
        [("passwd", uid, format!("{name}:x:{uid}:{gid}::/tmp:/bin/sh")), ("group", gid, format!("{name}:x:{gid}:"))]
    {
        let path = Path::new("/etc").join(file);
        let Some(mut text) = durable_files::ignore_not_found(fs::read(&path))? else { continue };
        let id = id.to_string();
        if String::from_utf8_lossy(&text).lines().any(|line| line.split(':').nth(2) == Some(id.as_str())) {
            continue;
        }
        if !text.ends_with(b"\n") {
            text.push(b'\n');
        }
        writeln!(text, "{entry}")?;
        // The mount keeps the file after its name in the private tmpfs is removed.
        let copy = Path::new("/dev/shm").join(file);
        fs::write(&copy, text)?;
        mount_bind(&copy, &path)?;
        fs::remove_file(copy)?;
    }
    Ok(())
}

fn write_credentials(request: &Request) -> io::Result<()> {
    if request.credentials.is_empty() {
        return Ok(());
    }
    let directory = Path::new(CREDENTIALS);
    let owner = (Some(Uid::from_raw(request.uid)), Some(Gid::from_raw(request.gid)));
    fs::DirBuilder::new().mode(0o700).create(directory)?;
    for (name, secret) in &request.credentials {
        let path = directory.join(name);
        let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(0o400).open(&path)?;
        file.write_all(secret)?;
        if !is_descriptor(name) {
            chown(&path, owner.0, owner.1)?;
        }
    }
    chown(directory, owner.0, owner.1)?;
    Ok(())
}
