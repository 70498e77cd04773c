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
    let mut collector = FieldCollector { path: Vec::new(), set: FieldSet::default() };
    collector.visit(Some(schema), object)?;
    Ok(collector.set)
}

struct FieldCollector {
    path: Vec<Element>,
    set: FieldSet,
}

impl FieldCollector {
    fn visit(&mut self, schema: Option<&Schema>, value: &Value) -> Result<(), String> {
        match shape(schema, value) {
            Shape::Leaf => self.set.insert(&self.path),
            Shape::Object(fields) => {
                for (name, value) in fields {
                    self.path.push(Element::field(name));
                    self.visit(shape::field_schema(schema, name), value)?;
                    let is_empty_object = value.as_object().is_some_and(serde_json::Map::is_empty);
                    if is_empty_object || !shape::is_declared_field(schema, name) {
                        self.set.insert(&self.path);
                    }
                    self.path.pop();
                }
            }
            Shape::List(items, identity) => {
                let item_schema = shape::item_schema(schema);
                let elements = shape::item_keys(identity, items, item_schema)
                    .map_err(|message| format!("{}: {message}", path_text(&self.path)))?;
                for (element, item) in elements.into_iter().zip(items) {
                    self.path.push(element);
                    self.visit(item_schema, item)?;
                    self.set.insert(&self.path);
                    self.path.pop();
                }
            }
        }
        Ok(())
    }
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
