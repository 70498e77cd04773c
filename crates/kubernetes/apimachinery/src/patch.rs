//! The patch types of the API: JSON patch, JSON merge patch, strategic merge patch.

mod json;
mod merge;
mod strategic;
#[cfg(test)]
mod tests;

pub use json::{Failed, apply_operations, json_patch};
pub use merge::merge_patch;
pub use strategic::strategic_merge;

use crate::parse::{MAX_DEPTH, depth_within};
use crate::schema::describe_go_value;
use crate::status::ApiError;
use serde_json::{Value, json};

/// Returns upstream's generic 422 error with `message` as its cause.
fn unprocessable(message: impl Into<String>) -> ApiError {
    ApiError::new(422, "Invalid", "the server rejected our request due to an error in our request").with_details(
        json!({"causes": [{"reason": "UnexpectedServerResponse", "field": "patch", "message": message.into()}]}),
    )
}

/// Rejects a result deeper than `MAX_DEPTH`, which keeps later recursion bounded.
fn check_depth(value: Value) -> Result<Value, ApiError> {
    if depth_within(&value, MAX_DEPTH) { Ok(value) } else { Err(unprocessable("the patched object exceeds max depth")) }
}

fn not_an_object(patch: &Value) -> ApiError {
    let found = describe_go_value(patch, false);
    ApiError::bad_request(format!(
        "error decoding patch: json: cannot unmarshal {found} into Go value of type map[string]interface {{}}"
    ))
}
