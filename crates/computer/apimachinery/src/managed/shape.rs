//! Derives a value's merge strategy and list item keys from its schema.

use super::element::Element;
use crate::schema::{ListType, Schema};
use serde_json::{Map, Value};
use std::collections::BTreeSet;

static EMPTY: Value = Value::String(String::new());

/// How a value is merged. Without a schema, objects are merged and lists are replaced.
pub(super) enum Shape<'v> {
    /// Replaced whole.
    Leaf,
    /// Merged by field.
    Object(&'v Map<String, Value>),
    /// Merged by item.
    List(&'v [Value], Identity<'v>),
}

/// How list items are identified.
#[derive(Clone, Copy)]
pub(super) enum Identity<'s> {
    /// By value (list type `set`).
    Whole,
    /// By key fields (list type `map`).
    Keys(&'s [String]),
}

pub(super) fn shape<'v>(schema: Option<&'v Schema>, value: &'v Value) -> Shape<'v> {
    match (value, schema) {
        (Value::Object(_), Some(schema)) if schema.map_atomic => Shape::Leaf,
        (Value::Object(fields), _) => Shape::Object(fields),
        (Value::Array(items), Some(schema)) => match identity(schema) {
            Some(identity) => Shape::List(items, identity),
            None => Shape::Leaf,
        },
        _ => Shape::Leaf,
    }
}

/// Returns `None` for an atomic list.
fn identity(schema: &Schema) -> Option<Identity<'_>> {
    match (schema.list_type, &schema.patch_merge_key) {
        (Some(ListType::Map), _) => Some(Identity::Keys(&schema.list_map_keys)),
        (Some(ListType::Set), _) => Some(Identity::Whole),
        (None, Some(key)) if schema.patch_strategy.merge => Some(Identity::Keys(std::slice::from_ref(key))),
        (None, None) if schema.patch_strategy.merge => Some(Identity::Whole),
        _ => None,
    }
}

/// The schema of a field.
pub(super) fn field<'s>(schema: Option<&'s Schema>, name: &str) -> Option<&'s Schema> {
    schema?.field(name)
}

/// The schema of items.
pub(super) fn items(schema: Option<&Schema>) -> Option<&Schema> {
    schema?.items.as_deref()
}

/// Whether a name is a field of a type, not a key of a map.
pub(super) fn is_named(schema: Option<&Schema>, name: &str) -> bool {
    schema.is_some_and(|schema| schema.properties.contains_key(name))
}

/// Returns the path element that identifies a list item.
///
/// # Errors
/// Fails if the item has the wrong type or none of the key fields.
pub(super) fn element(
    identity: Identity<'_>,
    item: &Value,
    item_schema: Option<&Schema>,
    index: usize,
) -> Result<Element, String> {
    match (identity, item) {
        (Identity::Whole, Value::Object(_) | Value::Array(_)) => {
            Err(format!("element {index}: associative list without keys has an element that's a map or list type"))
        }
        (Identity::Whole, Value::Null) => {
            Err(format!("element {index}: associative list without keys has an element that's an explicit null"))
        }
        (Identity::Whole, scalar) => Ok(Element::Value(scalar.to_string())),
        (Identity::Keys(names), Value::Object(fields)) => {
            let default = |name: &str| {
                let (schema, field) = (item_schema?, item_schema?.properties.get(name)?);
                // Go decodes a missing required string as "". Validation rejects it later.
                let is_empty = schema.component.is_some()
                    && field.type_ == "string"
                    && schema.required.iter().any(|required| required == name);
                field.default.as_ref().or_else(|| is_empty.then_some(&EMPTY))
            };
            let value = |name: &str| fields.get(name).or_else(|| default(name));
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
        (Identity::Keys(_), _) => {
            Err(format!("element {index}: associative list with keys may not have non-map elements"))
        }
    }
}

/// Returns the path elements of all list items.
///
/// # Errors
/// Fails at the first item with an invalid or duplicate key.
pub(super) fn elements(
    identity: Identity<'_>,
    items: &[Value],
    item_schema: Option<&Schema>,
) -> Result<Vec<Element>, String> {
    let mut seen = BTreeSet::new();
    let mut elements = Vec::with_capacity(items.len());
    for (index, item) in items.iter().enumerate() {
        let element = element(identity, item, item_schema, index)?;
        if !seen.insert(element.clone()) {
            return Err(format!("duplicate entries for key {element}"));
        }
        elements.push(element);
    }
    Ok(elements)
}
