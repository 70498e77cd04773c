//! Validates node affinity, Pod affinity and topology spread constraints.

use crate::builtin::common::errors::Errors;
use crate::builtin::common::node_selector;
use crate::builtin::common::value::{int_field, is_empty, is_set, list_field, str_field};
use crate::builtin::groups::core::template::validate_label_selector;
use crate::validation::{dns1123_label, qualified_name};
use serde_json::Value;
use std::collections::HashSet;

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

/// Checks the affinity at `path`.
pub(super) fn validate(errors: &mut Errors, affinity: &Value, path: &str) {
    let (node_affinity, node_affinity_path) = (&affinity["nodeAffinity"], format!("{path}.nodeAffinity"));
    if is_set(node_affinity, REQUIRED) {
        node_selector::validate(errors, &node_affinity[REQUIRED], &format!("{node_affinity_path}.{REQUIRED}"));
    }
    for (i, preferred) in list_field(node_affinity, PREFERRED).iter().enumerate() {
        let path = format!("{node_affinity_path}.{PREFERRED}[{i}]");
        validate_weight(errors, preferred, &path);
        node_selector::validate_term(errors, &preferred["preference"], &format!("{path}.preference"));
    }
    for field in ["podAffinity", "podAntiAffinity"] {
        let (pod_affinity, path) = (&affinity[field], format!("{path}.{field}"));
        for (i, required) in list_field(pod_affinity, REQUIRED).iter().enumerate() {
            validate_pod_affinity_term(errors, required, &format!("{path}.{REQUIRED}[{i}]"));
        }
        for (i, preferred) in list_field(pod_affinity, PREFERRED).iter().enumerate() {
            let path = format!("{path}.{PREFERRED}[{i}]");
            validate_weight(errors, preferred, &path);
            validate_pod_affinity_term(errors, &preferred["podAffinityTerm"], &format!("{path}.podAffinityTerm"));
        }
    }
}

fn validate_weight(errors: &mut Errors, preferred: &Value, path: &str) {
    let weight = int_field(preferred, "weight").unwrap_or(0);
    if !(1..=100).contains(&weight) {
        errors.invalid(&format!("{path}.weight"), weight, "must be in the range 1-100");
    }
}

fn validate_pod_affinity_term(errors: &mut Errors, term: &Value, path: &str) {
    for selector in ["labelSelector", "namespaceSelector"] {
        validate_label_selector(errors, &term[selector], &format!("{path}.{selector}"));
    }
    for name in list_field(term, "namespaces").iter().filter_map(Value::as_str) {
        errors.add_messages(&format!("{path}.namespace"), name, dns1123_label(name));
    }
    validate_label_keys(errors, term, path);
    let key = str_field(term, "topologyKey");
    if key.is_empty() {
        errors.required(&format!("{path}.topologyKey"), "can not be empty");
    }
    errors.add_messages(&format!("{path}.topologyKey"), key, qualified_name(key));
}

/// Validates `matchLabelKeys` and `mismatchLabelKeys`.
fn validate_label_keys(errors: &mut Errors, term: &Value, path: &str) {
    let mismatch_keys: HashSet<&Value> = list_field(term, "mismatchLabelKeys").iter().collect();
    for field in ["matchLabelKeys", "mismatchLabelKeys"].into_iter().filter(|field| !is_empty(term, field)) {
        let path = format!("{path}.{field}");
        if !is_set(term, "labelSelector") {
            errors.forbidden(&path, "must not be specified when labelSelector is not set");
        }
        for (i, key) in list_field(term, field).iter().enumerate() {
            let name = key.as_str().unwrap_or_default();
            errors.add_messages(&format!("{path}[{i}]"), name, qualified_name(name));
            if field == "matchLabelKeys" && mismatch_keys.contains(key) {
                let detail = "exists in both matchLabelKeys and mismatchLabelKeys";
                errors.invalid(&format!("{path}[{i}]"), name, detail);
            }
        }
    }
}

/// Validates `topologySpreadConstraints`.
pub(super) fn validate_topology_spread(errors: &mut Errors, constraints: &[Value], path: &str) {
    let mut seen = HashSet::new();
    for (i, constraint) in constraints.iter().enumerate() {
        let path = format!("{path}[{i}]");
        let (key, when_unsatisfiable) =
            (str_field(constraint, "topologyKey"), str_field(constraint, "whenUnsatisfiable"));
        let max_skew = int_field(constraint, "maxSkew").unwrap_or(0);
        if max_skew <= 0 {
            errors.invalid(&format!("{path}.maxSkew"), max_skew, "must be greater than zero");
        }
        if key.is_empty() {
            errors.required(&format!("{path}.topologyKey"), "can not be empty");
        }
        if !seen.insert((key, when_unsatisfiable)) {
            let pair = format!("{{{key}, {when_unsatisfiable}}}");
            errors.duplicate(&format!("{path}.{{topologyKey, whenUnsatisfiable}}"), pair);
        }
        if let Some(min_domains) = int_field(constraint, "minDomains") {
            let field = format!("{path}.minDomains");
            if min_domains <= 0 {
                errors.invalid(&field, min_domains, "must be greater than zero");
            }
            if when_unsatisfiable != "DoNotSchedule" {
                let detail =
                    format!("can only use minDomains if whenUnsatisfiable=DoNotSchedule, not {when_unsatisfiable}");
                errors.invalid(&field, min_domains, detail);
            }
        }
        validate_label_keys(errors, constraint, &path);
        validate_label_selector(errors, &constraint["labelSelector"], &format!("{path}.labelSelector"));
    }
}
