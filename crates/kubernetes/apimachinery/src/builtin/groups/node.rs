//! `node.k8s.io/v1`: RuntimeClass.

use crate::builtin::common::columns::{age_column, name_column, string_column};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::quantities::{resource_quantities, validate_quantity};
use crate::builtin::common::value::{map_entries, object_field_mut, str_field};
use crate::builtin::groups::core::pod::defaults::canonicalize_quantities;
use crate::builtin::groups::core::pod::spec::{validate_label, validate_tolerations};
use crate::builtin::kind::Kind;
use crate::definition::Scope::Cluster;
use crate::definition::{PrinterColumn, Rules};
use crate::status::FieldError;
use crate::validation::dns1123_label;
use serde_json::Value;

const RUNTIME_CLASS: Rules = Rules { default: Some(default_runtime_class), prepare: None, validate: Some(validate) };

pub(super) fn kinds() -> Vec<Kind> {
    vec![
        Kind::new("node.k8s.io", "node.v1", "RuntimeClass", "runtimeclasses", Cluster)
            .columns(columns())
            .rules(RUNTIME_CLASS),
    ]
}

fn columns() -> Vec<PrinterColumn> {
    vec![
        name_column(),
        string_column("Handler", "Name of the runtime handler on the node.", |object, _| {
            str_field(object, "handler").into()
        }),
        age_column(),
    ]
}

fn default_runtime_class(class: &mut Value) {
    if let Some(overhead) = object_field_mut(class, "overhead") {
        canonicalize_quantities(overhead, "podFixed");
    }
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let handler = str_field(new, "handler");
    errors.add_messages("handler", handler, dns1123_label(handler));
    for (name, amount) in resource_quantities(&new["overhead"], "podFixed") {
        validate_quantity(&mut errors, &format!("overhead.limits[{name}]"), name, amount);
    }
    let scheduling = &new["scheduling"];
    for (key, value) in map_entries(scheduling, "nodeSelector") {
        validate_label(&mut errors, "scheduling.nodeSelector", key, value);
    }
    validate_tolerations(&mut errors, scheduling, "scheduling");
    if let Some(old) = old {
        errors.check_immutable("handler", new, old, "handler");
    }
    errors.finish()
}
