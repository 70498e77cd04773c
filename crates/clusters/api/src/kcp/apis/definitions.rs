//! The resource definitions of `apis.kcp.io`. Workspaces and tenant clusters both serve them.

use super::{APIBinding, APIExport, APIExportEndpointSlice, APIResourceSchema, GROUP, VERBS, rules, v1alpha1};
use apimachinery::definition::{
    Audience, Cell, GroupVersionKind, Names, PrinterColumn, ResourceDefinition, Rules, Scope, StorageConversion,
    Subresources, Validate,
};
use apimachinery::schema::convert::Converter;
use schemars::JsonSchema;
use std::sync::OnceLock;

/// The kinds of `apis.kcp.io`. Built on first use; cloning shares the schemas.
pub fn definitions() -> Vec<ResourceDefinition> {
    static DEFINITIONS: OnceLock<Vec<ResourceDefinition>> = OnceLock::new();
    DEFINITIONS.get_or_init(build).clone()
}

fn build() -> Vec<ResourceDefinition> {
    let export_columns = [("Identity", ".status.identityHash", 1), ("URL", ".status.virtualWorkspaces[0].url", 0)];
    let binding_columns = [
        ("Path", ".spec.reference.export.path", 0),
        ("Export", ".spec.reference.export.name", 0),
        ("Phase", ".status.phase", 0),
        ("Ready", r#".status.conditions[?(@.type=="Ready")].status"#, 0),
    ];
    let slice_columns = [("Export", ".spec.export.name", 0), ("URL", ".status.endpoints[0].url", 0)];
    let export = definition::<APIExport>("v1alpha2", Some(rules::validate_export), &export_columns);
    let binding = definition::<APIBinding>("v1alpha2", Some(rules::validate_binding), &binding_columns);
    let old_export = ResourceDefinition {
        kept_as: Some(StorageConversion {
            gvk: export.gvk.clone(),
            keep: v1alpha1::export_to_storage,
            show: v1alpha1::export_from_storage,
        }),
        ..definition::<v1alpha1::APIExport>("v1alpha1", Some(v1alpha1::validate_claims), &export_columns)
    };
    let old_binding = ResourceDefinition {
        kept_as: Some(StorageConversion {
            gvk: binding.gvk.clone(),
            keep: v1alpha1::binding_to_storage,
            show: v1alpha1::binding_from_storage,
        }),
        ..definition::<v1alpha1::APIBinding>("v1alpha1", Some(v1alpha1::validate_claims), &binding_columns)
    };
    vec![
        binding,
        export,
        old_binding,
        definition::<APIExportEndpointSlice>("v1alpha1", None, &slice_columns),
        old_export,
        definition::<APIResourceSchema>("v1alpha1", Some(rules::validate_schema), &[]),
    ]
}

/// Defines the kind that has the name of `T`. Each column is a heading, a JSON path and a priority.
fn definition<T: JsonSchema>(
    version: &str,
    validate: Option<Validate>,
    columns: &[(&str, &str, i32)],
) -> ResourceDefinition {
    let (kind, mut converter) = (T::schema_name().into_owned(), Converter::default());
    converter.add::<T>();
    let schema = converter.finish().remove(&kind).unwrap_or_default();
    let column = |name: &str, type_: &str, path: &str, priority| PrinterColumn {
        name: name.into(),
        type_: type_.into(),
        format: String::new(),
        description: format!("The value of {path}."),
        priority,
        cell: Cell::Path(path.into()),
    };
    let columns = columns.iter().map(|(name, path, priority)| column(name, "string", path, *priority));
    ResourceDefinition {
        gvk: GroupVersionKind { group: GROUP.into(), version: version.into(), kind: kind.clone() },
        names: Names {
            plural: format!("{}s", kind.to_lowercase()),
            singular: kind.to_lowercase(),
            kind,
            short_names: Vec::new(),
            categories: vec!["kcp".into()],
        },
        scope: Scope::Cluster,
        verbs: VERBS.map(String::from).into(),
        columns: columns.chain([column("Age", "date", ".metadata.creationTimestamp", 0)]).collect(),
        subresources: Subresources { status: schema.properties.contains_key("status"), ..Subresources::default() },
        schema,
        audience: Audience::Every,
        selectable_fields: Vec::new(),
        rules: Rules { validate, ..Rules::default() },
        kept_as: None,
        deprecation: None,
    }
}
