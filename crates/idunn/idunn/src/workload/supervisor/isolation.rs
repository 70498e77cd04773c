//! Keeps a trial run from acting on anything but its own state directory.
//!
//! This runs inside the sandbox of either workload driver, without privileges, so it begins with a user namespace.

use crate::config::binding::Workload;
use crate::config::document::text::AbsolutePath;
use crate::system::user_namespace;
use os_linux::isolation::{drop_privileges, raise_loopback, set_read_only, unshare};
use runtime::{IoContext, IoError};
use rustix::io::Errno;
use rustix::mount::{MountFlags, mount, mount_bind, mount_bind_recursive};
use rustix::thread::UnshareFlags;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The directories of the sockets that stay open. They take a unit's log and resolve the name of its dynamic user.
const OPEN_SOCKET_DIRECTORIES: [&str; 2] = ["/run/systemd/journal", "/run/systemd/userdb"];

/// The host's paths that the binding grants to the program.
#[derive(Serialize, Deserialize)]
pub(super) struct Isolation {
    read_only: Vec<PathBuf>,
    read_write: Vec<PathBuf>,
    #[serde(default)]
    devices: Vec<PathBuf>,
}

impl Isolation {
    /// Returns `None` if the binding turns the isolation off.
    pub(super) fn of(workload: &Workload) -> Option<Self> {
        let paths = |paths: &[AbsolutePath]| paths.iter().map(|path| path.as_path().to_owned()).collect();
        workload.isolates_trial().then(|| Self {
            read_only: paths(&workload.read_only_paths),
            read_write: paths(&workload.read_write_paths),
            devices: paths(&workload.devices),
        })
    }

    /// Leaves this single-threaded process with a private loopback interface, without the host's Unix sockets and the
    /// granted devices, and with read-only access to the granted paths. After an error, the process must not start the
    /// program.
    pub(super) fn enter(&self, state_dir: &Path) -> Result<(), IoError> {
        // The kernel lists only the sockets of the current network namespace.
        let sockets = self.find_sockets().context("list the host's Unix sockets")?;
        user_namespace::enter_new().context("create a user namespace")?;
        unshare(UnshareFlags::NEWNET | UnshareFlags::NEWNS).context("create a network and a mount namespace")?;
        raise_loopback().context("bring up the loopback interface")?;
        for path in &self.read_write {
            remount(path, true).with_context(|| format!("make {} read-only", path.display()))?;
        }
        if self.read_write.iter().any(|path| state_dir.starts_with(path)) {
            remount(state_dir, false).with_context(|| format!("make {} writable", state_dir.display()))?;
        }
        // A socket with a path is reachable from every network namespace, and also through a read-only mount.
        for path in sockets.iter().chain(&self.devices) {
            match hide(path) {
                Err(Errno::NOENT) => {}
                result => result.with_context(|| format!("hide {}", path.display()))?,
            }
        }
        let (uid, gid) = (rustix::process::geteuid(), rustix::process::getegid());
        drop_privileges(uid.as_raw(), gid.as_raw()).context("drop the capabilities of the user namespace")
    }

    /// Returns the Unix sockets to hide. A granted path can have one from another network namespace, such as a container's.
    fn find_sockets(&self) -> io::Result<BTreeSet<PathBuf>> {
        let table = fs::read("/proc/net/unix")?;
        let mut paths: BTreeSet<PathBuf> = String::from_utf8_lossy(&table).lines().filter_map(socket_path).collect();
        for granted in self.read_only.iter().chain(&self.read_write) {
            paths.insert(granted.clone());
            let entries = fs::read_dir(granted).into_iter().flatten().flatten();
            paths.extend(entries.map(|entry| entry.path()));
        }
        paths.retain(|path| {
            let stays_open = OPEN_SOCKET_DIRECTORIES.iter().any(|directory| path.starts_with(directory));
            !stays_open && path.metadata().is_ok_and(|metadata| metadata.file_type().is_socket())
        });
        Ok(paths)
    }
}

/// Replaces a directory with an empty one, and any other file with `/dev/null`.
fn hide(path: &Path) -> Result<(), Errno> {
    if path.is_dir() {
        mount("tmpfs", path, "tmpfs", MountFlags::RDONLY, c"mode=755")
    } else {
        mount_bind("/dev/null", path)
    }
}

fn remount(path: &Path, is_read_only: bool) -> io::Result<()> {
    // The path may not be a mount point yet.
    mount_bind_recursive(path, path)?;
    set_read_only(path, is_read_only)
}

/// Returns the absolute path in a line of `/proc/net/unix`. It is the last column, and can contain spaces.
fn socket_path(line: &str) -> Option<PathBuf> {
    let (_, path) = line.split_once(" /")?;
    Some(Path::new("/").join(path))
}
