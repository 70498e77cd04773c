//! The warnings that a client gets when it writes an Ingress.

use crate::annotations::{ignored_name, not_served_message, restricts_access};
use crate::routes::{CLASS_NAME, CONTROLLER_NAME, LEGACY_CLASS_ANNOTATION};
use serde_json::Value;

/// Limits the annotations that one warning names.
const MAX_LISTED: usize = 8;

/// Returns the warnings about an Ingress, given the IngressClasses of its cluster. An Ingress whose class names another
/// controller gets none.
pub fn warnings(ingress: &Value, classes: &[Value]) -> Vec<String> {
    let annotations = &ingress["metadata"]["annotations"];
    let class_name = annotations[LEGACY_CLASS_ANNOTATION].as_str().or(ingress["spec"]["ingressClassName"].as_str());
    if let Some(name) = class_name.filter(|name| *name != CLASS_NAME) {
        let Some(class) = classes.iter().find(|class| class["metadata"]["name"] == name) else {
            return vec![format!(
                "the IngressClass {name:.253} does not exist, so this Ingress may not be served; use the class \
                 {CLASS_NAME} for the built-in controller, or install the controller of that class"
            )];
        };
        if class["spec"]["controller"] != CONTROLLER_NAME {
            return Vec::new();
        }
    }
    let (mut restricting, mut harmless) = (Vec::new(), Vec::new());
    for (key, value) in annotations.as_object().into_iter().flatten() {
        if restricts_access(key, value.as_str().unwrap_or_default()) {
            restricting.push(key.as_str());
        } else if ignored_name(key).is_some() {
            harmless.push(key.as_str());
        }
    }
    let list = |keys: &[&str]| (!keys.is_empty()).then(|| keys[..keys.len().min(MAX_LISTED)].join(", "));
    let not_served = list(&restricting).map(|keys| not_served_message(&keys));
    let ignored = list(&harmless).map(|keys| format!("the built-in controller ignores {keys}"));
    not_served.into_iter().chain(ignored).collect()
}
