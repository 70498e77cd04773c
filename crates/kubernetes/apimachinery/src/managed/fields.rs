//! Computes the field set of an object.

use super::element::{Element, path_text};
use super::set::FieldSet;
use super::shape::{self, Shape, shape};
use crate::schema::Schema;
use serde_json::Value;

/// The set of all fields of an object: its leaves, the items of its lists and the keys of its maps.
///
/// # Errors
/// Fails with the path and cause if a list has missing or duplicate keys.
pub fn fields_of(schema: &Schema, object: &Value) -> Result<FieldSet, String> {
    collect_fields(Some(schema), object, &mut Vec::new())
}

/// The fields below `value`. `path` is its position, for error messages.
fn collect_fields(schema: Option<&Schema>, value: &Value, path: &mut Vec<Element>) -> Result<FieldSet, String> {
    let mut set = FieldSet::default();
    let mut add =
        |element: Element, is_member: bool, schema: Option<&Schema>, value: &Value, path: &mut Vec<Element>| {
            path.push(element);
            let children = collect_fields(schema, value, path)?;
            let element = path.pop().expect("the element was pushed above");
            set.insert_node(element, is_member || matches!(shape(schema, value), Shape::Leaf), children);
            Ok::<(), String>(())
        };
    match shape(schema, value) {
        Shape::Leaf => {}
        Shape::Object(fields) => {
            for (name, value) in fields {
                let is_empty_object = value.as_object().is_some_and(serde_json::Map::is_empty);
                let is_member = is_empty_object || !shape::is_declared_field(schema, name);
                add(Element::field(name), is_member, shape::field_schema(schema, name), value, path)?;
            }
        }
        Shape::List(items, identity) => {
            let item_schema = shape::item_schema(schema);
            let elements = shape::item_keys(identity, items, item_schema)
                .map_err(|message| format!("{}: {message}", path_text(path)))?;
            for (element, item) in elements.into_iter().zip(items) {
                add(element, true, item_schema, item, path)?;
            }
        }
    }
    Ok(set)
}

/// Adds the parent struct fields of every path: `.spec.selector.app` adds `.spec` and `.spec.selector`. Map keys are
/// not added.
pub(super) fn with_parent_fields(schema: Option<&Schema>, set: &FieldSet) -> FieldSet {
    let mut expanded = FieldSet::default();
    for (element, is_member, children) in set.nodes() {
        let (is_declared, schema) = match element {
            Element::Field(name) => (shape::is_declared_field(schema, name), shape::field_schema(schema, name)),
            _ => (false, shape::item_schema(schema)),
        };
        let expanded_children = with_parent_fields(schema, children);
        expanded.insert_node(element.clone(), is_member || (is_declared && !children.is_empty()), expanded_children);
    }
    expanded
}
