//! Helpers for resource lists, which map resource names to quantities.

use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{map_entries, set_field};
use crate::quantity::Quantity;
use serde_json::Value;

/// Resources whose quantity must be an integer.
const INTEGER_RESOURCES: [&str; 9] = [
    "configmaps",
    "persistentvolumeclaims",
    "pods",
    "replicationcontrollers",
    "resourcequotas",
    "secrets",
    "services",
    "services.loadbalancers",
    "services.nodeports",
];

/// Iterates over a resource list, skipping invalid quantities, which schema validation reports.
pub(crate) fn resource_quantities<'a>(object: &'a Value, field: &str) -> impl Iterator<Item = (&'a str, Quantity)> {
    map_entries(object, field).filter_map(|(name, value)| Some((name.as_str(), Quantity::from_value(value).ok()?)))
}

/// Returns one quantity from a resource list.
pub(crate) fn resource_quantity(object: &Value, field: &str, name: &str) -> Option<Quantity> {
    Quantity::from_value(object.get(field)?.get(name)?).ok()
}

/// Rewrites a quantity field in canonical form.
pub(crate) fn canonicalize_quantity(object: &mut Value, field: &str) {
    if let Some(amount) = object.get(field).and_then(|amount| Quantity::from_value(amount).ok()) {
        set_field(object, field, amount.to_string());
    }
}

/// Whether `name` is an extended resource such as `example.com/gpu`.
pub(crate) fn is_extended_resource(name: &str) -> bool {
    name.contains('/') && !name.contains("kubernetes.io/") && !name.starts_with("requests.")
}

/// Requires a non-negative quantity, and an integer for object counts and extended resources.
pub(crate) fn validate_quantity(errors: &mut Errors, path: &str, name: &str, amount: Quantity) {
    if amount.is_negative() {
        errors.invalid(path, amount.to_string(), "must be greater than or equal to 0");
    }
    if (INTEGER_RESOURCES.contains(&name) || is_extended_resource(name)) && amount.milli_value() % 1000 != 0 {
        errors.invalid(path, amount.to_string(), "must be an integer");
    }
}

/// Requires a positive quantity and returns whether it is.
pub(crate) fn validate_positive(errors: &mut Errors, path: &str, amount: Quantity) -> bool {
    let is_positive = !amount.is_zero() && !amount.is_negative();
    if !is_positive {
        errors.invalid(path, amount.to_string(), "must be greater than zero");
    }
    is_positive
}
