//! Errors of image operations.
//!
//! In the comments and messages below, "the host" is the machine that pulls and caches images for its node VMs. Fields
//! named `host` hold a remote server's name.

use std::io;

use crate::digest::{Digest, InvalidDigest};

/// Parts of the messages with which rustls and libc report a wrong name or setting. The HTTP clients give these causes only
/// as text.
const PERMANENT_CONNECTION_FAILURES: [&str; 4] = [
    "invalid peer certificate",
    // The server does not use TLS.
    "received corrupt message",
    // The resolvers of glibc and musl.
    "Name or service not known",
    "Name does not resolve",
];

/// The name servers know no address for a name. The agent's resolver returns it inside an [`io::Error`].
#[derive(Debug, thiserror::Error)]
#[error("no such host: {0}")]
pub struct NoSuchHost(pub String);

/// Why an operation on an image failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The account has used its share of the pulls that a registry allows to the host.
    #[error(
        "this account has used its share of the server's pulls from {host}; add an image pull secret for that registry, \
         or try again later"
    )]
    ShareUsed {
        /// The registry or mirror.
        host: String,
    },
    /// The image reference is invalid.
    #[error("invalid reference format: {0:?}")]
    Reference(String),
    /// The image is not in the store, and the pull policy is `Never`.
    #[error("image {0} is not present and pulling it is not allowed")]
    NotPresent(String),
    /// The image does not exist, or the registry hides it from these credentials.
    #[error("{reference}: not found")]
    NotFound {
        /// The image.
        reference: String,
    },
    /// The registry rejected the credentials or requires some.
    #[error("{host}: pull access denied, repository does not exist or may require authorization")]
    Denied {
        /// The registry.
        host: String,
    },
    /// The registry returned an error status.
    #[error("{host}: unexpected status {status} {}", reason_phrase(*.status))]
    Status {
        /// The registry.
        host: String,
        /// HTTP status.
        status: u16,
    },
    /// An [`Error::Denied`] or [`Error::Status`] that the registry has explained. See [`Error::without_reason`].
    #[error("{error}; the registry's reason: {reason}")]
    WithReason {
        /// The refusal.
        error: Box<Error>,
        /// One line of the registry's own text.
        reason: String,
    },
    /// A connection or protocol error.
    #[error("cannot talk to {host}")]
    Connection {
        /// The registry.
        host: String,
        /// The underlying error.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The content does not match its digest.
    #[error("corrupt content: its digest is {found} instead of {expected}")]
    Digest {
        /// The declared digest.
        expected: Digest,
        /// The computed digest.
        found: Digest,
    },
    /// A registry, redirect or token service has an address that the host must not connect to.
    #[error("{host} is not a public address; the operator can allow it (CLI: `serve --allow-registry {host}`)")]
    Forbidden {
        /// `host` or `host:port`.
        host: String,
    },
    /// A proxy would resolve a name whose address the host cannot check.
    #[error(
        "the server cannot resolve {host} to check its address; if only its proxy can, the operator can trust the \
         registry (CLI: `serve --allow-registry {registry}`)"
    )]
    Unresolved {
        /// The registry, token service or blob store.
        host: String,
        /// The registry of the image.
        registry: String,
    },
    /// The host's cache is too small for this image and those in use.
    #[error("the image does not fit in the host's cache of {limit_mib} MiB (CLI: `serve --image-cache-size`)")]
    CacheFull {
        /// Size of the cache.
        limit_mib: u64,
    },
    /// A digest is malformed or uses an unsupported algorithm.
    #[error(transparent)]
    InvalidDigest(#[from] InvalidDigest),
    /// A document or archive is not of the expected form.
    #[error("malformed image: {0}")]
    Malformed(String),
    /// A configured limit was exceeded.
    #[error("{0} is larger than allowed")]
    TooLarge(&'static str),
    /// The disk, or an archive, cannot be read or written.
    #[error("{what}")]
    Io {
        /// The operation.
        what: &'static str,
        /// The underlying error.
        source: io::Error,
    },
}

impl Error {
    /// Returns the error to match on: the refusal in an [`Error::WithReason`], or else this error.
    pub fn without_reason(&self) -> &Self {
        match self {
            Self::WithReason { error, .. } => error,
            error => error,
        }
    }

    /// Whether a retry may succeed.
    pub fn is_retryable(&self) -> bool {
        match self.without_reason() {
            Self::Connection { .. } | Self::Io { .. } => true,
            Self::Status { status, .. } => *status >= 500 || *status == 429,
            _ => false,
        }
    }

    /// Whether the registry is unreachable or busy, which can end without a change by the user or the operator.
    pub fn is_registry_unavailable(&self) -> bool {
        match self.without_reason() {
            // Podman and Buildah give this registry to images that exist only on the user's machine.
            Self::Connection { host, .. } if host == "localhost" => false,
            Self::Connection { source, .. } => !is_permanent_connection_failure(&**source),
            Self::Status { .. } => self.is_retryable(),
            _ => false,
        }
    }

    /// Whether the cause is a full disk.
    pub fn is_disk_full(&self) -> bool {
        let Self::Io { source, .. } = self else { return false };
        matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
    }

    /// An [`Error::Malformed`] with this text.
    pub fn malformed(error: impl std::fmt::Display) -> Self {
        Self::Malformed(error.to_string())
    }
}

fn is_permanent_connection_failure(error: &(dyn std::error::Error + 'static)) -> bool {
    let inner = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
    if inner.is_some_and(|inner| inner.is::<NoSuchHost>()) {
        return true;
    }
    let message = runtime::error_chain(error);
    PERMANENT_CONNECTION_FAILURES.into_iter().any(|cause| message.contains(cause))
}

fn reason_phrase(status: u16) -> &'static str {
    http::StatusCode::from_u16(status).ok().and_then(|status| status.canonical_reason()).unwrap_or_default()
}

/// Adds the operation to an I/O error.
pub trait IoContext<T> {
    /// Turns the error into [`Error::Io`].
    fn context(self, operation: &'static str) -> Result<T, Error>;
}

impl<T, E: Into<io::Error>> IoContext<T> for Result<T, E> {
    fn context(self, operation: &'static str) -> Result<T, Error> {
        self.map_err(|error| Error::Io { what: operation, source: error.into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_registry_is_unavailable_only_after_a_failure_that_can_end_by_itself() {
        let connection = |host: &str, cause: &str| Error::Connection { host: host.into(), source: cause.into() };
        let status = |status: u16| Error::Status { host: "r.test".into(), status };
        let no_such_host = io::Error::new(io::ErrorKind::NotFound, NoSuchHost("r.test".into()));
        let untrusted = rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer).to_string();
        for (error, expected) in [
            (connection("r.test", "connection reset by peer"), true),
            (connection("r.test", "Temporary failure in name resolution"), true),
            (connection("localhost:5000", "connection refused"), true),
            (status(503), true),
            (Error::WithReason { error: Box::new(status(429)), reason: "no such host".into() }, true),
            (connection("localhost", "connection refused"), false),
            (Error::Connection { host: "r.test".into(), source: no_such_host.into() }, false),
            (connection("r.test", "failed to lookup address information: Name does not resolve"), false),
            (connection("r.test", &untrusted), false),
            (status(451), false),
            (Error::Denied { host: "r.test".into() }, false),
        ] {
            assert_eq!(error.is_registry_unavailable(), expected, "{error:?}");
        }
    }
}
