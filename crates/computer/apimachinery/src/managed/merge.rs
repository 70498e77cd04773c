//! Merges an apply configuration into an object, and removes fields from an object.

use super::element::{Element, path_text};
use super::set::FieldSet;
use super::shape::{self, Identity, Shape, shape};
use crate::schema::Schema;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};

/// Merges `configuration` into `object`. Applied list items follow the configuration's order; other items keep their
/// relative position.
///
/// # Errors
/// Fails with the path and cause if a list in the configuration has missing or duplicate keys.
pub fn merge(schema: &Schema, object: &Value, configuration: &Value) -> Result<Value, String> {
    Merge { path: Vec::new() }.values(Some(schema), Some(object), configuration)
}

struct Merge {
    path: Vec<Element>,
}

impl Merge {
    fn values(
        &mut self,
        schema: Option<&Schema>,
        object: Option<&Value>,
        configuration: &Value,
    ) -> Result<Value, String> {
        let Some(object) = object else { return self.values(schema, Some(&Value::Null), configuration) };
        match (shape(schema, object), shape(schema, configuration)) {
            (Shape::Object(old), Shape::Object(new)) => self.objects(schema, old, new),
            (_, Shape::Object(new)) => self.objects(schema, &Map::new(), new),
            (Shape::List(old, _), Shape::List(new, identity)) => self.lists(schema, identity, old, new),
            (_, Shape::List(new, identity)) => self.lists(schema, identity, &[], new),
            (_, Shape::Leaf) => Ok(configuration.clone()),
        }
    }

    fn objects(
        &mut self,
        schema: Option<&Schema>,
        object: &Map<String, Value>,
        configuration: &Map<String, Value>,
    ) -> Result<Value, String> {
        let mut merged = object.clone();
        for (name, value) in configuration {
            self.path.push(Element::field(name));
            let value = self.values(shape::field(schema, name), object.get(name), value)?;
            self.path.pop();
            merged.insert(name.clone(), value);
        }
        Ok(Value::Object(merged))
    }

    fn lists(
        &mut self,
        schema: Option<&Schema>,
        identity: Identity<'_>,
        object: &[Value],
        configuration: &[Value],
    ) -> Result<Value, String> {
        let item_schema = shape::items(schema);
        let applied_keys = shape::elements(identity, configuration, item_schema)
            .map_err(|message| format!("{}: {message}", path_text(&self.path)))?;
        // If live items share a key, merge into the first. All are kept if that key is not applied.
        let mut live_keys: Vec<Option<Element>> = Vec::with_capacity(object.len());
        let mut first: BTreeMap<&Element, &Value> = BTreeMap::new();
        for (index, item) in object.iter().enumerate() {
            live_keys.push(shape::element(identity, item, item_schema, index).ok());
        }
        for (element, item) in live_keys.iter().zip(object) {
            if let Some(element) = element {
                first.entry(element).or_insert(item);
            }
        }
        let applied: BTreeSet<&Element> = applied_keys.iter().collect();
        let is_applied =
            |position: usize| live_keys[position].as_ref().is_some_and(|element| applied.contains(element));
        let mut shared = applied_keys.iter().filter(|element| first.contains_key(element)).peekable();
        let mut merged = Vec::with_capacity(object.len() + configuration.len());
        let mut position = 0;
        for (element, item) in applied_keys.iter().zip(configuration) {
            // First emit the live-only items that precede the next shared item.
            while position < object.len()
                && !(is_applied(position) && live_keys[position].as_ref() == shared.peek().copied())
            {
                if !is_applied(position) {
                    merged.push(object[position].clone());
                }
                position += 1;
            }
            if shared.next_if_eq(&element).is_some() && position < object.len() {
                position += 1;
            }
            self.path.push(element.clone());
            merged.push(self.values(item_schema, first.get(element).copied(), item)?);
            self.path.pop();
        }
        merged.extend(
            (position..object.len()).filter(|position| !is_applied(*position)).map(|position| object[position].clone()),
        );
        Ok(Value::Array(merged))
    }
}

/// Returns `object` without `fields`, or `None` if nothing remains.
pub(super) fn remove(schema: Option<&Schema>, object: &Value, fields: &FieldSet) -> Option<Value> {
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
                    Some(below) => remove(shape::field(schema, name), value, below)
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
            let item_schema = shape::items(schema);
            let mut remaining = Vec::new();
            for (index, item) in items.iter().enumerate() {
                let Ok(element) = shape::element(identity, item, item_schema, index) else {
                    remaining.push(item.clone());
                    continue;
                };
                if fields.has(&element) {
                    continue;
                }
                match fields.below(&element) {
                    Some(below) => remaining.extend(remove(item_schema, item, below)),
                    None => remaining.push(item.clone()),
                }
            }
            (!remaining.is_empty()).then_some(Value::Array(remaining))
        }
    }
}
