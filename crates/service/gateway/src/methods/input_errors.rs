//! Rewords serde's errors about a method's input, which name Rust types and no field.

use crate::Error;
use serde_path_to_error::Path;
use std::fmt::Display;

/// The names that serde gives to the integer types, and their ranges.
const INTEGERS: [(&str, i64, u64); 8] = [
    ("u8", 0, u8::MAX as u64),
    ("u16", 0, u16::MAX as u64),
    ("u32", 0, u32::MAX as u64),
    ("u64", 0, u64::MAX),
    ("usize", 0, u64::MAX),
    ("a nonzero u32", 1, u32::MAX as u64),
    ("i32", i32::MIN as i64, i32::MAX as u64),
    ("i64", i64::MIN, i64::MAX as u64),
];

pub(super) fn invalid_field(path: &Path, cause: &dyn Display) -> Error {
    let field = if path.iter().next().is_none() { "a field".to_owned() } else { path.to_string() };
    Error::invalid(reword(&field, cause.to_string()))
}

/// The messages of the gateway's own types, such as a cluster's name, are complete and stay as they are.
fn reword(field: &str, message: String) -> String {
    if ["invalid type: ", "invalid value: ", "unknown variant "].iter().any(|start| message.starts_with(start))
        && let Some((_, expected)) = message.rsplit_once(", expected ")
    {
        return match INTEGERS.iter().find(|(name, ..)| *name == expected) {
            Some((_, min, max)) => format!("{field} must be a whole number from {min} to {max}"),
            None => format!("{field}: {message}"),
        };
    }
    // The parameters of a query have the errors of `str::parse`.
    match message.as_str() {
        "number too large to fit in target type" => format!("{field} is too large"),
        "number too small to fit in target type" => format!("{field} is too small"),
        "invalid digit found in string" | "cannot parse integer from empty string" => {
            format!("{field} must be a whole number that is not negative")
        }
        "provided string was not `true` or `false`" => format!("{field} must be true or false"),
        _ => message,
    }
}
