//! LimitRanges: what one Pod, container or claim of a namespace may take, and what it gets when it does not say.

use super::errors::Errors;
use super::pod::container::resource_name;
use super::pod::defaults::canonical_quantities;
use super::quantities::{amount, amounts};
use super::value::{each, entries, existing, is_empty, list, object, text};
use crate::definition::Rules;
use crate::quantity::Quantity;
use crate::status::FieldError;
use crate::validation::qualified_name;
use serde_json::Value;
use std::collections::{BTreeSet, HashSet};

pub(super) const LIMIT_RANGE: Rules = Rules { default: Some(default), prepare: None, validate: Some(validate) };

const AMOUNTS: [&str; 5] = ["max", "min", "default", "defaultRequest", "maxLimitRequestRatio"];

fn default(range: &mut Value) {
    let Some(spec) = existing(range, "spec") else {
        return;
    };
    for limit in each(spec, "limits") {
        for field in AMOUNTS {
            canonical_quantities(limit, field);
        }
        // What a container does not say follows from the bounds.
        if text(limit, "type") == "Container" {
            fill(limit, "default", "max");
            fill(limit, "defaultRequest", "default");
            fill(limit, "defaultRequest", "min");
        }
    }
}

/// Adds to one map of resources what only another one has.
fn fill(limit: &mut Value, field: &str, from: &str) {
    if is_empty(limit, from) {
        return;
    }
    let known = limit.get(from).and_then(Value::as_object).cloned().unwrap_or_default();
    if let Some(amounts) = object(limit, field) {
        for (name, amount) in known {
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
        one(&mut errors, limit, &path);
    }
    errors.finish()
}

fn one(errors: &mut Errors, limit: &Value, path: &str) {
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

/// Checks that the amounts of one resource are in order.
fn bounds(errors: &mut Errors, limit: &Value, path: &str, name: &str) {
    // Which is not to be greater than which, where it is told, and what they are called.
    const ORDER: [(&str, &str, &str, &str, &str); 6] = [
        ("min", "max", "min", "min value", "max value"),
        ("min", "defaultRequest", "defaultRequest", "min value", "default request value"),
        ("defaultRequest", "max", "defaultRequest", "default request value", "max value"),
        ("defaultRequest", "default", "defaultRequest", "default request value", "default limit value"),
        ("min", "default", "default", "min value", "default value"),
        ("default", "max", "default", "default value", "max value"),
    ];
    let of = |field| amount(limit, field, name);
    for (less, more, at, less_name, more_name) in ORDER {
        if let (Some(low), Some(high)) = (of(less), of(more))
            && low > high
        {
            // The value told is the one of the field, but for the last two.
            let value = if at == "default" { if less == "min" { low } else { high } } else { of(at).unwrap_or(low) };
            let detail = format!("{less_name} {low} is greater than {more_name} {high}");
            errors.invalid(&format!("{path}.{at}[{name}]"), value.to_string(), detail);
        }
    }
    let Some(ratio) = of("maxLimitRequestRatio") else {
        return;
    };
    let field = format!("{path}.maxLimitRequestRatio[{name}]");
    if ratio.milli_value() < 1000 {
        errors.invalid(&field, ratio.to_string(), format!("ratio {ratio} is less than 1"));
    }
    if let (Some(min), Some(max)) = (of("min"), of("max"))
        && let Some(most) = quotient(max, min)
        && quotient(ratio, Quantity::from_units(1, ratio.format())).is_some_and(|ratio| ratio > most)
    {
        errors.invalid(&field, ratio.to_string(), format!("ratio {ratio} is greater than max/min = {most:.6}"));
    }
}

/// How often one amount is in another one.
#[allow(clippy::cast_precision_loss)]
fn quotient(of: Quantity, by: Quantity) -> Option<f64> {
    (!by.is_zero()).then(|| of.milli_value() as f64 / by.milli_value() as f64)
}
