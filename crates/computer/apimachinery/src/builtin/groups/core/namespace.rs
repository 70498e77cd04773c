//! Defaults and validation for Namespace.

use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{default, existing, is_set, list, object, set, text};
use crate::definition::Rules;
use crate::status::FieldError;
use crate::validation::{known_finalizer, qualified_name};
use serde_json::{Value, json};

pub(crate) const NAMESPACE: Rules =
    Rules { default: Some(default_namespace), prepare: Some(prepare_namespace), validate: Some(validate_namespace) };

/// Label with a Namespace's own name, for selectors.
pub const NAMESPACE_NAME_LABEL: &str = "kubernetes.io/metadata.name";

/// Finalizer in a Namespace's spec that the namespace controller removes.
pub const NAMESPACE_FINALIZER: &str = "kubernetes";

fn default_namespace(namespace: &mut Value) {
    let name = text(&namespace["metadata"], "name").to_owned();
    let metadata = existing(namespace, "metadata").filter(|_| !name.is_empty());
    if let Some(labels) = metadata.and_then(|metadata| object(metadata, "labels")) {
        labels.insert(NAMESPACE_NAME_LABEL.into(), name.into());
    }
}

fn prepare_namespace(new: &mut Value, old: Option<&Value>) {
    match old {
        None => {
            default(new, "spec", json!({}));
            if let Some(spec) = existing(new, "spec") {
                let mut finalizers = list(spec, "finalizers").to_vec();
                if !finalizers.iter().any(|finalizer| finalizer == NAMESPACE_FINALIZER) {
                    finalizers.push(NAMESPACE_FINALIZER.into());
                }
                set(spec, "finalizers", finalizers);
            }
            set(new, "status", json!({"phase": "Active"}));
        }
        // Finalizers are written through the subresource `finalize` only, which bypasses this.
        Some(old) => {
            default(new, "spec", json!({}));
            let (before, spec) = (&old["spec"], existing(new, "spec"));
            if let Some(spec) = spec.filter(|spec| !is_set(spec, "finalizers") && is_set(before, "finalizers")) {
                set(spec, "finalizers", before["finalizers"].clone());
            }
        }
    }
}

fn validate_namespace(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    for (i, finalizer) in list(&new["spec"], "finalizers").iter().filter_map(Value::as_str).enumerate() {
        let path = format!("spec.finalizers[{i}]");
        errors.each_invalid(&path, finalizer, qualified_name(finalizer));
        errors.each_invalid(&path, finalizer, known_finalizer(finalizer).into_iter().collect());
    }
    errors.finish()
}
