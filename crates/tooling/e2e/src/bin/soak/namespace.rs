//! The namespaces of one deployment: a network with only loopback, its own host names, and disks that can fill up.

use anyhow::{Context, Result, ensure};
use os_linux::child::{ChildLimits, confine};
use rustix::mount::{MountFlags, UnmountFlags, mount, mount_bind, mount_remount, unmount};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The proxies and CA bundles of the real network.
const OUTSIDE_VARIABLES: [&str; 5] = ["HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "SSL_CERT_FILE", "SSL_CERT_DIR"];
/// A file system takes only the memory that its files use.
const DISK_SIZE: &str = "size=16g";

/// Returns a command that runs this program in new namespaces. Its exit, or that of this process, ends all processes
/// in them.
pub(crate) fn command() -> Result<Command> {
    let mut command = Command::new("unshare");
    command.args(["--net", "--mount", "--pid", "--mount-proc", "--kill-child"]).arg(std::env::current_exe()?);
    for name in OUTSIDE_VARIABLES {
        command.env_remove(name).env_remove(name.to_lowercase());
    }
    // No server has a public certificate, and each new client would parse the host's roots again.
    command.env("SSL_CERT_FILE", "/dev/null");
    confine(&mut command, ChildLimits::default());
    Ok(command)
}

/// Starts loopback, and resolves `hosts` to it. `directory` gets the file of the host names.
pub(crate) fn prepare(directory: &Path, hosts: &[String]) -> Result<()> {
    // The first process of a PID namespace has the ID 1, so this never changes the host's own mounts.
    ensure!(std::process::id() == 1, "a deployment runs only in the namespaces that the soak creates");
    // The kernel sends SIGHUP to a process group with frozen members when its shell exits.
    rustix::process::setsid().context("cannot start a session")?;
    let status = Command::new("ip").args(["link", "set", "lo", "up"]).status().context("cannot run ip")?;
    ensure!(status.success(), "cannot start the loopback interface");
    let file = directory.join("hosts");
    fs::write(&file, format!("127.0.0.1 localhost {}\n", hosts.join(" ")))?;
    mount_bind(&file, "/etc/hosts").context("cannot replace /etc/hosts")
}

/// Releases the file of [`prepare`].
pub(crate) fn restore_hosts() -> Result<()> {
    Ok(unmount("/etc/hosts", UnmountFlags::DETACH)?)
}

/// A file system in memory.
pub(crate) struct Disk {
    pub(crate) path: PathBuf,
}

impl Disk {
    pub(crate) fn mount(path: PathBuf) -> Result<Self> {
        fs::create_dir_all(&path)?;
        let options = std::ffi::CString::new(DISK_SIZE)?;
        mount("tmpfs", &path, "tmpfs", MountFlags::empty(), &*options).context("cannot mount a tmpfs")?;
        Ok(Self { path })
    }

    /// Shrinks the file system to the size of its files. This fails if they grow meanwhile.
    pub(crate) fn fill(&self) -> Result<()> {
        let stats = rustix::fs::statvfs(&self.path)?;
        // A size of zero would mean no limit.
        let used_blocks = (stats.f_blocks - stats.f_bfree).max(1);
        Ok(mount_remount(&self.path, MountFlags::empty(), format!("size={}", used_blocks * stats.f_frsize))?)
    }

    pub(crate) fn unmount(&self) -> Result<()> {
        Ok(unmount(&self.path, UnmountFlags::DETACH)?)
    }

    /// Undoes [`Self::fill`].
    pub(crate) fn free(&self) -> Result<()> {
        Ok(mount_remount(&self.path, MountFlags::empty(), DISK_SIZE)?)
    }
}
