//! Rules for what a Pod may use as a whole, and for the devices that its containers claim.

use super::container;
use crate::builtin::admission::{is_for_pods, of_pod};
use crate::builtin::errors::Errors;
use crate::builtin::quantities::{amount, amounts};
use crate::builtin::value::{entries, is_empty, list, remove, text};
use crate::status::{FieldError, FieldErrorKind};
use serde_json::Value;
use std::collections::{BTreeSet, HashSet};

/// Checks the resources of a Pod's spec found at `path`: its containers have room in them.
pub(super) fn validate(errors: &mut Errors, spec: &Value, path: &str) {
    let (own, path) = (&spec["resources"], format!("{path}.resources"));
    if !own.is_object() {
        return;
    }
    if !is_empty(own, "claims") {
        errors.forbidden(&format!("{path}.claims"), "claims may not be set for Resources at pod-level");
    }
    let mut all_known = true;
    for of in ["limits", "requests"] {
        for (name, _) in entries(own, of).filter(|(name, _)| !is_for_pods(name)) {
            errors.unsupported(&format!("{path}.{of}[{name}]"), name, &["cpu", "hugepages-", "memory"]);
            all_known = false;
        }
    }
    if all_known {
        container::resources(errors, own, &path);
    }
    let mut alone = spec.clone();
    remove(&mut alone, "resources");
    for (name, needed) in of_pod(&alone, "requests") {
        if let Some(asked) = amount(own, "requests", &name).filter(|asked| *asked < needed) {
            let detail = format!("must be greater than or equal to aggregate container requests of {needed}");
            errors.invalid(&format!("{path}.requests[{name}]"), asked.to_string(), detail);
        }
    }
    for (i, container) in list(spec, "containers").iter().enumerate() {
        for (name, limit) in amounts(&container["resources"], "limits") {
            if let Some(most) = amount(own, "limits", name).filter(|most| limit > *most) {
                let detail = format!("must be less than or equal to pod limits of {most}");
                errors.invalid(&format!("{path}.containers[{i}][{name}].limits"), limit.to_string(), detail);
            }
        }
    }
}

/// So much of the names that there are is told to who names another.
const TOLD: usize = 256;

/// Checks the claims of a container, found at `path`, which are among those of its Pod.
pub(super) fn claims(errors: &mut Errors, container: &Value, of_pod: &BTreeSet<&str>, path: &str) {
    let mut names = HashSet::new();
    for (i, claim) in list(&container["resources"], "claims").iter().enumerate() {
        let (name, field) = (text(claim, "name"), format!("{path}[{i}]"));
        if name.is_empty() {
            errors.required(&field, "");
        } else if !of_pod.contains(name) {
            let known = of_pod.iter().take(TOLD).copied().collect::<Vec<_>>().join(", ");
            let known: String = known.chars().take(TOLD).collect();
            let known = if known.is_empty() { " which is empty".to_owned() } else { format!(": {known}") };
            let detail = format!("must be one of the names in pod.spec.resourceClaims{known}");
            let (kind, value) = (FieldErrorKind::NotFound, Some(name.into()));
            errors.extend(vec![FieldError { kind, field, value, detail }]);
        } else if !names.insert((name, text(claim, "request"))) {
            errors.duplicate(&field, name);
        }
    }
}
