//! The error responses of the guest control plane.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use market_protocol::ErrorKind;
use serde_json::json;

pub(super) struct ApiError {
    status: StatusCode,
    name: &'static str,
    message: String,
}

impl ApiError {
    pub(super) fn new(status: StatusCode, name: &'static str, message: impl ToString) -> Self {
        Self { status, name, message: message.to_string() }
    }

    pub(super) fn invalid(message: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "InvalidRequest", message)
    }

    pub(super) fn forbidden(message: impl ToString) -> Self {
        Self::new(StatusCode::FORBIDDEN, "Forbidden", message)
    }
}

impl From<market_protocol::Error> for ApiError {
    fn from(error: market_protocol::Error) -> Self {
        match error.kind {
            ErrorKind::Forbidden => Self::forbidden(error),
            ErrorKind::Unavailable => Self::new(StatusCode::SERVICE_UNAVAILABLE, "Unavailable", error),
            ErrorKind::CapacityExceeded => Self::new(StatusCode::TOO_MANY_REQUESTS, "RateLimitExceeded", error),
            _ => Self::invalid(error),
        }
    }
}

impl From<serde_json::Error> for ApiError {
    fn from(error: serde_json::Error) -> Self {
        Self::invalid(format!("invalid request body: {error}"))
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        // Clients of the login routes read `errors`, as in OpenBao. Clients of `/v1/events` read the other two fields.
        let body = json!({"errors": [self.message], "error": self.name, "message": self.message});
        (self.status, Json(body)).into_response()
    }
}
