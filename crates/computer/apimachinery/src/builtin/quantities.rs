//! Rules for named amounts of resources, such as the capacity of a volume or the limits of a namespace.

use super::errors::Errors;
use super::value::{entries, set};
use crate::quantity::Quantity;
use serde_json::Value;

/// What is counted in pieces.
const WHOLE: [&str; 9] = [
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

/// The amounts of a map of resources that can be read; the schema tells of the others.
pub(super) fn amounts<'a>(object: &'a Value, field: &str) -> impl Iterator<Item = (&'a str, Quantity)> {
    entries(object, field).filter_map(|(name, value)| Some((name.as_str(), Quantity::from_value(value).ok()?)))
}

/// One of the amounts of a map of resources.
pub(super) fn amount(object: &Value, field: &str, name: &str) -> Option<Quantity> {
    Quantity::from_value(object.get(field)?.get(name)?).ok()
}

/// Writes an amount in its canonical form, as it is kept.
pub(super) fn canonical(object: &mut Value, field: &str) {
    if let Some(amount) = object.get(field).and_then(|amount| Quantity::from_value(amount).ok()) {
        set(object, field, amount.to_string());
    }
}

/// Whether a resource is one that a vendor brings: `example.com/gpu`.
pub(super) fn is_extended(name: &str) -> bool {
    name.contains('/') && !name.contains("kubernetes.io/") && !name.starts_with("requests.")
}

/// An amount that is not negative, and whole if it counts things.
pub(super) fn of_resource(errors: &mut Errors, path: &str, name: &str, amount: Quantity) {
    if amount.is_negative() {
        errors.invalid(path, amount.to_string(), "must be greater than or equal to 0");
    }
    if (WHOLE.contains(&name) || is_extended(name)) && amount.milli_value() % 1000 != 0 {
        errors.invalid(path, amount.to_string(), "must be an integer");
    }
}

/// An amount that is more than nothing; says whether it is.
pub(super) fn positive(errors: &mut Errors, path: &str, amount: Quantity) -> bool {
    let positive = !amount.is_zero() && !amount.is_negative();
    if !positive {
        errors.invalid(path, amount.to_string(), "must be greater than zero");
    }
    positive
}
