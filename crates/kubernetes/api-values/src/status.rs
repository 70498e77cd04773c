//! Kubernetes `Status` errors, with the same reasons, codes and messages as upstream.
//!
//! Source: k8s.io/apimachinery `pkg/api/errors` and `meta/v1.StatusReason`.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::borrow::Cow;

/// Maximum length of a path, a value or a description in a validation error.
pub const MAX_QUOTED_BYTES: usize = 8 << 10;
/// Maximum number of violations that an error lists.
const MAX_CAUSES: usize = 200;

/// Shortens `text` to about [`MAX_QUOTED_BYTES`] by replacing its middle with `...`.
pub fn abbreviate(text: &str) -> Cow<'_, str> {
    if text.len() <= MAX_QUOTED_BYTES {
        return text.into();
    }
    let kept_bytes = MAX_QUOTED_BYTES / 2 - 4;
    let start = &text[..text.floor_char_boundary(kept_bytes)];
    let end = &text[text.ceil_char_boundary(text.len() - kept_bytes)..];
    format!("{start}...{end}").into()
}

/// A validation error for one field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldError {
    /// Kind of violation.
    pub kind: FieldErrorKind,
    /// Path such as `spec.template.spec.containers[0].name`.
    pub field: String,
    /// The offending value, or `None` if the message omits it.
    pub value: Option<Value>,
    /// Describes the violated rule.
    pub detail: String,
}

/// `field.ErrorType` of apimachinery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldErrorKind {
    /// A required value is missing.
    Required,
    /// A value that must be unique is not.
    Duplicate,
    /// The value breaks a rule.
    Invalid,
    /// Not one of the allowed values.
    NotSupported,
    /// May not be set.
    Forbidden,
    /// Longer than allowed.
    TooLong,
    /// More items than allowed.
    TooMany,
    /// Refers to something that does not exist.
    NotFound,
    /// Of the wrong type.
    TypeInvalid,
}

impl FieldErrorKind {
    /// `(cause reason, message prefix)`.
    fn reason_and_prefix(self) -> (&'static str, &'static str) {
        match self {
            Self::Required => ("FieldValueRequired", "Required value"),
            Self::Duplicate => ("FieldValueDuplicate", "Duplicate value"),
            Self::Invalid => ("FieldValueInvalid", "Invalid value"),
            Self::NotSupported => ("FieldValueNotSupported", "Unsupported value"),
            Self::Forbidden => ("FieldValueForbidden", "Forbidden"),
            Self::TooLong => ("FieldValueTooLong", "Too long"),
            Self::TooMany => ("FieldValueTooMany", "Too many"),
            Self::NotFound => ("FieldValueNotFound", "Not found"),
            Self::TypeInvalid => ("FieldValueTypeInvalid", "Invalid value"),
        }
    }
}

impl std::fmt::Display for FieldError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", abbreviate(&self.field), self.kind.reason_and_prefix().1)?;
        if let Some(value) = &self.value {
            write!(f, ": {}", abbreviate(&value.to_string()))?;
        }
        if !self.detail.is_empty() {
            write!(f, ": {}", abbreviate(&self.detail))?;
        }
        Ok(())
    }
}

/// An error that becomes a `Status` response.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ApiError {
    /// HTTP status code.
    pub code: u16,
    /// Machine-readable reason, `NotFound` ...
    pub reason: String,
    /// Human-readable description.
    pub message: String,
    /// `StatusDetails`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub details: Option<Value>,
    /// Token that resumes an expired paginated list, without a consistent snapshot.
    #[serde(default, rename = "continue", skip_serializing_if = "Option::is_none")]
    pub continue_token: Option<String>,
}

impl std::fmt::Display for ApiError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for ApiError {}

impl ApiError {
    /// An error with the given code, reason and message.
    pub fn new(code: u16, reason: &str, message: impl Into<String>) -> Self {
        Self { code, reason: reason.into(), message: message.into(), details: None, continue_token: None }
    }

    /// Adds `details`.
    pub fn with_details(mut self, details: Value) -> Self {
        self.details = Some(details);
        self
    }

    /// 404 for a named object. `resource` is `pods` or `deployments.apps`.
    pub fn not_found(group: &str, resource: &str, name: &str) -> Self {
        Self::new(404, "NotFound", format!("{} {name:?} not found", qualified_resource(group, resource)))
            .with_details(object_details(group, resource, name))
    }

    /// 404 for an unknown path.
    pub fn no_such_path() -> Self {
        Self::new(404, "NotFound", "the server could not find the requested resource").with_details(json!({}))
    }

    /// 409 on create.
    pub fn already_exists(group: &str, resource: &str, name: &str) -> Self {
        Self::new(409, "AlreadyExists", format!("{} {name:?} already exists", qualified_resource(group, resource)))
            .with_details(object_details(group, resource, name))
    }

    /// 409 on a stale resourceVersion or a failed precondition.
    pub fn conflict(group: &str, resource: &str, name: &str, cause: &str) -> Self {
        Self::new(
            409,
            "Conflict",
            format!("Operation cannot be fulfilled on {} {name:?}: {cause}", qualified_resource(group, resource)),
        )
        .with_details(object_details(group, resource, name))
    }

    /// 409 with the upstream message for a stale resourceVersion.
    pub fn modified(group: &str, resource: &str, name: &str) -> Self {
        Self::conflict(
            group,
            resource,
            name,
            "the object has been modified; please apply your changes to the latest version and try again",
        )
    }

    /// 403. `cause` is a message such as `cannot get resource "pods" in API group "" in the namespace "x"`.
    pub fn forbidden(group: &str, resource: &str, name: &str, cause: &str) -> Self {
        let subject = if name.is_empty() {
            qualified_resource(group, resource)
        } else {
            format!("{} {name:?}", qualified_resource(group, resource))
        };
        Self::new(403, "Forbidden", format!("{subject} is forbidden: {cause}"))
            .with_details(object_details(group, resource, name))
    }

    /// 401.
    pub fn unauthorized() -> Self {
        Self::new(401, "Unauthorized", "Unauthorized")
    }

    /// 400.
    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::new(400, "BadRequest", message)
    }

    /// 422 with the first 200 violations. `group` and `kind` name the object.
    pub fn invalid(group: &str, kind: &str, name: &str, errors: &[FieldError]) -> Self {
        let errors = &errors[..errors.len().min(MAX_CAUSES)];
        let messages: Vec<String> = errors.iter().map(ToString::to_string).collect();
        let summary = match &messages[..] {
            [one] => one.clone(),
            many => format!("[{}]", many.join(", ")),
        };
        let subject = if group.is_empty() { kind.to_owned() } else { format!("{kind}.{group}") };
        let causes: Vec<Value> = errors
            .iter()
            .map(|e| {
                let (field, full_message) = (abbreviate(&e.field), e.to_string());
                let message = full_message.strip_prefix(&format!("{field}: ")).unwrap_or(&full_message).to_owned();
                json!({"reason": e.kind.reason_and_prefix().0, "message": message, "field": field})
            })
            .collect();
        let mut details = json!({"name": name, "kind": kind, "causes": causes});
        if !group.is_empty() {
            details["group"] = group.into();
        }
        Self::new(422, "Invalid", format!("{subject} {name:?} is invalid: {summary}")).with_details(details)
    }

    /// 410: the resourceVersion is too old.
    pub fn expired(message: impl Into<String>) -> Self {
        Self::new(410, "Expired", message)
    }

    /// 405.
    pub fn method_not_supported(group: &str, resource: &str, verb: &str) -> Self {
        Self::new(
            405,
            "MethodNotAllowed",
            format!("{verb} is not supported on resources of kind {:?}", qualified_resource(group, resource)),
        )
        .with_details(object_details(group, resource, ""))
    }

    /// 413.
    pub fn too_large(max_bytes: usize) -> Self {
        Self::new(413, "RequestEntityTooLarge", format!("Request entity too large: limit is {max_bytes}"))
    }

    /// 415.
    pub fn unsupported_media_type(accepted: &[&str]) -> Self {
        Self::new(
            415,
            "UnsupportedMediaType",
            format!(
                "the body of the request was in an unknown format - accepted media types include: {}",
                accepted.join(", ")
            ),
        )
    }

    /// 406.
    pub fn not_acceptable(accepted: &[&str]) -> Self {
        Self::new(406, "NotAcceptable", format!("only the following media types are accepted: {}", accepted.join(", ")))
    }

    /// 429 with a Retry-After hint in seconds.
    pub fn too_many_requests(message: impl Into<String>, retry_after_seconds: u32) -> Self {
        Self::new(429, "TooManyRequests", message).with_details(json!({"retryAfterSeconds": retry_after_seconds}))
    }

    /// 500. The message is shown to the client: keep internals out of it.
    pub fn internal(message: impl std::fmt::Display) -> Self {
        Self::new(500, "InternalError", format!("Internal error occurred: {message}"))
    }

    /// 503.
    pub fn unavailable(message: impl Into<String>) -> Self {
        Self::new(503, "ServiceUnavailable", message)
    }

    /// The `Status` object of a response body or of a watch's ERROR event.
    pub fn to_status(&self) -> Value {
        let mut status = json!({
            "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
            "message": self.message, "reason": self.reason, "code": self.code,
        });
        if let Some(details) = &self.details {
            status["details"] = details.clone();
        }
        if let Some(token) = &self.continue_token {
            status["metadata"]["continue"] = token.as_str().into();
        }
        status
    }

    /// Parses a `Status` object. Returns `None` for any other kind.
    pub fn from_status(status: &Value) -> Option<Self> {
        (status["kind"] == "Status").then(|| Self {
            code: u16::try_from(status["code"].as_u64().unwrap_or(500)).unwrap_or(500),
            reason: status["reason"].as_str().unwrap_or_default().to_owned(),
            message: status["message"].as_str().unwrap_or_default().to_owned(),
            details: status.get("details").cloned(),
            continue_token: status["metadata"]["continue"].as_str().map(str::to_owned),
        })
    }
}

fn qualified_resource(group: &str, resource: &str) -> String {
    if group.is_empty() { resource.to_owned() } else { format!("{resource}.{group}") }
}

fn object_details(group: &str, resource: &str, name: &str) -> Value {
    let mut details = json!({"kind": resource});
    if !name.is_empty() {
        details["name"] = name.into();
    }
    if !group.is_empty() {
        details["group"] = group.into();
    }
    details
}
