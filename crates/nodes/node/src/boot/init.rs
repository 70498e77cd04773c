//! PID 1: mounts the file systems, starts the agent, reaps orphans, and powers off when the agent exits.

use super::{console, drives, modprobe, modules::Modules};
use node_api::disk::{MODULES_DRIVE_SERIAL, NODE_DISK_SERIAL};
use rustix::mount::{MountFlags, mount, mount_bind, mount_bind_recursive, mount_move};
use rustix::process::{WaitOptions, wait};
use std::fs;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The directory for image layers, `emptyDir` volumes and logs. It is on the node's disk, or on a tmpfs if there is no
/// disk.
pub(crate) const STATE_DIR: &str = "/var/lib/socialweb-node";

/// The path from which this executable is run as the agent and as container shims.
const AGENT_PATH: &str = "/run/socialweb-node";

/// Runs the machine; returns only when power-off failed.
pub(crate) fn run() -> io::Error {
    if let Err(error) = prepare_system().and_then(|()| supervise_agent()) {
        console::report_fatal(&runtime::error_chain(&error).to_string());
    }
    rustix::fs::sync();
    match rustix::system::reboot(rustix::system::RebootCommand::PowerOff) {
        Ok(()) => io::Error::other("the machine is still on"),
        Err(error) => error.into(),
    }
}

fn prepare_system() -> io::Result<()> {
    // Containers need pivot_root(2), which fails on the initial rootfs. A bind mount over itself avoids that.
    fs::create_dir_all("/.root")?;
    mount_bind_recursive("/", "/.root")?;
    std::env::set_current_dir("/.root")?;
    mount_move(".", "/")?;
    rustix::process::chroot(".")?;
    std::env::set_current_dir("/")?;
    let nosuid_nodev = MountFlags::NOSUID | MountFlags::NODEV;
    let nosuid_nodev_noexec = nosuid_nodev | MountFlags::NOEXEC;
    let mounts: [(&str, &str, &str, MountFlags, &std::ffi::CStr); 8] = [
        ("proc", "/proc", "proc", nosuid_nodev_noexec, c""),
        ("sysfs", "/sys", "sysfs", nosuid_nodev_noexec, c""),
        ("devtmpfs", "/dev", "devtmpfs", MountFlags::NOSUID, c"mode=755"),
        ("devpts", "/dev/pts", "devpts", MountFlags::NOSUID | MountFlags::NOEXEC, c"mode=620,ptmxmode=666"),
        ("tmpfs", "/dev/shm", "tmpfs", nosuid_nodev, c"mode=1777"),
        ("tmpfs", "/run", "tmpfs", nosuid_nodev, c"mode=755"),
        ("tmpfs", "/tmp", "tmpfs", nosuid_nodev, c"mode=1777"),
        ("cgroup2", "/sys/fs/cgroup", "cgroup2", nosuid_nodev_noexec, c"nsdelegate"),
    ];
    for (source, target, fs_type, flags, mount_options) in mounts {
        // The kernel creates some of these directories.
        let _ = fs::create_dir_all(target);
        mount(source, target, fs_type, flags, mount_options).map_err(|error| {
            io::Error::new(io::Error::from(error).kind(), format!("cannot mount {target}: {error}"))
        })?;
    }
    // Container limits need these controllers enabled in every ancestor cgroup.
    let _ = fs::write("/sys/fs/cgroup/cgroup.subtree_control", "+cpu +memory +pids +io");
    // A container can reach this executable through /proc/self/exe. A read-only mount prevents overwriting it.
    fs::write(AGENT_PATH, b"")?;
    mount_bind("/proc/self/exe", AGENT_PATH)?;
    os_linux::isolation::set_read_only(Path::new(AGENT_PATH), true)?;
    fs::create_dir_all("/etc")?;
    // QEMU's user-mode network forwards this address to the host's resolver.
    fs::write("/etc/resolv.conf", "nameserver 10.0.2.3\n")?;
    fs::write("/etc/hosts", "127.0.0.1 localhost\n")?;
    Modules::system().load("base")?;
    let drives = drives::list()?;
    if let Some(drive) = drives.get(MODULES_DRIVE_SERIAL)
        && let Err(error) = modprobe::install(drive, Path::new(AGENT_PATH))
    {
        // Most Pods need no modules, so the node starts anyway.
        eprintln!("socialweb-node: cannot use the drive with the kernel's modules: {error}");
    }
    mount_state_dir(drives.get(NODE_DISK_SERIAL))
        .map_err(|error| io::Error::new(error.kind(), format!("cannot mount {STATE_DIR}: {error}")))
}

fn mount_state_dir(disk: Option<&PathBuf>) -> io::Result<()> {
    fs::create_dir_all(STATE_DIR)?;
    match disk {
        // The disk is a sparse file: unused inode tables read as zeros, and discarded blocks return to the host.
        Some(disk) => mount(disk, STATE_DIR, "ext4", MountFlags::NOATIME, c"discard,noinit_itable,noauto_da_alloc")?,
        None => mount("tmpfs", STATE_DIR, "tmpfs", MountFlags::empty(), c"mode=755,size=80%")?,
    }
    Ok(())
}

/// Starts the agent and reaps orphaned processes until the agent exits.
fn supervise_agent() -> io::Result<()> {
    let mut agent = Command::new(AGENT_PATH);
    agent.arg0("socialweb-node").arg("agent");
    let agent = agent.spawn()?;
    loop {
        let (pid, status) = match wait(WaitOptions::empty()) {
            Ok(Some(exited)) => exited,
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
