//! Limits how deeply a stored object is nested, so that it can be parsed again.
//!
//! The JSON parser refuses more than 127 levels. Lists, watch events and admission reviews add levels around an object,
//! so new content must stay well below that. Earlier releases stored deeper objects, and [`parse`] still reads those.

use apimachinery::status::ApiError;
use serde_json::Value;
use serde_json::value::RawValue;
use std::collections::BTreeMap;

/// The maximum number of nested objects and arrays, including the object itself and its managed fields.
pub(crate) const MAX_DEPTH: usize = 100;
/// The number of levels that [`parse`] reads beyond the parser's limit. A patch could produce one, and managed fields
/// and defaults a few more.
const EXTRA_LEVELS: usize = 64;

/// Refuses a write that nests an object deeper than [`MAX_DEPTH`] and deeper than it was, or that adds the key with
/// which the parser starts a nested document.
pub(crate) fn check(new: &Value, old: Option<&Value>) -> Result<(), ApiError> {
    if is_storable(new, MAX_DEPTH) {
        return Ok(());
    }
    serde_json::check_value(new).map_err(|error| ApiError::new(422, "Invalid", error.to_string()))?;
    let new_depth = depth(new);
    if old.is_some_and(|old| new_depth <= depth(old)) {
        return Ok(());
    }
    let message = format!(
        "the object has {new_depth} levels of nesting, including its managed fields, but at most {MAX_DEPTH} can be \
         stored; flatten it, or store the nested part as a string"
    );
    Err(ApiError::new(422, "Invalid", message))
}

/// Whether `value` has at most `max_depth` levels and no reserved key, in one walk.
fn is_storable(value: &Value, max_depth: usize) -> bool {
    match value {
        Value::Array(_) | Value::Object(_) if max_depth == 0 => false,
        Value::Array(items) => items.iter().all(|item| is_storable(item, max_depth - 1)),
        Value::Object(fields) => {
            fields.iter().all(|(name, value)| name != serde_json::RESERVED_KEY && is_storable(value, max_depth - 1))
        }
        _ => true,
    }
}

fn depth(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Value::Object(fields) => 1 + fields.values().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}

/// Parses a stored object, also one that exceeds the parser's limit. Returns `None` if the JSON is invalid.
pub(crate) fn parse(json: &[u8]) -> Option<Value> {
    serde_json::from_slice(json).ok().or_else(|| parse_members(std::str::from_utf8(json).ok()?, EXTRA_LEVELS))
}

/// Parses each member of an object or array separately, which gains one level. Splitting has no depth limit.
fn parse_members(json: &str, extra_levels: usize) -> Option<Value> {
    let remaining_levels = extra_levels.checked_sub(1)?;
    let parse =
        |raw: &RawValue| serde_json::from_str(raw.get()).ok().or_else(|| parse_members(raw.get(), remaining_levels));
    if json.starts_with('[') {
        let items: Vec<&RawValue> = serde_json::from_str(json).ok()?;
        return items.into_iter().map(parse).collect::<Option<_>>().map(Value::Array);
    }
    let fields: BTreeMap<String, &RawValue> = serde_json::from_str(json).ok()?;
    fields.into_iter().map(|(name, raw)| Some((name, parse(raw)?))).collect::<Option<_>>().map(Value::Object)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn nested(levels: usize) -> Value {
        (0..levels).fold(json!(1), |inner, level| if level % 2 == 0 { json!([0, inner]) } else { json!({"a": inner}) })
    }

    #[test]
    fn a_write_cannot_deepen_an_object_beyond_the_limit() {
        assert!(check(&nested(MAX_DEPTH), None).is_ok());
        assert_eq!(check(&nested(MAX_DEPTH + 1), None).unwrap_err().code, 422);
        assert!(check(&nested(128), Some(&nested(128))).is_ok());
        assert_eq!(check(&nested(121), Some(&nested(120))).unwrap_err().code, 422);
    }

    #[test]
    fn objects_beyond_the_limit_of_the_parser_are_read() {
        for levels in [127, 128, 140] {
            assert_eq!(parse(nested(levels).to_string().as_bytes()), Some(nested(levels)), "{levels}");
        }
        assert_eq!(parse("[".repeat(100_000).as_bytes()), None);
        assert_eq!(parse(["[".repeat(1_000), "]".repeat(1_000)].concat().as_bytes()), None);
        assert_eq!(parse(br#"{"a":tru}"#), None);
    }
}
