//! Puts a configuration over an object, and takes fields out of one.

use super::element::{Element, path_text};
use super::set::FieldSet;
use super::shape::{self, Identity, Shape, shape};
use crate::schema::Schema;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};

/// The object with everything that the configuration says. Lists are in the configuration's order
/// where it says something of them; what only the object has stays where it was among the others.
///
/// # Errors
/// When items of the configuration's lists cannot be told apart, where and why.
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
        let wanted = shape::elements(identity, configuration, item_schema)
            .map_err(|why| format!("{}: {why}", path_text(&self.path)))?;
        // Of several items of one name the first is meant; all stay if nothing is said of them.
        let mut there: Vec<Option<Element>> = Vec::with_capacity(object.len());
        let mut first: BTreeMap<&Element, &Value> = BTreeMap::new();
        for (index, item) in object.iter().enumerate() {
            there.push(shape::element(identity, item, item_schema, index).ok());
        }
        for (element, item) in there.iter().zip(object) {
            if let Some(element) = element {
                first.entry(element).or_insert(item);
            }
        }
        let said: BTreeSet<&Element> = wanted.iter().collect();
        let is_said = |place: usize| there[place].as_ref().is_some_and(|element| said.contains(element));
        let mut shared = wanted.iter().filter(|element| first.contains_key(element)).peekable();
        let mut merged = Vec::with_capacity(object.len() + configuration.len());
        let mut place = 0;
        for (element, item) in wanted.iter().zip(configuration) {
            // What only the object has comes first, up to the item that the configuration says next.
            while place < object.len() && !(is_said(place) && there[place].as_ref() == shared.peek().copied()) {
                if !is_said(place) {
                    merged.push(object[place].clone());
                }
                place += 1;
            }
            if shared.next_if_eq(&element).is_some() && place < object.len() {
                place += 1;
            }
            self.path.push(element.clone());
            merged.push(self.values(item_schema, first.get(element).copied(), item)?);
            self.path.pop();
        }
        merged.extend((place..object.len()).filter(|place| !is_said(*place)).map(|place| object[place].clone()));
        Ok(Value::Array(merged))
    }
}

/// The object without these fields; `None` if nothing is left.
pub(super) fn remove(schema: Option<&Schema>, object: &Value, fields: &FieldSet) -> Option<Value> {
    match shape(schema, object) {
        // Part of a leaf goes with the whole.
        Shape::Leaf => None,
        Shape::Object(members) => {
            let mut left = Map::new();
            for (name, value) in members {
                let element = Element::field(name);
                if fields.has(&element) {
                    continue;
                }
                let value = match fields.below(&element) {
                    // What nobody asked to remove stays, also without anything in it.
                    Some(below) => remove(shape::field(schema, name), value, below)
                        .or_else(|| value.is_object().then(|| Value::Object(Map::new()))),
                    None => Some(value.clone()),
                };
                if let Some(value) = value {
                    left.insert(name.clone(), value);
                }
            }
            (!left.is_empty()).then_some(Value::Object(left))
        }
        Shape::List(items, identity) => {
            let item_schema = shape::items(schema);
            let mut left = Vec::new();
            for (index, item) in items.iter().enumerate() {
                let Ok(element) = shape::element(identity, item, item_schema, index) else {
                    left.push(item.clone());
                    continue;
                };
                if fields.has(&element) {
                    continue;
                }
                match fields.below(&element) {
                    Some(below) => left.extend(remove(item_schema, item, below)),
                    None => left.push(item.clone()),
                }
            }
            (!left.is_empty()).then_some(Value::Array(left))
        }
    }
}
