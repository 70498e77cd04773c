//! Controls a process's access to its state directory: the mount's read-only flag, and the ownership of the files.
//!
//! Only the process that holds a service's write lease may write its data. The daemon calls this module when it moves
//! the lease to a new process. `helper_path` is the path of the helper executable `idunn-keeper`.

use crate::system::command::is_root;
use crate::system::helper;
use crate::workload::DYNAMIC_USERS;
use os_linux::process::{Process, ProcessId};
use rustix::fs::{AtFlags, FileType, Mode, OFlags, Stat, Uid, chmod, chownat, fstat, openat, stat};
use rustix::io::Errno;
use rustix::thread::{ThreadNameSpaceType, move_into_thread_name_spaces};
use serde::{Deserialize, Serialize};
use std::io::{self, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// The subcommand of `idunn-keeper` that runs [`main`].
pub const SUBCOMMAND: &str = "remount-state";

const HELPER_TIMEOUT: Duration = Duration::from_secs(10);
/// The helper's output on success. A helper that crashed prints nothing.
const SUCCESS_OUTPUT: &str = "done";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Access {
    ReadOnly,
    ReadWrite,
}

#[derive(Serialize, Deserialize)]
struct Request {
    pid: u32,
    start_ticks: u64,
    state: PathBuf,
    access: Access,
}

/// Changes the state mount of a running process. This takes a helper, because only a single-threaded process can enter
/// a mount namespace. The kernel refuses [`Access::ReadOnly`] while a file is open for writing through the mount.
pub(crate) fn remount(helper_path: &Path, process: ProcessId, state_dir: &Path, access: Access) -> io::Result<()> {
    let request = Request { pid: process.pid, start_ticks: process.start_ticks, state: state_dir.to_owned(), access };
    let output = helper::run(helper_path, SUBCOMMAND, serde_json::to_string(&request)?.as_ref(), &[], HELPER_TIMEOUT)?;
    let cause = match output.as_str() {
        SUCCESS_OUTPUT => return Ok(()),
        "" => "idunn-keeper gave no answer; check that it has the same version as idunn",
        cause => cause,
    };
    Err(io::Error::other(format!("cannot remount {} for process {}: {cause}", state_dir.display(), process.pid)))
}

/// Runs the helper with the arguments that follow [`SUBCOMMAND`]. The process must be single-threaded.
pub fn main(arguments: &[String]) -> ExitCode {
    let (output, code) = match enter_and_remount(&arguments.concat()) {
        Ok(()) => (SUCCESS_OUTPUT.to_owned(), ExitCode::SUCCESS),
        Err(error) => (error.to_string(), ExitCode::FAILURE),
    };
    // The daemon may have exited.
    let _ = writeln!(io::stdout(), "{output}");
    code
}

fn enter_and_remount(request: &str) -> io::Result<()> {
    let Request { pid, start_ticks, state: state_dir, access } = serde_json::from_str(request)?;
    let process = Process::open(ProcessId { pid, start_ticks })?.ok_or(Errno::SRCH)?;
    let expected = stat(&state_dir)?;
    let mut namespaces = ThreadNameSpaceType::MOUNT;
    namespaces.set(ThreadNameSpaceType::USER, !is_root());
    move_into_thread_name_spaces(process.as_fd(), namespaces)?;
    // Resolve the path once and verify the result: the service may control some of its components.
    rustix::process::chdir(&state_dir)?;
    let actual = stat(".")?;
    if (actual.st_dev, actual.st_ino) != (expected.st_dev, expected.st_ino) {
        return Err(io::Error::other("the process sees a different directory at that path"));
    }
    os_linux::isolation::set_read_only(Path::new("."), access == Access::ReadOnly)
}

/// Makes `uid` the owner of everything that earlier processes of the service created. Each runs as a different user.
pub(crate) fn transfer(state_dir: &Path, uid: u32) -> io::Result<()> {
    update_entries(
        state_dir,
        |metadata| metadata.st_uid != uid,
        |file, _| chownat(file, "", Some(Uid::from_raw(uid)), None, AtFlags::EMPTY_PATH),
    )
}

/// Lets the data directory's group read everything that the service created, for processes that read without the lease.
pub(crate) fn allow_group_read(state_dir: &Path) -> io::Result<()> {
    let readable_mode = |metadata: &Stat| match FileType::from_raw_mode(metadata.st_mode) {
        FileType::Directory => metadata.st_mode | 0o050,
        FileType::RegularFile => metadata.st_mode | 0o040,
        _ => metadata.st_mode,
    };
    update_entries(
        state_dir,
        |metadata| readable_mode(metadata) != metadata.st_mode,
        |file, metadata| {
            chmod(format!("/proc/self/fd/{}", file.as_raw_fd()), Mode::from_raw_mode(readable_mode(metadata)))
        },
    )
}

/// Applies `change` to the selected entries that a service user owns. Follows no symbolic link.
fn update_entries(
    state_dir: &Path,
    needs_change: impl Fn(&Stat) -> bool,
    change: impl Fn(&OwnedFd, &Stat) -> Result<(), Errno>,
) -> io::Result<()> {
    if !is_root() {
        return Ok(());
    }
    let needs_change = |metadata: &Stat| DYNAMIC_USERS.contains(&metadata.st_uid) && needs_change(metadata);
    os_linux::tree::visit(state_dir, |directory, name, metadata| {
        if !needs_change(metadata) {
            return Ok(());
        }
        let file = match openat(directory, name, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty()) {
            Err(Errno::NOENT) => return Ok(()),
            file => file?,
        };
        // The entry may have been replaced since it was listed.
        let metadata = fstat(&file)?;
        if needs_change(&metadata) {
            change(&file, &metadata)?;
        }
        Ok(())
    })
}

/// Returns the entry of a state directory that the service cannot write because it belongs to another user, if there is
/// one. Such entries come from a manual copy.
pub(crate) fn find_foreign_entry(state_dir: &Path) -> io::Result<Option<PathBuf>> {
    if !is_root() {
        return Ok(None);
    }
    let (group, mut found) = (stat(state_dir)?.st_gid, None);
    os_linux::tree::visit(state_dir, |directory, name, metadata| {
        let is_writable = DYNAMIC_USERS.contains(&metadata.st_uid)
            || (metadata.st_gid == group && metadata.st_mode & 0o020 != 0)
            || metadata.st_mode & 0o002 != 0;
        let name = name.to_string_lossy();
        if found.is_none() && !is_writable && !name.starts_with(".idunn-") && name != "lost+found" {
            found = Some(std::fs::read_link(format!("/proc/self/fd/{}", directory.as_raw_fd()))?.join(&*name));
        }
        Ok(())
    })?;
    Ok(found)
}
