//! What a client is told when policies refuse its write, in the words of a Kubernetes API server.

use crate::admission::Review;
use apimachinery::status::ApiError;
use serde_json::{Value, json};

/// A refusal by one policy.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Refusal {
    /// Which policy refuses, and why.
    pub(super) message: String,
    /// As a `Status` has it, if the policy says so.
    pub(super) reason: Option<String>,
}

/// The error for violations of validating policies: the first one counts.
pub(super) fn of_validations(
    review: &Review<'_>,
    object: Option<&Value>,
    refusals: &[Refusal],
) -> Result<(), ApiError> {
    let Some(first) = refusals.first() else { return Ok(()) };
    let mut error = forbidden(review, object, &first.message, &refusals[..1]);
    error.reason = first.reason.clone().unwrap_or_else(|| "Invalid".into());
    error.code = match error.reason.as_str() {
        "Forbidden" => 403,
        "RequestEntityTooLarge" => 413,
        _ => 422,
    };
    Err(error)
}

/// The error for failures of mutating policies: all are causes.
pub(super) fn of_mutations(review: &Review<'_>, object: &Value, refusals: &[Refusal]) -> Result<(), ApiError> {
    let Some(first) = refusals.first() else { return Ok(()) };
    let mut error = forbidden(review, Some(object), "", refusals);
    error.message.clone_from(&first.message);
    if let Some(reason) = &first.reason {
        error.reason.clone_from(reason);
    }
    Err(error)
}

fn forbidden(review: &Review<'_>, object: Option<&Value>, why: &str, causes: &[Refusal]) -> ApiError {
    let metadata = object.map(|object| &object["metadata"]);
    let field = |field: &str| metadata.and_then(|metadata| metadata[field].as_str()).filter(|name| !name.is_empty());
    let name = Some(review.name).filter(|name| !name.is_empty());
    // Its own name is still to be generated.
    let name = name.or_else(|| field("generateName")).or_else(|| field("name")).unwrap_or("Unknown");
    let resource = review.kind.resource();
    let mut error = ApiError::forbidden(&resource.group, &resource.resource, name, why);
    let causes: Vec<Value> = causes.iter().map(|cause| json!({"message": cause.message})).collect();
    if let Some(details) = &mut error.details {
        details["causes"] = causes.into();
    }
    error
}
