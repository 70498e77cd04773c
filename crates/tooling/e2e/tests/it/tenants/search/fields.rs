//! Lists the list and map fields in the server's OpenAPI documents.

use super::super::client::Api;
use anyhow::{Context, Result};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, HashSet, VecDeque};
use std::sync::Arc;

/// The refusal of a write that no account may make.
pub(super) const OPERATOR_ONLY: &str = "only the server's operator can change this resource";

/// The logical cluster that serves a kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    Cluster,
    Workspace,
}

/// A kind that an account can create.
pub(super) struct Kind {
    pub(super) name: String,
    pub(super) api_version: String,
    pub(super) scope: Scope,
    pub(super) collection: String,
    pub(super) has_status: bool,
    pub(super) schema: Value,
    components: Arc<Map<String, Value>>,
}

impl Kind {
    /// Follows the reference in `schema`, if it has one. Also returns the name of its target.
    fn follow<'a>(&'a self, schema: &'a Value) -> (Option<&'a str>, &'a Value) {
        let reference = schema["$ref"].as_str().or(schema["allOf"][0]["$ref"].as_str());
        let name = reference.and_then(|reference| reference.rsplit('/').next());
        (name, name.and_then(|name| self.components.get(name)).unwrap_or(schema))
    }

    pub(super) fn resolve<'a>(&'a self, schema: &'a Value) -> &'a Value {
        self.follow(schema).1
    }

    /// The schema of the value at `step` in a value of `schema`.
    pub(super) fn child<'a>(&'a self, schema: &'a Value, step: &str) -> &'a Value {
        let child = schema["properties"].get(step).or(element(schema)).unwrap_or(&Value::Null);
        self.resolve(child)
    }
}

/// The schema of the items of a list, or of the values of a map.
pub(super) fn element(schema: &Value) -> Option<&Value> {
    schema.get("items").or(schema.get("additionalProperties").filter(|values| values.is_object()))
}

/// The step from a list or a map to its only element in a template.
pub(super) fn element_step(schema: &Value) -> &'static str {
    if schema["type"] == "array" { "0" } else { "n{i}" }
}

pub(super) struct Field {
    /// The kind and the path, such as `Pod.spec.containers[].env`.
    pub(super) name: String,
    pub(super) kind: Arc<Kind>,
    pub(super) path: Vec<String>,
}

/// Returns each list and map field once. A field of a type that several kinds share is reached by its shortest path.
pub(super) fn list(servers: [(Scope, &Api); 2]) -> Result<Vec<Field>> {
    let mut kinds = BTreeMap::new();
    for (scope, api) in servers {
        for kind in read_kinds(scope, api)? {
            // Pods come first, because most controllers read them.
            kinds.entry((kind.name != "Pod", kind.name.clone(), kind.api_version.clone())).or_insert(Arc::new(kind));
        }
    }
    let mut queue: VecDeque<(Field, Value)> = VecDeque::new();
    for kind in kinds.into_values() {
        queue.push_back((Field { name: kind.name.clone(), kind: kind.clone(), path: Vec::new() }, kind.schema.clone()));
    }
    let mut visited_types = HashSet::new();
    let mut fields: Vec<Field> = Vec::new();
    while let Some((field, schema)) = queue.pop_front() {
        let kind = field.kind.clone();
        let (type_name, schema) = kind.follow(&schema);
        if type_name.is_some_and(|name| !visited_types.insert(name.to_owned())) {
            continue;
        }
        let mut enqueue = |suffix: String, step: &str, schema: &Value| {
            let path = [field.path.as_slice(), &[step.to_owned()]].concat();
            queue.push_back((
                Field { name: format!("{}{suffix}", field.name), kind: kind.clone(), path },
                schema.clone(),
            ));
        };
        for (name, property) in schema["properties"].as_object().into_iter().flatten() {
            enqueue(format!(".{name}"), name, property);
        }
        if let Some(element) = element(schema) {
            enqueue("[]".to_owned(), element_step(schema), element);
            // Each version of a kind has the same fields.
            if fields.iter().all(|known| known.name != field.name) {
                fields.push(field);
            }
        }
    }
    Ok(fields)
}

fn read_kinds(scope: Scope, api: &Api) -> Result<Vec<Kind>> {
    let index = api.get("/openapi/v3")?.ok()?;
    let mut kinds = Vec::new();
    for group in index["paths"].as_object().context("the OpenAPI index has no paths")?.keys() {
        let mut document = api.get(&format!("/openapi/v3/{group}"))?.ok()?;
        let Value::Object(components) = document["components"]["schemas"].take() else { continue };
        let components = Arc::new(components);
        for (path, operations) in document["paths"].as_object().into_iter().flatten() {
            let create = &operations["post"];
            if create.is_null() || path.contains("{name}") {
                continue;
            }
            let collection = path.replace("{namespace}", "default");
            if api.post(&format!("{collection}?dryRun=All"), &json!({}))?.text.contains(OPERATOR_ONLY) {
                continue;
            }
            let content = create["requestBody"]["content"].as_object().and_then(|content| content.values().next());
            kinds.push(Kind {
                name: e2e::gateway::string(&create["x-kubernetes-group-version-kind"]["kind"])
                    .with_context(|| path.clone())?,
                api_version: group.split_once('/').context("a group has no version")?.1.to_owned(),
                scope,
                collection,
                has_status: document["paths"].get(format!("{path}/{{name}}/status")).is_some(),
                schema: content.with_context(|| format!("{path} has no request body"))?["schema"].clone(),
                components: components.clone(),
            });
        }
    }
    Ok(kinds)
}
