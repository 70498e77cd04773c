//! Defaults and validation for Namespace.

use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{
    ensure_object, is_set, list_field, object_field_mut, set_default, set_default_str, set_field, str_field,
};
use crate::definition::Rules;
use crate::status::FieldError;
use crate::validation::{finalizer_name_error, qualified_name};
use serde_json::{Value, json};

pub(crate) const NAMESPACE: Rules =
    Rules { default: Some(default_namespace), prepare: Some(prepare_namespace), validate: Some(validate_namespace) };

/// Label with a Namespace's own name, for selectors.
pub(crate) const NAMESPACE_NAME_LABEL: &str = "kubernetes.io/metadata.name";

/// Finalizer in a Namespace's spec that the namespace controller removes.
pub(crate) const NAMESPACE_FINALIZER: &str = "kubernetes";

fn default_namespace(namespace: &mut Value) {
    let name = str_field(&namespace["metadata"], "name").to_owned();
    let metadata = object_field_mut(namespace, "metadata").filter(|_| !name.is_empty());
    if let Some(labels) = metadata.and_then(|metadata| ensure_object(metadata, "labels")) {
        labels.insert(NAMESPACE_NAME_LABEL.into(), name.into());
    }
}

fn prepare_namespace(new: &mut Value, old: Option<&Value>) {
    match old {
        None => {
            set_default(new, "spec", json!({}));
            if let Some(spec) = object_field_mut(new, "spec") {
                let mut finalizers = list_field(spec, "finalizers").to_vec();
                if !finalizers.iter().any(|finalizer| finalizer == NAMESPACE_FINALIZER) {
                    finalizers.push(NAMESPACE_FINALIZER.into());
                }
                set_field(spec, "finalizers", finalizers);
            }
            set_field(new, "status", json!({"phase": "Active"}));
        }
        // Finalizers are written through the subresource `finalize` only, which bypasses this.
        Some(old) => {
            set_default(new, "status", json!({}));
            set_default_str(&mut new["status"], "phase", "Active");
            set_default(new, "spec", json!({}));
            let (old_spec, spec) = (&old["spec"], object_field_mut(new, "spec"));
            if let Some(spec) = spec.filter(|spec| !is_set(spec, "finalizers") && is_set(old_spec, "finalizers")) {
                set_field(spec, "finalizers", old_spec["finalizers"].clone());
            }
        }
    }
}

fn validate_namespace(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    for (i, finalizer) in list_field(&new["spec"], "finalizers").iter().filter_map(Value::as_str).enumerate() {
        let path = format!("spec.finalizers[{i}]");
        errors.add_messages(&path, finalizer, qualified_name(finalizer));
        errors.add_messages(&path, finalizer, finalizer_name_error(finalizer).into_iter().collect());
    }
    errors.finish()
}
