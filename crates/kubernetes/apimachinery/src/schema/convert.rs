//! Turns Rust types' JSON schemas into structural schemas whose nodes are shared.
//!
//! Each type is converted once per [`Converter`]. A field of that type is a shallow copy of the type's node, with the
//! field's own description and markers (Kubernetes schema attributes such as list types and patch strategies).

use super::markers;
use crate::schema::Schema;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::JSONSchemaProps;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

/// Schemas by OpenAPI component name such as `io.k8s.api.core.v1.PodSpec`.
pub type Components = BTreeMap<String, Arc<Schema>>;

/// Collects types, then converts them together.
#[derive(Default)]
pub struct Converter {
    generator: SchemaGenerator,
}

impl Converter {
    /// Adds `T` and everything it refers to.
    pub fn add<T: JsonSchema>(&mut self) {
        self.generator.subschema_for::<T>();
    }

    /// Converts all added types. Types outside `io.k8s.` are inlined at each use, as in custom resources.
    pub fn finish(mut self) -> Components {
        let definitions = self.generator.take_definitions(false);
        let mut conversion = Conversion { definitions: &definitions, converted: BTreeMap::new() };
        for name in definitions.keys() {
            conversion.convert_component(name);
        }
        conversion.converted
    }
}

/// Returns the schemas that the generic code itself needs: `ObjectMeta`, `JSONSchemaProps` and their field types.
pub(super) fn machinery_components() -> &'static Components {
    static COMPONENTS: OnceLock<Components> = OnceLock::new();
    COMPONENTS.get_or_init(|| {
        let mut converter = Converter::default();
        converter.add::<ObjectMeta>();
        converter.add::<JSONSchemaProps>();
        converter.finish()
    })
}

struct Conversion<'a> {
    definitions: &'a Map<String, Value>,
    converted: Components,
}

impl Conversion<'_> {
    /// Returns the schema of a type. An unknown type or a recursive reference yields a free-form placeholder; the
    /// latter keeps its component name.
    fn convert_component(&mut self, name: &str) -> Arc<Schema> {
        if let Some(converted) = self.converted.get(name) {
            return converted.clone();
        }
        let mut placeholder = Schema { preserve_unknown_fields: true, ..Schema::default() };
        let Some(definition) = self.definitions.get(name) else {
            return Arc::new(placeholder);
        };
        let component = name.starts_with("io.k8s.").then(|| name.to_owned());
        placeholder.component.clone_from(&component);
        self.converted.insert(name.to_owned(), Arc::new(placeholder));
        let mut schema = self.convert_node(name, definition);
        schema.component = component;
        // An object without declared fields is free-form.
        if schema.type_ == "object" && schema.properties.is_empty() && schema.additional_properties.is_none() {
            schema.preserve_unknown_fields = true;
        }
        // The Rust types always have metadata; users may leave it out.
        if schema.properties.contains_key("metadata") {
            schema.required.retain(|field| !matches!(field.as_str(), "metadata" | "apiVersion" | "kind"));
        }
        markers::apply(name, ".", &mut schema);
        let schema = Arc::new(schema);
        self.converted.insert(name.to_owned(), schema.clone());
        schema
    }

    fn convert_node(&mut self, component: &str, json: &Value) -> Schema {
        let description = json.get("description").and_then(Value::as_str);
        if let Some(name) = referenced_type(json) {
            let mut schema = (*self.convert_component(&name)).clone();
            if let Some(description) = description {
                description.clone_into(&mut schema.description);
            }
            if let Some(default) = json.get("default") {
                schema.default = Some(default.clone());
            }
            return schema;
        }
        let type_ = type_of(json);
        let mut schema = Schema {
            description: description.unwrap_or_default().to_owned(),
            type_,

            format: string_field(json, "format"),
            int_or_string: json.get("x-kubernetes-int-or-string") == Some(&Value::Bool(true)),
            preserve_unknown_fields: json.get("x-kubernetes-preserve-unknown-fields") == Some(&Value::Bool(true)),
            required: string_list(json.get("required")),
            default: json.get("default").cloned(),
            enum_: json.get("enum").and_then(Value::as_array).cloned().unwrap_or_default(),
            ..Schema::default()
        };
        // A Rust enum with documented variants.
        if let Some(variants) = json.get("oneOf").and_then(Value::as_array) {
            schema.enum_ = variants.iter().filter_map(|variant| variant.get("const").cloned()).collect();
            if !schema.enum_.is_empty() {
                "string".clone_into(&mut schema.type_);
            }
        }
        if let Some(items) = json.get("items") {
            schema.items = Some(Arc::new(self.convert_node(component, items)));
        }
        if let Some(values) = json.get("additionalProperties").filter(|values| values.is_object()) {
            schema.additional_properties = Some(Arc::new(self.convert_node(component, values)));
        }
        for (field, json) in json.get("properties").and_then(Value::as_object).into_iter().flatten() {
            let mut property = self.convert_node(component, json);
            markers::apply(component, field, &mut property);
            schema.properties.insert(field.clone(), Arc::new(property));
        }
        schema
    }
}

/// Returns the name of the referenced type, looking through nullable wrappers.
fn referenced_type(json: &Value) -> Option<String> {
    let target = json.get("$ref").or_else(|| {
        let alternatives = ["anyOf", "allOf"].iter().find_map(|key| json.get(key))?.as_array()?;
        alternatives.iter().find_map(|alternative| alternative.get("$ref"))
    })?;
    target.as_str()?.rsplit('/').next().map(str::to_owned)
}

fn type_of(json: &Value) -> String {
    match json.get("type") {
        Some(Value::String(type_)) => type_.clone(),
        // `Option<T>`: Kubernetes writes none as an absent field, so null is not a value.
        Some(Value::Array(types)) => {
            types.iter().filter_map(Value::as_str).find(|type_| *type_ != "null").unwrap_or_default().to_owned()
        }
        _ => String::new(),
    }
}

fn string_field(json: &Value, key: &str) -> String {
    json.get(key).and_then(Value::as_str).unwrap_or_default().to_owned()
}

fn string_list(json: Option<&Value>) -> Vec<String> {
    json.and_then(Value::as_array)
        .map(|items| items.iter().filter_map(Value::as_str).map(str::to_owned).collect())
        .unwrap_or_default()
}
