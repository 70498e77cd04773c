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
    let mut walk = Walk { path: Vec::new(), set: FieldSet::default() };
    walk.value(Some(schema), object)?;
    Ok(walk.set)
}

struct Walk {
    path: Vec<Element>,
    set: FieldSet,
}

impl Walk {
    fn value(&mut self, schema: Option<&Schema>, value: &Value) -> Result<(), String> {
        match shape(schema, value) {
            Shape::Leaf => self.set.insert(&self.path),
            Shape::Object(fields) => {
                for (name, value) in fields {
                    self.path.push(Element::field(name));
                    self.value(shape::field(schema, name), value)?;
                    let empty = value.as_object().is_some_and(serde_json::Map::is_empty);
                    if empty || !shape::is_named(schema, name) {
                        self.set.insert(&self.path);
                    }
                    self.path.pop();
                }
            }
            Shape::List(items, identity) => {
                let item_schema = shape::items(schema);
                let elements = shape::elements(identity, items, item_schema)
                    .map_err(|message| format!("{}: {message}", path_text(&self.path)))?;
                for (element, item) in elements.into_iter().zip(items) {
                    self.path.push(element);
                    self.value(item_schema, item)?;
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
pub(super) fn with_named_parents(schema: Option<&Schema>, set: &FieldSet) -> FieldSet {
    let mut expanded = FieldSet::default();
    for (element, member, children) in set.nodes() {
        let (named, schema) = match element {
            Element::Field(name) => (shape::is_named(schema, name), shape::field(schema, name)),
            _ => (false, shape::items(schema)),
        };
        let expanded_children = with_named_parents(schema, children);
        expanded.insert_node(element.clone(), member || (named && !children.is_empty()), expanded_children);
    }
    expanded
}
