//! Reads the YAML files in this directory, and turns their entries into requests.

use super::mutations::mutations;
use super::servers::{JSON, JSON_PATCH, MERGE_PATCH};
use anyhow::{Context, Result};
use apimachinery::builtin;
use apimachinery::definition::{ResourceDefinition, Scope};
use apimachinery::status::FieldErrorKind;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;

/// The name of the case that writes the unchanged sample, which both servers must accept.
pub(super) const SAMPLE: &str = "sample";

/// An object, and the writes to try on it. All of them are dry runs.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Subject {
    pub(super) object: Value,
    /// A status to store before the writes.
    pub(super) stored: Option<Value>,
    /// A valid status, in which each field of the schema is changed in turn.
    pub(super) sample: Option<Value>,
    /// Further writes, by name.
    #[serde(default)]
    writes: BTreeMap<String, Write>,
}

#[derive(Deserialize)]
struct Write {
    /// `status` by default.
    subresource: Option<String>,
    #[serde(flatten)]
    body: Body,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Body {
    /// A merge patch of the status.
    Status(Value),
    /// A merge patch.
    Patch(Value),
    Post(Value),
    Put(Value),
}

/// One request to a subresource.
pub(super) struct Case {
    pub(super) name: String,
    pub(super) subresource: String,
    pub(super) method: &'static str,
    pub(super) media_type: &'static str,
    pub(super) body: Value,
    /// Whether the status lacks a required field, has a value outside an enum, or repeats the key of a list.
    pub(super) violates_schema: bool,
}

pub(super) fn load<T: DeserializeOwned>(name: &str) -> Result<T> {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/status_validation").join(name);
    yaml_serde::from_slice(&std::fs::read(&file)?).with_context(|| format!("cannot parse {}", file.display()))
}

impl Subject {
    pub(super) fn load_all() -> Result<Vec<Self>> {
        let mut subjects: Vec<Self> = Vec::new();
        for name in ["workloads.yaml", "pods.yaml", "cluster.yaml"] {
            subjects.extend(load::<Vec<Self>>(name)?);
        }
        for (index, subject) in subjects.iter_mut().enumerate() {
            if subject.object["metadata"].is_null() {
                subject.object["metadata"] = json!({"name": format!("subject-{index}")});
            }
        }
        Ok(subjects)
    }

    pub(super) fn is_of(&self, definition: &ResourceDefinition) -> bool {
        self.object["apiVersion"] == definition.gvk.api_version() && self.object["kind"] == definition.gvk.kind
    }

    pub(super) fn definition(&self) -> Result<&'static ResourceDefinition> {
        builtin::all().iter().find(|definition| self.is_of(definition)).context("an entry has an unknown kind")
    }

    pub(super) fn collection_path(&self) -> Result<String> {
        let ResourceDefinition { gvk, scope, names, .. } = self.definition()?;
        let root = if gvk.group.is_empty() { "api" } else { "apis" };
        let namespace = if *scope == Scope::Namespaced { "/namespaces/default" } else { "" };
        Ok(format!("/{root}/{}{namespace}/{}", gvk.api_version(), names.plural))
    }

    pub(super) fn path(&self) -> Result<String> {
        let name = self.object["metadata"]["name"].as_str().context("an entry has no name")?;
        Ok(format!("{}/{name}", self.collection_path()?))
    }

    pub(super) fn cases(&self) -> Result<Vec<Case>> {
        let mut cases: Vec<Case> = self.writes.iter().map(|(name, write)| self.named_case(name, write)).collect();
        let Some(sample) = &self.sample else { return Ok(cases) };
        let schema = self.definition()?.schema.field("status").context("the kind has no status")?;
        let statuses = [(SAMPLE.to_owned(), sample.clone())].into_iter().chain(mutations(schema, sample, "status"));
        cases.extend(statuses.map(|(name, status)| {
            let violates_schema = schema.validate(&status).iter().any(|error| {
                matches!(
                    error.kind,
                    FieldErrorKind::Required | FieldErrorKind::NotSupported | FieldErrorKind::Duplicate
                )
            });
            let body = json!([{"op": "add", "path": "/status", "value": status}]);
            Case { name, subresource: "status".into(), method: "PATCH", media_type: JSON_PATCH, body, violates_schema }
        }));
        Ok(cases)
    }

    fn named_case(&self, name: &str, write: &Write) -> Case {
        let subresource = write.subresource.clone().unwrap_or_else(|| "status".into());
        let (method, media_type, body) = match &write.body {
            Body::Status(status) => ("PATCH", MERGE_PATCH, json!({"status": status})),
            Body::Patch(patch) => ("PATCH", MERGE_PATCH, patch.clone()),
            Body::Post(body) => ("POST", JSON, self.with_name(body)),
            Body::Put(body) => ("PUT", JSON, self.with_name(body)),
        };
        Case { name: name.to_owned(), subresource, method, media_type, body, violates_schema: false }
    }

    /// Gives a request body the name of the object, unless it has one.
    fn with_name(&self, body: &Value) -> Value {
        let mut body = body.clone();
        if body["metadata"]["name"].is_null() {
            body["metadata"]["name"] = self.object["metadata"]["name"].clone();
        }
        body
    }
}
