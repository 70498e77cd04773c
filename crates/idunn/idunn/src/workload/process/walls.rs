//! The walls around a service: what it sees, may write, reach and use up. Run by the process that becomes the service.

use super::keeper::Request;
use crate::workload::{Error, Network, OPEN_FILES, Tried};
use os_linux::isolation::{give_up_privileges, raise_loopback, set_read_only, unshare};
use rustix::fs::{CWD, FileType, Gid, Mode, Uid, chown, fstat};
use rustix::mount::{
    MountFlags, MountPropagationFlags, MoveMountFlags, OpenTreeFlags, mount, mount_change, move_mount, open_tree,
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::thread::UnshareFlags;
use std::ffi::CString;
use std::fs;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, symlink};
use std::path::{Path, PathBuf};

/// Where a service finds its credentials.
pub(super) const CREDENTIALS: &str = "/run/credentials";

/// Places that are everybody's or other people's; a service has empty ones, and in them what its launch names.
const OWN: [&str; 5] = ["/tmp", "/var/tmp", "/run", "/home", "/root"];

/// Of [`OWN`], those that a service may write.
const WRITABLE: [&str; 2] = ["/tmp", "/var/tmp"];

/// Devices that every program expects.
const DEVICES: [&str; 6] = ["/dev/null", "/dev/zero", "/dev/full", "/dev/random", "/dev/urandom", "/dev/tty"];

/// Puts the children of this process into a process namespace of their own. Whoever is not root gets a user
/// namespace for it, in which it is itself and may do so.
pub(super) fn new_processes() -> Result<(), Error> {
    let (uid, gid) = (rustix::process::geteuid(), rustix::process::getegid());
    if !uid.is_root() {
        let enter = || -> io::Result<()> {
            unshare(UnshareFlags::NEWUSER)?;
            fs::write("/proc/self/uid_map", format!("{uid} {uid} 1", uid = uid.as_raw()))?;
            fs::write("/proc/self/setgroups", "deny")?;
            fs::write("/proc/self/gid_map", format!("{gid} {gid} 1", gid = gid.as_raw()))
        };
        enter().tried(|| {
            "make a user namespace, without which only root can run services here \
             (see `sysctl kernel.unprivileged_userns_clone user.max_user_namespaces`)"
                .to_owned()
        })?;
    }
    unshare(UnshareFlags::NEWPID).tried(|| "make a process namespace".to_owned())
}

/// Whether the namespaces can be had.
pub(super) fn check() -> Result<(), Error> {
    new_processes()?;
    unshare(UnshareFlags::NEWNS | UnshareFlags::NEWIPC).tried(|| "make a mount namespace".to_owned())
}

/// Enters all walls. Nothing is left to do but to become the service's program.
pub(super) fn enter(request: &Request) -> Result<(), Error> {
    limit(request)?;
    let launch = &request.launch;
    let mut flags = UnshareFlags::NEWNS | UnshareFlags::NEWIPC;
    if launch.network == Network::None {
        flags |= UnshareFlags::NEWNET;
    }
    unshare(flags).tried(|| "make the service's namespaces".to_owned())?;
    if launch.network == Network::None {
        raise_loopback().tried(|| "make the service's own network".to_owned())?;
    }
    // Places that are made for it must be open to it, whatever the daemon's own habit is.
    rustix::process::umask(Mode::WGRP | Mode::WOTH);
    file_system(request)?;
    rustix::process::umask(Mode::RWXO);
    give_up_privileges(request.uid, request.gid)
        .tried(|| format!("become user {} and group {}", request.uid, request.gid))
}

fn limit(request: &Request) -> Result<(), Error> {
    let limits = &request.launch.limits;
    let set = |resource, most: u64| setrlimit(resource, Rlimit { current: Some(most), maximum: Some(most) });
    // Secrets are in memory.
    set(Resource::Core, 0).tried(|| "forbid core dumps".to_owned())?;
    let maximum = request.open_files.or(getrlimit(Resource::Nofile).maximum);
    let files = request.open_files.unwrap_or(OPEN_FILES).min(maximum.unwrap_or(u64::MAX));
    setrlimit(Resource::Nofile, Rlimit { current: Some(files), maximum })
        .tried(|| format!("allow {files} open files (`workload.open_files`)"))?;
    match &request.cgroup {
        Some(group) => group.join().tried(|| "join its control group".to_owned()),
        None => set(Resource::Data, limits.memory_bytes)
            // Counted by user, so it means something only for a user that nobody else is.
            .and_then(|()| match request.launch.user {
                None => set(Resource::Nproc, limits.tasks.into()),
                Some(_) => Ok(()),
            })
            .tried(|| "limit memory and processes".to_owned()),
    }
}

/// Everything is read-only but what the launch says; what is others' is hidden; `/tmp`, `/dev` and `/proc` are its own.
fn file_system(request: &Request) -> Result<(), Error> {
    let launch = &request.launch;
    let private = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
    mount_change("/", private).tried(|| "separate the service's mounts from the host's".to_owned())?;

    // Taken before anything is hidden, and put back afterwards.
    let mut visible: Vec<PathBuf> = DEVICES.iter().map(PathBuf::from).filter(|path| path.exists()).collect();
    visible.extend(launch.read_only.iter().chain(&launch.read_write).chain(&launch.devices).cloned());
    visible.push(launch.executable.clone());
    visible.extend(resolver(launch.network));
    // A directory comes before what is in it.
    visible.sort();
    visible.dedup();
    let taken: Vec<(&PathBuf, OwnedFd)> = visible
        .iter()
        .map(|path| {
            let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_RECURSIVE;
            let tree = open_tree(CWD, path, flags).tried(|| format!("show {} to the service", path.display()))?;
            Ok((path, tree))
        })
        .collect::<Result<_, Error>>()?;

    let size = request.most_temporary_bytes;
    for path in OWN.iter().filter(|path| is_directory(path)) {
        let mode = if WRITABLE.contains(path) { "1777" } else { "755" };
        temporary(path, &format!("mode={mode},size={size}"))?;
    }
    devices(size)?;
    for (path, tree) in taken {
        let put = || -> io::Result<()> {
            mount_point(path, FileType::from_raw_mode(fstat(&tree)?.st_mode).is_dir())?;
            Ok(move_mount(&tree, "", CWD, path, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?)
        };
        put().tried(|| format!("show {} to the service", path.display()))?;
    }
    credentials(request).tried(|| "hand over the credentials".to_owned())?;
    let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    mount("proc", "/proc", "proc", flags, c"hidepid=2").tried(|| "mount the service's own /proc".to_owned())?;

    set_read_only(Path::new("/"), true).tried(|| "make the file system read-only".to_owned())?;
    let own =
        WRITABLE.iter().chain(&["/dev/shm"]).map(Path::new).filter(|path| path.is_dir()).map(|path| (path, false));
    // What is below follows, so each path that is named has the last word about itself.
    let named = visible.iter().map(|path| (path.as_path(), !launch.read_write.contains(path)));
    for (path, read_only) in own.chain(named) {
        set_read_only(path, read_only).tried(|| format!("set what the service may write in {}", path.display()))?;
    }
    Ok(())
}

/// Where names are resolved, if that is told by a file in a hidden place.
fn resolver(network: Network) -> Option<PathBuf> {
    let path = fs::canonicalize("/etc/resolv.conf").ok()?;
    (network == Network::Host && path.starts_with("/run")).then_some(path)
}

fn is_directory(path: &str) -> bool {
    fs::symlink_metadata(path).is_ok_and(|metadata| metadata.is_dir())
}

fn temporary(path: &str, options: &str) -> Result<(), Error> {
    let options = CString::new(options).expect("options are made of numbers and letters");
    let flags = MountFlags::NOSUID | MountFlags::NODEV;
    mount("tmpfs", path, "tmpfs", flags, options.as_c_str()).tried(|| format!("make the service's own {path}"))
}

fn devices(size: u64) -> Result<(), Error> {
    temporary("/dev", "mode=755,size=64k")?;
    let failed = || "make the service's own /dev".to_owned();
    fs::create_dir("/dev/shm").tried(failed)?;
    temporary("/dev/shm", &format!("mode=1777,size={size}"))?;
    for (link, to) in [("fd", "fd"), ("stdin", "fd/0"), ("stdout", "fd/1"), ("stderr", "fd/2")] {
        symlink(format!("/proc/self/{to}"), format!("/dev/{link}")).tried(failed)?;
    }
    Ok(())
}

/// Makes the place for a mount, which is missing only where we have hidden everything.
fn mount_point(path: &Path, directory: bool) -> io::Result<()> {
    if path.exists() {
        return Ok(());
    }
    if directory {
        return fs::create_dir_all(path);
    }
    fs::create_dir_all(path.parent().unwrap_or(path))?;
    fs::File::create(path).map(drop)
}

fn credentials(request: &Request) -> io::Result<()> {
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
        chown(&path, owner.0, owner.1)?;
    }
    chown(directory, owner.0, owner.1)?;
    Ok(())
}
