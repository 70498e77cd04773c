//! `scheduling.k8s.io/v1`: PriorityClass.

use crate::builtin::common::columns::{age_column, count_cell, integer_column, name_column, string_column};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{bool_field, int_field, set_default_str, str_field};
use crate::builtin::kind::Kind;
use crate::definition::Scope::Cluster;
use crate::definition::{PrinterColumn, Rules};
use crate::status::FieldError;
use serde_json::Value;

const PRIORITY_CLASS: Rules =
    Rules { default: Some(default_priority_class), prepare: None, validate: Some(validate_priority_class) };

/// Higher priorities are reserved for system classes.
const HIGHEST_USER_PRIORITY: i64 = 1_000_000_000;

pub(super) fn kinds() -> Vec<Kind> {
    vec![
        Kind::new("scheduling.k8s.io", "scheduling.v1", "PriorityClass", "priorityclasses", Cluster)
            .short_name("pc")
            .columns(columns())
            .rules(PRIORITY_CLASS),
    ]
}

fn default_priority_class(class: &mut Value) {
    set_default_str(class, "preemptionPolicy", "PreemptLowerPriority");
}

fn validate_priority_class(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let name = str_field(&new["metadata"], "name");
    let priority = int_field(new, "value").unwrap_or(0);
    let is_system_class = matches!(name, "system-cluster-critical" | "system-node-critical");
    if name.starts_with("system-") && !is_system_class {
        let detail = "priority class names with 'system-' prefix are reserved for system use only";
        errors.forbidden("metadata.name", detail);
    }
    if priority > HIGHEST_USER_PRIORITY && !is_system_class {
        let detail = format!("maximum allowed value of a user defined priority is {HIGHEST_USER_PRIORITY}");
        errors.forbidden("value", detail);
    }
    if let Some(old) = old {
        if int_field(old, "value").unwrap_or(0) != priority {
            errors.forbidden("value", "may not be changed in an update.");
        }
        errors.check_immutable("preemptionPolicy", new, old, "preemptionPolicy");
    }
    errors.finish()
}

fn columns() -> Vec<PrinterColumn> {
    vec![
        name_column(),
        integer_column("Value", "The priority.", |object, _| count_cell(object, "value")),
        {
            let mut column =
                string_column("Global-Default", "Whether Pods without a class get this one.", |object, _| {
                    bool_field(object, "globalDefault").into()
                });
            column.type_ = "boolean".into();
            column
        },
        age_column(),
        string_column("PreemptionPolicy", "Whether lower-priority Pods can be preempted.", |object, _| {
            str_field(object, "preemptionPolicy").into()
        }),
    ]
}
