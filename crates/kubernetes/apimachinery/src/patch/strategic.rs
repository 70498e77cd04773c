//! Strategic merge patch, which merges lists by the keys declared in the schema.
//!
//! Source: k8s.io/apimachinery `pkg/util/strategicpatch`.

use super::{check_depth, not_an_object, unprocessable};
use crate::schema::Schema;
use crate::size::Size;
use crate::status::ApiError;
use serde_json::{Map, Value};
use std::collections::{HashMap, HashSet};

const PATCH_DIRECTIVE: &str = "$patch";
const RETAIN_KEYS: &str = "$retainKeys";
const DELETE_PRIMITIVES: &str = "$deleteFromPrimitiveList/";
const ELEMENT_ORDER: &str = "$setElementOrder/";

/// Maximum total size of the list items that one patch merges into again, because it repeats their key. The functions
/// below count it in `remerged_bytes`.
const MAX_REMERGED_BYTES: usize = 16 << 20;

/// Applies a strategic merge patch, with the merge keys of `schema`: `$patch: replace|merge|delete`
/// on objects and list items, `$retainKeys`, `$deleteFromPrimitiveList/<field>` and
/// `$setElementOrder/<field>`.
///
/// # Errors
///
/// 400 for malformed directives, 422 when lists cannot be merged.
pub fn strategic_merge(doc: &Value, patch: &Value, schema: &Schema) -> Result<Value, ApiError> {
    let Value::Object(fields) = patch else {
        return Err(not_an_object(patch));
    };
    let original = doc.as_object().cloned().unwrap_or_default();
    check_depth(Value::Object(merge_object(original, fields, schema, &mut 0)?))
}

fn merge_object(
    original: Map<String, Value>,
    patch: &Map<String, Value>,
    schema: &Schema,
    remerged_bytes: &mut usize,
) -> Result<Map<String, Value>, ApiError> {
    match patch.get(PATCH_DIRECTIVE).map(|directive| directive.as_str().unwrap_or_default()) {
        None | Some("merge") => {}
        Some("delete") => return Ok(Map::new()),
        Some("replace") => return merge_fields(Map::new(), patch, schema, remerged_bytes),
        Some(other) => return Err(bad_directive(other, patch)),
    }
    merge_fields(original, patch, schema, remerged_bytes)
}

fn merge_fields(
    mut merged: Map<String, Value>,
    patch: &Map<String, Value>,
    schema: &Schema,
    remerged_bytes: &mut usize,
) -> Result<Map<String, Value>, ApiError> {
    if let Some(retain) = patch.get(RETAIN_KEYS) {
        retain_keys(&mut merged, patch, retain)?;
    }
    for (name, value) in patch {
        if name == PATCH_DIRECTIVE || name == RETAIN_KEYS || name.starts_with(DELETE_PRIMITIVES) {
            continue;
        }
        if let Some(field) = name.strip_prefix(ELEMENT_ORDER) {
            // If the list itself is patched, the order is applied with that patch.
            if !patch.contains_key(field) {
                let order = list_directive(name, value)?;
                merge_list_field(&mut merged, field, &[], Some(order), schema, remerged_bytes)?;
            }
            continue;
        }
        match value {
            Value::Null => {
                merged.remove(name);
            }
            Value::Object(value) => {
                let empty_schema = Schema::default();
                let schema = schema.field(name).unwrap_or(&empty_schema);
                let original = match merged.remove(name) {
                    Some(Value::Object(original)) if !schema.patch_strategy.replace => original,
                    _ => Map::new(),
                };
                let value = merge_object(original, value, schema, remerged_bytes)?;
                merged.insert(name.clone(), Value::Object(value));
            }
            Value::Array(items) => {
                let directive = format!("{ELEMENT_ORDER}{name}");
                let order = patch.get(&directive).map(|order| list_directive(&directive, order)).transpose()?;
                merge_list_field(&mut merged, name, items, order, schema, remerged_bytes)?;
            }
            scalar => {
                merged.insert(name.clone(), scalar.clone());
            }
        }
    }
    for (name, value) in patch {
        if let Some(field) = name.strip_prefix(DELETE_PRIMITIVES) {
            let deleted = list_directive(name, value)?;
            if let Some(Value::Array(items)) = merged.get_mut(field) {
                let deleted: HashSet<&Value> = deleted.iter().collect();
                items.retain(|item| !deleted.contains(item));
            }
        }
    }
    Ok(merged)
}

fn retain_keys(merged: &mut Map<String, Value>, patch: &Map<String, Value>, retain: &Value) -> Result<(), ApiError> {
    let format_error = || ApiError::bad_request("invalid patch format of retainKeys");
    let retain = retain.as_array().ok_or_else(format_error)?;
    let retained: HashSet<&str> = retain.iter().filter_map(Value::as_str).collect();
    let is_retained = |name: &str| retained.contains(name);
    let is_unlisted = |(name, value): (&String, &Value)| {
        !value.is_null()
            && name != RETAIN_KEYS
            && !name.starts_with(DELETE_PRIMITIVES)
            && !name.starts_with(ELEMENT_ORDER)
            && !is_retained(name)
    };
    if patch.iter().any(is_unlisted) {
        return Err(format_error());
    }
    merged.retain(|name, _| is_retained(name));
    Ok(())
}

fn merge_list_field(
    merged: &mut Map<String, Value>,
    name: &str,
    patch: &[Value],
    order: Option<&[Value]>,
    schema: &Schema,
    remerged_bytes: &mut usize,
) -> Result<(), ApiError> {
    let empty_schema = Schema::default();
    let field = schema.field(name).unwrap_or(&empty_schema);
    let items = field.items.as_deref().unwrap_or(&empty_schema);
    let original = match merged.remove(name) {
        Some(Value::Array(items)) => items,
        // Ignore an order directive for a missing list.
        None if patch.is_empty() && order.is_some() => return Ok(()),
        _ => {
            merged.insert(name.to_owned(), Value::Array(list_from_patch(patch, items, remerged_bytes)?));
            return Ok(());
        }
    };
    let list = if field.patch_strategy.merge {
        merge_list(original, patch, order, items, remerged_bytes, field.patch_merge_key.as_deref())?
    } else if patch.is_empty() && order.is_some() {
        original
    } else {
        list_from_patch(patch, items, remerged_bytes)?
    };
    merged.insert(name.to_owned(), Value::Array(list));
    Ok(())
}

fn merge_list(
    original: Vec<Value>,
    patch: &[Value],
    order: Option<&[Value]>,
    schema: &Schema,
    remerged_bytes: &mut usize,
    merge_key: Option<&str>,
) -> Result<Vec<Value>, ApiError> {
    if original.iter().chain(patch).any(Value::is_array) {
        return Err(unprocessable("lists of lists are not supported"));
    }
    if !original.iter().chain(patch).any(Value::is_object) {
        let mut seen = HashSet::new();
        let merged = original.iter().chain(patch).filter(|item| seen.insert(*item)).cloned().collect();
        check_order(patch, order, ItemIdentity::ByValue)?;
        return Ok(apply_order(merged, order.unwrap_or(patch), &original, ItemIdentity::ByValue));
    }
    let merge_key = merge_key.ok_or_else(|| unprocessable("cannot merge lists without a merge key"))?;
    if original.iter().chain(patch).any(|item| !item.is_object()) {
        return Err(unprocessable("list element types are not identical"));
    }
    let directives = ListDirectives::parse(patch, merge_key)?;
    if directives.replace {
        return list_from_patch(patch, schema, remerged_bytes);
    }
    let mut merged = original.clone();
    merged.retain(|item| !item.get(merge_key).is_some_and(|key| directives.deleted.contains(key)));
    // If items share a key (such as a port number), patch the first.
    let mut positions: HashMap<Value, usize> = HashMap::new();
    for (position, item) in merged.iter().enumerate() {
        if let Some(key) = item.get(merge_key) {
            positions.entry(key.clone()).or_insert(position);
        }
    }
    let mut patched_positions = HashSet::new();
    for (key, fields) in directives.merged {
        let position = *positions.entry(key.clone()).or_insert_with(|| {
            merged.push(Value::Null);
            merged.len() - 1
        });
        if let Some(slot) = merged.get_mut(position) {
            if !patched_positions.insert(position) {
                *remerged_bytes += Size::of(slot).weight();
                if *remerged_bytes > MAX_REMERGED_BYTES {
                    return Err(unprocessable(format!("too many list items have the same {merge_key}: combine them")));
                }
            }
            let base = match slot.take() {
                Value::Object(base) => base,
                _ => Map::new(),
            };
            *slot = Value::Object(merge_object(base, fields, schema, remerged_bytes)?);
        }
    }
    let identity = ItemIdentity::ByKey(merge_key);
    let listed: Vec<Value> =
        patch.iter().filter(|item| !is_deletion(item) && item.get(merge_key).is_some()).cloned().collect();
    check_order(&listed, order, identity)?;
    Ok(apply_order(merged, order.unwrap_or(&listed), &original, identity))
}

fn is_deletion(item: &Value) -> bool {
    item.get(PATCH_DIRECTIVE).is_some_and(|directive| directive == "delete")
}

/// Whether `item` is exactly `{"$patch": "replace"}`.
fn is_replacement(item: &Value) -> bool {
    item.as_object().is_some_and(|fields| {
        fields.len() == 1 && fields.get(PATCH_DIRECTIVE).is_some_and(|directive| directive == "replace")
    })
}

/// The parsed items of a list patch.
struct ListDirectives<'a> {
    /// Whether `{"$patch": "replace"}` discards the original list.
    replace: bool,
    /// Keys of `{"$patch": "delete"}`.
    deleted: HashSet<&'a Value>,
    /// Keys and fields of the items to merge.
    merged: Vec<(&'a Value, &'a Map<String, Value>)>,
}

impl<'a> ListDirectives<'a> {
    fn parse(patch: &'a [Value], merge_key: &str) -> Result<Self, ApiError> {
        let mut directives = Self { replace: false, deleted: HashSet::new(), merged: Vec::new() };
        for item in patch {
            let Value::Object(fields) = item else { continue };
            let directive = fields.get(PATCH_DIRECTIVE).map(|directive| directive.as_str().unwrap_or_default());
            if is_replacement(item) {
                directives.replace = true;
                continue;
            }
            let missing_key_error =
                || unprocessable(format!("map: {item} does not contain declared merge key: {merge_key}"));
            let key = fields.get(merge_key).ok_or_else(missing_key_error)?;
            match directive {
                Some("delete") => {
                    directives.deleted.insert(key);
                }
                None | Some("merge" | "replace") => directives.merged.push((key, fields)),
                Some(other) => return Err(bad_directive(other, fields)),
            }
        }
        Ok(directives)
    }
}

/// How list items are identified.
#[derive(Clone, Copy)]
enum ItemIdentity<'k> {
    /// By value, for scalars.
    ByValue,
    /// By merge key.
    ByKey(&'k str),
}

impl ItemIdentity<'_> {
    fn key_of<'v>(&self, item: &'v Value) -> &'v Value {
        match self {
            Self::ByValue => item,
            Self::ByKey(name) => item.get(name).unwrap_or(&Value::Null),
        }
    }
}

/// Maps each key to the index of its first occurrence.
fn positions_by_key<'a>(list: &'a [Value], identity: ItemIdentity<'_>) -> HashMap<&'a Value, usize> {
    let mut positions = HashMap::new();
    for (position, item) in list.iter().enumerate() {
        positions.entry(identity.key_of(item)).or_insert(position);
    }
    positions
}

/// Sorts the items listed in `order`. Every other item is placed before the first listed item that followed it in
/// `original`.
fn apply_order(merged: Vec<Value>, order: &[Value], original: &[Value], identity: ItemIdentity<'_>) -> Vec<Value> {
    let (order, original) = (positions_by_key(order, identity), positions_by_key(original, identity));
    let position = |item: &Value| original.get(identity.key_of(item)).copied();
    let (mut listed, mut unlisted): (Vec<_>, Vec<_>) =
        merged.into_iter().partition(|item| order.contains_key(identity.key_of(item)));
    listed.sort_by_key(|item| order.get(identity.key_of(item)).copied());
    unlisted.sort_by_key(|item| position(item).unwrap_or(usize::MAX));
    let mut arranged = Vec::with_capacity(listed.len() + unlisted.len());
    let mut unlisted = unlisted.into_iter().peekable();
    for item in listed {
        if let Some(listed_position) = position(&item) {
            while let Some(other) =
                unlisted.next_if(|other| position(other).is_some_and(|other| other < listed_position))
            {
                arranged.push(other);
            }
        }
        arranged.push(item);
    }
    arranged.extend(unlisted);
    arranged
}

/// `$setElementOrder` must list every item of the patch.
fn check_order(patch: &[Value], order: Option<&[Value]>, identity: ItemIdentity<'_>) -> Result<(), ApiError> {
    let Some(order) = order else { return Ok(()) };
    let listed = positions_by_key(order, identity);
    if patch.iter().all(|item| listed.contains_key(identity.key_of(item))) {
        return Ok(());
    }
    let (patch, order) = (Value::Array(patch.to_vec()), Value::Array(order.to_vec()));
    Err(ApiError::bad_request(format!(
        "The order in patch list:\n{patch}\n doesn't match $setElementOrder list:\n{order}\n"
    )))
}

/// Builds a list from the patch alone. Duplicate keys are kept, such as one port number with two protocols.
fn list_from_patch(patch: &[Value], schema: &Schema, remerged_bytes: &mut usize) -> Result<Vec<Value>, ApiError> {
    let is_data = |item: &&Value| !is_deletion(item) && !is_replacement(item);
    patch.iter().filter(is_data).map(|item| without_directives(item, schema, remerged_bytes)).collect()
}

/// Strips patch directives from a value that has no original to merge with.
fn without_directives(value: &Value, schema: &Schema, remerged_bytes: &mut usize) -> Result<Value, ApiError> {
    match value {
        Value::Object(fields) => Ok(Value::Object(merge_object(Map::new(), fields, schema, remerged_bytes)?)),
        other => Ok(other.clone()),
    }
}

fn list_directive<'a>(name: &str, value: &'a Value) -> Result<&'a [Value], ApiError> {
    let kind = if name.starts_with(ELEMENT_ORDER) { "setElementOrder list" } else { "primitive list" };
    value.as_array().map(Vec::as_slice).ok_or_else(|| ApiError::bad_request(format!("invalid patch format of {kind}")))
}

fn bad_directive(directive: &str, patch: &Map<String, Value>) -> ApiError {
    ApiError::bad_request(format!("unknown patch type found: {directive} in {}", Value::Object(patch.clone())))
}
