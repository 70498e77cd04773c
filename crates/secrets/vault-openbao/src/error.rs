//! The errors of this crate, and their derivation from HTTP responses.

use serde::Deserialize;
use std::io;
use std::path::Path;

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
    pub(crate) fn is_transient(&self) -> bool {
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

    pub(crate) fn unexpected_response(code: u16) -> Self {
        Self::Api { code, message: "the response is not in OpenBao's format".to_owned() }
    }

    /// Classifies a request that got no complete response.
    pub(crate) fn from_transport(error: &dyn std::error::Error) -> Self {
        let mut cause = error;
        while let Some(source) = cause.source() {
            cause = source;
        }
        let cause = cause.to_string();
        if cause.contains("invalid peer certificate") { Self::Untrusted(cause) } else { Self::Unreachable(cause) }
    }

    /// Classifies a response with an error status. One from a proxy never counts as [absent](Self::is_absent).
    pub(crate) fn from_response(code: u16, body: &[u8]) -> Self {
        #[derive(Deserialize)]
        struct Failure {
            errors: Vec<String>,
        }
        let Ok(Failure { errors }) = serde_json::from_slice(body) else {
            if code == 404 && String::from_utf8_lossy(body).contains("deletion_time") {
                return Self::VersionDeleted;
            }
            return Self::unexpected_response(code);
        };
        if code == 503 && errors.iter().any(|error| error.contains("sealed")) {
            return Self::Sealed;
        }
        let message = errors.iter().flat_map(|error| error.split_whitespace()).collect::<Vec<_>>().join(" ");
        let message = message.trim_start_matches("1 error occurred: * ");
        Self::Api { code, message: message.chars().take(MAX_MESSAGE_CHARS).collect() }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_empty_list_of_errors_means_that_a_path_is_absent() {
        assert!(Error::from_response(404, br#"{"errors":[]}"#).is_absent());
        let api = |code, message: &str| Error::Api { code, message: message.to_owned() };
        for (code, body, expected) in [
            (404, r#"{"errors":["no handler for route"]}"#, api(404, "no handler for route")),
            (404, r#"{"data":{"data":null,"metadata":{"deletion_time":"2026"}}}"#, Error::VersionDeleted),
            (404, "", Error::unexpected_response(404)),
            (404, "{}", Error::unexpected_response(404)),
            (502, "<html>", Error::unexpected_response(502)),
            (503, r#"{"errors":["Vault is sealed"]}"#, Error::Sealed),
            (503, r#"{"errors":[]}"#, api(503, "")),
            (403, r#"{"errors":["1 error occurred:\n\t* permission denied\n\n"]}"#, api(403, "permission denied")),
        ] {
            let error = Error::from_response(code, body.as_bytes());
            assert_eq!(error, expected, "{body}");
            assert!(!error.is_absent(), "{body}");
        }
    }
}
