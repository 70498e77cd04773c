//! Adds fields to a table whose public struct is exhaustive and so cannot gain any.
//!
//! The new fields live in a struct of their own. The table's struct gets `#[schemars(deny_unknown_fields, transform =
//! add_fields::<New>)]` instead of serde's `deny_unknown_fields`, so the schema check validates both kinds of field and
//! still rejects unknown ones. [`Document::extension`] then reads the new fields from the document's text.

use super::Document;
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// Adds the fields of `E`, which must all be optional, to the schema of a table.
pub(crate) fn add_fields<E: JsonSchema>(schema: &mut Schema) {
    let settings = SchemaSettings::draft07().for_deserialize().with(|settings| settings.inline_subschemas = true);
    let added = settings.into_generator().into_root_schema_for::<E>();
    if let (Some(Value::Object(fields)), Some(Value::Object(added))) =
        (schema.get_mut("properties"), added.get("properties"))
    {
        fields.extend(added.clone());
    }
}

/// Adds a value to the schema of an exhaustive enum. One of the enum's variants must have it as a serde alias.
pub(crate) fn add_value(value: &'static str, description: &'static str) -> impl FnMut(&mut Schema) {
    move |schema| {
        if let Some(Value::Array(variants)) = schema.get_mut("oneOf") {
            variants.push(json!({ "description": description, "type": "string", "const": value }));
        }
    }
}

impl<T> Document<T> {
    /// Reads the added fields of the table at `path`. Returns their defaults if the table is absent.
    pub(crate) fn extension<E: DeserializeOwned + Default>(&self, path: &[&str]) -> E {
        read_fields(&self.text, path)
    }
}

/// Like [`Document::extension`], for a text that has passed the schema check.
pub(crate) fn read_fields<E: DeserializeOwned + Default>(text: &str, path: &[&str]) -> E {
    let root = toml::Value::Table(text.parse().expect("the syntax was checked"));
    let table = path.iter().try_fold(&root, |table, key| table.get(key));
    table.map_or_else(E::default, |table| table.clone().try_into().expect("the schema check accepted the fields"))
}
