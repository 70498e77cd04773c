//! JSON Patch (RFC 6902), with limits on the size, depth and cost of a patch.

use super::unprocessable;
use crate::parse::{self, MAX_DEPTH};
use crate::schema::describe_go_value;
use crate::size::Size;
use crate::status::ApiError;
use serde_json::Value;

/// Maximum operations per patch, as upstream.
const MAX_OPERATIONS: usize = 10_000;
/// Maximum number of bytes that the `copy` operations of one patch may add, as a [`Size::weight`]. Repeated copies could
/// otherwise grow the document exponentially.
const MAX_COPIED_BYTES: usize = 3 * 1024 * 1024;
/// Maximum number of nodes that the depth checks of one patch may visit. This bounds the cost of moving a large subtree
/// many times.
const MAX_VISITED_NODES: usize = 8_000_000;
/// Shifting this many items for an insertion or a removal counts as visiting one node.
const SHIFTED_ITEMS_PER_VISIT: usize = 16;

/// Applies a JSON patch (RFC 6902).
///
/// # Errors
///
/// Returns 400 for a malformed patch, 413 for too many operations and 422 if an operation fails.
pub fn json_patch(doc: &Value, patch: &[u8]) -> Result<Value, ApiError> {
    let decode_error = |message: &str| ApiError::bad_request(format!("error decoding patch: {message}"));
    let (operations, _) = parse::value(patch).map_err(|message| decode_error(&message))?;
    let Value::Array(operations) = operations else {
        let actual = describe_go_value(&operations, false);
        return Err(decode_error(&format!("json: cannot unmarshal {actual} into Go value of type jsonpatch.Patch")));
    };
    if operations.len() > MAX_OPERATIONS {
        let message = format!(
            "Request entity too large: The allowed maximum operations in a JSON patch is {MAX_OPERATIONS}, got {}",
            operations.len()
        );
        return Err(ApiError::new(413, "RequestEntityTooLarge", message));
    }
    if let Some(invalid) = operations.iter().find(|operation| !operation.is_object()) {
        let actual = describe_go_value(invalid, false);
        return Err(decode_error(&format!(
            "json: cannot unmarshal {actual} into Go value of type jsonpatch.Operation"
        )));
    }
    apply_operations(doc, &operations).map_err(|failed| unprocessable(failed.why))
}

/// A failed JSON patch operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failed {
    /// The error message, matching upstream.
    pub why: String,
    /// Whether the operation was `test`.
    pub is_test: bool,
}

/// Applies parsed JSON patch operations in order.
///
/// # Errors
///
/// Returns the first failure.
pub fn apply_operations(doc: &Value, operations: &[Value]) -> Result<Value, Failed> {
    let mut result = doc.clone();
    let mut budget = Budget { copied_bytes: 0, visits_left: MAX_VISITED_NODES };
    for operation in operations {
        apply_operation(&mut result, operation, &mut budget)
            .map_err(|message| Failed { why: message, is_test: operation.get("op").is_some_and(|op| op == "test") })?;
    }
    Ok(result)
}

/// Tracks a patch's resource usage.
struct Budget {
    copied_bytes: usize,
    visits_left: usize,
}

impl Budget {
    /// Fails if inserting `value` at `path` would exceed `MAX_DEPTH`.
    fn check_depth(&mut self, path: &Pointer, value: &Value) -> Result<(), String> {
        let levels_left = MAX_DEPTH.checked_sub(path.tokens.len()).ok_or("the patched object exceeds max depth")?;
        self.visit(value, levels_left)
    }

    /// Counts the items that an insertion or a removal shifts.
    fn shift(&mut self, items: usize) -> Result<(), String> {
        let visits = items / SHIFTED_ITEMS_PER_VISIT;
        self.visits_left = self.visits_left.checked_sub(visits).ok_or("the patch is too complex")?;
        Ok(())
    }

    fn visit(&mut self, value: &Value, levels_left: usize) -> Result<(), String> {
        self.visits_left = self.visits_left.checked_sub(1).ok_or("the patch is too complex")?;
        let child_levels = levels_left.checked_sub(1).ok_or("the patched object exceeds max depth");
        match value {
            Value::Array(items) => child_levels
                .map_err(str::to_owned)
                .and_then(|levels_left| items.iter().try_for_each(|item| self.visit(item, levels_left))),
            Value::Object(fields) => child_levels
                .map_err(str::to_owned)
                .and_then(|levels_left| fields.values().try_for_each(|field| self.visit(field, levels_left))),
            _ => Ok(()),
        }
    }
}

fn apply_operation(doc: &mut Value, operation: &Value, budget: &mut Budget) -> Result<(), String> {
    let op = operation.get("op").and_then(Value::as_str).unwrap_or("unknown");
    let pointer = |field: &str| {
        let text = operation.get(field).and_then(Value::as_str);
        let text = text.ok_or_else(|| format!("{op} operation does not apply: missing {field}"))?;
        Pointer::parse(text).ok_or_else(|| format!("{op} operation does not apply: {text:?} is not a JSON pointer"))
    };
    let value =
        || operation.get("value").cloned().ok_or_else(|| format!("{op} operation missing value field: missing value"));
    match op {
        "add" => add(doc, &pointer("path")?, value()?, op, budget),
        "remove" => remove(doc, &pointer("path")?, op, budget).map(drop),
        "replace" => replace(doc, &pointer("path")?, value()?, budget),
        "move" => {
            let (from, path) = (pointer("from")?, pointer("path")?);
            let is_descendant = path.tokens.len() > from.tokens.len() && path.tokens.starts_with(&from.tokens);
            if is_descendant {
                return Err(format!("move operation does not apply: {:?} is inside {:?}", path.text, from.text));
            }
            let value = remove(doc, &from, op, budget)?;
            add(doc, &path, value, op, budget)
        }
        "copy" => {
            let (from, path) = (pointer("from")?, pointer("path")?);
            let value = from.get(doc).ok_or_else(|| {
                format!("copy operation does not apply: doc is missing from path: {}: missing value", from.text)
            })?;
            budget.copied_bytes += Size::of(value).weight();
            if budget.copied_bytes > MAX_COPIED_BYTES {
                return Err(format!(
                    "Unable to complete the copy, the accumulated size increase of copy is {}, exceeding the limit {MAX_COPIED_BYTES}",
                    budget.copied_bytes
                ));
            }
            let value = value.clone();
            add(doc, &path, value, op, budget)
        }
        "test" => {
            let path = pointer("path")?;
            let expected = operation.get("value").unwrap_or(&Value::Null);
            // An absent value equals null, as upstream.
            let actual = path.get(doc).unwrap_or(&Value::Null);
            if json_equal(actual, expected) {
                Ok(())
            } else {
                Err(format!("testing value {} failed: test failed", path.text))
            }
        }
        other => Err(format!("Unexpected kind: {other}")),
    }
}

/// Adds the field if it is missing, as upstream does.
fn replace(doc: &mut Value, path: &Pointer, value: Value, budget: &mut Budget) -> Result<(), String> {
    budget.check_depth(path, &value)?;
    let missing_error = |missing_part| {
        format!("replace operation does not apply: doc is missing {missing_part}: {}: missing value", path.text)
    };
    let Some((last_token, parents)) = path.tokens.split_last() else {
        *doc = value;
        return Ok(());
    };
    match walk_mut(doc, parents).ok_or_else(|| missing_error("path"))? {
        Value::Object(fields) => _ = fields.insert(last_token.clone(), value),
        Value::Array(items) => {
            let item = parse_index(last_token, items.len()).and_then(|index| items.get_mut(index));
            *item.ok_or_else(|| missing_error("key"))? = value;
        }
        _ => return Err(missing_error("path")),
    }
    Ok(())
}

fn add(doc: &mut Value, path: &Pointer, value: Value, op: &str, budget: &mut Budget) -> Result<(), String> {
    budget.check_depth(path, &value)?;
    let Some((last_token, parents)) = path.tokens.split_last() else {
        *doc = value;
        return Ok(());
    };
    let missing_error =
        || format!("{op} operation does not apply: doc is missing path: {:?}: missing value", path.text);
    match walk_mut(doc, parents).ok_or_else(missing_error)? {
        Value::Object(fields) => {
            fields.insert(last_token.clone(), value);
            Ok(())
        }
        Value::Array(items) => {
            let index = if last_token == "-" { Some(items.len()) } else { parse_index(last_token, items.len() + 1) };
            budget.shift(index.map_or(0, |index| items.len() - index))?;
            items.insert(index.ok_or_else(|| format!("{op} operation does not apply: unable to access invalid index: {last_token}: invalid index referenced"))?, value);
            Ok(())
        }
        _ => Err(missing_error()),
    }
}

fn remove(doc: &mut Value, path: &Pointer, op: &str, budget: &mut Budget) -> Result<Value, String> {
    let missing_error =
        || format!("{op} operation does not apply: doc is missing path: {:?}: missing value", path.text);
    let (last_token, parents) = path.tokens.split_last().ok_or_else(missing_error)?;
    match walk_mut(doc, parents).ok_or_else(missing_error)? {
        Value::Object(fields) => fields.remove(last_token).ok_or_else(|| {
            format!("{op} operation does not apply: unable to remove nonexistent key: {last_token}: missing value")
        }),
        Value::Array(items) => match parse_index(last_token, items.len()) {
            Some(index) => budget.shift(items.len() - index).map(|()| items.remove(index)),
            None => Err(format!(
                "{op} operation does not apply: unable to access invalid index: {last_token}: invalid index referenced"
            )),
        },
        _ => Err(missing_error()),
    }
}

/// Numbers compare by value, so that `1` equals `1.0`.
fn json_equal(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Number(x), Value::Number(y)) => x == y || (x.is_f64() != y.is_f64() && x.as_f64() == y.as_f64()),
        (Value::Array(x), Value::Array(y)) => x.len() == y.len() && x.iter().zip(y).all(|(x, y)| json_equal(x, y)),
        (Value::Object(x), Value::Object(y)) => {
            x.len() == y.len() && x.iter().all(|(key, x)| y.get(key).is_some_and(|y| json_equal(x, y)))
        }
        _ => a == b,
    }
}

/// A JSON pointer (RFC 6901).
struct Pointer {
    text: String,
    tokens: Vec<String>,
}

impl Pointer {
    fn parse(text: &str) -> Option<Self> {
        let tokens = match text.strip_prefix('/') {
            None if text.is_empty() => Vec::new(),
            None => return None,
            Some(rest) => rest.split('/').map(|token| token.replace("~1", "/").replace("~0", "~")).collect(),
        };
        Some(Self { text: text.to_owned(), tokens })
    }

    fn get<'a>(&self, doc: &'a Value) -> Option<&'a Value> {
        self.tokens.iter().try_fold(doc, |value, token| match value {
            Value::Object(fields) => fields.get(token),
            Value::Array(items) => items.get(parse_index(token, items.len())?),
            _ => None,
        })
    }
}

fn walk_mut<'a>(doc: &'a mut Value, tokens: &[String]) -> Option<&'a mut Value> {
    tokens.iter().try_fold(doc, |value, token| match value {
        Value::Object(fields) => fields.get_mut(token),
        Value::Array(items) => {
            let index = parse_index(token, items.len())?;
            items.get_mut(index)
        }
        _ => None,
    })
}

/// An array index below `length`; -1 is the last one, as upstream.
fn parse_index(token: &str, length: usize) -> Option<usize> {
    let index: i64 = token.parse().ok()?;
    let index = if index < 0 { index.checked_add(i64::try_from(length).ok()?)? } else { index };
    usize::try_from(index).ok().filter(|index| *index < length)
}
