//! Compares the OpenAPI schemas that this server and kube-apiserver publish for the same CRDs.
//!
//! `docs/reference/compatibility.md` lists the differences, which [`normalize`] and [`field_schemas`] leave out.

use crate::status_validation::servers::{self, Api, JSON, KubeApiserver};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::time::{Duration, Instant};

const ORACLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../../shared/oracle");
const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const PRESERVE: &str = "x-kubernetes-preserve-unknown-fields";
const INT_OR_STRING: &str = "x-kubernetes-int-or-string";
const EMBEDDED: &str = "x-kubernetes-embedded-resource";
/// kube-apiserver publishes a CRD some time after its creation.
const PUBLICATION_TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn generated_schemas_are_published_as_by_kube_apiserver() -> Result<()> {
    let mut roots = vec![
        json!({"type": "object"}),
        json!({"type": "object", PRESERVE: true, "description": "Anything."}),
        json!({"type": "object", PRESERVE: true, "required": ["a"], "properties": {"a": {"type": "string"}}}),
        json!({"type": "object", "properties": {
            "kind": {"type": "string", "enum": ["A"]},
            "metadata": {"type": "object", "properties": {"name": {"type": "string", "maxLength": 5}}},
        }}),
    ];
    roots.extend(field_schemas().iter().map(in_every_position));
    let mut crds = Vec::new();
    for group in ["example.test", "widgets.k8s.io"] {
        crds.extend(roots.iter().enumerate().map(|(index, root)| crd(group, index, root)));
    }
    compare(&crds).await
}

/// Reads the CRDs of public projects from `../shared/oracle`, and is skipped without it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recorded_crds_are_published_as_by_kube_apiserver() -> Result<()> {
    if !std::path::Path::new(ORACLE).exists() {
        test_support::skip!("{ORACLE} is absent");
    }
    let output = Command::new("gzip").arg("-dc").arg(format!("{ORACLE}/manifests/objects.jsonl.gz")).output()?;
    ensure!(output.status.success(), "gzip failed: {}", String::from_utf8_lossy(&output.stderr));
    let mut crds = Vec::new();
    for line in String::from_utf8(output.stdout)?.lines() {
        let mut case: Value = serde_json::from_str(line)?;
        if case["object"]["kind"] == "CustomResourceDefinition" && case["status"] == 201 {
            crds.push(case["object"].take());
        }
    }
    ensure!(!crds.is_empty(), "the recording has no CRDs");
    compare(&crds).await
}

fn field_schemas() -> Vec<Value> {
    let string = json!({"type": "string"});
    let both_types = json!([{"type": "integer"}, string]);
    vec![
        json!({"type": "string", "format": "date-time", "description": "A time."}),
        json!({"type": "string", "format": "unknown", "minLength": 0, "enum": ["a"], "default": "a"}),
        json!({"type": "number", "minimum": 0.5, "exclusiveMinimum": true, "maximum": 1e19, "title": "T", "example": 3}),
        json!({"type": "integer", "x-kubernetes-validations": [{"rule": "self > 0", "message": "must be positive"}]}),
        json!({"type": "array", "items": string, "x-kubernetes-list-type": "set"}),
        json!({"type": "object"}),
        json!({"type": "object", "additionalProperties": string, "x-kubernetes-map-type": "atomic"}),
        json!({"type": "object", "required": ["not"], "properties": {"not": string, "items": string, "$ref": string}}),
        json!({"type": "object", "properties": {"a": string, "b": string}, "default": {"a": "a"},
            "oneOf": [{"required": ["a"]}, {"required": ["b"]}], "allOf": [{"minProperties": 1}], "not": {"required": ["c"]}}),
        json!({PRESERVE: true}),
        json!({PRESERVE: true, "type": "string"}),
        json!({PRESERVE: true, "type": "array", "items": string}),
        json!({PRESERVE: true, "type": "object", "default": {"not": 1, "nullable": true}}),
        json!({PRESERVE: true, "type": "object", "additionalProperties": string}),
        json!({PRESERVE: true, "type": "object", "required": ["a"], "properties": {"a": string}}),
        json!({INT_OR_STRING: true}),
        json!({INT_OR_STRING: true, "anyOf": both_types}),
        json!({INT_OR_STRING: true, "anyOf": [{"pattern": "a"}, {"pattern": "b"}]}),
        json!({INT_OR_STRING: true, "allOf": [{"anyOf": both_types}, {"pattern": "a"}]}),
        json!({EMBEDDED: true, "type": "object", PRESERVE: true}),
        json!({EMBEDDED: true, "type": "object", "required": ["spec", "kind"], "properties": {
            "spec": string, "kind": string, "metadata": {"type": "object", "properties": {"name": string}},
        }}),
    ]
}

/// Returns a root schema that has `field` as a required field, an item and a map's value, with and without `nullable`.
fn in_every_position(field: &Value) -> Value {
    let mut root = json!({"type": "object"});
    for (prefix, nullable) in [("plain", false), ("nullable", true)] {
        let mut field = field.clone();
        field["nullable"] = nullable.into();
        let array = json!({"type": "array", "items": field});
        let map = json!({"type": "object", "required": ["a"], "additionalProperties": field});
        let properties = json!({"field": field, "array": array, "map": map});
        root["properties"][prefix] = json!({"type": "object", "required": ["field"], "properties": properties});
    }
    root
}

fn crd(group: &str, index: usize, schema: &Value) -> Value {
    let plural = format!("widget{index}s");
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.{group}"), "annotations": {"api-approved.kubernetes.io": "unapproved"}},
        "spec": {
            "group": group, "scope": "Namespaced", "names": {"plural": plural, "kind": format!("Widget{index}")},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}],
        },
    })
}

async fn compare(crds: &[Value]) -> Result<()> {
    let (_server, here) = servers::start_own().await?;
    let upstream = KubeApiserver::start().await?;
    let mut names_by_document: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for crd in crds {
        for api in [&here, &upstream.api] {
            api.send("POST", CRDS, JSON, crd).await?.require_success(CRDS)?;
        }
        let group = crd["spec"]["group"].as_str().context("a CRD has no group")?;
        let kind = crd["spec"]["names"]["kind"].as_str().context("a CRD has no kind")?;
        let versions = crd["spec"]["versions"].as_array().into_iter().flatten();
        for version in
            versions.filter(|version| version["served"] == true).filter_map(|version| version["name"].as_str())
        {
            let name = format!("{}.{version}.{kind}", group.rsplit('.').collect::<Vec<_>>().join("."));
            for path in ["/openapi/v2".to_owned(), format!("/openapi/v3/apis/{group}/{version}")] {
                names_by_document.entry(path).or_default().extend([format!("{name}List"), name.clone()]);
            }
        }
    }
    let mut differences = Vec::new();
    for (path, names) in &names_by_document {
        let actual = read_schemas(&here, path, names).await?;
        let expected = read_schemas(&upstream.api, path, names).await?;
        for name in names {
            collect_differences(&format!("{path} {name}"), &actual[name], &expected[name], &mut differences);
        }
    }
    ensure!(differences.is_empty(), "{} keywords differ:\n{}", differences.len(), differences.join("\n"));
    Ok(())
}

/// Waits until a document has the schemas with these names, and returns them normalized.
async fn read_schemas(api: &Api, path: &str, names: &BTreeSet<String>) -> Result<Value> {
    let started = Instant::now();
    let pointer = if path == "/openapi/v2" { "/definitions" } else { "/components/schemas" };
    loop {
        let mut document = api.get(path).await?;
        let mut schemas = document.pointer_mut(pointer).map(Value::take).unwrap_or_default();
        let Some(missing) = names.iter().find(|name| schemas.get(name).is_none()) else {
            names.iter().for_each(|name| normalize(&mut schemas[name], name.ends_with("List")));
            return Ok(schemas);
        };
        ensure!(started.elapsed() < PUBLICATION_TIMEOUT, "{path} lacks {missing}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Removes the descriptions that the servers write themselves: those of lists and of embedded resources' standard fields.
fn normalize(schema: &mut Value, is_list: bool) {
    let Value::Object(keywords) = schema else { return };
    if is_list {
        keywords.remove("description");
    }
    let is_embedded = keywords.contains_key(EMBEDDED);
    for (keyword, value) in keywords {
        match (keyword.as_str(), value) {
            ("properties", Value::Object(fields)) => {
                for (name, field) in fields {
                    let is_standard = matches!(name.as_str(), "apiVersion" | "kind" | "metadata");
                    if is_embedded && is_standard {
                        field["description"] = Value::Null;
                    }
                    normalize(field, is_list);
                }
            }
            ("items" | "additionalProperties", child) => normalize(child, is_list),
            _ => {}
        }
    }
}

fn collect_differences(path: &str, actual: &Value, expected: &Value, differences: &mut Vec<String>) {
    match (actual, expected) {
        (Value::Object(actual_fields), Value::Object(expected_fields)) => {
            for key in actual_fields.keys().chain(expected_fields.keys()).collect::<BTreeSet<_>>() {
                collect_differences(&format!("{path}/{key}"), &actual[key], &expected[key], differences);
            }
        }
        // Go writes a large float without an exponent.
        (Value::Number(_), Value::Number(_)) if actual.as_f64() == expected.as_f64() => {}
        _ if actual == expected => {}
        _ => differences.push(format!(
            "{path}: {:.200} here, {:.200} upstream",
            actual.to_string(),
            expected.to_string()
        )),
    }
}
