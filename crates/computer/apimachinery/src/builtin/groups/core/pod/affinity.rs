//! Validates node affinity, Pod affinity and topology spread constraints.

use crate::builtin::common::errors::Errors;
use crate::builtin::common::node_selector;
use crate::builtin::common::value::{int, is_empty, is_set, list, text};
use crate::builtin::groups::core::template::label_selector;
use crate::validation::{dns1123_label, qualified_name};
use serde_json::Value;
use std::collections::HashSet;

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

/// Checks the affinity at `path`.
pub(super) fn validate(errors: &mut Errors, affinity: &Value, path: &str) {
    let (nodes, nodes_path) = (&affinity["nodeAffinity"], format!("{path}.nodeAffinity"));
    if is_set(nodes, REQUIRED) {
        node_selector::validate(errors, &nodes[REQUIRED], &format!("{nodes_path}.{REQUIRED}"));
    }
    for (i, preferred) in list(nodes, PREFERRED).iter().enumerate() {
        let path = format!("{nodes_path}.{PREFERRED}[{i}]");
        weight(errors, preferred, &path);
        node_selector::term(errors, &preferred["preference"], &format!("{path}.preference"));
    }
    for kind in ["podAffinity", "podAntiAffinity"] {
        let (pods, path) = (&affinity[kind], format!("{path}.{kind}"));
        for (i, required) in list(pods, REQUIRED).iter().enumerate() {
            pod_affinity_term(errors, required, &format!("{path}.{REQUIRED}[{i}]"));
        }
        for (i, preferred) in list(pods, PREFERRED).iter().enumerate() {
            let path = format!("{path}.{PREFERRED}[{i}]");
            weight(errors, preferred, &path);
            pod_affinity_term(errors, &preferred["podAffinityTerm"], &format!("{path}.podAffinityTerm"));
        }
    }
}

fn weight(errors: &mut Errors, preferred: &Value, path: &str) {
    let weight = int(preferred, "weight").unwrap_or(0);
    if !(1..=100).contains(&weight) {
        errors.invalid(&format!("{path}.weight"), weight, "must be in the range 1-100");
    }
}

fn pod_affinity_term(errors: &mut Errors, term: &Value, path: &str) {
    for selector in ["labelSelector", "namespaceSelector"] {
        label_selector(errors, &term[selector], &format!("{path}.{selector}"));
    }
    for name in list(term, "namespaces").iter().filter_map(Value::as_str) {
        errors.each_invalid(&format!("{path}.namespace"), name, dns1123_label(name));
    }
    label_keys(errors, term, path);
    let key = text(term, "topologyKey");
    if key.is_empty() {
        errors.required(&format!("{path}.topologyKey"), "can not be empty");
    }
    errors.each_invalid(&format!("{path}.topologyKey"), key, qualified_name(key));
}

/// Validates `matchLabelKeys` and `mismatchLabelKeys`.
fn label_keys(errors: &mut Errors, term: &Value, path: &str) {
    let mismatch_keys: HashSet<&Value> = list(term, "mismatchLabelKeys").iter().collect();
    for field in ["matchLabelKeys", "mismatchLabelKeys"].into_iter().filter(|field| !is_empty(term, field)) {
        let path = format!("{path}.{field}");
        if !is_set(term, "labelSelector") {
            errors.forbidden(&path, "must not be specified when labelSelector is not set");
        }
        for (i, key) in list(term, field).iter().enumerate() {
            let name = key.as_str().unwrap_or_default();
            errors.each_invalid(&format!("{path}[{i}]"), name, qualified_name(name));
            if field == "matchLabelKeys" && mismatch_keys.contains(key) {
                let detail = "exists in both matchLabelKeys and mismatchLabelKeys";
                errors.invalid(&format!("{path}[{i}]"), name, detail);
            }
        }
    }
}

/// Validates `topologySpreadConstraints`.
pub(super) fn spread(errors: &mut Errors, constraints: &[Value], path: &str) {
    let mut seen = HashSet::new();
    for (i, constraint) in constraints.iter().enumerate() {
        let path = format!("{path}[{i}]");
        let (key, action) = (text(constraint, "topologyKey"), text(constraint, "whenUnsatisfiable"));
        let skew = int(constraint, "maxSkew").unwrap_or(0);
        if skew <= 0 {
            errors.invalid(&format!("{path}.maxSkew"), skew, "must be greater than zero");
        }
        if key.is_empty() {
            errors.required(&format!("{path}.topologyKey"), "can not be empty");
        }
        if !seen.insert((key, action)) {
            let pair = format!("{{{key}, {action}}}");
            errors.duplicate(&format!("{path}.{{topologyKey, whenUnsatisfiable}}"), pair);
        }
        if let Some(domains) = int(constraint, "minDomains") {
            let field = format!("{path}.minDomains");
            if domains <= 0 {
                errors.invalid(&field, domains, "must be greater than zero");
            }
            if action != "DoNotSchedule" {
                let detail = format!("can only use minDomains if whenUnsatisfiable=DoNotSchedule, not {action}");
                errors.invalid(&field, domains, detail);
            }
        }
        label_keys(errors, constraint, &path);
        label_selector(errors, &constraint["labelSelector"], &format!("{path}.labelSelector"));
    }
}
