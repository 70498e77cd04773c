//! Defaults and validation for the selectors and Pod templates of workloads.

use crate::builtin::common::errors::{Errors, IMMUTABLE_MESSAGE};
use crate::builtin::common::value::{is_empty, is_set, list_field, map_entries, object_field_mut, str_field};
use crate::builtin::groups::core::pod::{defaults, spec};
use crate::definition::GroupResource;
use crate::selector::LabelSelector;
use crate::validation::{label_value, qualified_name};
use serde_json::Value;

/// Maximum total size of annotations, in bytes.
const MAX_ANNOTATION_BYTES: usize = 256 * 1024;

/// Returns the field path prefix and value of an object's Pod template. A Pod is its own template.
pub(crate) fn locate<'a>(kind: &GroupResource, object: &'a Value) -> (&'static str, &'a Value) {
    match kind.resource.as_str() {
        "pods" => ("", object),
        "podtemplates" => ("template.", &object["template"]),
        "cronjobs" => ("spec.jobTemplate.spec.template.", &object["spec"]["jobTemplate"]["spec"]["template"]),
        _ => ("spec.template.", &object["spec"]["template"]),
    }
}

/// Fills in the Pod template of a workload's spec.
pub(crate) fn apply_defaults(spec: &mut Value) {
    // `template` is a Go struct, so it is always present.
    crate::builtin::common::value::set_default(spec, "template", Value::Object(serde_json::Map::new()));
    if let Some(template) = object_field_mut(spec, "template") {
        defaults::default_template(template);
    }
}

/// Validates the metadata and spec of a workload's Pod template. Its restart policy must be one of `restart_policies`.
/// `kind` names the workload's kind.
pub(crate) fn validate(errors: &mut Errors, workload_spec: &Value, restart_policies: &[&str], kind: &str) {
    let template = &workload_spec["template"];
    validate_metadata(errors, &template["metadata"], "spec.template");
    let pod_spec = &template["spec"];
    spec::validate(errors, pod_spec, "spec.template.spec");
    let policy = str_field(pod_spec, "restartPolicy");
    if !restart_policies.contains(&policy) {
        if policy.is_empty() {
            let detail = format!(
                "valid values: {}",
                restart_policies.iter().map(|p| format!("{p:?}")).collect::<Vec<_>>().join(", ")
            );
            errors.required("spec.template.spec.restartPolicy", &detail);
        } else {
            errors.unsupported("spec.template.spec.restartPolicy", policy, restart_policies);
        }
    }
    if is_set(pod_spec, "activeDeadlineSeconds") && kind != "Job" {
        let detail = format!("activeDeadlineSeconds in {kind} is not Supported");
        errors.forbidden("spec.template.spec.activeDeadlineSeconds", detail);
    }
    if !list_field(pod_spec, "ephemeralContainers").is_empty() {
        let detail = "ephemeral containers not allowed in pod template";
        errors.forbidden("spec.template.spec.ephemeralContainers", detail);
    }
}

/// Checks the labels and annotations of a template.
fn validate_metadata(errors: &mut Errors, metadata: &Value, path: &str) {
    for (key, value) in map_entries(metadata, "labels") {
        spec::validate_label(errors, &format!("{path}.labels"), key, value);
    }
    let mut total_bytes = 0;
    let field = format!("{path}.annotations");
    for (key, value) in map_entries(metadata, "annotations") {
        // Annotation keys are compared in lower case.
        errors.add_messages(&field, key, qualified_name(&key.to_lowercase()));
        total_bytes += key.len() + value.as_str().map_or(0, str::len);
    }
    if total_bytes > MAX_ANNOTATION_BYTES {
        errors.too_long(&field, MAX_ANNOTATION_BYTES);
    }
}

/// Checks the selector of a workload (`kind` in lower case): it is well-formed, not empty, and
/// selects the template.
pub(crate) fn validate_selector(errors: &mut Errors, workload_spec: &Value, kind: &str) {
    let Some(selector) = workload_spec.get("selector").filter(|selector| selector.is_object()) else {
        errors.required("spec.selector", "");
        // An absent selector matches nothing.
        return report_selector_mismatch(errors, workload_spec);
    };
    let is_valid = validate_label_selector(errors, selector, "spec.selector");
    if is_empty(selector, "matchLabels") && is_empty(selector, "matchExpressions") {
        errors.invalid("spec.selector", selector.clone(), format!("empty selector is invalid for {kind}"));
        return;
    }
    let labels = &workload_spec["template"]["metadata"]["labels"];
    if is_valid && LabelSelector::from_object(selector).is_ok_and(|selector| !selector.matches(labels)) {
        report_selector_mismatch(errors, workload_spec);
    }
}

fn report_selector_mismatch(errors: &mut Errors, workload_spec: &Value) {
    let labels = workload_spec["template"]["metadata"]["labels"].clone();
    errors.invalid("spec.template.metadata.labels", labels, "`selector` does not match template `labels`");
}

/// Validates a `LabelSelector` and returns whether it is valid.
pub(crate) fn validate_label_selector(errors: &mut Errors, selector: &Value, path: &str) -> bool {
    let mut valid = true;
    for (key, value) in map_entries(selector, "matchLabels") {
        valid &= qualified_name(key).is_empty() && label_value(value.as_str().unwrap_or_default()).is_empty();
        spec::validate_label(errors, &format!("{path}.matchLabels"), key, value);
    }
    for (i, expression) in list_field(selector, "matchExpressions").iter().enumerate() {
        let path = format!("{path}.matchExpressions[{i}]");
        let (key, values) = (str_field(expression, "key"), list_field(expression, "values"));
        match str_field(expression, "operator") {
            "In" | "NotIn" if values.is_empty() => {
                errors.required(&format!("{path}.values"), "must be specified when `operator` is 'In' or 'NotIn'");
                valid = false;
            }
            "Exists" | "DoesNotExist" if !values.is_empty() => {
                let detail = "may not be specified when `operator` is 'Exists' or 'DoesNotExist'";
                errors.forbidden(&format!("{path}.values"), detail);
                valid = false;
            }
            "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
            other => {
                errors.invalid(&format!("{path}.operator"), other, "not a valid selector operator");
                valid = false;
            }
        }
        let messages = qualified_name(key);
        valid &= messages.is_empty();
        errors.add_messages(&format!("{path}.key"), key, messages);
        for (j, value) in values.iter().filter_map(Value::as_str).enumerate() {
            let messages = label_value(value);
            valid &= messages.is_empty();
            errors.add_messages(&format!("{path}.values[{j}]"), value, messages);
        }
    }
    valid
}

/// The selector is immutable because it determines which Pods the workload owns.
pub(crate) fn validate_selector_unchanged(errors: &mut Errors, new: &Value, old: &Value) {
    if new.get("selector") != old.get("selector") {
        errors.invalid("spec.selector", new.get("selector").cloned().unwrap_or_default(), IMMUTABLE_MESSAGE);
    }
}

/// An absolute number or a percentage such as `25%`.
pub(crate) enum IntOrPercent {
    Number(i64),
    Percent(i64),
}

/// Parses and validates an `IntOrString` Pod count. Returns `None` if it is absent or malformed.
pub(crate) fn validate_int_or_percent(errors: &mut Errors, value: &Value, path: &str) -> Option<IntOrPercent> {
    match value {
        Value::Number(_) => {
            let number = value.as_i64().unwrap_or(-1);
            errors.check_non_negative(path, Some(number));
            Some(IntOrPercent::Number(number))
        }
        Value::String(input) => {
            let digits = input.strip_suffix('%').filter(|d| !d.is_empty() && d.bytes().all(|b| b.is_ascii_digit()));
            match digits.and_then(|digits| digits.parse().ok()) {
                Some(percent) => Some(IntOrPercent::Percent(percent)),
                None => {
                    errors.invalid(path, input.as_str(), "a valid percent string must be a numeric string followed by an ending '%' (e.g. '1%',  or '93%', regex used for validation is '[0-9]+%')");
                    None
                }
            }
        }
        _ => None,
    }
}
