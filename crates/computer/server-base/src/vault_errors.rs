//! Converts the errors of a cluster's vault to Kubernetes Statuses.

use apimachinery::status::ApiError;
use vault::clusters::Error;

/// Like [`api_error`], for responses that an account can see. Only the log has the cause of an outage, which can name
/// the operator's files and servers.
pub fn redacted_api_error(error: Error) -> ApiError {
    if !matches!(error, Error::Vault(_)) {
        return api_error(error);
    }
    tracing::warn!(%error, "cannot use a cluster's vault");
    ApiError::unavailable("the vault is sealed, unreachable or full; the server's log has the cause")
}

/// Converts an error of a cluster's vault to a Kubernetes Status.
pub fn api_error(error: Error) -> ApiError {
    let message = error.to_string();
    match error {
        Error::Invalid(_) => ApiError::bad_request(message),
        Error::NotFound(_) => ApiError::new(404, "NotFound", message),
        Error::Conflict(_) => ApiError::new(409, "Conflict", message),
        Error::TooManySecrets | Error::QuotaExceeded { .. } => ApiError::new(403, "Forbidden", message),
        Error::Vault(_) => ApiError::unavailable(message),
        _ => ApiError::internal(message),
    }
}
