//! Equality and order. Values of different types are not equal, but numbers compare by value.

use super::list::item_key;
use super::{List, Map, Object, Value};
use crate::budget::Budget;
use crate::error::Error;
use crate::types::Merge;
use std::cmp::Ordering;
use std::collections::BTreeMap;

/// Compares two elements of a collection, charging the full cost.
pub(crate) fn equal<'a>(a: &Value<'a>, b: &Value<'a>, budget: &mut Budget) -> Result<bool, Error> {
    match (a, b) {
        (Value::String(_) | Value::Bytes(_), _) => budget.charge_bytes(a.size().min(b.size()))?,
        (Value::List(_) | Value::Map(_) | Value::Object(_) | Value::Optional(_), _) => {
            budget.charge(1)?;
            budget.charge_bytes(a.size().min(b.size()))?;
        }
        _ => {}
    }
    equal_precharged(a, b, budget)
}

/// Compares two values, charging only for their elements. The caller charges for the top level.
pub(crate) fn equal_precharged<'a>(a: &Value<'a>, b: &Value<'a>, budget: &mut Budget) -> Result<bool, Error> {
    Ok(match (a, b) {
        (Value::Null, Value::Null) => true,
        (Value::String(a), Value::String(b)) => **a == **b,
        (Value::Bytes(a), Value::Bytes(b)) => a == b,
        (Value::Type(a), Value::Type(b)) => **a == **b,
        (Value::List(a), Value::List(b)) => return budget.nested(|budget| lists_equal(a, b, budget)),
        (Value::Map(a), Value::Map(b)) => return budget.nested(|budget| maps_equal(a, b, budget)),
        (Value::Object(a), Value::Object(b)) => return budget.nested(|budget| objects_equal(a, b, budget)),
        (Value::Optional(a), Value::Optional(b)) => match (a, b) {
            (Some(a), Some(b)) => return budget.nested(|budget| equal(a, b, budget)),
            (a, b) => a.is_none() && b.is_none(),
        },
        (Value::Opaque(a), Value::Opaque(b)) => a == b,
        _ => scalar_order(a, b) == Some(Ordering::Equal),
    })
}

fn lists_equal<'a>(a: &List<'a>, b: &List<'a>, budget: &mut Budget) -> Result<bool, Error> {
    if a.len() != b.len() {
        return Ok(false);
    }
    let list_type = a.merge();
    if *list_type == Merge::Atomic {
        for (a, b) in a.iter().zip(b.iter()) {
            if !equal(&a?, &b?, budget)? {
                return Ok(false);
            }
        }
        return Ok(true);
    }
    let mut items = BTreeMap::new();
    for item in a.iter() {
        let item = item?;
        items.insert(item_key(&item, list_type, budget)?, item);
    }
    for item in b.iter() {
        let item = item?;
        let found = items.get(&item_key(&item, list_type, budget)?);
        let is_equal = match found {
            Some(found) => *list_type == Merge::Set || equal(found, &item, budget)?,
            None => false,
        };
        if !is_equal {
            return Ok(false);
        }
    }
    Ok(true)
}

fn maps_equal<'a>(a: &Map<'a>, b: &Map<'a>, budget: &mut Budget) -> Result<bool, Error> {
    if a.len() != b.len() {
        return Ok(false);
    }
    for (key, value) in a.entries() {
        let Some(other) = b.get(&key) else { return Ok(false) };
        if !equal(&value?, &other?, budget)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn objects_equal<'a>(a: &Object<'a>, b: &Object<'a>, budget: &mut Budget) -> Result<bool, Error> {
    if a.len() != b.len() || a.type_.name() != b.type_.name() {
        return Ok(false);
    }
    for (name, value) in a.fields() {
        let Some(other) = b.get_or_dyn(name) else { return Ok(false) };
        if !equal(&value?, &other?, budget)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Orders two values.
///
/// # Errors
///
/// Fails for NaN and for types that are not comparable.
pub(crate) fn compare_values(a: &Value<'_>, b: &Value<'_>) -> Result<Ordering, Error> {
    if let (Value::Double(x), _) | (_, Value::Double(x)) = (a, b)
        && x.is_nan()
    {
        return Err(Error::new("NaN values cannot be ordered"));
    }
    match (a, b) {
        (Value::String(a), Value::String(b)) => Ok((**a).cmp(&**b)),
        (Value::Bytes(a), Value::Bytes(b)) => Ok(a.cmp(b)),
        _ => scalar_order(a, b).ok_or(Error::NoSuchOverload),
    }
}

/// Orders fixed-size values, or returns `None` if they are not comparable.
fn scalar_order(a: &Value<'_>, b: &Value<'_>) -> Option<Ordering> {
    Some(match (a, b) {
        (Value::Bool(a), Value::Bool(b)) => a.cmp(b),
        (Value::Int(a), Value::Int(b)) => a.cmp(b),
        (Value::Uint(a), Value::Uint(b)) => a.cmp(b),
        (Value::Int(a), Value::Uint(b)) => i128::from(*a).cmp(&i128::from(*b)),
        (Value::Uint(a), Value::Int(b)) => i128::from(*a).cmp(&i128::from(*b)),
        (Value::Double(a), Value::Double(b)) => return a.partial_cmp(b),
        (Value::Double(a), Value::Int(b)) => return a.partial_cmp(&(*b as f64)),
        (Value::Double(a), Value::Uint(b)) => return a.partial_cmp(&(*b as f64)),
        (_, Value::Double(_)) => return scalar_order(b, a).map(Ordering::reverse),
        (Value::Timestamp(a), Value::Timestamp(b)) => a.cmp(b),
        (Value::Duration(a), Value::Duration(b)) => a.cmp(b),
        _ => return None,
    })
}
