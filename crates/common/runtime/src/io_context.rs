//! Adds the failed operation to an I/O error.

use std::io;
use std::path::{Path, PathBuf};

/// An I/O error and the operation that caused it. A crate's error type takes it through `From`.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action}")]
pub struct IoError {
    /// The operation that failed, such as `read /etc/hosts`.
    pub action: String,
    /// The underlying error.
    pub source: io::Error,
}

/// An I/O error, the operation that caused it, and its path.
#[derive(Debug, thiserror::Error)]
#[error("cannot {operation} {}", path.display())]
pub struct PathError {
    /// The operation that failed, such as `read`.
    pub operation: &'static str,
    /// The path that it accessed.
    pub path: PathBuf,
    /// The underlying error.
    pub source: io::Error,
}

/// Wraps the error of a system call in an [`IoError`] or a [`PathError`].
pub trait IoContext<T>: Sized {
    /// Names the operation, and calls `action` only after a failure.
    fn with_context(self, action: impl FnOnce() -> String) -> Result<T, IoError>;

    /// Names the operation.
    fn context(self, action: &str) -> Result<T, IoError> {
        self.with_context(|| action.to_owned())
    }

    /// Names the operation and its path.
    fn path_context(self, operation: &'static str, path: impl AsRef<Path>) -> Result<T, PathError>;
}

impl<T, E: Into<io::Error>> IoContext<T> for Result<T, E> {
    fn with_context(self, action: impl FnOnce() -> String) -> Result<T, IoError> {
        self.map_err(|source| IoError { action: action(), source: source.into() })
    }

    fn path_context(self, operation: &'static str, path: impl AsRef<Path>) -> Result<T, PathError> {
        self.map_err(|source| PathError { operation, path: path.as_ref().to_owned(), source: source.into() })
    }
}
