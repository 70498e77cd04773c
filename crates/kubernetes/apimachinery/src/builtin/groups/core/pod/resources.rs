//! Validates Pod-level resources and container resource claims.

use super::container;
use crate::builtin::admission::{is_pod_level_resource, pod_totals};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::quantities::{resource_quantities, resource_quantity};
use crate::builtin::common::value::{is_empty, list_field, map_entries, remove_field, str_field};
use crate::status::{FieldError, FieldErrorKind};
use serde_json::Value;
use std::collections::{BTreeSet, HashSet};

/// Validates Pod-level resources, which must cover those of the containers.
pub(super) fn validate(errors: &mut Errors, spec: &Value, path: &str) {
    let (pod_level, path) = (&spec["resources"], format!("{path}.resources"));
    if !pod_level.is_object() {
        return;
    }
    if !is_empty(pod_level, "claims") {
        errors.forbidden(&format!("{path}.claims"), "claims may not be set for Resources at pod-level");
    }
    let mut all_supported = true;
    for section in ["limits", "requests"] {
        for (name, _) in map_entries(pod_level, section).filter(|(name, _)| !is_pod_level_resource(name)) {
            errors.unsupported(&format!("{path}.{section}[{name}]"), name, &["cpu", "hugepages-", "memory"]);
            all_supported = false;
        }
    }
    if all_supported {
        container::validate_resources(errors, pod_level, &path);
    }
    let mut containers_only = spec.clone();
    remove_field(&mut containers_only, "resources");
    for (name, container_total) in pod_totals(&containers_only, "requests") {
        if let Some(requested) =
            resource_quantity(pod_level, "requests", &name).filter(|requested| *requested < container_total)
        {
            let detail = format!("must be greater than or equal to aggregate container requests of {container_total}");
            errors.invalid(&format!("{path}.requests[{name}]"), requested.to_string(), detail);
        }
    }
    for (i, container) in list_field(spec, "containers").iter().enumerate() {
        for (name, limit) in resource_quantities(&container["resources"], "limits") {
            if let Some(pod_limit) = resource_quantity(pod_level, "limits", name).filter(|pod_limit| limit > *pod_limit)
            {
                let detail = format!("must be less than or equal to pod limits of {pod_limit}");
                errors.invalid(&format!("{path}.containers[{i}][{name}].limits"), limit.to_string(), detail);
            }
        }
    }
}

/// Maximum length of the list of valid names in an error message.
const MAX_HINT_CHARS: usize = 256;

/// Checks that a container's claims are declared by its Pod.
pub(super) fn validate_claims(errors: &mut Errors, container: &Value, pod_claims: &BTreeSet<&str>, path: &str) {
    let mut names = HashSet::new();
    for (i, claim) in list_field(&container["resources"], "claims").iter().enumerate() {
        let (name, field) = (str_field(claim, "name"), format!("{path}[{i}]"));
        if name.is_empty() {
            errors.required(&field, "");
        } else if !pod_claims.contains(name) {
            let hint = pod_claims.iter().take(MAX_HINT_CHARS).copied().collect::<Vec<_>>().join(", ");
            let hint: String = hint.chars().take(MAX_HINT_CHARS).collect();
            let hint = if hint.is_empty() { " which is empty".to_owned() } else { format!(": {hint}") };
            let detail = format!("must be one of the names in pod.spec.resourceClaims{hint}");
            let (kind, value) = (FieldErrorKind::NotFound, Some(name.into()));
            errors.extend(vec![FieldError { kind, field, value, detail }]);
        } else if !names.insert((name, str_field(claim, "request"))) {
            errors.duplicate(&field, name);
        }
    }
}
