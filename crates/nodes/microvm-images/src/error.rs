//! Errors of this crate and of the microVM provider.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// An error while preparing the host or managing a machine.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Another provider holds the state directory.
    #[error("the state directory {} is in use by another process", .0.display())]
    InUse(PathBuf),
    /// Waiting for the cache lock timed out.
    #[error("another process has held {} for longer than {limit:?}", path.display())]
    Locked {
        /// The lock file.
        path: PathBuf,
        /// How long the process waited for the lock.
        limit: Duration,
    },
    /// A write failed because the disk is full.
    #[error("no space is left on the disk that holds {}", .0.display())]
    DiskFull(PathBuf),
    /// The disk has less than the required free space.
    #[error("the disk that holds {} has {free_mib} MiB free, and {needed_mib} MiB are needed", path.display())]
    LowDisk {
        /// A directory on the disk.
        path: PathBuf,
        /// The free space.
        free_mib: u64,
        /// The required free space.
        needed_mib: u64,
    },
    /// Another file operation failed.
    #[error("cannot {action} {}", path.display())]
    File {
        /// The operation.
        action: &'static str,
        /// The path that it accessed.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// A program could not be started.
    #[error("cannot run {program}{}", installation_hint(source))]
    Program {
        /// The program's name.
        program: String,
        /// The underlying error.
        source: io::Error,
    },
    /// A program failed or timed out.
    #[error("{program} failed: {detail}")]
    ProgramFailed {
        /// The program's name.
        program: String,
        /// Its error output or exit status.
        detail: String,
    },
    /// The node agent's executable cannot run as PID 1.
    #[error("the node agent {} cannot be used: {why}", path.display())]
    Agent {
        /// The file.
        path: PathBuf,
        /// The reason why the file cannot be used.
        why: String,
    },
    /// No usable kernel.
    #[error("no usable kernel: {0}")]
    Kernel(String),
    /// The test boot failed.
    #[error("QEMU did not boot the kernel ({acceleration}): {detail}")]
    Boot {
        /// The accelerator that was used.
        acceleration: &'static str,
        /// The cause, with QEMU's output.
        detail: String,
    },
    /// Creating or restoring a snapshot failed.
    #[error("cannot create or restore a VM snapshot: {0}")]
    Template(String),
    /// The node request is invalid on this host.
    #[error("the request is not valid: {0}")]
    Request(String),
    /// The async runtime is shutting down.
    #[error("the operation was cancelled because the runtime is shutting down")]
    ShuttingDown,
}

/// Starting a program also confines it, which can fail although the program is installed.
fn installation_hint(error: &io::Error) -> &'static str {
    if error.kind() == io::ErrorKind::NotFound { "; is it installed?" } else { "" }
}

impl Error {
    /// Returns a `map_err` adapter for a file operation. It reports a full disk as [`Error::DiskFull`].
    pub fn file(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::DiskFull(path.to_owned()),
            _ => Self::File { action, path: path.to_owned(), source },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_file_suggests_an_installation() {
        let message = |kind: io::ErrorKind| Error::Program { program: "qemu".into(), source: kind.into() }.to_string();
        assert_eq!(message(io::ErrorKind::NotFound), "cannot run qemu; is it installed?");
        assert_eq!(message(io::ErrorKind::PermissionDenied), "cannot run qemu");
    }
}
