//! Defaults and validation for LimitRange.

use crate::builtin::common::errors::Errors;
use crate::builtin::common::quantities::{amount, amounts};
use crate::builtin::common::value::{each, entries, existing, is_empty, list, object, text};
use crate::builtin::groups::core::pod::container::resource_name;
use crate::builtin::groups::core::pod::defaults::canonical_quantities;
use crate::definition::Rules;
use crate::quantity::Quantity;
use crate::status::FieldError;
use crate::validation::qualified_name;
use serde_json::Value;
use std::collections::{BTreeSet, HashSet};

pub(crate) const LIMIT_RANGE: Rules = Rules { default: Some(default), prepare: None, validate: Some(validate) };

const AMOUNTS: [&str; 5] = ["max", "min", "default", "defaultRequest", "maxLimitRequestRatio"];

fn default(range: &mut Value) {
    let Some(spec) = existing(range, "spec") else {
        return;
    };
    for limit in each(spec, "limits") {
        for field in AMOUNTS {
            canonical_quantities(limit, field);
        }
        // Missing container defaults are derived from the bounds.
        if text(limit, "type") == "Container" {
            fill(limit, "default", "max");
            fill(limit, "defaultRequest", "default");
            fill(limit, "defaultRequest", "min");
        }
    }
}

/// Copies the resources that `field` lacks from the map `from`.
fn fill(limit: &mut Value, field: &str, from: &str) {
    if is_empty(limit, from) {
        return;
    }
    let source = limit.get(from).and_then(Value::as_object).cloned().unwrap_or_default();
    if let Some(amounts) = object(limit, field) {
        for (name, amount) in source {
            amounts.entry(name).or_insert(amount);
        }
    }
}

fn validate(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let mut types = HashSet::new();
    for (i, limit) in list(&new["spec"], "limits").iter().enumerate() {
        let path = format!("spec.limits[{i}]");
        let type_ = text(limit, "type");
        if !matches!(type_, "Pod" | "Container" | "PersistentVolumeClaim") {
            errors.each_invalid(&format!("{path}.type"), type_, qualified_name(type_));
            if !type_.contains('/') {
                let detail = "must be a standard limit type or fully qualified";
                errors.invalid(&format!("{path}.type"), type_, detail);
            }
        }
        if !types.insert(type_) {
            errors.duplicate(&format!("{path}.type"), type_);
        }
        validate_limit(&mut errors, limit, &path);
    }
    errors.finish()
}

fn validate_limit(errors: &mut Errors, limit: &Value, path: &str) {
    if text(limit, "type") == "Pod" {
        for field in ["default", "defaultRequest"].iter().filter(|field| !is_empty(limit, field)) {
            errors.forbidden(&format!("{path}.{field}"), "may not be specified when `type` is 'Pod'");
        }
    }
    let storage = |field| amount(limit, field, "storage");
    if text(limit, "type") == "PersistentVolumeClaim" && storage("min").is_none() && storage("max").is_none() {
        let detail = "either minimum or maximum storage value is required, but neither was provided";
        errors.required(&format!("{path}.limits"), detail);
    }
    for field in AMOUNTS {
        for (name, _) in entries(limit, field) {
            let path = format!("{path}.{field}[{name}]");
            match text(limit, "type") {
                "Pod" | "Container" => resource_name(errors, name, &path),
                _ => errors.each_invalid(&path, name, qualified_name(name)),
            }
        }
    }
    let names: BTreeSet<&str> = AMOUNTS.iter().flat_map(|field| amounts(limit, field)).map(|(name, _)| name).collect();
    for name in names {
        bounds(errors, limit, path, name);
    }
}

/// Checks that `min <= defaultRequest <= default <= max` for one resource, and checks its ratio.
fn bounds(errors: &mut Errors, limit: &Value, path: &str, name: &str) {
    // (lower field, upper field, field to report, lower label, upper label)
    const ORDER: [(&str, &str, &str, &str, &str); 6] = [
        ("min", "max", "min", "min value", "max value"),
        ("min", "defaultRequest", "defaultRequest", "min value", "default request value"),
        ("defaultRequest", "max", "defaultRequest", "default request value", "max value"),
        ("defaultRequest", "default", "defaultRequest", "default request value", "default limit value"),
        ("min", "default", "default", "min value", "default value"),
        ("default", "max", "default", "default value", "max value"),
    ];
    let quantity = |field| amount(limit, field, name);
    for (lower, upper, reported, lower_label, upper_label) in ORDER {
        if let (Some(low), Some(high)) = (quantity(lower), quantity(upper))
            && low > high
        {
            // For errors on `default`, upstream reports the violated bound as the value.
            let value = if reported == "default" {
                if lower == "min" { low } else { high }
            } else {
                quantity(reported).unwrap_or(low)
            };
            let detail = format!("{lower_label} {low} is greater than {upper_label} {high}");
            errors.invalid(&format!("{path}.{reported}[{name}]"), value.to_string(), detail);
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
