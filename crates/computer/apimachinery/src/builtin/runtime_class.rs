//! `node.k8s.io/v1`: RuntimeClasses, ways to run containers.

use super::columns::{age, name, string};
use super::errors::Errors;
use super::pod::defaults::canonical_quantities;
use super::pod::spec::{label, tolerations};
use super::quantities::{amounts, of_resource};
use super::value::{entries, existing, text};
use crate::definition::{PrinterColumn, Rules};
use crate::status::FieldError;
use crate::validation::dns1123_label;
use serde_json::Value;

pub(super) const RUNTIME_CLASS: Rules = Rules { default: Some(default), prepare: None, validate: Some(validate) };

pub(super) fn columns() -> Vec<PrinterColumn> {
    vec![name(), string("Handler", "What the node calls the runtime.", |o, _| text(o, "handler").into()), age()]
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
        of_resource(&mut errors, &format!("overhead.limits[{name}]"), name, amount);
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
