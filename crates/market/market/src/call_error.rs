//! The error of a call to a PDS, with the parts of the response that the protocol's [`Error`] cannot hold.

use crate::Error;
use atproto::xrpc;

const TOO_MANY_REQUESTS: u16 = 429;

/// A call to a PDS has failed.
#[derive(Debug)]
pub(crate) struct CallError {
    pub(crate) error: Error,
    /// `None` unless the PDS has responded with an error.
    pub(crate) response: Option<ErrorResponse>,
}

/// The HTTP status and the XRPC error name of a response.
#[derive(Debug)]
pub(crate) struct ErrorResponse {
    status: u16,
    name: String,
}

impl CallError {
    /// Keeps the response in `cause`, and converts the rest with `convert`.
    pub(crate) fn new(cause: xrpc::Error, convert: impl FnOnce(xrpc::Error) -> Error) -> Self {
        let response = match &cause {
            xrpc::Error::Status { status, error, .. } => {
                Some(ErrorResponse { status: status.as_u16(), name: error.clone() })
            }
            _ => None,
        };
        Self { error: convert(cause), response }
    }

    pub(crate) fn into_error(self) -> Error {
        self.error
    }

    pub(crate) fn is_rate_limited(&self) -> bool {
        self.response.as_ref().is_some_and(|response| response.status == TOO_MANY_REQUESTS)
    }

    /// Whether the PDS has responded with an error other than a rate limit.
    pub(crate) fn is_rejection(&self) -> bool {
        self.response.is_some() && !self.is_rate_limited()
    }

    /// Whether the record had another version than the write expected.
    pub(crate) fn is_failed_swap(&self) -> bool {
        self.response.as_ref().is_some_and(|response| response.name == "InvalidSwap")
    }

    /// Whether the call has failed for lack of a response. An error status is a response.
    pub(crate) fn is_unreachable(&self) -> bool {
        self.error.is_retryable() && self.response.is_none()
    }
}

impl From<Error> for CallError {
    fn from(error: Error) -> Self {
        Self { error, response: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ErrorKind;
    use crate::repository::xrpc_error;

    fn response(status: u16, name: &str, message: &str) -> CallError {
        let cause =
            xrpc::Error::Status { status: status.try_into().unwrap(), error: name.into(), message: message.into() };
        CallError::new(cause, xrpc_error)
    }

    #[test]
    fn only_the_status_and_the_name_classify_a_response() {
        let limited = response(429, "RateLimitExceeded", "slow down");
        assert!(limited.is_rate_limited() && !limited.is_rejection() && !limited.is_unreachable());
        let failed = response(500, "InternalServerError", "another server said (InvalidSwap, HTTP 429)");
        assert!(failed.is_rejection() && !failed.is_rate_limited() && !failed.is_failed_swap());
        assert!(response(400, "InvalidSwap", &"a long text ".repeat(100)).is_failed_swap());
    }

    #[test]
    fn a_pds_is_unreachable_only_without_a_response() {
        let silent = CallError::from(ErrorKind::Unavailable.error("the HTTP request has timed out"));
        assert!(silent.is_unreachable() && !silent.is_rejection());
        assert!(!response(503, "Unknown", "down").is_unreachable());
        assert!(!CallError::from(ErrorKind::InvalidRequest.error("the record is too large")).is_unreachable());
    }
}
