//! The error type of this crate.

use runtime::{IoError, PathError};
use std::io;
use supervision::systemd;

/// Why an operation failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The request cannot be carried out. The message names the cause and the fix.
    #[error("{0}")]
    Refused(String),
    /// The server exited or did not become ready in time. The message ends with the server's last output.
    #[error("{0}")]
    NotReady(String),
    /// A system call or a request to the service manager failed.
    #[error("cannot {action}")]
    System {
        /// The operation that failed.
        action: String,
        /// The underlying error.
        source: io::Error,
    },
}

impl From<systemd::Error> for Error {
    fn from(error: systemd::Error) -> Self {
        match error {
            systemd::Error::Refused(message) => Self::Refused(message),
            systemd::Error::Bus { action, source } => Self::System { action, source },
        }
    }
}

pub(crate) type Result<T> = std::result::Result<T, Error>;

impl From<IoError> for Error {
    fn from(error: IoError) -> Self {
        Self::System { action: error.action, source: error.source }
    }
}

impl From<PathError> for Error {
    fn from(error: PathError) -> Self {
        Self::System { action: format!("{} {}", error.operation, error.path.display()), source: error.source }
    }
}
