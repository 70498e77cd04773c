//! The named types of a document: collected from definitions, written in OpenAPI v3 form.

use super::custom::SELECTABLE_FIELDS;
use super::{gvk_json, meta};
use crate::definition::{GroupVersionKind, ResourceDefinition};
use crate::schema::{Constraints, ListType, QUANTITY, Rule, Schema};
use serde_json::{Map, Value, json};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const INT_OR_STRING: &str = "io.k8s.apimachinery.pkg.util.intstr.IntOrString";
/// The extension that names the kinds of a type.
pub(super) const KINDS: &str = "x-kubernetes-group-version-kind";
/// Prefix of `$ref` targets in v3 documents.
pub(super) const REFERENCE_PREFIX: &str = "#/components/schemas/";

/// Named types.
#[derive(Debug)]
pub(super) struct Components {
    schemas: BTreeMap<String, Arc<Schema>>,
    /// The group-version-kinds of each component.
    kinds: BTreeMap<String, BTreeSet<GroupVersionKind>>,
    /// The kinds whose schema is not a named type, which is true of all CRDs, by component name.
    custom_kinds: BTreeMap<String, Arc<ResourceDefinition>>,
}

impl Components {
    pub(super) fn collect<'a>(
        explicit: &BTreeMap<String, Arc<Schema>>,
        definitions: impl Iterator<Item = &'a Arc<ResourceDefinition>>,
    ) -> Self {
        let mut collected = Self { schemas: explicit.clone(), kinds: BTreeMap::new(), custom_kinds: BTreeMap::new() };
        for schema in explicit.values() {
            collected.add_children(schema);
        }
        for definition in definitions {
            let name = component_name(definition);
            collected.kinds.entry(name.clone()).or_default().insert(definition.gvk.clone());
            if let Entry::Vacant(vacant) = collected.schemas.entry(name) {
                if definition.schema.component.is_none() {
                    collected.custom_kinds.insert(vacant.key().clone(), Arc::clone(definition));
                }
                vacant.insert(definition.schema.clone());
                collected.add_children(&definition.schema);
            }
        }
        collected
    }

    fn add(&mut self, schema: &Arc<Schema>) {
        if let Some(name) = &schema.component {
            if self.schemas.contains_key(name) {
                return;
            }
            self.schemas.insert(name.clone(), schema.clone());
        }
        self.add_children(schema);
    }

    fn add_children(&mut self, schema: &Schema) {
        schema.properties.values().for_each(|field| self.add(field));
        schema.additional_properties.iter().for_each(|values| self.add(values));
        schema.items.iter().for_each(|items| self.add(items));
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.schemas.contains_key(name) || meta::component(name).is_some()
    }

    /// Returns the custom kind whose schema is the component `name`.
    pub(super) fn custom_kind(&self, name: &str) -> Option<&ResourceDefinition> {
        self.custom_kinds.get(name).map(AsRef::as_ref)
    }

    /// Renders the components in `roots` and their transitive references in v3 form. `definitions` supplies the
    /// group-versions for types that exist in every group.
    pub(super) fn render_with_references(
        &self,
        roots: BTreeSet<String>,
        definitions: &[&Arc<ResourceDefinition>],
    ) -> Map<String, Value> {
        let mut rendered = Map::new();
        let mut pending: Vec<String> = roots.into_iter().collect();
        let lists: BTreeMap<String, &Arc<ResourceDefinition>> =
            definitions.iter().map(|definition| (format!("{}List", component_name(definition)), *definition)).collect();
        while let Some(name) = pending.pop() {
            if rendered.contains_key(&name) {
                continue;
            }
            let value = match (lists.get(&name), self.schemas.get(&name)) {
                (Some(definition), _) => list_component(definition),
                (None, Some(schema)) => self.render_component(&name, schema),
                (None, None) => meta::component(&name)
                    .map_or_else(|| json!({"type": "object"}), |value| with_all_group_versions(value, definitions)),
            };
            collect_references(&value, &mut pending);
            rendered.insert(name, value);
        }
        rendered
    }

    /// Renders a named component.
    fn render_component(&self, name: &str, schema: &Schema) -> Value {
        let custom_kind = self.custom_kind(name);
        // The group of a CRD may end in `k8s.io` too.
        let is_custom_resource = custom_kind.is_some() || !name.starts_with("io.k8s.");
        let mut value = match name {
            QUANTITY => json!({"oneOf": [{"type": "string"}, {"type": "number"}]}),
            INT_OR_STRING => json!({"format": "int-or-string", "oneOf": [{"type": "integer"}, {"type": "string"}]}),
            _ => self.render_inline(schema, is_custom_resource),
        };
        if let Value::Object(fields) = &mut value {
            // A default belongs to the referring field, not to the type.
            fields.remove("default");
            if !schema.description.is_empty() {
                fields.insert("description".into(), schema.description.clone().into());
            }
            if let Some(kinds) = self.kinds.get(name) {
                self.add_standard_fields(fields, is_custom_resource);
                fields.insert(KINDS.into(), kinds.iter().map(gvk_json).collect());
            }
        }
        if let Some(definition) = custom_kind {
            insert_selectable_fields(&mut value, definition);
        }
        value
    }

    /// Adds `apiVersion`, `kind` and `metadata` if missing. Custom resources always get the standard descriptions.
    fn add_standard_fields(&self, fields: &mut Map<String, Value>, is_custom_resource: bool) {
        let properties = fields.entry("properties").or_insert_with(|| json!({}));
        if let Value::Object(properties) = properties {
            for name in ["apiVersion", "kind"] {
                if is_custom_resource {
                    properties.insert(
                        name.into(),
                        json!({"type": "string", "description": meta::standard_description(name)}),
                    );
                } else {
                    properties.entry(name).or_insert_with(|| json!({"type": "string"}));
                }
            }
            let needs_object_meta = is_custom_resource
                || properties.get("metadata").is_none_or(|metadata| {
                    metadata.get("properties").is_none()
                        && metadata.get("allOf").is_none()
                        && metadata.get("$ref").is_none()
                });
            if needs_object_meta && self.contains(meta::OBJECT_META) {
                let mut metadata = json!({"allOf": [reference(meta::OBJECT_META)]});
                if is_custom_resource {
                    metadata["description"] = meta::standard_description("metadata").into();
                }
                properties.insert("metadata".into(), metadata);
            }
        }
    }

    /// Renders a reference with field-specific attributes, or an inline schema for an unnamed type.
    fn reference_or_inline(&self, schema: &Schema, is_custom_resource: bool) -> Value {
        let Some(name) = &schema.component else { return self.render_inline(schema, is_custom_resource) };
        let mut attributes = Map::new();
        let has_same_description =
            self.schemas.get(name).is_some_and(|component| component.description == schema.description);
        if !schema.description.is_empty() && !has_same_description {
            attributes.insert("description".into(), schema.description.clone().into());
        }
        if let Some(default) = &schema.default {
            attributes.insert("default".into(), default.clone());
        } else if schema.is_struct {
            attributes.insert("default".into(), json!({}));
        }
        insert_merge_extensions(&mut attributes, schema);
        if attributes.is_empty() {
            return reference(name);
        }
        attributes.insert("allOf".into(), json!([reference(name)]));
        Value::Object(attributes)
    }

    pub(super) fn render_inline(&self, schema: &Schema, is_custom_resource: bool) -> Value {
        let mut out = Map::new();
        let mut insert_string = |key: &str, value: &str| {
            if !value.is_empty() {
                out.insert(key.into(), value.into());
            }
        };
        insert_string("type", &schema.type_);
        insert_string("format", &schema.format);
        insert_string("description", &schema.description);
        if !schema.properties.is_empty() {
            let properties: Map<_, _> = schema
                .properties
                .iter()
                .map(|(name, field)| (name.clone(), self.reference_or_inline(field, is_custom_resource)))
                .collect();
            out.insert("properties".into(), properties.into());
        }
        if let Some(values) = &schema.additional_properties {
            out.insert("additionalProperties".into(), self.reference_or_inline(values, is_custom_resource));
        }
        if let Some(items) = &schema.items {
            out.insert("items".into(), self.reference_or_inline(items, is_custom_resource));
        }
        if !schema.required.is_empty() {
            out.insert("required".into(), schema.required.clone().into());
        }
        if let Some(default) = &schema.default {
            out.insert("default".into(), default.clone());
        }
        if !schema.enum_.is_empty() {
            out.insert("enum".into(), schema.enum_.clone().into());
        }
        let mut insert_flag = |key: &str, enabled: bool| {
            if enabled {
                out.insert(key.into(), true.into());
            }
        };
        insert_flag("nullable", schema.nullable);
        insert_flag("x-kubernetes-int-or-string", schema.int_or_string);
        // Upstream omits this extension for built-in types.
        insert_flag("x-kubernetes-preserve-unknown-fields", is_custom_resource && schema.preserve_unknown_fields);
        if schema.map_atomic {
            out.insert("x-kubernetes-map-type".into(), "atomic".into());
        }
        if let Some(constraints) = &schema.constraints {
            self.insert_constraints(&mut out, constraints);
        }
        insert_merge_extensions(&mut out, schema);
        Value::Object(out)
    }
}

impl Components {
    fn insert_constraints(&self, out: &mut Map<String, Value>, constraints: &Constraints) {
        let number_to_json = |value: f64| {
            let is_integer = value.fract() == 0.0 && value.abs() <= i64::MAX as f64;
            if is_integer { json!(value as i64) } else { json!(value) }
        };
        let render_all =
            |schemas: &[Schema]| -> Value { schemas.iter().map(|s| self.render_inline(s, true)).collect() };
        let mut insert = |key: &str, value: Option<Value>| {
            if let Some(value) = value {
                out.insert(key.into(), value);
            }
        };
        insert("title", (!constraints.title.is_empty()).then(|| constraints.title.clone().into()));
        insert("minimum", constraints.minimum.map(number_to_json));
        insert("exclusiveMinimum", constraints.exclusive_minimum.then(|| true.into()));
        insert("maximum", constraints.maximum.map(number_to_json));
        insert("exclusiveMaximum", constraints.exclusive_maximum.then(|| true.into()));
        insert("multipleOf", constraints.multiple_of.map(number_to_json));
        insert("pattern", constraints.pattern.as_ref().map(|pattern| pattern.as_str().into()));
        for (key, count) in [
            ("minLength", constraints.min_length),
            ("maxLength", constraints.max_length),
            ("minItems", constraints.min_items),
            ("maxItems", constraints.max_items),
            ("minProperties", constraints.min_properties),
            ("maxProperties", constraints.max_properties),
        ] {
            insert(key, count.map(Value::from));
        }
        for (key, schemas) in
            [("allOf", &constraints.all_of), ("anyOf", &constraints.any_of), ("oneOf", &constraints.one_of)]
        {
            insert(key, (!schemas.is_empty()).then(|| render_all(schemas)));
        }
        insert("not", constraints.not.as_ref().map(|schema| self.render_inline(schema, true)));
        insert("x-kubernetes-embedded-resource", constraints.embedded_resource.then(|| true.into()));
        insert(
            "x-kubernetes-validations",
            (!constraints.rules.is_empty()).then(|| constraints.rules.iter().map(Rule::to_value).collect()),
        );
    }
}

fn insert_merge_extensions(out: &mut Map<String, Value>, schema: &Schema) {
    if let Some(list_type) = schema.list_type {
        let name = match list_type {
            ListType::Atomic => "atomic",
            ListType::Set => "set",
            ListType::Map => "map",
        };
        out.insert("x-kubernetes-list-type".into(), name.into());
    }
    if !schema.list_map_keys.is_empty() {
        out.insert("x-kubernetes-list-map-keys".into(), schema.list_map_keys.clone().into());
    }
    let strategy = schema.patch_strategy.names().join(",");
    if !strategy.is_empty() {
        out.insert("x-kubernetes-patch-strategy".into(), strategy.into());
    }
    if let Some(key) = &schema.patch_merge_key {
        out.insert("x-kubernetes-patch-merge-key".into(), key.clone().into());
    }
}

/// Returns the kind's component name. Custom resources use the form `com.example.v1.Kind`.
pub(super) fn component_name(definition: &ResourceDefinition) -> String {
    if let Some(name) = &definition.schema.component {
        return name.clone();
    }
    let GroupVersionKind { group, version, kind } = &definition.gvk;
    let reversed: Vec<&str> = group.rsplit('.').collect();
    format!("{}.{version}.{kind}", reversed.join("."))
}

pub(super) fn reference(name: &str) -> Value {
    json!({"$ref": format!("{REFERENCE_PREFIX}{name}")})
}

fn list_component(definition: &ResourceDefinition) -> Value {
    let kind = format!("{}List", definition.gvk.kind);
    let mut list = json!({
        "description": format!("{kind} is a list of {}.", definition.gvk.kind),
        "type": "object",
        "required": ["items"],
        "properties": {
            "apiVersion": {"type": "string", "description": meta::standard_description("apiVersion")},
            "kind": {"type": "string", "description": meta::standard_description("kind")},
            "metadata": {"allOf": [reference(meta::LIST_META)], "default": {}},
            "items": {"type": "array", "items": reference(&component_name(definition))},
        },
        "x-kubernetes-group-version-kind": [{"group": definition.gvk.group, "version": definition.gvk.version, "kind": kind}],
    });
    if definition.schema.component.is_none() {
        list["properties"]["metadata"] = json!({"allOf": [reference(meta::LIST_META)]});
        insert_selectable_fields(&mut list, definition);
    }
    list
}

fn insert_selectable_fields(schema: &mut Value, definition: &ResourceDefinition) {
    if !definition.selectable_fields.is_empty() {
        schema[SELECTABLE_FIELDS] =
            definition.selectable_fields.iter().map(|path| json!({"fieldPath": path})).collect();
    }
}

/// Types such as DeleteOptions are kinds of every group-version.
fn with_all_group_versions(mut value: Value, definitions: &[&Arc<ResourceDefinition>]) -> Value {
    let kind = value.get("x-kubernetes-group-version-kind").and_then(|kinds| kinds.get(0)).cloned();
    if let Some(kind) = kind.filter(|kind| kind["kind"] == "DeleteOptions" || kind["kind"] == "WatchEvent") {
        let mut group_versions: BTreeSet<(String, String)> = [(String::new(), "v1".to_owned())].into();
        group_versions.extend(
            definitions.iter().map(|definition| (definition.gvk.group.clone(), definition.gvk.version.clone())),
        );
        let to_gvk = |(group, version)| json!({"group": group, "version": version, "kind": kind["kind"]});
        value["x-kubernetes-group-version-kind"] = group_versions.into_iter().map(to_gvk).collect();
    }
    value
}

/// Appends the names of the types that `value` refers to.
pub(super) fn collect_references(value: &Value, names: &mut Vec<String>) {
    match value {
        Value::Object(fields) => {
            for (key, value) in fields {
                match value {
                    Value::String(target) if key == "$ref" => {
                        names.extend(target.strip_prefix(REFERENCE_PREFIX).map(str::to_owned))
                    }
                    value => collect_references(value, names),
                }
            }
        }
        Value::Array(items) => items.iter().for_each(|item| collect_references(item, names)),
        _ => {}
    }
}
