//! The errors of the registry, and their form in the distribution API.

use std::io;

use http::StatusCode;

/// The result of an operation on a registry.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// An error whose message the client may see.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    kind: ErrorKind,
    message: String,
}

/// The cause of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The repository name is invalid.
    NameInvalid,
    /// The repository does not exist.
    NameUnknown,
    /// A digest is malformed, or differs from that of the content.
    DigestInvalid,
    /// The blob does not exist.
    BlobUnknown,
    /// The manifest or its tag is invalid.
    ManifestInvalid,
    /// The manifest does not exist.
    ManifestUnknown,
    /// The manifest refers to a blob or manifest that does not exist.
    ManifestBlobUnknown,
    /// The upload does not exist.
    UploadUnknown,
    /// The body of an upload is incomplete, or another request is writing to the upload.
    UploadInvalid,
    /// A chunk is out of order, or a requested range is outside the blob.
    RangeInvalid,
    /// The account's storage limit or a limit of the registry was reached.
    LimitExceeded,
    /// The credential is missing or invalid.
    Unauthorized,
    /// The credential does not permit the request, or an index still refers to the manifest.
    Denied,
    /// The path is not part of the API.
    PathUnknown,
    /// The method or a parameter is not supported.
    Unsupported,
    /// A rate or concurrency limit was exceeded.
    TooManyRequests,
    /// The server's disk is full.
    DiskFull,
    /// The server failed.
    Unavailable,
}

impl ErrorKind {
    /// Creates an error of this kind.
    pub fn with(self, message: impl ToString) -> Error {
        Error { kind: self, message: message.to_string() }
    }

    /// Returns the HTTP status, and the error code of the distribution specification.
    pub fn status_and_code(self) -> (StatusCode, &'static str) {
        match self {
            Self::NameInvalid => (StatusCode::BAD_REQUEST, "NAME_INVALID"),
            Self::NameUnknown => (StatusCode::NOT_FOUND, "NAME_UNKNOWN"),
            Self::DigestInvalid => (StatusCode::BAD_REQUEST, "DIGEST_INVALID"),
            Self::BlobUnknown => (StatusCode::NOT_FOUND, "BLOB_UNKNOWN"),
            Self::ManifestInvalid => (StatusCode::BAD_REQUEST, "MANIFEST_INVALID"),
            Self::ManifestUnknown => (StatusCode::NOT_FOUND, "MANIFEST_UNKNOWN"),
            Self::ManifestBlobUnknown => (StatusCode::BAD_REQUEST, "MANIFEST_BLOB_UNKNOWN"),
            Self::UploadUnknown => (StatusCode::NOT_FOUND, "BLOB_UPLOAD_UNKNOWN"),
            Self::UploadInvalid => (StatusCode::BAD_REQUEST, "BLOB_UPLOAD_INVALID"),
            Self::RangeInvalid => (StatusCode::RANGE_NOT_SATISFIABLE, "SIZE_INVALID"),
            // Docker repeats an upload after any other code.
            Self::LimitExceeded => (StatusCode::PAYLOAD_TOO_LARGE, "DENIED"),
            Self::Unauthorized => (StatusCode::UNAUTHORIZED, "UNAUTHORIZED"),
            Self::Denied => (StatusCode::FORBIDDEN, "DENIED"),
            Self::PathUnknown => (StatusCode::NOT_FOUND, "UNSUPPORTED"),
            Self::Unsupported => (StatusCode::METHOD_NOT_ALLOWED, "UNSUPPORTED"),
            Self::TooManyRequests => (StatusCode::TOO_MANY_REQUESTS, "TOOMANYREQUESTS"),
            Self::DiskFull => (StatusCode::INSUFFICIENT_STORAGE, "DENIED"),
            Self::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, "UNAVAILABLE"),
        }
    }
}

impl Error {
    /// The cause.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Whether the push that caused the error cannot complete until space is freed.
    pub fn is_out_of_space(&self) -> bool {
        matches!(self.kind, ErrorKind::LimitExceeded | ErrorKind::DiskFull)
    }
}

impl From<io::Error> for Error {
    /// Logs the cause, and returns an error that does not reveal it.
    fn from(error: io::Error) -> Self {
        tracing::error!(error = runtime::error_chain(&error), "cannot access the files of a registry");
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                ErrorKind::DiskFull.with("the server's disk is full; contact its operator")
            }
            _ => ErrorKind::Unavailable.with("internal error; the cause is in the server's log"),
        }
    }
}
