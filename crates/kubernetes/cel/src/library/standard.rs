//! Sizes, types and conversions between types.

use super::cost::{Cost, ResultSize};
use super::operators::{int_or_overflow, uint_or_overflow};
use super::{Function, time};
use crate::budget::Budget;
use crate::error::Error;
use crate::value::Value;

/// Upper bound on the length of a formatted number, time or address.
const MAX_FORMATTED_BYTES: u64 = 50;

pub(super) const FUNCTIONS: &[Function] = &[
    Function::new(
        &[
            "size(string) -> int",
            "size(bytes) -> int",
            "size(list(A)) -> int",
            "size(map(A, B)) -> int",
            "(string).size() -> int",
            "(bytes).size() -> int",
            "(list(A)).size() -> int",
            "(map(A, B)).size() -> int",
        ],
        Cost::Fixed(1),
        size,
    ),
    Function::new(&["type(A) -> type"], Cost::Fixed(1), |arguments, _| match arguments {
        [value] => Ok(Value::Type(value.type_name())),
        _ => Err(Error::NoSuchOverload),
    }),
    Function::new(&["dyn(A) -> dyn"], Cost::Fixed(1), |arguments, _| match arguments {
        [value] => Ok(value.clone()),
        _ => Err(Error::NoSuchOverload),
    })
    .with_size(ResultSize::SameAsFirstArgument),
    Function::new(&["bool(bool) -> bool", "bool(string) -> bool"], Cost::Fixed(1), |arguments, _| match arguments {
        [Value::Bool(value)] => Ok((*value).into()),
        [Value::String(text)] => match &**text {
            "true" | "True" | "TRUE" | "t" | "1" => Ok(true.into()),
            "false" | "False" | "FALSE" | "f" | "0" => Ok(false.into()),
            _ => Err(conversion_error("string", "bool")),
        },
        _ => Err(Error::NoSuchOverload),
    }),
    Function::new(
        &[
            "int(int) -> int",
            "int(uint) -> int",
            "int(double) -> int",
            "int(string) -> int",
            "int(timestamp) -> int",
            "int(duration) -> int",
        ],
        Cost::Fixed(1),
        to_int,
    ),
    Function::new(
        &["uint(uint) -> uint", "uint(int) -> uint", "uint(double) -> uint", "uint(string) -> uint"],
        Cost::Fixed(1),
        to_uint,
    ),
    Function::new(
        &["double(double) -> double", "double(int) -> double", "double(uint) -> double", "double(string) -> double"],
        Cost::Fixed(1),
        to_double,
    ),
    Function::new(&["string(string) -> string"], Cost::Fixed(1), |arguments, _| match arguments {
        [Value::String(text)] => Ok(Value::String(text.clone())),
        _ => Err(Error::NoSuchOverload),
    })
    .with_size(ResultSize::SameAsFirstArgument),
    Function::new(
        &[
            "string(bool) -> string",
            "string(int) -> string",
            "string(uint) -> string",
            "string(double) -> string",
            "string(timestamp) -> string",
            "string(duration) -> string",
            "string(IP) -> string",
            "string(CIDR) -> string",
        ],
        Cost::Fixed(1),
        |arguments, _| match arguments {
            [value] => value_to_string(value).map(Value::from).ok_or(Error::NoSuchOverload),
            _ => Err(Error::NoSuchOverload),
        },
    )
    .with_size(ResultSize::AtMost(MAX_FORMATTED_BYTES)),
    Function::new(&["string(bytes) -> string"], Cost::Traverse(1), |arguments, _| match arguments {
        [Value::Bytes(bytes)] => match std::str::from_utf8(bytes) {
            Ok(text) => Ok(text.to_owned().into()),
            Err(_) => Err(Error::new("invalid UTF-8 in bytes, cannot convert to string")),
        },
        _ => Err(Error::NoSuchOverload),
    })
    .with_size(ResultSize::SameAsFirstArgument),
    Function::new(&["bytes(bytes) -> bytes"], Cost::Fixed(1), |arguments, _| match arguments {
        [Value::Bytes(bytes)] => Ok(Value::Bytes(bytes.clone())),
        _ => Err(Error::NoSuchOverload),
    })
    .with_size(ResultSize::SameAsFirstArgument),
    Function::new(&["bytes(string) -> bytes"], Cost::Traverse(1), |arguments, _| match arguments {
        [Value::String(text)] => Ok(Value::Bytes(text.as_bytes().into())),
        _ => Err(Error::NoSuchOverload),
    })
    .with_size(ResultSize::SameAsFirstArgument),
];

fn size<'v>(arguments: &[Value<'v>], budget: &mut Budget) -> Result<Value<'v>, Error> {
    let size = match arguments {
        [Value::String(text)] => {
            // Counting characters is cheap but takes linear time.
            budget.charge(text.len() as u64 / 1000)?;
            text.chars().count()
        }
        [Value::Bytes(bytes)] => bytes.len(),
        [Value::List(list)] => list.len(),
        [Value::Map(map)] => map.len(),
        _ => return Err(Error::NoSuchOverload),
    };
    int_or_overflow(i64::try_from(size).ok())
}

fn conversion_error(from: &str, to: &str) -> Error {
    Error::new(format!("type conversion error from '{from}' to '{to}'"))
}

fn to_int<'v>(arguments: &[Value<'v>], _: &mut Budget) -> Result<Value<'v>, Error> {
    int_or_overflow(match arguments {
        [Value::Int(value)] => Some(*value),
        [Value::Uint(value)] => i64::try_from(*value).ok(),
        // The bounds are exclusive because out-of-range values also round to them.
        [Value::Double(value)] => (*value > i64::MIN as f64 && *value < i64::MAX as f64).then_some(*value as i64),
        [Value::String(text)] => Some(text.parse().map_err(|_| conversion_error("string", "int"))?),
        [Value::Timestamp(time)] => Some(time::unix_seconds(*time)),
        [Value::Duration(duration)] => i64::try_from(duration.as_nanos()).ok(),
        _ => return Err(Error::NoSuchOverload),
    })
}

fn to_uint<'v>(arguments: &[Value<'v>], _: &mut Budget) -> Result<Value<'v>, Error> {
    uint_or_overflow(match arguments {
        [Value::Uint(value)] => Some(*value),
        [Value::Int(value)] => u64::try_from(*value).ok(),
        [Value::Double(value)] => (*value >= 0.0 && *value < u64::MAX as f64).then_some(*value as u64),
        [Value::String(text)] => Some(text.parse().map_err(|_| conversion_error("string", "uint"))?),
        _ => return Err(Error::NoSuchOverload),
    })
}

fn to_double<'v>(arguments: &[Value<'v>], _: &mut Budget) -> Result<Value<'v>, Error> {
    Ok(Value::Double(match arguments {
        [Value::Double(value)] => *value,
        [Value::Int(value)] => *value as f64,
        [Value::Uint(value)] => *value as f64,
        [Value::String(text)] => text.parse().map_err(|_| conversion_error("string", "double"))?,
        _ => return Err(Error::NoSuchOverload),
    }))
}

/// Converts a value as `string()` does. Returns `None` for unsupported types, including bytes, which may not be UTF-8.
pub(crate) fn value_to_string(value: &Value<'_>) -> Option<String> {
    Some(match value {
        Value::Bool(value) => value.to_string(),
        Value::Int(value) => value.to_string(),
        Value::Uint(value) => value.to_string(),
        Value::Double(value) => format_double(*value),
        Value::String(text) | Value::Type(text) => (**text).to_owned(),
        Value::Timestamp(time) => format!("{time}Z"),
        Value::Duration(duration) => time::format_duration(*duration),
        Value::Opaque(opaque) => opaque.text()?,
        _ => return None,
    })
}

/// Formats the shortest round-trip representation, using an exponent where Go's `%g` does.
fn format_double(value: f64) -> String {
    if !value.is_finite() {
        return if value.is_nan() {
            "NaN"
        } else if value > 0.0 {
            "+Inf"
        } else {
            "-Inf"
        }
        .to_owned();
    }
    let scientific = format!("{value:e}");
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or_default();
    if !(-4..6).contains(&exponent) {
        let sign = if exponent < 0 { '-' } else { '+' };
        return format!("{mantissa}e{sign}{:02}", exponent.unsigned_abs());
    }
    value.to_string()
}
