//! Resource quantities.

use super::Function;
use super::cost::Cost;
use super::operators::int_or_overflow;
use crate::error::Error;
use crate::value::{Opaque, OpaqueKind, Value};
use api_values::quantity::{Format, Quantity};
use std::cmp::Ordering;

pub(super) const FUNCTIONS: &[Function] = &[
    Function::new(&["quantity(string) -> Quantity"], Cost::Traverse(1), |arguments, _| match arguments {
        [Value::String(text)] => {
            Quantity::parse(text).map(quantity_value).map_err(|message| Error::new(message.to_string()))
        }
        _ => Err(Error::NoSuchOverload),
    }),
    Function::new(&["isQuantity(string) -> bool"], Cost::Traverse(1), |arguments, _| match arguments {
        [Value::String(text)] => Ok(Quantity::parse(text).is_ok().into()),
        _ => Err(Error::NoSuchOverload),
    }),
    Function::new(&["(Quantity).sign() -> int", "sign(Quantity) -> int"], Cost::Fixed(1), |arguments, _| {
        Ok(Value::Int(receiver(arguments)?.cmp(&Quantity::ZERO) as i64))
    }),
    Function::new(&["(Quantity).isInteger() -> bool"], Cost::Fixed(1), |arguments, _| {
        Ok(as_integer(receiver(arguments)?).is_some().into())
    }),
    Function::new(&["(Quantity).asInteger() -> int"], Cost::Fixed(1), |arguments, _| {
        as_integer(receiver(arguments)?)
            .map_or_else(|| Err(Error::new("cannot convert value to integer")), |value| int_or_overflow(Some(value)))
    }),
    Function::new(&["(Quantity).asApproximateFloat() -> double"], Cost::Fixed(1), |arguments, _| {
        receiver(arguments).map(|quantity| Value::Double(to_approximate_float(quantity)))
    }),
    Function::new(&["(Quantity).isGreaterThan(Quantity) -> bool"], Cost::Fixed(1), |arguments, _| {
        Ok(compare(arguments)?.is_gt().into())
    }),
    Function::new(&["(Quantity).isLessThan(Quantity) -> bool"], Cost::Fixed(1), |arguments, _| {
        Ok(compare(arguments)?.is_lt().into())
    }),
    Function::new(&["(Quantity).compareTo(Quantity) -> int"], Cost::Fixed(1), |arguments, _| {
        Ok(Value::Int(compare(arguments)? as i64))
    }),
    Function::new(
        &["(Quantity).add(Quantity) -> Quantity", "(Quantity).add(int) -> Quantity"],
        Cost::Fixed(1),
        |arguments, _| operands(arguments).map(|(a, b)| quantity_value(a + b)),
    ),
    Function::new(
        &["(Quantity).sub(Quantity) -> Quantity", "(Quantity).sub(int) -> Quantity"],
        Cost::Fixed(1),
        |arguments, _| operands(arguments).map(|(a, b)| quantity_value(a - b)),
    ),
];

fn quantity_value<'v>(quantity: Quantity) -> Value<'v> {
    Value::Opaque(Opaque::quantity(quantity))
}

fn as_quantity(value: &Value<'_>) -> Result<Quantity, Error> {
    match value {
        Value::Opaque(Opaque(OpaqueKind::Quantity(quantity))) => Ok(**quantity),
        _ => Err(Error::NoSuchOverload),
    }
}

fn receiver(arguments: &[Value<'_>]) -> Result<Quantity, Error> {
    match arguments {
        [value] => as_quantity(value),
        _ => Err(Error::NoSuchOverload),
    }
}

fn operands(arguments: &[Value<'_>]) -> Result<(Quantity, Quantity), Error> {
    match arguments {
        [a, Value::Int(b)] => Ok((as_quantity(a)?, Quantity::from_units(*b, Format::DecimalExponent))),
        [a, b] => Ok((as_quantity(a)?, as_quantity(b)?)),
        _ => Err(Error::NoSuchOverload),
    }
}

fn compare(arguments: &[Value<'_>]) -> Result<Ordering, Error> {
    match arguments {
        [a, b] => Ok(as_quantity(a)?.cmp(&as_quantity(b)?)),
        _ => Err(Error::NoSuchOverload),
    }
}

/// Returns the value if it is an exact integer.
fn as_integer(quantity: Quantity) -> Option<i64> {
    let value = quantity.value();
    (Quantity::from_units(value, quantity.format()) == quantity).then_some(value)
}

/// Converts to the nearest double by parsing the canonical form, such as `1500m`, `12Mi` or `3e6`.
fn to_approximate_float(quantity: Quantity) -> f64 {
    const BINARY_SUFFIXES: [&str; 6] = ["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];
    const DECIMAL_SUFFIXES: [&str; 10] = ["n", "u", "m", "", "k", "M", "G", "T", "P", "E"];
    let text = quantity.to_string();
    let (number, suffix) = text.split_at(text.find(|c: char| c.is_ascii_alphabetic()).unwrap_or(text.len()));
    if let Some(power) = BINARY_SUFFIXES.iter().position(|name| *name == suffix) {
        return number.parse().unwrap_or(f64::NAN) * 1024f64.powi(i32::try_from(power).unwrap_or_default() + 1);
    }
    // Index 3 is the empty suffix, and each step away from it is a factor of 1000.
    match DECIMAL_SUFFIXES.iter().position(|name| *name == suffix) {
        Some(power) => format!("{number}e{}{}", if power < 3 { "-" } else { "" }, power.abs_diff(3) * 3).parse(),
        None => text.parse(),
    }
    .unwrap_or(f64::NAN)
}
