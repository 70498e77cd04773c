//! Defaults and validation for LimitRange.

use crate::builtin::common::errors::Errors;
use crate::builtin::common::quantities::{resource_quantities, resource_quantity};
use crate::builtin::common::value::{
    ensure_object, is_empty, list_field, list_items_mut, map_entries, object_field_mut, str_field,
};
use crate::builtin::groups::core::pod::container::validate_resource_name;
use crate::builtin::groups::core::pod::defaults::canonicalize_quantities;
use crate::definition::Rules;
use crate::quantity::Quantity;
use crate::status::FieldError;
use crate::validation::qualified_name;
use serde_json::Value;
use std::collections::{BTreeSet, HashSet};

pub(crate) const LIMIT_RANGE: Rules =
    Rules { default: Some(default_limit_range), prepare: None, validate: Some(validate) };

const RESOURCE_LIST_FIELDS: [&str; 5] = ["max", "min", "default", "defaultRequest", "maxLimitRequestRatio"];

fn default_limit_range(range: &mut Value) {
    let Some(spec) = object_field_mut(range, "spec") else {
        return;
    };
    for limit in list_items_mut(spec, "limits") {
        for field in RESOURCE_LIST_FIELDS {
            canonicalize_quantities(limit, field);
        }
        // Missing container defaults are derived from the bounds.
        if str_field(limit, "type") == "Container" {
            copy_missing_resources(limit, "default", "max");
            copy_missing_resources(limit, "defaultRequest", "default");
            copy_missing_resources(limit, "defaultRequest", "min");
        }
    }
}

/// Copies the resources that `field` lacks from the map `source_field`.
fn copy_missing_resources(limit: &mut Value, field: &str, source_field: &str) {
    if is_empty(limit, source_field) {
        return;
    }
    let source = limit.get(source_field).and_then(Value::as_object).cloned().unwrap_or_default();
    if let Some(amounts) = ensure_object(limit, field) {
        for (name, amount) in source {
            amounts.entry(name).or_insert(amount);
        }
    }
}

fn validate(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let mut seen_types = HashSet::new();
    for (i, limit) in list_field(&new["spec"], "limits").iter().enumerate() {
        let path = format!("spec.limits[{i}]");
        let type_ = str_field(limit, "type");
        if !matches!(type_, "Pod" | "Container" | "PersistentVolumeClaim") {
            errors.add_messages(&format!("{path}.type"), type_, qualified_name(type_));
            if !type_.contains('/') {
                let detail = "must be a standard limit type or fully qualified";
                errors.invalid(&format!("{path}.type"), type_, detail);
            }
        }
        if !seen_types.insert(type_) {
            errors.duplicate(&format!("{path}.type"), type_);
        }
        validate_limit(&mut errors, limit, &path);
    }
    errors.finish()
}

fn validate_limit(errors: &mut Errors, limit: &Value, path: &str) {
    if str_field(limit, "type") == "Pod" {
        for field in ["default", "defaultRequest"].iter().filter(|field| !is_empty(limit, field)) {
            errors.forbidden(&format!("{path}.{field}"), "may not be specified when `type` is 'Pod'");
        }
    }
    let storage = |field| resource_quantity(limit, field, "storage");
    if str_field(limit, "type") == "PersistentVolumeClaim" && storage("min").is_none() && storage("max").is_none() {
        let detail = "either minimum or maximum storage value is required, but neither was provided";
        errors.required(&format!("{path}.limits"), detail);
    }
    for field in RESOURCE_LIST_FIELDS {
        for (name, _) in map_entries(limit, field) {
            let path = format!("{path}.{field}[{name}]");
            match str_field(limit, "type") {
                "Pod" | "Container" => validate_resource_name(errors, name, &path),
                _ => errors.add_messages(&path, name, qualified_name(name)),
            }
        }
    }
    let names: BTreeSet<&str> =
        RESOURCE_LIST_FIELDS.iter().flat_map(|field| resource_quantities(limit, field)).map(|(name, _)| name).collect();
    for name in names {
        validate_bounds(errors, limit, path, name);
    }
}

/// Checks that `min <= defaultRequest <= default <= max` for one resource, and checks its ratio.
fn validate_bounds(errors: &mut Errors, limit: &Value, path: &str, name: &str) {
    // (lower field, upper field, field to report, lower label, upper label)
    const ORDERED_PAIRS: [(&str, &str, &str, &str, &str); 6] = [
        ("min", "max", "min", "min value", "max value"),
        ("min", "defaultRequest", "defaultRequest", "min value", "default request value"),
        ("defaultRequest", "max", "defaultRequest", "default request value", "max value"),
        ("defaultRequest", "default", "defaultRequest", "default request value", "default limit value"),
        ("min", "default", "default", "min value", "default value"),
        ("default", "max", "default", "default value", "max value"),
    ];
    let quantity = |field| resource_quantity(limit, field, name);
    for (lower_field, upper_field, reported_field, lower_label, upper_label) in ORDERED_PAIRS {
        if let (Some(low), Some(high)) = (quantity(lower_field), quantity(upper_field))
            && low > high
        {
            // For errors on `default`, upstream reports the violated bound as the value.
            let value = if reported_field == "default" {
                if lower_field == "min" { low } else { high }
            } else {
                quantity(reported_field).unwrap_or(low)
            };
            let detail = format!("{lower_label} {low} is greater than {upper_label} {high}");
            errors.invalid(&format!("{path}.{reported_field}[{name}]"), value.to_string(), detail);
        }
    }
    let Some(ratio) = quantity("maxLimitRequestRatio") else {
        return;
    };
    let field = format!("{path}.maxLimitRequestRatio[{name}]");
    if ratio.milli_value() < 1000 {
        errors.invalid(&field, ratio.to_string(), format!("ratio {ratio} is less than 1"));
    }
    if let (Some(min), Some(max)) = (quantity("min"), quantity("max"))
        && let Some(max_ratio) = quotient(max, min)
        && quotient(ratio, Quantity::from_units(1, ratio.format())).is_some_and(|ratio| ratio > max_ratio)
    {
        errors.invalid(&field, ratio.to_string(), format!("ratio {ratio} is greater than max/min = {max_ratio:.6}"));
    }
}

/// Divides two quantities. Returns `None` for a zero divisor.
#[allow(clippy::cast_precision_loss)]
fn quotient(dividend: Quantity, divisor: Quantity) -> Option<f64> {
    (!divisor.is_zero()).then(|| dividend.milli_value() as f64 / divisor.milli_value() as f64)
}
