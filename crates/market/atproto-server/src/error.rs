//! The error type of the embedded servers. It becomes a JSON response in the format of OAuth or of XRPC.

use atproto::rate_limit::Limit;
use axum::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use jiff::Timestamp;
use serde_json::json;

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// A failed operation, with the name and status that HTTP clients receive.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub(crate) status: StatusCode,
    name: &'static str,
    message: String,
    /// The exceeded rate limit, and the end of its window.
    rate_limit: Option<(Limit, Timestamp)>,
}

impl Error {
    /// Returns the XRPC error name, such as `RepoNotFound`, or the OAuth error code.
    pub fn name(&self) -> &'static str {
        self.name
    }

    pub(crate) fn new(status: StatusCode, name: &'static str, message: impl ToString) -> Self {
        Self { status, name, message: message.to_string(), rate_limit: None }
    }

    pub(crate) fn rate_limited(limit: Limit, reset_time: Timestamp) -> Self {
        let message = format!("the rate limit of {} per {:#} is exceeded", limit.points, limit.window);
        let error = Self::new(StatusCode::TOO_MANY_REQUESTS, "RateLimitExceeded", message);
        Self { rate_limit: Some((limit, reset_time)), ..error }
    }

    pub(crate) fn bad_request(name: &'static str, message: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, name, message)
    }

    pub(crate) fn invalid(message: impl ToString) -> Self {
        Self::bad_request("InvalidRequest", message)
    }

    pub(crate) fn internal(message: impl ToString) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, "InternalServerError", message)
    }

    pub(crate) fn unavailable(message: impl ToString) -> Self {
        Self::new(StatusCode::BAD_GATEWAY, "UpstreamFailure", message)
    }

    pub(crate) fn repo_not_found(repo: impl std::fmt::Display) -> Self {
        Self::bad_request("RepoNotFound", format!("this server has no repository of {repo}"))
    }

    /// Returns the message for an HTTP client. The details of an internal error are logged instead.
    pub(crate) fn public_message(&self) -> &str {
        if self.status != StatusCode::INTERNAL_SERVER_ERROR {
            return &self.message;
        }
        tracing::error!(error = self.message, "an atproto request failed");
        "internal error; see the server's log"
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        // OAuth error codes are in snake case, and XRPC error names in Pascal case.
        let is_oauth = self.name.contains('_');
        let mut body = json!({"error": self.name, "message": self.public_message()});
        if is_oauth {
            body["error_description"] = body["message"].clone();
        }
        let mut response = (self.status, Json(body)).into_response();
        if is_oauth && self.status == StatusCode::UNAUTHORIZED {
            let challenge =
                HeaderValue::from_str(&format!("DPoP error=\"{}\"", self.name)).expect("error codes are ASCII");
            response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
        }
        if let Some((limit, reset_time)) = self.rate_limit {
            let delay_seconds = reset_time.duration_since(Timestamp::now()).as_secs_f64().ceil().max(1.0);
            let headers = [
                ("retry-after", delay_seconds.to_string()),
                ("ratelimit-limit", limit.points.to_string()),
                ("ratelimit-remaining", "0".into()),
                ("ratelimit-reset", reset_time.as_second().to_string()),
                ("ratelimit-policy", format!("{};w={}", limit.points, limit.window.as_secs())),
            ];
            return (headers, response).into_response();
        }
        response
    }
}

impl From<store::Error> for Error {
    fn from(error: store::Error) -> Self {
        Self::internal(error)
    }
}

impl From<atproto::data::Error> for Error {
    fn from(error: atproto::data::Error) -> Self {
        Self::invalid(error)
    }
}

impl From<atproto::SyntaxError> for Error {
    fn from(error: atproto::SyntaxError) -> Self {
        Self::invalid(error)
    }
}

impl From<atproto::ResolveError> for Error {
    fn from(error: atproto::ResolveError) -> Self {
        if matches!(error, atproto::ResolveError::Unavailable { .. }) {
            Self::unavailable(error)
        } else {
            Self::invalid(error)
        }
    }
}
