//! The resource definitions of the two kinds, with schemas that are generated from their Rust types.

use super::{OpenBaoServer, RemoteOpenBao, validation};
use apimachinery::definition::{
    Audience, Cell, GroupVersionKind, Names, PrinterColumn, ResourceDefinition, Rules, Scope, Subresources, Validate,
};
use apimachinery::schema::convert::Converter;
use apimachinery::schema::{ListType, Schema};
use schemars::JsonSchema;
use serde_json::Value;
use std::sync::Arc;

const GROUP: &str = "socialweb.computer";
const VERSION: &str = "v1alpha1";

/// Returns the definition of OpenBaoServer, to register with the API server.
pub fn server_definition() -> ResourceDefinition {
    let columns = vec![
        column("Address", "string", Cell::Path(".status.address".into())),
        column("Synced", "string", Cell::Function(|object, _| condition(object, "Synced", "status"))),
    ];
    definition::<OpenBaoServer>(columns, validation::validate_server)
}

/// Returns the definition of RemoteOpenBao, to register with the API server.
pub fn remote_definition() -> ResourceDefinition {
    let columns = vec![column("Address", "string", Cell::Path(".spec.address".into()))];
    definition::<RemoteOpenBao>(columns, validation::validate_name)
}

fn definition<K: JsonSchema>(mut columns: Vec<PrinterColumn>, validate: Validate) -> ResourceDefinition {
    let kind = K::schema_name().into_owned();
    let mut converter = Converter::default();
    converter.add::<K>();
    let mut schema = Arc::unwrap_or_clone(converter.finish().remove(&kind).expect("the type was added"));
    key_list(&mut schema, "status", "conditions", "type");
    key_list(&mut schema, "spec", "mounts", "path");
    key_list(&mut schema, "spec", "authMethods", "path");
    key_list(&mut schema, "spec", "policies", "name");
    columns.extend([
        column("Ready", "string", Cell::Function(|object, _| condition(object, "Ready", "status"))),
        column("Reason", "string", Cell::Function(|object, _| condition(object, "Ready", "reason"))),
        column("Version", "string", Cell::Path(".status.version".into())),
        column("Age", "date", Cell::Path(".metadata.creationTimestamp".into())),
    ]);
    ResourceDefinition {
        gvk: GroupVersionKind { group: GROUP.into(), version: VERSION.into(), kind: kind.clone() },
        names: Names {
            plural: format!("{}s", kind.to_lowercase()),
            singular: kind.to_lowercase(),
            kind,
            short_names: Vec::new(),
            categories: vec!["vaults".into()],
        },
        scope: Scope::Cluster,
        verbs: ["create", "delete", "get", "list", "patch", "update", "watch"].map(String::from).into(),
        schema: Arc::new(schema),
        columns,
        subresources: Subresources { status: true, ..Subresources::default() },
        // Served in the management APIs, and not in tenants' clusters.
        audience: Audience::Workspaces,
        selectable_fields: Vec::new(),
        rules: Rules { validate: Some(validate), ..Rules::default() },
        kept_as: None,
        deprecation: None,
    }
}

/// Marks a list, if the kind has it, as a map with the given key, so that server-side apply merges its items.
fn key_list(schema: &mut Schema, parent: &str, field: &str, key: &str) {
    let parent = schema.properties.get_mut(parent).map(Arc::make_mut);
    if let Some(list) = parent.and_then(|parent| parent.properties.get_mut(field)).map(Arc::make_mut) {
        list.list_type = Some(ListType::Map);
        list.list_map_keys = vec![key.into()];
    }
}

fn column(name: &str, type_: &str, cell: Cell) -> PrinterColumn {
    let (name, type_) = (name.into(), type_.into());
    PrinterColumn { name, type_, format: String::new(), description: String::new(), priority: 0, cell }
}

fn condition(object: &Value, type_: &str, field: &str) -> Value {
    let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
    conditions.find(|condition| condition["type"] == type_).map_or(Value::Null, |condition| condition[field].clone())
}
