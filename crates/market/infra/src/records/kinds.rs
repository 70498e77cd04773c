//! The resource definitions of AtprotoRecord, AtprotoRecordWatch and EventSource.

use super::rules::{self, Validate};
use super::types::{RecordSpec, SourceSpec, Spec, Status, WatchSpec};
use crate::kinds::{READY_PATH, column, definition, of_type, schema_with_status, wide_column};
use apimachinery::definition::{GroupResource, PrinterColumn, ResourceDefinition, Rules};
use apimachinery::schema::Schema;
use apimachinery::schema::convert::Converter;
use std::sync::{Arc, LazyLock};

const REASON_PATH: &str = r#".status.conditions[?(@.type=="Ready")].reason"#;

pub(crate) fn definitions() -> Vec<ResourceDefinition> {
    static DEFINITIONS: LazyLock<[ResourceDefinition; 3]> = LazyLock::new(|| {
        let collection = || column("Collection", ".spec.collection");
        let number = |name, path| PrinterColumn { type_: "integer".into(), ..column(name, path) };
        [
            define::<RecordSpec>(vec![collection(), column("Key", ".spec.rkey")]),
            define::<WatchSpec>(vec![collection(), number("Records", ".status.count")]),
            define::<SourceSpec>(vec![
                column("URL", ".spec.url"),
                number("Cursor", ".status.cursor"),
                number("Lag", ".status.lagSeconds"),
            ]),
        ]
    });
    DEFINITIONS.to_vec()
}

/// Returns `None` unless the resource is one of these kinds.
pub(crate) fn max_objects_per_account(resource: &GroupResource) -> Option<usize> {
    match (resource.group.as_str(), resource.resource.as_str()) {
        (api::GROUP, RecordSpec::PLURAL) => Some(RecordSpec::MAX_PER_ACCOUNT),
        (api::GROUP, WatchSpec::PLURAL) => Some(WatchSpec::MAX_PER_ACCOUNT),
        (api::GROUP, SourceSpec::PLURAL) => Some(SourceSpec::MAX_PER_ACCOUNT),
        _ => None,
    }
}

/// Returns whether the resource makes statements, such as vouches, in the name of the account's owner. The API server
/// must let only the workspace's administrators write it.
pub fn publishes_as_owner(resource: &GroupResource) -> bool {
    resource.group == api::GROUP && resource.resource == RecordSpec::PLURAL
}

fn define<S: Validate>(mut columns: Vec<PrinterColumn>) -> ResourceDefinition {
    let mut converter = Converter::default();
    converter.add::<S>();
    converter.add::<Status<S::Observed>>();
    let schemas = converter.finish();
    let mut spec = Schema::clone(&schemas[&*S::schema_name()]);
    for (field, advice) in S::UNSUPPORTED_FIELDS {
        let schema = Schema { preserve_unknown_fields: true, ..of_type("", &format!("Not supported; {advice}.")) };
        spec.properties.insert((*field).into(), Arc::new(schema));
    }
    let description = spec.description.clone();
    let mut schema = schema_with_status(&description, spec, Schema::clone(&schemas["Status"]));
    schema.required.push("spec".into());
    columns.extend([
        column("Ready", READY_PATH),
        wide_column("Reason", REASON_PATH),
        wide_column("Message", ".status.message"),
    ]);
    let rules = Rules { default: None, prepare: None, validate: Some(rules::validate::<S>) };
    let mut definition = definition(S::KIND, schema, columns, rules);
    definition.names.plural = S::PLURAL.into();
    definition
}
