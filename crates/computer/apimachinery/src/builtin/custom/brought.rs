//! The kinds that a definition brings.

use super::super::value::{list, text};
use super::versions::version_priority;
use crate::definition::{
    Audience, Cell, GroupVersionKind, Names, PrinterColumn, ResourceDefinition, Rules, Scale, Scope, Subresources,
};
use crate::schema::Schema;
use serde_json::Value;
use std::sync::Arc;

/// Verbs of a custom resource, in upstream's order.
const VERBS: [&str; 8] = ["delete", "deletecollection", "get", "list", "patch", "create", "update", "watch"];
/// What clients are told of them while its definition is being deleted.
const ENDING_VERBS: [&str; 5] = ["delete", "deletecollection", "get", "list", "watch"];

/// What a definition brings.
#[derive(Clone, Debug)]
pub struct Brought {
    /// Its versions, the preferred one first.
    pub versions: Vec<Version>,
    /// How an object becomes one of another version.
    pub conversion: Conversion,
}

/// One version of a kind.
#[derive(Clone, Debug)]
pub struct Version {
    /// What it is.
    pub definition: ResourceDefinition,
    /// Whether clients can use it.
    pub served: bool,
    /// Whether objects are kept as it.
    pub kept: bool,
}

/// How an object becomes one of another version.
#[derive(Clone, Debug, PartialEq)]
pub enum Conversion {
    /// Only `apiVersion` changes.
    None,
    /// A webhook is asked; its `clientConfig`.
    Webhook(Value),
}

/// The kinds that an established definition brings.
#[must_use]
pub fn brought(definition: &Value) -> Brought {
    let spec = &definition["spec"];
    let mut versions: Vec<Version> =
        spec["versions"].as_array().into_iter().flatten().map(|version| one(definition, version)).collect();
    versions.sort_by_key(|version| version_priority(&version.definition.gvk.version));
    let webhook = spec["conversion"]["strategy"] == "Webhook";
    let conversion =
        if webhook { Conversion::Webhook(spec["conversion"]["webhook"].clone()) } else { Conversion::None };
    Brought { versions, conversion }
}

fn one(definition: &Value, version: &Value) -> Version {
    let (spec, names) = (&definition["spec"], &definition["status"]["acceptedNames"]);
    let texts = |value: &Value| -> Vec<String> {
        value.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
    };
    let ending = !definition["metadata"]["deletionTimestamp"].is_null();
    let verbs: &[&str] = if ending { &ENDING_VERBS } else { &VERBS };
    let mut schema = Schema::from_props(&version["schema"]["openAPIV3Schema"]);
    schema.preserve_unknown_fields |= spec["preserveUnknownFields"] == true;
    let path = |value: &Value, key: &str| text(value, key).to_owned();
    let subresources = &version["subresources"];
    let scale = subresources.get("scale").filter(|scale| scale.is_object());
    let definition = ResourceDefinition {
        gvk: GroupVersionKind { group: path(spec, "group"), version: path(version, "name"), kind: path(names, "kind") },
        names: Names {
            plural: path(names, "plural"),
            singular: path(names, "singular"),
            kind: path(names, "kind"),
            short_names: texts(&names["shortNames"]),
            categories: texts(&names["categories"]),
        },
        scope: if spec["scope"] == "Cluster" { Scope::Cluster } else { Scope::Namespaced },
        verbs: verbs.iter().map(|verb| (*verb).to_owned()).collect(),
        schema: Arc::new(schema),
        columns: version["additionalPrinterColumns"].as_array().into_iter().flatten().map(column).collect(),
        subresources: Subresources {
            status: subresources["status"].is_object(),
            scale: scale.map(|scale| Scale {
                spec_replicas: path(scale, "specReplicasPath"),
                status_replicas: path(scale, "statusReplicasPath"),
                selector: scale["labelSelectorPath"].as_str().filter(|path| !path.is_empty()).map(str::to_owned),
            }),
            ..Subresources::default()
        },
        audience: Audience::Every,
        selectable_fields: version["selectableFields"]
            .as_array()
            .into_iter()
            .flatten()
            .map(|field| text(field, "jsonPath").trim_start_matches('.').to_owned())
            .collect(),
        rules: Rules::default(),
        kept_as: None,
        deprecation: deprecation(spec, version),
    };
    Version { definition, served: version["served"] == true, kept: version["storage"] == true }
}

/// What users of a version are told that is about to go: what its author says, or where to go.
fn deprecation(spec: &Value, version: &Value) -> Option<String> {
    if version["deprecated"] != true {
        return None;
    }
    if let Some(told) = version["deprecationWarning"].as_str() {
        return Some(told.to_owned());
    }
    let named =
        |version: &Value| format!("{}/{} {}", text(spec, "group"), text(version, "name"), text(&spec["names"], "kind"));
    let place = |version: &Value| version_priority(text(version, "name"));
    let better =
        |other: &&Value| other["served"] == true && other["deprecated"] != true && place(other) < place(version);
    let better = list(spec, "versions").iter().filter(better).min_by_key(|other| place(other));
    let instead = better.map(|better| format!("; use {}", named(better))).unwrap_or_default();
    Some(format!("{} is deprecated{instead}", named(version)))
}

fn column(column: &Value) -> PrinterColumn {
    PrinterColumn {
        name: text(column, "name").to_owned(),
        type_: text(column, "type").to_owned(),
        format: text(column, "format").to_owned(),
        description: text(column, "description").to_owned(),
        priority: column["priority"].as_i64().and_then(|priority| i32::try_from(priority).ok()).unwrap_or_default(),
        cell: Cell::Path(text(column, "jsonPath").to_owned()),
    }
}
