//! Functions on optional values.

use super::Function;
use super::cost::Cost;
use crate::error::Error;
use crate::value::Value;

pub(super) const FUNCTIONS: &[Function] = &[
    Function::new(&["optional.of(A) -> optional(A)"], Cost::Fixed(1), |arguments, _| match arguments {
        [value] => Ok(Value::some(value.clone())),
        _ => Err(Error::NoSuchOverload),
    }),
    Function::new(&["optional.ofNonZeroValue(A) -> optional(A)"], Cost::Fixed(1), |arguments, _| match arguments {
        [value] if is_zero(value) => Ok(Value::Optional(None)),
        [value] => Ok(Value::some(value.clone())),
        _ => Err(Error::NoSuchOverload),
    }),
    Function::new(&["optional.none() -> optional(A)"], Cost::Fixed(1), |_, _| Ok(Value::Optional(None))),
    Function::new(&["(optional(A)).hasValue() -> bool"], Cost::Fixed(1), |arguments, _| match arguments {
        [Value::Optional(value)] => Ok(value.is_some().into()),
        _ => Err(Error::NoSuchOverload),
    }),
    Function::new(&["(optional(A)).value() -> A"], Cost::Fixed(1), |arguments, _| match arguments {
        [Value::Optional(Some(value))] => Ok((**value).clone()),
        [Value::Optional(None)] => Err(Error::new("optional.none() dereference")),
        _ => Err(Error::NoSuchOverload),
    }),
    Function::new(&["(optional(A)).or(optional(A)) -> optional(A)"], Cost::Fixed(0), |arguments, _| match arguments {
        [Value::Optional(None), other @ Value::Optional(_)] => Ok(other.clone()),
        [value @ Value::Optional(Some(_)), _] => Ok(value.clone()),
        _ => Err(Error::NoSuchOverload),
    })
    .lazy(),
    Function::new(&["(optional(A)).orValue(A) -> A"], Cost::Fixed(0), |arguments, _| match arguments {
        [Value::Optional(Some(value)), _] => Ok((**value).clone()),
        [Value::Optional(None), other] => Ok(other.clone()),
        _ => Err(Error::NoSuchOverload),
    })
    .lazy(),
    Function::new(
        &["optional.unwrap(list(optional(A))) -> list(A)", "(list(optional(A))).unwrapOpt() -> list(A)"],
        Cost::Copy,
        |arguments, _| {
            let [Value::List(list)] = arguments else { return Err(Error::NoSuchOverload) };
            let mut values = Vec::new();
            for item in list.iter() {
                match item? {
                    Value::Optional(Some(value)) => values.push((*value).clone()),
                    Value::Optional(None) => {}
                    _ => return Err(Error::NoSuchOverload),
                }
            }
            Ok(Value::list(values))
        },
    )
    .with_default_estimate(),
];

/// Whether `value` is the zero value of its type.
fn is_zero(value: &Value<'_>) -> bool {
    match value {
        Value::Null | Value::Optional(None) => true,
        Value::Bool(value) => !value,
        Value::Int(value) => *value == 0,
        Value::Uint(value) => *value == 0,
        Value::Double(value) => *value == 0.0,
        Value::String(text) => text.is_empty(),
        Value::Bytes(bytes) => bytes.is_empty(),
        Value::Duration(duration) => duration.is_zero(),
        Value::List(list) => list.is_empty(),
        Value::Map(map) => map.is_empty(),
        Value::Object(object) => object.len() == 0,
        _ => false,
    }
}
