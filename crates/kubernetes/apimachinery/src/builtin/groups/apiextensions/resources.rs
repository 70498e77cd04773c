//! Builds resource definitions from a CRD.

use super::versions::version_priority;
use crate::builtin::common::value::{list_field, str_field};
use crate::definition::{
    Audience, Cell, GroupVersionKind, Names, PrinterColumn, ResourceDefinition, Rules, Scale, Scope, Subresources,
};
use crate::schema::Schema;
use serde_json::Value;
use std::sync::Arc;

/// Verbs of a custom resource, in upstream's order.
const VERBS: [&str; 8] = ["delete", "deletecollection", "get", "list", "patch", "create", "update", "watch"];
/// Verbs advertised while the CRD is terminating.
const TERMINATING_VERBS: [&str; 5] = ["delete", "deletecollection", "get", "list", "watch"];

/// The versions and conversion strategy of a CRD.
#[derive(Clone, Debug)]
pub struct CrdVersions {
    /// All versions, sorted by priority.
    pub versions: Vec<Version>,
    /// The conversion strategy.
    pub conversion: Conversion,
}

/// One version of a custom resource.
#[derive(Clone, Debug)]
pub struct Version {
    /// The resource definition for this version.
    pub definition: ResourceDefinition,
    /// Whether the API serves this version.
    pub served: bool,
    /// Whether this is the storage version.
    pub kept: bool,
}

/// How custom resources are converted between versions.
#[derive(Clone, Debug, PartialEq)]
pub enum Conversion {
    /// Only `apiVersion` changes.
    None,
    /// Calls a webhook. Holds `spec.conversion.webhook`.
    Webhook(Value),
}

/// Returns the versions of an established CRD.
pub fn crd_versions(crd: &Value) -> CrdVersions {
    let spec = &crd["spec"];
    let mut versions: Vec<Version> =
        spec["versions"].as_array().into_iter().flatten().map(|version| build_version(crd, version)).collect();
    versions.sort_by_key(|version| version_priority(&version.definition.gvk.version));
    let uses_webhook = spec["conversion"]["strategy"] == "Webhook";
    let conversion =
        if uses_webhook { Conversion::Webhook(spec["conversion"]["webhook"].clone()) } else { Conversion::None };
    CrdVersions { versions, conversion }
}

fn build_version(crd: &Value, version: &Value) -> Version {
    let (spec, names) = (&crd["spec"], &crd["status"]["acceptedNames"]);
    let string_list = |value: &Value| -> Vec<String> {
        value.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
    };
    let is_terminating = !crd["metadata"]["deletionTimestamp"].is_null();
    let verbs: &[&str] = if is_terminating { &TERMINATING_VERBS } else { &VERBS };
    let mut schema = Schema::from_props(&version["schema"]["openAPIV3Schema"]);
    schema.preserve_unknown_fields |= spec["preserveUnknownFields"] == true;
    let owned_string = |value: &Value, key: &str| str_field(value, key).to_owned();
    let subresources = &version["subresources"];
    let scale = subresources.get("scale").filter(|scale| scale.is_object());
    let definition = ResourceDefinition {
        gvk: GroupVersionKind {
            group: owned_string(spec, "group"),
            version: owned_string(version, "name"),
            kind: owned_string(names, "kind"),
        },
        names: Names {
            plural: owned_string(names, "plural"),
            singular: owned_string(names, "singular"),
            kind: owned_string(names, "kind"),
            short_names: string_list(&names["shortNames"]),
            categories: string_list(&names["categories"]),
        },
        scope: if spec["scope"] == "Cluster" { Scope::Cluster } else { Scope::Namespaced },
        verbs: verbs.iter().map(|verb| (*verb).to_owned()).collect(),
        schema: Arc::new(schema),
        columns: version["additionalPrinterColumns"].as_array().into_iter().flatten().map(printer_column).collect(),
        subresources: Subresources {
            status: subresources["status"].is_object(),
            scale: scale.map(|scale| Scale {
                spec_replicas: owned_string(scale, "specReplicasPath"),
                status_replicas: owned_string(scale, "statusReplicasPath"),
                selector: scale["labelSelectorPath"]
                    .as_str()
                    .filter(|selector| !selector.is_empty())
                    .map(str::to_owned),
            }),
            ..Subresources::default()
        },
        // The kind is not restricted to one type of cluster.
        audience: Audience::Every,
        selectable_fields: version["selectableFields"]
            .as_array()
            .into_iter()
            .flatten()
            .map(|field| str_field(field, "jsonPath").trim_start_matches('.').to_owned())
            .collect(),
        rules: Rules::default(),
        // Only built-in kinds convert to their storage version through this field. CRDs use `Conversion`.
        kept_as: None,
        deprecation: deprecation_warning(spec, version),
    };
    let is_storage_version = version["storage"] == true;
    Version { definition, served: version["served"] == true, kept: is_storage_version }
}

/// Returns a deprecated version's custom warning, or a default that names its replacement.
fn deprecation_warning(spec: &Value, version: &Value) -> Option<String> {
    if version["deprecated"] != true {
        return None;
    }
    if let Some(warning) = version["deprecationWarning"].as_str() {
        return Some(warning.to_owned());
    }
    let display_name = |version: &Value| {
        format!("{}/{} {}", str_field(spec, "group"), str_field(version, "name"), str_field(&spec["names"], "kind"))
    };
    let priority = |version: &Value| version_priority(str_field(version, "name"));
    let can_replace =
        |other: &&Value| other["served"] == true && other["deprecated"] != true && priority(other) < priority(version);
    let replacement = list_field(spec, "versions").iter().filter(can_replace).min_by_key(|other| priority(other));
    let suggestion = replacement.map(|replacement| format!("; use {}", display_name(replacement))).unwrap_or_default();
    Some(format!("{} is deprecated{suggestion}", display_name(version)))
}

fn printer_column(column: &Value) -> PrinterColumn {
    PrinterColumn {
        name: str_field(column, "name").to_owned(),
        type_: str_field(column, "type").to_owned(),
        format: str_field(column, "format").to_owned(),
        description: str_field(column, "description").to_owned(),
        priority: column["priority"].as_i64().and_then(|priority| i32::try_from(priority).ok()).unwrap_or_default(),
        cell: Cell::Path(str_field(column, "jsonPath").to_owned()),
    }
}
