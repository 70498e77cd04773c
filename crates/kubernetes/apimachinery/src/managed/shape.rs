//! Derives a value's merge strategy and list item keys from its schema.

use super::element::Element;
use crate::schema::{ListType, Schema};
use serde_json::{Map, Value};
use std::collections::BTreeSet;

static EMPTY_STRING: Value = Value::String(String::new());

/// How a value is merged. Without a schema, objects are merged and lists are replaced.
pub(super) enum Shape<'v> {
    /// Replaced whole.
    Leaf,
    /// Merged by field.
    Object(&'v Map<String, Value>),
    /// Merged by item.
    List(&'v [Value], ItemIdentity<'v>),
}

/// How list items are identified.
#[derive(Clone, Copy)]
pub(super) enum ItemIdentity<'s> {
    /// By value (list type `set`).
    ByValue,
    /// By key fields (list type `map`).
    ByKeys(&'s [String]),
}

pub(super) fn shape<'v>(schema: Option<&'v Schema>, value: &'v Value) -> Shape<'v> {
    match (value, schema) {
        (Value::Object(_), Some(schema)) if schema.map_atomic => Shape::Leaf,
        (Value::Object(fields), _) => Shape::Object(fields),
        (Value::Array(items), Some(schema)) => match item_identity(schema) {
            Some(identity) => Shape::List(items, identity),
            None => Shape::Leaf,
        },
        _ => Shape::Leaf,
    }
}

/// Returns `None` for an atomic list.
fn item_identity(schema: &Schema) -> Option<ItemIdentity<'_>> {
    match (schema.list_type, &schema.patch_merge_key) {
        (Some(ListType::Map), _) => Some(ItemIdentity::ByKeys(&schema.list_map_keys)),
        (Some(ListType::Set), _) => Some(ItemIdentity::ByValue),
        (None, Some(key)) if schema.patch_strategy.merge => Some(ItemIdentity::ByKeys(std::slice::from_ref(key))),
        (None, None) if schema.patch_strategy.merge => Some(ItemIdentity::ByValue),
        _ => None,
    }
}

/// The schema of a field.
pub(super) fn field_schema<'s>(schema: Option<&'s Schema>, name: &str) -> Option<&'s Schema> {
    schema?.field(name)
}

/// The schema of items.
pub(super) fn item_schema(schema: Option<&Schema>) -> Option<&Schema> {
    schema?.items.as_deref()
}

/// Whether a name is a field of a type, not a key of a map.
pub(super) fn is_declared_field(schema: Option<&Schema>, name: &str) -> bool {
    schema.is_some_and(|schema| schema.properties.contains_key(name))
}

/// Returns the path element that identifies a list item.
///
/// # Errors
/// Fails if the item has the wrong type or none of the key fields.
pub(super) fn item_key(
    identity: ItemIdentity<'_>,
    item: &Value,
    item_schema: Option<&Schema>,
    index: usize,
) -> Result<Element, String> {
    match (identity, item) {
        (ItemIdentity::ByValue, Value::Object(_) | Value::Array(_)) => {
            Err(format!("element {index}: associative list without keys has an element that's a map or list type"))
        }
        (ItemIdentity::ByValue, Value::Null) => {
            Err(format!("element {index}: associative list without keys has an element that's an explicit null"))
        }
        (ItemIdentity::ByValue, scalar) => Ok(Element::Value(scalar.to_string())),
        (ItemIdentity::ByKeys(names), Value::Object(fields)) => {
            let default_of = |name: &str| {
                let (schema, field) = (item_schema?, item_schema?.properties.get(name)?);
                // Go decodes a missing required string as "". Validation rejects it later.
                let defaults_to_empty = schema.component.is_some()
                    && field.type_ == "string"
                    && schema.required.iter().any(|required| required == name);
                field.default.as_ref().or_else(|| defaults_to_empty.then_some(&EMPTY_STRING))
            };
            let value = |name: &str| fields.get(name).or_else(|| default_of(name));
            let keys = names.iter().filter_map(|name| Some((name.clone(), value(name)?.to_string())));
            // Keys are sorted by name, as in `fieldsV1`.
            let keys: BTreeSet<_> = keys.collect();
            if keys.is_empty() {
                let names: Vec<_> = names.iter().map(|name| format!("{name:?}")).collect();
                return Err(format!(
                    "element {index}: associative list with keys has an element that omits all key fields [{}] (and \
                     doesn't have default values for any key fields)",
                    names.join(" ")
                ));
            }
            Ok(Element::Key(keys.into_iter().collect()))
        }
        (ItemIdentity::ByKeys(_), _) => {
            Err(format!("element {index}: associative list with keys may not have non-map elements"))
        }
    }
}

/// Returns the path elements of all list items.
///
/// # Errors
/// Fails at the first item with an invalid or duplicate key.
pub(super) fn item_keys(
    identity: ItemIdentity<'_>,
    items: &[Value],
    item_schema: Option<&Schema>,
) -> Result<Vec<Element>, String> {
    let mut seen = BTreeSet::new();
    let mut elements = Vec::with_capacity(items.len());
    for (index, item) in items.iter().enumerate() {
        let element = item_key(identity, item, item_schema, index)?;
        if !seen.insert(element.clone()) {
            return Err(format!("duplicate entries for key {element}"));
        }
        elements.push(element);
    }
    Ok(elements)
}
