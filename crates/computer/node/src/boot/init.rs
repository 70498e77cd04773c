//! PID 1: mounts the file systems, starts the agent, reaps orphans, and powers off when the agent exits.

use super::{console, drives, modules::Modules};
use rustix::mount::{MountFlags, mount, mount_bind, mount_bind_recursive, mount_move};
use rustix::process::{Resource, Rlimit, WaitOptions, wait};
use std::fs;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

/// The directory of layers, `emptyDir` volumes and logs: the node's disk, or memory if the machine has none.
pub(crate) const STATE: &str = "/var/lib/socialweb-node";

/// The path from which this executable is run as the agent and as container shims.
const AGENT: &str = "/run/socialweb-node";

/// Runs the machine; returns only when power-off failed.
pub(crate) fn run() -> io::Error {
    if let Err(error) = prepare().and_then(|()| supervise()) {
        console::fatal(&runtime::error_chain(&error).to_string());
    }
    rustix::fs::sync();
    match rustix::system::reboot(rustix::system::RebootCommand::PowerOff) {
        Ok(()) => io::Error::other("the machine is still on"),
        Err(error) => error.into(),
    }
}

fn prepare() -> io::Result<()> {
    // Containers need pivot_root(2), which fails on the initial rootfs. A bind mount over itself avoids that.
    fs::create_dir_all("/.root")?;
    mount_bind_recursive("/", "/.root")?;
    std::env::set_current_dir("/.root")?;
    mount_move(".", "/")?;
    rustix::process::chroot(".")?;
    std::env::set_current_dir("/")?;
    let plain = MountFlags::NOSUID | MountFlags::NODEV;
    let strict = plain | MountFlags::NOEXEC;
    let mounts: [(&str, &str, &str, MountFlags, &std::ffi::CStr); 8] = [
        ("proc", "/proc", "proc", strict, c""),
        ("sysfs", "/sys", "sysfs", strict, c""),
        ("devtmpfs", "/dev", "devtmpfs", MountFlags::NOSUID, c"mode=755"),
        ("devpts", "/dev/pts", "devpts", MountFlags::NOSUID | MountFlags::NOEXEC, c"mode=620,ptmxmode=666"),
        ("tmpfs", "/dev/shm", "tmpfs", plain, c"mode=1777"),
        ("tmpfs", "/run", "tmpfs", plain, c"mode=755"),
        ("tmpfs", "/tmp", "tmpfs", plain, c"mode=1777"),
        ("cgroup2", "/sys/fs/cgroup", "cgroup2", strict, c"nsdelegate"),
    ];
    for (source, target, kind, flags, data) in mounts {
        // The kernel creates some of these directories.
        let _ = fs::create_dir_all(target);
        mount(source, target, kind, flags, data).map_err(|error| {
            io::Error::new(io::Error::from(error).kind(), format!("cannot mount {target}: {error}"))
        })?;
    }
    // Container limits need these controllers enabled in every ancestor cgroup.
    let _ = fs::write("/sys/fs/cgroup/cgroup.subtree_control", "+cpu +memory +pids +io");
    // The default descriptor limit is too low for databases, and for an agent with many containers.
    let descriptors = Some(fs::read_to_string("/proc/sys/fs/nr_open")?.trim().parse().map_err(io::Error::other)?);
    let limit = Rlimit { current: descriptors, maximum: descriptors };
    rustix::process::setrlimit(Resource::Nofile, limit)?;
    // A container can reach this executable through /proc/self/exe. A read-only mount prevents overwriting it.
    fs::write(AGENT, b"")?;
    mount_bind("/proc/self/exe", AGENT)?;
    os_linux::isolation::set_read_only(Path::new(AGENT), true)?;
    fs::create_dir_all("/etc")?;
    fs::write("/etc/resolv.conf", "nameserver 10.0.2.3\n")?;
    fs::write("/etc/hosts", "127.0.0.1 localhost\n")?;
    Modules::system().load("base")?;
    mount_state().map_err(|error| io::Error::new(error.kind(), format!("cannot mount {STATE}: {error}")))
}

fn mount_state() -> io::Result<()> {
    fs::create_dir_all(STATE)?;
    match drives::by_serial(Path::new("/sys/block"), Path::new("/dev"))?.get(node_api::disk::NODE_DISK_SERIAL) {
        // The disk is a sparse file: unused inode tables read as zeros, and discarded blocks return to the host.
        Some(disk) => mount(disk, STATE, "ext4", MountFlags::NOATIME, c"discard,noinit_itable,noauto_da_alloc")?,
        None => mount("tmpfs", STATE, "tmpfs", MountFlags::empty(), c"mode=755,size=80%")?,
    }
    Ok(())
}

/// Starts the agent and reaps orphaned processes until the agent exits.
fn supervise() -> io::Result<()> {
    let mut agent = Command::new(AGENT);
    agent.arg0("socialweb-node").arg("agent");
    let agent = agent.spawn()?;
    loop {
        let (pid, status) = match wait(WaitOptions::empty()) {
            Ok(Some(ended)) => ended,
            Ok(None) | Err(rustix::io::Errno::INTR) => continue,
            Err(error) => return Err(error.into()),
        };
        if u32::try_from(pid.as_raw_nonzero().get()) != Ok(agent.id()) {
            continue;
        }
        return match status.exit_status() {
            // The agent has already reported the cause on the console.
            Some(crate::EXIT_FATAL | 0) => Ok(()),
            _ => Err(io::Error::other(format!("the agent ended unexpectedly ({status:?})"))),
        };
    }
}
