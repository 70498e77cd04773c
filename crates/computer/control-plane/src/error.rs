//! The errors of starting, using and stopping a control plane.

use controller_runtime::{ApiKind, BoxError, ClientError};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::{fmt, io};

/// An error of a [`ControlPlane`](crate::ControlPlane). Requests of a [`Client`](crate::Client) fail with
/// [`ClientError`] instead.
///
/// `Debug` prints the message and its causes, so that returning the error from `main` gives readable output.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Another control plane, in this process or another, has the directory open.
    #[error("{} is in use by another control plane; stop that one, or choose another directory", .0.display())]
    DirectoryInUse(PathBuf),
    /// The directory is inaccessible, damaged or in an unknown format.
    #[error("cannot open the store in {}", .directory.display())]
    Storage {
        /// The directory.
        directory: PathBuf,
        /// The cause.
        source: BoxError,
    },
    /// The listen address could not be bound.
    #[error("cannot listen on {address}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The cause.
        source: io::Error,
    },
    /// A manifest cannot be parsed, or contains something other than CustomResourceDefinitions.
    #[error("invalid CRD manifest: {0}")]
    Manifest(String),
    /// A Rust type has no structural schema, or the API server rejected a CRD.
    #[error("cannot register {name}: {reason}")]
    InvalidKind {
        /// The name of the CRD.
        name: String,
        /// The cause.
        reason: String,
    },
    /// The Rust type of a kind has changed and cannot read a stored object. The stored kinds were left unchanged.
    #[error(
        "the new type of {kind} cannot read the stored object {object}; make new fields optional or give them a \
         default, or change the object with the previous version of the program"
    )]
    IncompatibleKind {
        /// The name of the CRD.
        kind: String,
        /// The object, as `namespace/name` or `name`.
        object: String,
        /// The deserialization error.
        source: serde_json::Error,
    },
    /// A controller watches a kind that the API server does not serve.
    #[error(
        "a controller watches {} in {}, which is not served; register it with `Builder::kind` or `Builder::crds`",
        .0.plural, .0.api_version()
    )]
    UnknownKind(Box<ApiKind>),
    /// A kubeconfig was requested from a control plane without a listener.
    #[error("a kubeconfig needs a listener; call `Builder::listen`")]
    NotListening,
    /// A kubeconfig could not be written.
    #[error("cannot write the kubeconfig {}", .file.display())]
    Kubeconfig {
        /// The file.
        file: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// A component failed to start, failed while running, or did not stop in time.
    #[error("the control plane failed")]
    Internal(#[source] BoxError),
}

impl Error {
    pub(crate) fn internal(source: impl Into<BoxError>) -> Self {
        Self::Internal(source.into())
    }

    /// Converts the failure of a request about the CRD `name`.
    pub(crate) fn from_crd_request(name: &str, error: ClientError) -> Self {
        match error {
            ClientError::Api(rejection) => Self::InvalidKind { name: name.to_owned(), reason: rejection.to_string() },
            other => Self::internal(other),
        }
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", runtime::error_chain(self))
    }
}
