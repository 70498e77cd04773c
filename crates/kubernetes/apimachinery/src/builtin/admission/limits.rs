//! Applies LimitRange defaults and enforces their bounds on containers, Pods and PersistentVolumeClaims. Source:
//! upstream's plugin `LimitRanger`.

use super::resources::{Amounts, declared_resources, pod_totals};
use crate::builtin::common::quantities::resource_quantities;
use crate::builtin::common::value::{
    ensure_object, items_by_name, list_field, list_items_mut, object_field_mut, set_field, str_field,
};
use crate::quantity::Quantity;
use serde_json::{Value, json};

/// Annotation that records which defaults were applied.
const LIMIT_RANGER_ANNOTATION: &str = "kubernetes.io/limit-ranger";

/// Maximum product of the entries in a Pod's resources and in the LimitRanges of its namespace.
const MAX_COMBINATIONS: usize = 100_000;

/// Rejects a Pod to which the LimitRanges would add too many defaults, or whose check would take too long.
pub(super) fn check_complexity(pod: &Value, ranges: &[Value]) -> Result<(), String> {
    let count_entries = |value: &Value| {
        let fields = value.as_object().into_iter().flatten();
        1 + fields.filter_map(|(_, amounts)| amounts.as_object()).map(serde_json::Map::len).sum::<usize>()
    };
    let limits = ranges.iter().flat_map(|range| list_field(&range["spec"], "limits"));
    let range_entries = ranges.len() + limits.map(count_entries).sum::<usize>();
    let containers = ["containers", "initContainers"].into_iter().flat_map(|field| list_field(&pod["spec"], field));
    // The name has not been validated yet, and the annotation repeats it.
    let weight = |container: &Value| count_entries(&container["resources"]) + str_field(container, "name").len() / 64;
    let pod_entries: usize = containers.map(weight).sum();
    if range_entries.saturating_mul(pod_entries) > MAX_COMBINATIONS {
        return Err(format!(
            "the Pod has {pod_entries} containers and resources, and the LimitRanges have {range_entries} entries; \
             their product may not be more than {MAX_COMBINATIONS}"
        ));
    }
    Ok(())
}

/// Sets missing container requests and limits on a new Pod.
pub(super) fn mutate(pod: &mut Value, ranges: &[Value]) {
    for range in ranges {
        let mut changes = Vec::new();
        for (containers_field, container_label) in [("containers", "container"), ("initContainers", "init container")] {
            let Some(spec) = object_field_mut(pod, "spec") else { continue };
            for container in list_items_mut(spec, containers_field) {
                let name = str_field(container, "name").to_owned();
                for (field, default_field, field_label) in
                    [("requests", "defaultRequest", "request"), ("limits", "default", "limit")]
                {
                    let added = add_missing_resources(container, field, container_limits(range), default_field);
                    if !added.is_empty() {
                        changes.push(format!("{} {field_label} for {container_label} {name}", added.join(", ")));
                    }
                }
            }
        }
        if !changes.is_empty()
            && let Some(annotations) =
                object_field_mut(pod, "metadata").and_then(|metadata| ensure_object(metadata, "annotations"))
        {
            annotations.insert(
                LIMIT_RANGER_ANNOTATION.into(),
                format!("LimitRanger plugin set: {}", changes.join("; ")).into(),
            );
        }
    }
}

fn limits_of_type<'a>(range: &'a Value, type_: &'a str) -> impl Iterator<Item = &'a Value> {
    list_field(&range["spec"], "limits").iter().filter(move |limit| str_field(limit, "type") == type_)
}

fn container_limits(range: &Value) -> impl Iterator<Item = &Value> {
    limits_of_type(range, "Container")
}

/// Adds missing requests or limits and returns the sorted names of the added resources.
fn add_missing_resources<'a>(
    container: &mut Value,
    field: &str,
    limits: impl Iterator<Item = &'a Value>,
    default_field: &str,
) -> Vec<String> {
    let mut added = Vec::new();
    for limit in limits {
        for (name, amount) in resource_quantities(limit, default_field) {
            if container["resources"][field].get(name).is_some() {
                continue;
            }
            if !container["resources"].is_object() {
                set_field(container, "resources", json!({}));
            }
            if let Some(resource_list) =
                object_field_mut(container, "resources").and_then(|resources| ensure_object(resources, field))
            {
                resource_list.insert(name.to_owned(), amount.to_string().into());
                added.push(name.to_owned());
            }
        }
    }
    added.sort_unstable();
    added
}

/// Checks a Pod against LimitRanges. On a resize, resources that are unchanged from `old` are skipped.
///
/// # Errors
/// Returns the violated constraints.
pub fn check_pod(pod: &Value, old: Option<&Value>, ranges: &[Value]) -> Result<(), String> {
    check_complexity(pod, ranges)?;
    for range in ranges {
        let mut errors = Vec::new();
        for limit in list_field(&range["spec"], "limits") {
            match str_field(limit, "type") {
                "Container" => {
                    for containers_field in ["containers", "initContainers"] {
                        let old_containers =
                            items_by_name(old.map_or(&[], |old| list_field(&old["spec"], containers_field)));
                        for container in list_field(&pod["spec"], containers_field) {
                            let old_container = old_containers.get(str_field(container, "name")).copied();
                            let resources_of = |value: &Value| Resources {
                                requests: declared_resources(value, "requests"),
                                limits: declared_resources(value, "limits"),
                            };
                            check_bounds(
                                &mut errors,
                                limit,
                                &resources_of(container),
                                old_container.map(resources_of).as_ref(),
                            );
                        }
                    }
                }
                "Pod" => {
                    let resources_of = |pod: &Value| Resources {
                        requests: pod_totals(&pod["spec"], "requests"),
                        limits: pod_totals(&pod["spec"], "limits"),
                    };
                    check_bounds(&mut errors, limit, &resources_of(pod), old.map(resources_of).as_ref());
                }
                _ => {}
            }
        }
        aggregate_errors(errors)?;
    }
    Ok(())
}

/// Checks a claim's storage request against LimitRanges, unless it is unchanged from `old`.
///
/// # Errors
/// Returns the violated constraints.
pub fn check_claim(claim: &Value, old: Option<&Value>, ranges: &[Value]) -> Result<(), String> {
    const TYPE: &str = "PersistentVolumeClaim";
    let requests = declared_resources(&claim["spec"], "requests");
    let old_requests = old.map(|old| declared_resources(&old["spec"], "requests")).unwrap_or_default();
    for range in ranges {
        let mut errors = Vec::new();
        for limit in limits_of_type(range, TYPE) {
            for (bound, field) in [(Bound::Min, "min"), (Bound::Max, "max")] {
                for (name, enforced) in resource_quantities(limit, field) {
                    let actual = requests.get(name);
                    if actual.is_some() && actual == old_requests.get(name) {
                        continue;
                    }
                    errors.extend(bound.violation(TYPE, name, enforced, "request", actual));
                }
            }
        }
        aggregate_errors(errors)?;
    }
    Ok(())
}

/// The resources of a container or Pod.
struct Resources {
    requests: Amounts,
    limits: Amounts,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Bound {
    Min,
    Max,
}

impl Bound {
    /// Returns an error message if the amount is missing or out of bounds.
    fn violation(
        self,
        type_: &str,
        name: &str,
        enforced: Quantity,
        field: &str,
        actual: Option<&Quantity>,
    ) -> Option<String> {
        let bound_label = if self == Self::Min { "minimum" } else { "maximum" };
        let rule = format!("{bound_label} {name} usage per {type_} is {enforced}");
        match actual {
            None => Some(format!("{rule}.  No {field} is specified")),
            Some(actual) if self == Self::Min && *actual < enforced || self == Self::Max && *actual > enforced => {
                Some(format!("{rule}, but {field} is {actual}"))
            }
            Some(_) => None,
        }
    }
}

fn check_bounds(errors: &mut Vec<String>, limit: &Value, actual: &Resources, old: Option<&Resources>) {
    let type_ = str_field(limit, "type");
    let is_unchanged = |name: &str| {
        old.is_some_and(|old| {
            old.requests.get(name) == actual.requests.get(name) && old.limits.get(name) == actual.limits.get(name)
        })
    };
    for (name, enforced) in resource_quantities(limit, "min").filter(|(name, _)| !is_unchanged(name)) {
        let (request, limit) = (actual.requests.get(name), actual.limits.get(name));
        let limit_error = || limit.and_then(|_| Bound::Min.violation(type_, name, enforced, "limit", limit));
        errors.extend(Bound::Min.violation(type_, name, enforced, "request", request).or_else(limit_error));
    }
    for (name, enforced) in resource_quantities(limit, "max").filter(|(name, _)| !is_unchanged(name)) {
        let (request, limit) = (actual.requests.get(name), actual.limits.get(name));
        let request_error = || request.and_then(|_| Bound::Max.violation(type_, name, enforced, "request", request));
        errors.extend(Bound::Max.violation(type_, name, enforced, "limit", limit).or_else(request_error));
    }
    for (name, enforced) in resource_quantities(limit, "maxLimitRequestRatio").filter(|(name, _)| !is_unchanged(name)) {
        let rule = format!("{name} max limit to request ratio per {type_} is {enforced}");
        let nonzero = |value: &Amounts| value.get(name).copied().filter(|amount| !amount.is_zero());
        errors.extend(match (nonzero(&actual.requests), nonzero(&actual.limits)) {
            (None, _) => Some(format!("{rule}, but no request is specified or request is 0")),
            (_, None) => Some(format!("{rule}, but no limit is specified or limit is 0")),
            (Some(request), Some(limit)) => {
                let ratio = ratio(limit, request);
                (ratio > to_f64(enforced)).then(|| format!("{rule}, but provided ratio is {ratio:.6}"))
            }
        });
    }
}

#[allow(clippy::cast_precision_loss)]
fn ratio(value: Quantity, divisor: Quantity) -> f64 {
    value.milli_value() as f64 / divisor.milli_value() as f64
}

fn to_f64(amount: Quantity) -> f64 {
    ratio(amount, Quantity::from_units(1, amount.format()))
}

/// Deduplicates and joins errors like apimachinery's `Aggregate`.
fn aggregate_errors(mut errors: Vec<String>) -> Result<(), String> {
    let mut seen = std::collections::HashSet::new();
    errors.retain(|error| seen.insert(error.clone()));
    match &errors[..] {
        [] => Ok(()),
        [error] => Err(error.clone()),
        many => Err(format!("[{}]", many.join(", "))),
    }
}

#[cfg(test)]
mod tests;
