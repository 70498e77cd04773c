//! `scheduling.k8s.io/v1`: PriorityClass.

use crate::builtin::common::columns::{age, count, name, number, string};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{default_text, flag, int, text};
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
            .short("pc")
            .columns(columns())
            .rules(PRIORITY_CLASS),
    ]
}

fn default_priority_class(class: &mut Value) {
    default_text(class, "preemptionPolicy", "PreemptLowerPriority");
}

fn validate_priority_class(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let name = text(&new["metadata"], "name");
    let value = int(new, "value").unwrap_or(0);
    let system = matches!(name, "system-cluster-critical" | "system-node-critical");
    if name.starts_with("system-") && !system {
        let detail = "priority class names with 'system-' prefix are reserved for system use only";
        errors.forbidden("metadata.name", detail);
    }
    if value > HIGHEST_USER_PRIORITY && !system {
        let detail = format!("maximum allowed value of a user defined priority is {HIGHEST_USER_PRIORITY}");
        errors.forbidden("value", detail);
    }
    if let Some(old) = old {
        if int(old, "value").unwrap_or(0) != value {
            errors.forbidden("value", "may not be changed in an update.");
        }
        errors.immutable("preemptionPolicy", new, old, "preemptionPolicy");
    }
    errors.finish()
}

fn columns() -> Vec<PrinterColumn> {
    vec![
        name(),
        number("Value", "The priority.", |o, _| count(o, "value")),
        {
            let mut column = string("Global-Default", "Whether Pods without a class get this one.", |o, _| {
                flag(o, "globalDefault").into()
            });
            column.type_ = "boolean".into();
            column
        },
        age(),
        string("PreemptionPolicy", "Whether lower-priority Pods can be preempted.", |o, _| {
            text(o, "preemptionPolicy").into()
        }),
    ]
}
