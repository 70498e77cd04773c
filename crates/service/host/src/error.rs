//! The error type of this crate.

use std::io;
use std::path::Path;
use supervision::systemd;

/// Why an operation failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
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

/// Wraps an I/O error in [`Error::System`].
pub(crate) trait IoContext<T>: Sized {
    fn context(self, action: &str) -> Result<T>;

    fn path_context(self, verb: &str, path: &Path) -> Result<T> {
        self.context(&format!("{verb} {}", path.display()))
    }
}

impl<T, E: Into<io::Error>> IoContext<T> for std::result::Result<T, E> {
    fn context(self, action: &str) -> Result<T> {
        self.map_err(|source| Error::System { action: action.to_owned(), source: source.into() })
    }
}
