//! Merges an apply configuration into an object, and removes fields from an object.

use super::element::{Element, path_text};
use super::set::FieldSet;
use super::shape::{self, ItemIdentity, Shape, shape};
use crate::schema::Schema;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};

/// Merges `configuration` into `object`. Applied list items follow the configuration's order; other items keep their
/// relative position.
///
/// # Errors
/// Fails with the path and cause if a list in the configuration has missing or duplicate keys.
pub fn merge(schema: &Schema, object: &Value, configuration: &Value) -> Result<Value, String> {
    Merger { path: Vec::new() }.merge_values(Some(schema), Some(object), configuration)
}

struct Merger {
    path: Vec<Element>,
}

impl Merger {
    fn merge_values(
        &mut self,
        schema: Option<&Schema>,
        object: Option<&Value>,
        configuration: &Value,
    ) -> Result<Value, String> {
        let Some(object) = object else { return self.merge_values(schema, Some(&Value::Null), configuration) };
        match (shape(schema, object), shape(schema, configuration)) {
            (Shape::Object(old), Shape::Object(new)) => self.merge_objects(schema, old, new),
            (_, Shape::Object(new)) => self.merge_objects(schema, &Map::new(), new),
            (Shape::List(old, _), Shape::List(new, identity)) => self.merge_lists(schema, identity, old, new),
            (_, Shape::List(new, identity)) => self.merge_lists(schema, identity, &[], new),
            (_, Shape::Leaf) => Ok(configuration.clone()),
        }
    }

    fn merge_objects(
        &mut self,
        schema: Option<&Schema>,
        object: &Map<String, Value>,
        configuration: &Map<String, Value>,
    ) -> Result<Value, String> {
        let unapplied = object.iter().filter(|(name, _)| !configuration.contains_key(*name));
        let mut merged: Map<String, Value> = unapplied.map(|(name, value)| (name.clone(), value.clone())).collect();
        for (name, value) in configuration {
            self.path.push(Element::field(name));
            let value = self.merge_values(shape::field_schema(schema, name), object.get(name), value)?;
            self.path.pop();
            merged.insert(name.clone(), value);
        }
        Ok(Value::Object(merged))
    }

    fn merge_lists(
        &mut self,
        schema: Option<&Schema>,
        identity: ItemIdentity<'_>,
        live_items: &[Value],
        applied_items: &[Value],
    ) -> Result<Value, String> {
        let item_schema = shape::item_schema(schema);
        let applied_keys = shape::item_keys(identity, applied_items, item_schema)
            .map_err(|message| format!("{}: {message}", path_text(&self.path)))?;
        // If live items share a key, merge into the first. All are kept if that key is not applied.
        let mut live_keys: Vec<Option<Element>> = Vec::with_capacity(live_items.len());
        let mut first_live_item: BTreeMap<&Element, &Value> = BTreeMap::new();
        for (index, item) in live_items.iter().enumerate() {
            live_keys.push(shape::item_key(identity, item, item_schema, index).ok());
        }
        for (element, item) in live_keys.iter().zip(live_items) {
            if let Some(element) = element {
                first_live_item.entry(element).or_insert(item);
            }
        }
        let applied: BTreeSet<&Element> = applied_keys.iter().collect();
        let is_applied =
            |position: usize| live_keys[position].as_ref().is_some_and(|element| applied.contains(element));
        let mut shared_keys = applied_keys.iter().filter(|element| first_live_item.contains_key(element)).peekable();
        let mut merged = Vec::with_capacity(live_items.len() + applied_items.len());
        let mut position = 0;
        for (element, item) in applied_keys.iter().zip(applied_items) {
            // First emit the live-only items that precede the next shared item.
            while position < live_items.len()
                && !(is_applied(position) && live_keys[position].as_ref() == shared_keys.peek().copied())
            {
                if !is_applied(position) {
                    merged.push(live_items[position].clone());
                }
                position += 1;
            }
            if shared_keys.next_if_eq(&element).is_some() && position < live_items.len() {
                position += 1;
            }
            self.path.push(element.clone());
            merged.push(self.merge_values(item_schema, first_live_item.get(element).copied(), item)?);
            self.path.pop();
        }
        merged.extend(
            (position..live_items.len())
                .filter(|position| !is_applied(*position))
                .map(|position| live_items[position].clone()),
        );
        Ok(Value::Array(merged))
    }
}

/// Returns `object` without `fields`, or `None` if nothing remains.
pub(super) fn remove_fields(schema: Option<&Schema>, object: &Value, fields: &FieldSet) -> Option<Value> {
    match shape(schema, object) {
        // Removing part of an atomic value removes all of it.
        Shape::Leaf => None,
        Shape::Object(members) => {
            let mut remaining = Map::new();
            for (name, value) in members {
                let element = Element::field(name);
                if fields.has(&element) {
                    continue;
                }
                let value = match fields.below(&element) {
                    // Keep an object that becomes empty unless it was removed explicitly.
                    Some(nested_fields) => remove_fields(shape::field_schema(schema, name), value, nested_fields)
                        .or_else(|| value.is_object().then(|| Value::Object(Map::new()))),
                    None => Some(value.clone()),
                };
                if let Some(value) = value {
                    remaining.insert(name.clone(), value);
                }
            }
            (!remaining.is_empty()).then_some(Value::Object(remaining))
        }
        Shape::List(items, identity) => {
            let item_schema = shape::item_schema(schema);
            let mut remaining = Vec::new();
            for (index, item) in items.iter().enumerate() {
                let Ok(element) = shape::item_key(identity, item, item_schema, index) else {
                    remaining.push(item.clone());
                    continue;
                };
                if fields.has(&element) {
                    continue;
                }
                match fields.below(&element) {
                    Some(nested_fields) => remaining.extend(remove_fields(item_schema, item, nested_fields)),
                    None => remaining.push(item.clone()),
                }
            }
            (!remaining.is_empty()).then_some(Value::Array(remaining))
        }
    }
}
