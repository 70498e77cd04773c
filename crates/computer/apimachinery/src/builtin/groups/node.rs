//! `node.k8s.io/v1`: RuntimeClass.

use crate::builtin::common::columns::{age, name, string};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::quantities::{amounts, validate_quantity};
use crate::builtin::common::value::{entries, existing, text};
use crate::builtin::groups::core::pod::defaults::canonical_quantities;
use crate::builtin::groups::core::pod::spec::{label, tolerations};
use crate::builtin::kind::Kind;
use crate::definition::Scope::Cluster;
use crate::definition::{PrinterColumn, Rules};
use crate::status::FieldError;
use crate::validation::dns1123_label;
use serde_json::Value;

const RUNTIME_CLASS: Rules = Rules { default: Some(default), prepare: None, validate: Some(validate) };

pub(super) fn kinds() -> Vec<Kind> {
    vec![
        Kind::new("node.k8s.io", "node.v1", "RuntimeClass", "runtimeclasses", Cluster)
            .columns(columns())
            .rules(RUNTIME_CLASS),
    ]
}

fn columns() -> Vec<PrinterColumn> {
    vec![name(), string("Handler", "Name of the runtime handler on the node.", |o, _| text(o, "handler").into()), age()]
}

fn default(class: &mut Value) {
    if let Some(overhead) = existing(class, "overhead") {
        canonical_quantities(overhead, "podFixed");
    }
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let handler = text(new, "handler");
    errors.each_invalid("handler", handler, dns1123_label(handler));
    for (name, amount) in amounts(&new["overhead"], "podFixed") {
        validate_quantity(&mut errors, &format!("overhead.limits[{name}]"), name, amount);
    }
    let scheduling = &new["scheduling"];
    for (key, value) in entries(scheduling, "nodeSelector") {
        label(&mut errors, "scheduling.nodeSelector", key, value);
    }
    tolerations(&mut errors, scheduling, "scheduling");
    if let Some(old) = old {
        errors.immutable("handler", new, old, "handler");
    }
    errors.finish()
}
