//! Functions on numbers.

use super::Function;
use super::cost::Cost;
use super::operators::int_or_overflow;
use crate::error::Error;
use crate::value::{Value, compare_values};
use std::cmp::Ordering;

macro_rules! min_max_signatures {
    ($name:literal) => {
        &[
            concat!($name, "(int) -> int"),
            concat!($name, "(uint) -> uint"),
            concat!($name, "(double) -> double"),
            concat!($name, "(int, int) -> int"),
            concat!($name, "(uint, uint) -> uint"),
            concat!($name, "(double, double) -> double"),
            concat!($name, "(int, uint) -> dyn"),
            concat!($name, "(int, double) -> dyn"),
            concat!($name, "(uint, int) -> dyn"),
            concat!($name, "(uint, double) -> dyn"),
            concat!($name, "(double, int) -> dyn"),
            concat!($name, "(double, uint) -> dyn"),
            concat!($name, "(list(int)) -> int"),
            concat!($name, "(list(uint)) -> uint"),
            concat!($name, "(list(double)) -> double"),
        ]
    };
}

macro_rules! rounding {
    ($name:literal, $round:expr) => {
        Function::new(&[concat!($name, "(double) -> double")], Cost::Fixed(1), |arguments, _| match arguments {
            [Value::Double(value)] => Ok(Value::Double($round(*value))),
            _ => Err(Error::NoSuchOverload),
        })
    };
}

macro_rules! predicate {
    ($name:literal, $predicate:expr) => {
        Function::new(&[concat!($name, "(double) -> bool")], Cost::Fixed(1), |arguments, _| match arguments {
            [Value::Double(value)] => Ok($predicate(*value).into()),
            _ => Err(Error::NoSuchOverload),
        })
    };
}

pub(super) const FUNCTIONS: &[Function] = &[
    Function::new(min_max_signatures!("math.greatest"), Cost::Scan, |arguments, _| {
        min_or_max(arguments, Ordering::Greater)
    }),
    Function::new(min_max_signatures!("math.least"), Cost::Scan, |arguments, _| min_or_max(arguments, Ordering::Less)),
    Function::new(
        &["math.abs(int) -> int", "math.abs(uint) -> uint", "math.abs(double) -> double"],
        Cost::Fixed(1),
        |arguments, _| match arguments {
            [Value::Int(value)] => int_or_overflow(value.checked_abs()),
            [Value::Uint(value)] => Ok(Value::Uint(*value)),
            [Value::Double(value)] => Ok(Value::Double(value.abs())),
            _ => Err(Error::NoSuchOverload),
        },
    ),
    Function::new(
        &["math.sign(int) -> int", "math.sign(uint) -> uint", "math.sign(double) -> double"],
        Cost::Fixed(1),
        |arguments, _| match arguments {
            [Value::Int(value)] => Ok(Value::Int(value.signum())),
            [Value::Uint(value)] => Ok(Value::Uint((*value).min(1))),
            [Value::Double(value)] if *value == 0.0 => Ok(Value::Double(0.0)),
            [Value::Double(value)] => Ok(Value::Double(value.signum())),
            _ => Err(Error::NoSuchOverload),
        },
    ),
    rounding!("math.ceil", f64::ceil),
    rounding!("math.floor", f64::floor),
    rounding!("math.round", f64::round),
    rounding!("math.trunc", f64::trunc),
    predicate!("math.isNaN", f64::is_nan),
    predicate!("math.isInf", f64::is_infinite),
    predicate!("math.isFinite", f64::is_finite),
];

fn min_or_max<'v>(arguments: &[Value<'v>], direction: Ordering) -> Result<Value<'v>, Error> {
    let items = match arguments {
        [Value::List(list)] => list.iter().collect::<Result<Vec<_>, _>>()?,
        numbers => numbers.to_vec(),
    };
    let mut best: Option<Value<'v>> = None;
    for item in items {
        if !matches!(item, Value::Int(_) | Value::Uint(_) | Value::Double(_)) {
            return Err(Error::NoSuchOverload);
        }
        let is_better = match &best {
            Some(best) => compare_values(&item, best)? == direction,
            None => true,
        };
        if is_better {
            best = Some(item);
        }
    }
    best.ok_or_else(|| Error::new("math.@min(list) argument must not be empty"))
}
