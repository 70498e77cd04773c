//! JSON patch.

use super::unprocessable;
use crate::parse::{self, MAX_DEPTH};
use crate::schema::go_value;
use crate::status::ApiError;
use serde_json::Value;

/// Maximum operations per patch, as upstream.
const MAX_OPERATIONS: usize = 10_000;
/// Bytes that all `copy` operations of a patch may add, so that copies of copies stay bounded.
const MAX_COPIED_BYTES: usize = 3 * 1024 * 1024;
/// Nodes that the depth checks of a patch may visit, so that moving a big tree often stays cheap.
const MAX_VISITED: usize = 8_000_000;

/// Applies a JSON patch (RFC 6902).
///
/// # Errors
///
/// Returns 400 for a malformed patch, 413 for too many operations and 422 if an operation fails.
pub fn json_patch(doc: &Value, patch: &[u8]) -> Result<Value, ApiError> {
    let undecodable = |why: &str| ApiError::bad_request(format!("error decoding patch: {why}"));
    let (operations, _) = parse::value(patch).map_err(|why| undecodable(&why))?;
    let Value::Array(operations) = operations else {
        let found = go_value(&operations, false);
        return Err(undecodable(&format!("json: cannot unmarshal {found} into Go value of type jsonpatch.Patch")));
    };
    if operations.len() > MAX_OPERATIONS {
        let message = format!(
            "Request entity too large: The allowed maximum operations in a JSON patch is {MAX_OPERATIONS}, got {}",
            operations.len()
        );
        return Err(ApiError::new(413, "RequestEntityTooLarge", message));
    }
    if let Some(invalid) = operations.iter().find(|operation| !operation.is_object()) {
        let found = go_value(invalid, false);
        return Err(undecodable(&format!("json: cannot unmarshal {found} into Go value of type jsonpatch.Operation")));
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
    let mut budget = Budget { copied: 0, visits_left: MAX_VISITED };
    for operation in operations {
        apply(&mut result, operation, &mut budget)
            .map_err(|why| Failed { why, is_test: operation.get("op").is_some_and(|op| op == "test") })?;
    }
    Ok(result)
}

/// Tracks a patch's resource usage.
struct Budget {
    copied: usize,
    visits_left: usize,
}

impl Budget {
    /// Fails if inserting `value` at `path` would exceed `MAX_DEPTH`.
    fn check_depth(&mut self, path: &Pointer, value: &Value) -> Result<(), String> {
        let levels = MAX_DEPTH.checked_sub(path.tokens.len()).ok_or("the patched object exceeds max depth")?;
        self.visit(value, levels)
    }

    fn visit(&mut self, value: &Value, levels: usize) -> Result<(), String> {
        self.visits_left = self.visits_left.checked_sub(1).ok_or("the patch is too complex")?;
        let inside = levels.checked_sub(1).ok_or("the patched object exceeds max depth");
        match value {
            Value::Array(items) => inside
                .map_err(str::to_owned)
                .and_then(|levels| items.iter().try_for_each(|item| self.visit(item, levels))),
            Value::Object(fields) => inside
                .map_err(str::to_owned)
                .and_then(|levels| fields.values().try_for_each(|field| self.visit(field, levels))),
            _ => Ok(()),
        }
    }
}

fn apply(doc: &mut Value, operation: &Value, budget: &mut Budget) -> Result<(), String> {
    let kind = operation.get("op").and_then(Value::as_str).unwrap_or("unknown");
    let pointer = |field: &str| {
        let text = operation.get(field).and_then(Value::as_str);
        let text = text.ok_or_else(|| format!("{kind} operation does not apply: missing {field}"))?;
        Pointer::parse(text).ok_or_else(|| format!("{kind} operation does not apply: {text:?} is not a JSON pointer"))
    };
    let value = || {
        operation.get("value").cloned().ok_or_else(|| format!("{kind} operation missing value field: missing value"))
    };
    match kind {
        "add" => add(doc, &pointer("path")?, value()?, kind, budget),
        "remove" => remove(doc, &pointer("path")?, kind).map(drop),
        "replace" => replace(doc, &pointer("path")?, value()?, budget),
        "move" => {
            let (from, path) = (pointer("from")?, pointer("path")?);
            let is_descendant = path.tokens.len() > from.tokens.len() && path.tokens.starts_with(&from.tokens);
            if is_descendant {
                return Err(format!("move operation does not apply: {:?} is inside {:?}", path.text, from.text));
            }
            let value = remove(doc, &from, kind)?;
            add(doc, &path, value, kind, budget)
        }
        "copy" => {
            let (from, path) = (pointer("from")?, pointer("path")?);
            let value = from.get(doc).ok_or_else(|| {
                format!("copy operation does not apply: doc is missing from path: {}: missing value", from.text)
            })?;
            let value = value.clone();
            budget.copied += value.to_string().len();
            if budget.copied > MAX_COPIED_BYTES {
                return Err(format!(
                    "Unable to complete the copy, the accumulated size increase of copy is {}, exceeding the limit {MAX_COPIED_BYTES}",
                    budget.copied
                ));
            }
            add(doc, &path, value, kind, budget)
        }
        "test" => {
            let path = pointer("path")?;
            let expected = operation.get("value").unwrap_or(&Value::Null);
            // An absent value equals null, as upstream.
            let found = path.get(doc).unwrap_or(&Value::Null);
            if equal(found, expected) {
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
    let missing =
        |what| format!("replace operation does not apply: doc is missing {what}: {}: missing value", path.text);
    let Some((last, parents)) = path.tokens.split_last() else {
        *doc = value;
        return Ok(());
    };
    match walk_mut(doc, parents).ok_or_else(|| missing("path"))? {
        Value::Object(fields) => _ = fields.insert(last.clone(), value),
        Value::Array(items) => {
            let item = index(last, items.len()).and_then(|index| items.get_mut(index));
            *item.ok_or_else(|| missing("key"))? = value;
        }
        _ => return Err(missing("path")),
    }
    Ok(())
}

fn add(doc: &mut Value, path: &Pointer, value: Value, kind: &str, budget: &mut Budget) -> Result<(), String> {
    budget.check_depth(path, &value)?;
    let Some((last, parents)) = path.tokens.split_last() else {
        *doc = value;
        return Ok(());
    };
    let missing = || format!("{kind} operation does not apply: doc is missing path: {:?}: missing value", path.text);
    match walk_mut(doc, parents).ok_or_else(missing)? {
        Value::Object(fields) => {
            fields.insert(last.clone(), value);
            Ok(())
        }
        Value::Array(items) => {
            let index = if last == "-" { Some(items.len()) } else { index(last, items.len() + 1) };
            items.insert(index.ok_or_else(|| format!("{kind} operation does not apply: unable to access invalid index: {last}: invalid index referenced"))?, value);
            Ok(())
        }
        _ => Err(missing()),
    }
}

fn remove(doc: &mut Value, path: &Pointer, kind: &str) -> Result<Value, String> {
    let missing = || format!("{kind} operation does not apply: doc is missing path: {:?}: missing value", path.text);
    let (last, parents) = path.tokens.split_last().ok_or_else(missing)?;
    match walk_mut(doc, parents).ok_or_else(missing)? {
        Value::Object(fields) => fields.remove(last).ok_or_else(|| {
            format!("{kind} operation does not apply: unable to remove nonexistent key: {last}: missing value")
        }),
        Value::Array(items) => match index(last, items.len()) {
            Some(index) => Ok(items.remove(index)),
            None => Err(format!(
                "{kind} operation does not apply: unable to access invalid index: {last}: invalid index referenced"
            )),
        },
        _ => Err(missing()),
    }
}

/// Numbers compare by value, so that `1` equals `1.0`.
fn equal(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Number(x), Value::Number(y)) => x == y || (x.is_f64() != y.is_f64() && x.as_f64() == y.as_f64()),
        (Value::Array(x), Value::Array(y)) => x.len() == y.len() && x.iter().zip(y).all(|(x, y)| equal(x, y)),
        (Value::Object(x), Value::Object(y)) => {
            x.len() == y.len() && x.iter().all(|(key, x)| y.get(key).is_some_and(|y| equal(x, y)))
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
            Value::Array(items) => items.get(index(token, items.len())?),
            _ => None,
        })
    }
}

fn walk_mut<'a>(doc: &'a mut Value, tokens: &[String]) -> Option<&'a mut Value> {
    tokens.iter().try_fold(doc, |value, token| match value {
        Value::Object(fields) => fields.get_mut(token),
        Value::Array(items) => {
            let index = index(token, items.len())?;
            items.get_mut(index)
        }
        _ => None,
    })
}

/// An array index below `length`; -1 is the last one, as upstream.
fn index(token: &str, length: usize) -> Option<usize> {
    let index: i64 = token.parse().ok()?;
    let index = if index < 0 { index.checked_add(i64::try_from(length).ok()?)? } else { index };
    usize::try_from(index).ok().filter(|index| *index < length)
}

#[doc(hidden)]
#[deprecated(note = "renamed to `apply_operations`")]
pub fn operate(doc: &Value, operations: &[Value]) -> Result<Value, Failed> {
    apply_operations(doc, operations)
}
