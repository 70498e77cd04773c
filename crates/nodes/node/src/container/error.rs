//! Errors of the container runtime.

use runtime::PathError;
use std::io;
use std::path::PathBuf;

/// An error of a [`super::Runtime`] operation.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// No container has this ID.
    #[error("no container {0}")]
    NotFound(String),
    /// The container has exited.
    #[error("container {0} is not running")]
    NotRunning(String),
    /// The container spec is invalid; for example, it has no command.
    #[error("{0}")]
    Invalid(String),
    /// The shim could not start the process.
    #[error("{0}")]
    Start(String),
    /// A configured limit was reached.
    #[error("too many {what} (limit {limit})")]
    Limit {
        /// The limited resource.
        what: &'static str,
        /// The maximum.
        limit: usize,
    },
    /// An operation timed out.
    #[error("timed out while {0}")]
    Timeout(&'static str),
    /// A system call failed.
    #[error("{what} {}", path.display())]
    Io {
        /// The operation.
        what: &'static str,
        /// The path that it accessed.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

impl From<PathError> for Error {
    fn from(error: PathError) -> Self {
        Self::Io { what: error.operation, path: error.path, source: error.source }
    }
}
