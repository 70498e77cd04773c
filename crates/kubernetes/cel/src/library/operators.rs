//! Operators, under their CEL function names such as `_+_`.

use super::Function;
use super::cost::{Cost, ResultSize};
use crate::budget::Budget;
use crate::error::Error;
use crate::value::{Key, List, Value, compare_values, equal, equal_precharged};
use std::cmp::Ordering;

macro_rules! comparison_signatures {
    ($name:literal) => {
        &[
            concat!($name, "(bool, bool) -> bool"),
            concat!($name, "(int, int) -> bool"),
            concat!($name, "(int, uint) -> bool"),
            concat!($name, "(int, double) -> bool"),
            concat!($name, "(uint, uint) -> bool"),
            concat!($name, "(uint, int) -> bool"),
            concat!($name, "(uint, double) -> bool"),
            concat!($name, "(double, double) -> bool"),
            concat!($name, "(double, int) -> bool"),
            concat!($name, "(double, uint) -> bool"),
            concat!($name, "(string, string) -> bool"),
            concat!($name, "(bytes, bytes) -> bool"),
            concat!($name, "(timestamp, timestamp) -> bool"),
            concat!($name, "(duration, duration) -> bool"),
        ]
    };
}

pub(super) const FUNCTIONS: &[Function] = &[
    Function::new(&["_==_(A, A) -> bool"], Cost::Compare, |arguments, budget| {
        let [a, b] = operands(arguments)?;
        Ok(equal_precharged(a, b, budget)?.into())
    }),
    Function::new(&["_!=_(A, A) -> bool"], Cost::Compare, |arguments, budget| {
        let [a, b] = operands(arguments)?;
        Ok((!equal_precharged(a, b, budget)?).into())
    }),
    Function::new(comparison_signatures!("_<_"), Cost::Compare, |arguments, _| {
        compare_operands(arguments, Ordering::is_lt)
    }),
    Function::new(comparison_signatures!("_<=_"), Cost::Compare, |arguments, _| {
        compare_operands(arguments, Ordering::is_le)
    }),
    Function::new(comparison_signatures!("_>_"), Cost::Compare, |arguments, _| {
        compare_operands(arguments, Ordering::is_gt)
    }),
    Function::new(comparison_signatures!("_>=_"), Cost::Compare, |arguments, _| {
        compare_operands(arguments, Ordering::is_ge)
    }),
    Function::new(&["@in(A, list(A)) -> bool", "@in(A, map(A, B)) -> bool"], Cost::Membership, is_in),
    Function::new(
        &[
            "_+_(int, int) -> int",
            "_+_(uint, uint) -> uint",
            "_+_(double, double) -> double",
            "_+_(string, string) -> string",
            "_+_(bytes, bytes) -> bytes",
            "_+_(list(A), list(A)) -> list(A)",
            "_+_(duration, duration) -> duration",
            "_+_(duration, timestamp) -> timestamp",
            "_+_(timestamp, duration) -> timestamp",
        ],
        Cost::Append,
        |arguments, budget| add(&arguments[0], &arguments[1], budget),
    )
    .with_size(ResultSize::Sum),
    Function::new(
        &[
            "_-_(int, int) -> int",
            "_-_(uint, uint) -> uint",
            "_-_(double, double) -> double",
            "_-_(duration, duration) -> duration",
            "_-_(timestamp, duration) -> timestamp",
            "_-_(timestamp, timestamp) -> duration",
        ],
        Cost::Fixed(1),
        subtract,
    ),
    Function::new(
        &["_*_(int, int) -> int", "_*_(uint, uint) -> uint", "_*_(double, double) -> double"],
        Cost::Fixed(1),
        |arguments, _| match arguments {
            [Value::Int(a), Value::Int(b)] => int_or_overflow(a.checked_mul(*b)),
            [Value::Uint(a), Value::Uint(b)] => uint_or_overflow(a.checked_mul(*b)),
            [Value::Double(a), Value::Double(b)] => Ok(Value::Double(a * b)),
            _ => Err(Error::NoSuchOverload),
        },
    ),
    Function::new(
        &["_/_(int, int) -> int", "_/_(uint, uint) -> uint", "_/_(double, double) -> double"],
        Cost::Fixed(1),
        |arguments, _| match arguments {
            [Value::Int(_), Value::Int(0)] | [Value::Uint(_), Value::Uint(0)] => Err(Error::new("division by zero")),
            [Value::Int(a), Value::Int(b)] => int_or_overflow(a.checked_div(*b)),
            [Value::Uint(a), Value::Uint(b)] => uint_or_overflow(a.checked_div(*b)),
            [Value::Double(a), Value::Double(b)] => Ok(Value::Double(a / b)),
            _ => Err(Error::NoSuchOverload),
        },
    ),
    Function::new(
        &["_%_(int, int) -> int", "_%_(uint, uint) -> uint"],
        Cost::Fixed(1),
        |arguments, _| match arguments {
            [Value::Int(_), Value::Int(0)] | [Value::Uint(_), Value::Uint(0)] => Err(Error::new("modulus by zero")),
            [Value::Int(a), Value::Int(b)] => int_or_overflow(a.checked_rem(*b)),
            [Value::Uint(a), Value::Uint(b)] => uint_or_overflow(a.checked_rem(*b)),
            _ => Err(Error::NoSuchOverload),
        },
    ),
    Function::new(&["-_(int) -> int", "-_(double) -> double"], Cost::Fixed(1), |arguments, _| match arguments {
        [Value::Int(value)] => int_or_overflow(value.checked_neg()),
        [Value::Double(value)] => Ok(Value::Double(-value)),
        _ => Err(Error::NoSuchOverload),
    }),
    Function::new(&["!_(bool) -> bool"], Cost::Fixed(1), |arguments, _| match arguments {
        [Value::Bool(value)] => Ok((!value).into()),
        _ => Err(Error::NoSuchOverload),
    }),
];

fn operands<'a, 'v>(arguments: &'a [Value<'v>]) -> Result<&'a [Value<'v>; 2], Error> {
    arguments.try_into().map_err(|_| Error::NoSuchOverload)
}

fn compare_operands<'v>(arguments: &[Value<'v>], predicate: fn(Ordering) -> bool) -> Result<Value<'v>, Error> {
    let [a, b] = operands(arguments)?;
    Ok(predicate(compare_values(a, b)?).into())
}

fn is_in<'v>(arguments: &[Value<'v>], budget: &mut Budget) -> Result<Value<'v>, Error> {
    let found = match arguments {
        [item, Value::List(list)] => {
            for other in list.iter() {
                if equal(item, &other?, budget)? {
                    return Ok(true.into());
                }
            }
            false
        }
        [key, Value::Map(map)] => Key::from_value(key).is_some_and(|key| map.get(&key).is_some()),
        _ => return Err(Error::NoSuchOverload),
    };
    Ok(found.into())
}

/// `a + b`
pub(super) fn add<'v>(a: &Value<'v>, b: &Value<'v>, budget: &mut Budget) -> Result<Value<'v>, Error> {
    match (a, b) {
        (Value::Int(a), Value::Int(b)) => int_or_overflow(a.checked_add(*b)),
        (Value::Uint(a), Value::Uint(b)) => uint_or_overflow(a.checked_add(*b)),
        (Value::Double(a), Value::Double(b)) => Ok(Value::Double(a + b)),
        (Value::String(a), Value::String(b)) => Ok([&**a, &**b].concat().into()),
        (Value::Bytes(a), Value::Bytes(b)) => Ok(Value::Bytes([&**a, &**b].concat().into())),
        (Value::List(a), Value::List(b)) => List::concat(a, b, budget).map(Value::List),
        (Value::Duration(a), Value::Duration(b)) => Value::duration(a.checked_add(*b)),
        (Value::Timestamp(time), Value::Duration(duration)) | (Value::Duration(duration), Value::Timestamp(time)) => {
            Value::timestamp(time.checked_add(*duration).ok())
        }
        _ => Err(Error::NoSuchOverload),
    }
}

fn subtract<'v>(arguments: &[Value<'v>], _: &mut Budget) -> Result<Value<'v>, Error> {
    match arguments {
        [Value::Int(a), Value::Int(b)] => int_or_overflow(a.checked_sub(*b)),
        [Value::Uint(a), Value::Uint(b)] => uint_or_overflow(a.checked_sub(*b)),
        [Value::Double(a), Value::Double(b)] => Ok(Value::Double(a - b)),
        [Value::Duration(a), Value::Duration(b)] => Value::duration(a.checked_sub(*b)),
        [Value::Timestamp(time), Value::Duration(duration)] => Value::timestamp(time.checked_sub(*duration).ok()),
        [Value::Timestamp(a), Value::Timestamp(b)] => Value::duration(Some(a.duration_since(*b))),
        _ => Err(Error::NoSuchOverload),
    }
}

pub(super) fn int_or_overflow<'v>(value: Option<i64>) -> Result<Value<'v>, Error> {
    value.map(Value::Int).ok_or_else(|| Error::new("integer overflow"))
}

pub(super) fn uint_or_overflow<'v>(value: Option<u64>) -> Result<Value<'v>, Error> {
    value.map(Value::Uint).ok_or_else(|| Error::new("unsigned integer overflow"))
}
