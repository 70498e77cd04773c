//! The errors of this crate, and their derivation from the client library's errors.

use rustify::errors::ClientError as HttpError;
use std::io;
use std::path::Path;
use vaultrs::error::ClientError;

/// Longer messages from the server are truncated.
const MAX_MESSAGE_CHARS: usize = 512;

/// Why an operation on OpenBao failed. Messages contain no credential and no secret value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The server sent no response.
    #[error("OpenBao is unreachable: {0}")]
    Unreachable(String),
    /// The server's certificate was rejected.
    #[error("cannot verify OpenBao's certificate ({0}); check the address and the CA file")]
    Untrusted(String),
    /// The server is sealed or not initialized.
    #[error("OpenBao is sealed; unseal it with `bao operator unseal`")]
    Sealed,
    /// The server rejected the credentials.
    #[error("cannot log in to OpenBao: {0}")]
    Unauthenticated(String),
    /// The server responded with an error.
    #[error("OpenBao returned status {code}: {message}")]
    Api {
        /// The HTTP status.
        code: u16,
        /// The server's explanation, which is empty for a path that holds no data.
        message: String,
    },
    /// The KV v2 engine has deleted or destroyed the newest version of an entry.
    #[error("the secret was deleted in OpenBao; run `bao kv undelete`, or discard it with `bao kv metadata delete`")]
    VersionDeleted,
    /// A setting, a file or the server's content needs the operator's attention. The message names the fix.
    #[error("{0}")]
    Invalid(String),
    /// Copying a secret failed.
    #[error(transparent)]
    Vault(#[from] vault::Error),
    /// The store failed.
    #[error(transparent)]
    Store(#[from] store::Error),
}

impl Error {
    /// Whether the same operation may succeed later, without a change of settings.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Unreachable(_) | Self::Sealed => true,
            // A KV v2 engine reports an upgrade for a moment after it is mounted.
            Self::Api { code, message } => *code >= 500 || *code == 429 || message.contains("Upgrading from"),
            _ => false,
        }
    }

    /// Whether a path holds no data. A missing mount also has status 404, but with a message.
    pub(crate) fn is_absent(&self) -> bool {
        matches!(self, Self::Api { code: 404, message } if message.is_empty())
    }

    pub(crate) fn has_status(&self, status: u16) -> bool {
        matches!(self, Self::Api { code, .. } if *code == status)
    }

    pub(crate) fn io(action: &str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |cause| Self::Invalid(format!("cannot {action} {}: {cause}", path.display()))
    }

    pub(crate) fn from_client(error: ClientError) -> Self {
        let unexpected = |code| Self::Api { code, message: "the response is not in OpenBao's format".to_owned() };
        match error {
            ClientError::APIError { code: 503, errors } if errors.iter().any(|error| error.contains("sealed")) => {
                Self::Sealed
            }
            ClientError::APIError { code, errors } => {
                let message = errors.iter().flat_map(|error| error.split_whitespace()).collect::<Vec<_>>().join(" ");
                let message = message.trim_start_matches("1 error occurred: * ");
                Self::Api { code, message: message.chars().take(MAX_MESSAGE_CHARS).collect() }
            }
            ClientError::RestClientError { source } => match source {
                HttpError::RequestError { source, .. } | HttpError::ResponseError { source } => {
                    match source.root_cause().to_string() {
                        cause if cause.contains("invalid peer certificate") => Self::Untrusted(cause),
                        cause => Self::Unreachable(cause),
                    }
                }
                HttpError::ServerResponseError { code: 404, content: Some(body) } if body.contains("deletion_time") => {
                    Self::VersionDeleted
                }
                HttpError::ServerResponseError { code, .. } => unexpected(code),
                // The parser's message could quote a secret.
                HttpError::ResponseParseError { .. } => unexpected(200),
                other => Self::Invalid(other.to_string()),
            },
            _ => unexpected(200),
        }
    }
}

impl From<Error> for vault::Error {
    fn from(error: Error) -> Self {
        match error {
            Error::Vault(error) => error,
            error => Self::Failed(error.to_string()),
        }
    }
}

/// Converts the error for a path without data to `None`.
pub(crate) fn optional<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if error.is_absent() => Ok(None),
        result => result.map(Some),
    }
}
