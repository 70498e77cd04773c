//! Client errors.

use api_values::status::ApiError;
use http::Method;
use std::time::Duration;

/// The error of an API request.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The API server rejected the request.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// The transport failed. The request may or may not have taken effect.
    #[error("{method} {path}: no response from the API server")]
    Transport {
        /// HTTP method.
        method: Method,
        /// Path.
        path: String,
        /// The underlying error.
        #[source]
        source: crate::BoxError,
    },
    /// The request timed out. It may or may not have taken effect.
    #[error("{method} {path}: no response from the API server within {limit:?}")]
    Timeout {
        /// HTTP method.
        method: Method,
        /// Path.
        path: String,
        /// How long the client waited.
        limit: Duration,
    },
    /// The response body could not be decoded.
    #[error("{method} {path}: cannot decode the response")]
    Decode {
        /// HTTP method.
        method: Method,
        /// Path.
        path: String,
        /// The underlying error.
        #[source]
        source: serde_json::Error,
    },
    /// The request body could not be encoded.
    #[error("cannot encode the request as JSON")]
    Encode(#[source] serde_json::Error),
}

impl ClientError {
    /// The reason of the error for a request that needs the Pods of a sleeping cluster. A controller that returns it is
    /// retried after [`Informers::reset_backoffs`](crate::Informers::reset_backoffs), and its cluster may hibernate.
    pub const CLUSTER_ASLEEP: &'static str = "ClusterAsleep";
    /// The reason of the error for a request that needs a Pod which a waking cluster is still starting. A controller
    /// that returns it is retried every second, without backoff.
    pub const CLUSTER_WAKING: &'static str = "ClusterWaking";

    /// The error that the API server returned, if any.
    pub fn api(&self) -> Option<&ApiError> {
        match self {
            Self::Api(error) => Some(error),
            _ => None,
        }
    }

    pub(crate) fn has_reason(&self, reason: &str) -> bool {
        self.api().is_some_and(|error| error.reason == reason)
    }

    /// The object (or its namespace, or its kind) does not exist.
    pub fn is_not_found(&self) -> bool {
        self.api().is_some_and(|error| error.code == 404)
    }

    /// The object has changed since it was read, or a precondition failed.
    pub fn is_conflict(&self) -> bool {
        self.has_reason("Conflict")
    }

    /// An object of that name exists.
    pub fn is_already_exists(&self) -> bool {
        self.has_reason("AlreadyExists")
    }

    /// The object failed validation, so a retry will fail too.
    pub fn is_invalid(&self) -> bool {
        self.has_reason("Invalid")
    }

    /// The caller is not authorized, or the namespace is terminating.
    pub fn is_forbidden(&self) -> bool {
        self.has_reason("Forbidden")
    }

    /// The resourceVersion or continue token is too old: list again.
    pub fn is_expired(&self) -> bool {
        self.api().is_some_and(|error| error.code == 410)
    }

    /// A disruption budget or rate limit rejected the request. A retry may succeed.
    pub fn is_too_many_requests(&self) -> bool {
        self.api().is_some_and(|error| error.code == 429)
    }

    /// The object does not exist, or its namespace or cluster is being deleted. A controller should not retry: the
    /// watch delivers any further changes.
    pub fn is_gone(&self) -> bool {
        self.is_not_found() || self.is_namespace_terminating()
    }

    /// The request must wait until its cluster is awake.
    pub fn is_deferred(&self) -> bool {
        self.has_reason(Self::CLUSTER_ASLEEP) || self.has_reason(Self::CLUSTER_WAKING)
    }

    /// Creation was refused because the namespace is being deleted.
    pub fn is_namespace_terminating(&self) -> bool {
        self.api().is_some_and(|error| {
            error.code == 403
                && error
                    .details
                    .as_ref()
                    .and_then(|details| details["causes"].as_array())
                    .is_some_and(|causes| causes.iter().any(|cause| cause["reason"] == "NamespaceTerminating"))
        })
    }
}
