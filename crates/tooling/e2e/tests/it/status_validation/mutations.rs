//! Walks a schema, and derives values from a valid one that differ from it in one place.

use apimachinery::schema::Schema;
use serde_json::{Value, json};

/// No name format allows this.
const MALFORMED: &str = "Not valid/!/";
/// More bytes than a name can have, and more items than a limited list can have.
const MANY: usize = 300;
/// More bytes than the message of a condition can have.
const VERY_MANY: usize = 40_000;

/// A changed value, with a name such as `status.conditions[].type: empty`.
type Mutation = (String, Value);

pub(super) fn mutations(schema: &Schema, valid: &Value, path: &str) -> Vec<Mutation> {
    let replacements = replacements(schema, valid, path).into_iter();
    let mut all: Vec<Mutation> = replacements.map(|(change, value)| (format!("{path}: {change}"), value)).collect();
    if let Some(items) = &schema.items {
        let changed = mutations(items, &valid[0], &format!("{path}[]"));
        all.extend(changed.into_iter().map(|(name, item)| (name, json!([item]))));
    }
    let with_field = |field: &str, value: Value| {
        let mut object = valid.clone();
        object[field] = value;
        object
    };
    if let (Some(values), Some((key, value))) = (&schema.additional_properties, first_entry(valid)) {
        let changed = mutations(values, value, &format!("{path}.*"));
        all.extend(changed.into_iter().map(|(name, value)| (name, with_field(key, value))));
    }
    for (field, field_schema) in &schema.properties {
        let path = format!("{path}.{field}");
        let mut others = valid.as_object().cloned().unwrap_or_default();
        let value = if let Some(value) = others.remove(field) {
            all.push((format!("{path}: absent"), others.into()));
            value
        } else {
            let value = example(field_schema);
            all.push((format!("{path}: present"), with_field(field, value.clone())));
            value
        };
        let changed = mutations(field_schema, &value, &path);
        all.extend(changed.into_iter().map(|(name, value)| (name, with_field(field, value))));
    }
    all
}

fn is_quantity(schema: &Schema) -> bool {
    schema.component.as_deref().is_some_and(|component| component.ends_with(".Quantity"))
}

fn first_entry(map: &Value) -> Option<(&String, &Value)> {
    map.as_object()?.iter().next()
}

/// The values that replace `valid` as a whole.
fn replacements(schema: &Schema, valid: &Value, path: &str) -> Vec<(&'static str, Value)> {
    if is_quantity(schema) {
        return vec![("negative", json!("-1")), ("fraction", json!("1500m")), ("malformed", json!(MALFORMED))];
    }
    match (schema.type_.as_str(), schema.items.as_deref(), first_entry(valid)) {
        ("integer", ..) => {
            vec![("negative", json!(-1)), ("zero", json!(0)), ("large", json!(i32::MAX)), ("huge", json!(1_i64 << 32))]
        }
        ("string", ..) if schema.format == "date-time" => vec![("malformed", json!(MALFORMED))],
        ("string", ..) => {
            let is_prose = path.ends_with(".message") || path.ends_with(".reason");
            let long = "a".repeat(if is_prose { VERY_MANY } else { MANY });
            vec![("empty", json!("")), ("malformed", json!(MALFORMED)), ("other", json!("b")), ("long", json!(long))]
        }
        (_, Some(items), _) => {
            let many: Vec<Value> = (0..MANY).map(|index| distinct_item(schema, items, &valid[0], index)).collect();
            vec![("empty", json!([])), ("repeated", json!([valid[0], valid[0]])), ("many", many.into())]
        }
        (_, _, Some((_, value))) if schema.additional_properties.is_some() => {
            vec![("malformed key", json!({MALFORMED: value})), ("unqualified key", json!({"b": value}))]
        }
        _ => Vec::new(),
    }
}

/// Appends `index` to the item, or to its key, if that is free text.
fn distinct_item(list: &Schema, items: &Schema, item: &Value, index: usize) -> Value {
    let mut item = item.clone();
    let identity = match list.list_map_keys.first() {
        Some(key) => item.get_mut(key),
        None => items.enum_.is_empty().then_some(&mut item),
    };
    if let Some(Value::String(text)) = identity.filter(|_| index > 0) {
        text.push_str(&index.to_string());
    }
    item
}

/// A small value that matches the schema.
fn example(schema: &Schema) -> Value {
    if let Some(value) = schema.enum_.first() {
        return value.clone();
    }
    if let Some(items) = &schema.items {
        return json!([example(items)]);
    }
    if let Some(values) = &schema.additional_properties {
        return json!({"example.com/a": example(values)});
    }
    match (schema.type_.as_str(), schema.format.as_str()) {
        _ if is_quantity(schema) => json!("1"),
        ("string", "date-time") => json!("2026-01-01T00:00:00Z"),
        ("string", "byte") => json!("YQ=="),
        ("string", _) => json!("a"),
        ("integer", _) => json!(1),
        ("boolean", _) => json!(false),
        _ => {
            let required = schema.properties.iter().filter(|(field, _)| schema.required.contains(field));
            Value::Object(required.map(|(field, schema)| (field.clone(), example(schema))).collect())
        }
    }
}
