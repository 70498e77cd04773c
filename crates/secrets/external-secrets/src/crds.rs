//! The CustomResourceDefinitions of the API, and the detection of fields that they do not describe.
//!
//! The schemas list only the supported fields, but preserve all others. A manifest for the External Secrets Operator is
//! therefore stored whole, and keeps its meaning if the tenant installs that operator later.

use apimachinery::builtin::apiextensions::crd_versions;
use apimachinery::definition::ResourceDefinition;
use serde_json::{Value, json};
use std::sync::LazyLock;

pub(crate) const GROUP: &str = "external-secrets.io";
pub(crate) const PLURALS: [&str; 3] = ["externalsecrets", "secretstores", "clustersecretstores"];

pub(crate) static EXTERNAL_SECRET_SCHEMA: LazyLock<Value> =
    LazyLock::new(|| load_schema(include_str!("crds/external_secret.yaml")));
pub(crate) static STORE_SCHEMA: LazyLock<Value> = LazyLock::new(|| load_schema(include_str!("crds/store.yaml")));

/// Maximum number of fields that [`unknown_fields`] reports.
const MAX_REPORTED_FIELDS: usize = 16;

/// Returns the CRDs of ExternalSecret, SecretStore and ClusterSecretStore.
pub fn crds() -> Vec<Value> {
    let column = |name: &str, path: &str| json!({"name": name, "type": "string", "jsonPath": path});
    let status = column("Status", r#".status.conditions[?(@.type=="Ready")].reason"#);
    let ready = column("Ready", r#".status.conditions[?(@.type=="Ready")].status"#);
    let external_secret_columns = json!([
        column("StoreType", ".spec.secretStoreRef.kind"),
        column("Store", ".spec.secretStoreRef.name"),
        column("Refresh Interval", ".spec.refreshInterval"),
        status,
        ready,
    ]);
    let age = json!({"name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp"});
    let store_columns = json!([age, status, column("Capabilities", ".status.capabilities"), ready]);
    vec![
        crd("ExternalSecret", "es", "Namespaced", &EXTERNAL_SECRET_SCHEMA, &external_secret_columns),
        crd("SecretStore", "ss", "Namespaced", &STORE_SCHEMA, &store_columns),
        crd("ClusterSecretStore", "css", "Cluster", &STORE_SCHEMA, &store_columns),
    ]
}

/// Returns the kinds that [`crds`] define.
pub fn definitions() -> Vec<ResourceDefinition> {
    crds().iter().flat_map(|crd| crd_versions(crd).versions).map(|version| version.definition).collect()
}

fn crd(kind: &str, short_name: &str, scope: &str, schema: &Value, columns: &Value) -> Value {
    let singular = kind.to_lowercase();
    let names = json!({
        "kind": kind, "listKind": format!("{kind}List"), "singular": singular, "plural": format!("{singular}s"),
        "shortNames": [short_name], "categories": ["external-secrets"],
    });
    let version = json!({
        "name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema},
        "subresources": {"status": {}}, "additionalPrinterColumns": columns,
    });
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{singular}s.{GROUP}")},
        "spec": {"group": GROUP, "scope": scope, "names": names, "versions": [version]},
        "status": {"acceptedNames": names},
    })
}

fn load_schema(yaml: &str) -> Value {
    let mut schema: Value = yaml_serde::from_str(yaml).expect("the embedded schema is valid YAML");
    let string = |description: &str| json!({"type": "string", "description": description});
    schema["properties"]["status"]["properties"]["conditions"] = json!({
        "type": "array", "description": "The Ready condition reports success, or the cause of a failure.",
        "items": {"type": "object", "required": ["type", "status"], "properties": {
            "type": string("The type of the condition."),
            "status": string("True, False or Unknown."),
            "reason": string("The cause, in one word."),
            "message": string("The cause, in detail."),
            "lastTransitionTime": {"type": "string", "format": "date-time", "description": "When the status changed."},
        }},
    });
    for part in ["spec", "status"] {
        preserve_unknown_fields(&mut schema["properties"][part]);
    }
    schema
}

fn preserve_unknown_fields(schema: &mut Value) {
    if let Some(items) = schema.get_mut("items") {
        preserve_unknown_fields(items);
    }
    if let Some(Value::Object(properties)) = schema.get_mut("properties") {
        properties.values_mut().for_each(preserve_unknown_fields);
        schema["x-kubernetes-preserve-unknown-fields"] = true.into();
    }
}

/// Returns the paths of the fields of `spec` that the schema of its kind does not describe.
pub(crate) fn unknown_fields(schema: &Value, spec: &Value) -> Vec<String> {
    let mut paths = Vec::new();
    collect_unknown_fields(&schema["properties"]["spec"], spec, "spec", &mut paths);
    paths
}

fn collect_unknown_fields(schema: &Value, value: &Value, path: &str, paths: &mut Vec<String>) {
    match (value, schema.get("properties")) {
        (Value::Array(items), _) if schema["items"].get("properties").is_some() => {
            for (index, item) in items.iter().enumerate() {
                collect_unknown_fields(&schema["items"], item, &format!("{path}[{index}]"), paths);
            }
        }
        (Value::Object(fields), Some(properties)) => {
            for (name, field) in fields {
                match properties.get(name) {
                    Some(schema) => collect_unknown_fields(schema, field, &format!("{path}.{name}"), paths),
                    None if is_unset(field) || paths.len() == MAX_REPORTED_FIELDS => {}
                    None => paths.push(format!("{path}.{name:.64}")),
                }
            }
        }
        _ => {}
    }
}

/// Whether a value means the same as an absent field. Go clients write such values.
fn is_unset(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        Value::Bool(true) | Value::Number(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_schemas_keep_unknown_fields_and_apply_defaults() {
        let definitions = definitions();
        assert_eq!(definitions.iter().map(|definition| &definition.names.plural).collect::<Vec<_>>(), PLURALS);
        let spec = json!({"dataFrom": [{"sourceRef": {"generatorRef": {"kind": "Password"}}}], "future": 1});
        let mut object = json!({"spec": spec});
        definitions[0].schema.prune(&mut object);
        assert_eq!(object["spec"], spec);
        definitions[0].schema.apply_defaults(&mut object);
        assert_eq!(object["spec"]["refreshInterval"], "1h");
        assert_eq!(object["spec"]["target"], json!({"creationPolicy": "Owner", "deletionPolicy": "Retain"}));
    }

    #[test]
    fn unknown_fields_are_reported_by_path() {
        let spec = json!({
            "dataFrom": [{"extract": {"key": "a"}}, {"sourceRef": {"generatorRef": {"kind": "Password"}}}],
            "target": {"template": {"data": {"any": "key"}, "templateFrom": []}, "manifest": {"kind": "ConfigMap"}},
        });
        let expected = ["spec.dataFrom[1].sourceRef.generatorRef", "spec.target.manifest"];
        assert_eq!(unknown_fields(&EXTERNAL_SECRET_SCHEMA, &spec), expected);
    }
}
