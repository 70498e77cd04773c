//! Converts policy denials to API errors, with the same messages as kube-apiserver.

use crate::admission::Review;
use apimachinery::status::ApiError;
use serde_json::{Value, json};

/// A denial by one policy.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Denial {
    /// Names the policy and the cause.
    pub(super) message: String,
    /// The `Status` reason, if the policy specifies one.
    pub(super) reason: Option<String>,
}

/// Fails with the first denial of the validating policies, if there is one.
pub(super) fn check_validations(
    review: &Review<'_>,
    object: Option<&Value>,
    denials: &[Denial],
) -> Result<(), ApiError> {
    let Some(first) = denials.first() else { return Ok(()) };
    let mut error = forbidden(review, object, &first.message, &denials[..1]);
    error.reason = first.reason.clone().unwrap_or_else(|| "Invalid".into());
    error.code = match error.reason.as_str() {
        "Forbidden" => 403,
        "RequestEntityTooLarge" => 413,
        _ => 422,
    };
    Err(error)
}

/// Fails if any mutating policy failed. The error lists every failure as a cause.
pub(super) fn check_mutations(review: &Review<'_>, object: &Value, denials: &[Denial]) -> Result<(), ApiError> {
    let Some(first) = denials.first() else { return Ok(()) };
    let mut error = forbidden(review, Some(object), "", denials);
    error.message.clone_from(&first.message);
    if let Some(reason) = &first.reason {
        error.reason.clone_from(reason);
    }
    Err(error)
}

fn forbidden(review: &Review<'_>, object: Option<&Value>, message: &str, causes: &[Denial]) -> ApiError {
    let metadata = object.map(|object| &object["metadata"]);
    let field = |field: &str| metadata.and_then(|metadata| metadata[field].as_str()).filter(|name| !name.is_empty());
    let name = Some(review.name).filter(|name| !name.is_empty());
    // The request has no name if it uses `generateName`.
    let name = name.or_else(|| field("generateName")).or_else(|| field("name")).unwrap_or("Unknown");
    let resource = review.kind.resource();
    let mut error = ApiError::forbidden(&resource.group, &resource.resource, name, message);
    let causes: Vec<Value> = causes.iter().map(|cause| json!({"message": cause.message})).collect();
    if let Some(details) = &mut error.details {
        details["causes"] = causes.into();
    }
    error
}
