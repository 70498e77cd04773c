//! Applies the `default` values of a schema to an object.

use super::Schema;
use crate::size::{MAP_NODE_BYTES, Size};
use serde_json::{Map, Value};

/// How many schema properties may be visited for each byte that the defaults may add.
const VISITS_PER_BYTE: usize = 4;

impl Schema {
    /// Returns how much [`Self::apply_defaults`] would add to `object`, as a [`Size::weight`]. Allocates nothing.
    ///
    /// Returns `None` as soon as that exceeds `max_bytes`, or the time taken is out of proportion to `max_bytes`. Call
    /// this first if the schema or the object is untrusted: a default is copied into every item of a list.
    pub fn defaults_size(&self, object: &Value, max_bytes: usize) -> Option<usize> {
        let visits_left = max_bytes.saturating_mul(VISITS_PER_BYTE);
        let mut growth = Growth { added: Size::default(), max_bytes, visits_left };
        growth.visit(self, object)?;
        Some(growth.added.weight())
    }

    /// Sets absent fields that have a default, parents before children; a null where null is not
    /// allowed counts as absent if there is a default.
    pub fn apply_defaults(&self, object: &mut Value) {
        match object {
            Value::Object(fields) => {
                for (name, schema) in &self.properties {
                    let Some(default) = &schema.default else { continue };
                    let is_absent = match fields.get(name) {
                        None => true,
                        Some(value) => value.is_null() && !schema.nullable,
                    };
                    if is_absent {
                        fields.insert(name.clone(), default.clone());
                    }
                }
                for (name, value) in fields.iter_mut() {
                    let Some(schema) = self.field(name) else { continue };
                    if value.is_null()
                        && !schema.nullable
                        && let Some(default) = &schema.default
                    {
                        *value = default.clone();
                    }
                    schema.apply_defaults(value);
                }
            }
            Value::Array(items) => {
                if let Some(schema) = &self.items {
                    for item in items {
                        if item.is_null()
                            && !schema.nullable
                            && let Some(default) = &schema.default
                        {
                            *item = default.clone();
                        }
                        schema.apply_defaults(item);
                    }
                }
            }
            _ => {}
        }
    }
}

/// Measures the defaults of one object. Its methods return `None` when a limit is exceeded.
struct Growth {
    added: Size,
    max_bytes: usize,
    visits_left: usize,
}

impl Growth {
    fn visit(&mut self, schema: &Schema, value: &Value) -> Option<()> {
        match (value, &schema.items) {
            (Value::Object(fields), _) => self.visit_fields(schema, fields),
            (Value::Array(items), Some(schema)) => items.iter().try_for_each(|item| self.visit_child(schema, item)),
            _ => Some(()),
        }
    }

    fn visit_fields(&mut self, schema: &Schema, fields: &Map<String, Value>) -> Option<()> {
        // Field management also goes through `required` for each object, and relies on this limit.
        self.visits_left = self.visits_left.checked_sub(schema.properties.len() + schema.required.len())?;
        // The defaulting function of a built-in kind can fill an empty object as well.
        let mut gets_field = schema.component.is_some();
        for (name, property) in &schema.properties {
            if let Some(default) = property.default.as_ref().filter(|_| !fields.contains_key(name)) {
                gets_field = true;
                self.add(Size::of_field_name(name))?;
                self.add_default(property, default)?;
            }
        }
        if gets_field && fields.is_empty() {
            self.add(Size { encoded_bytes: 0, decoded_bytes: MAP_NODE_BYTES })?;
        }
        let mut known_fields = fields.iter().filter_map(|(name, value)| Some((schema.field(name)?, value)));
        known_fields.try_for_each(|(schema, value)| self.visit_child(schema, value))
    }

    fn visit_child(&mut self, schema: &Schema, value: &Value) -> Option<()> {
        match &schema.default {
            Some(default) if value.is_null() && !schema.nullable => self.add_default(schema, default),
            _ => self.visit(schema, value),
        }
    }

    /// A default gets the defaults of its own fields and items.
    fn add_default(&mut self, schema: &Schema, default: &Value) -> Option<()> {
        self.add(Size::of(default))?;
        self.visit(schema, default)
    }

    fn add(&mut self, size: Size) -> Option<()> {
        self.added += size;
        (self.added.weight() <= self.max_bytes).then_some(())
    }
}
