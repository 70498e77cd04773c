//! `string.format`: a template with clauses such as `%s`, `%d` and `%.3f`.
//!
//! `%f` and `%e` use the `en_US` locale, as in Kubernetes: `1,234.500` and `1.234500 × 10⁰³`.

use super::standard::value_to_string;
use super::time::format_duration;
use crate::budget::Budget;
use crate::error::Error;
use crate::value::{Key, List, Map, Value};

/// Default number of decimal places.
const DEFAULT_PRECISION: usize = 6;
/// Maximum number of decimal places.
const MAX_PRECISION: usize = 1000;

/// Fills the clauses of `template` with `arguments`, one after the other.
pub(super) fn format(template: &str, arguments: &List<'_>, budget: &mut Budget) -> Result<String, Error> {
    let mut out = String::with_capacity(template.len());
    let mut rest = template;
    let mut argument_index = 0;
    while let Some(index) = rest.find('%') {
        out.push_str(&rest[..index]);
        rest = &rest[index + 1..];
        if let Some(after) = rest.strip_prefix('%') {
            out.push('%');
            rest = after;
            continue;
        }
        let argument = arguments
            .get(argument_index)
            .ok_or_else(|| Error::new(format!("index {argument_index} out of range")))??;
        argument_index += 1;
        let (precision, verb, after) = parse_clause(rest)?;
        rest = after;
        budget.charge(1 + precision.unwrap_or_default() as u64 / 10)?;
        let formatted = match verb {
            's' => format_string(&argument, budget),
            'd' => format_decimal(&argument),
            'f' => as_float(&argument, "fixed-point")
                .map(|value| format_fixed(value, precision.unwrap_or(DEFAULT_PRECISION))),
            'e' => as_float(&argument, "scientific")
                .map(|value| format_scientific(value, precision.unwrap_or(DEFAULT_PRECISION))),
            'b' => match &argument {
                Value::Bool(value) => Ok(if *value { "1" } else { "0" }.to_owned()),
                value => format_integer(value, |sign, value| format!("{sign}{value:b}"))
                    .ok_or_else(|| type_error("only integers and bools can be formatted as binary", value)),
            },
            'o' => format_integer(&argument, |sign, value| format!("{sign}{value:o}"))
                .ok_or_else(|| type_error("octal clause can only be used on integers", &argument)),
            'x' => format_hex(&argument, budget),
            'X' => format_hex(&argument, budget).map(|text| text.to_ascii_uppercase()),
            other => {
                let message = format!("could not parse formatting clause: unrecognized formatting clause \"{other}\"");
                return Err(Error::new(message));
            }
        };
        out.push_str(&formatted.map_err(|error| match error {
            Error::Failed(message) => Error::new(format!("error during formatting: {message}")),
            error => error,
        })?);
    }
    out.push_str(rest);
    Ok(out)
}

/// Parses a clause into its precision, its verb and the remaining input.
fn parse_clause(rest: &str) -> Result<(Option<usize>, char, &str), Error> {
    let error_with = |message: &str| Error::new(format!("could not parse formatting clause: {message}"));
    let (precision, rest) = match rest.strip_prefix('.') {
        Some(rest) => {
            let length = rest.bytes().take_while(u8::is_ascii_digit).count();
            let precision = rest[..length].parse().ok().filter(|precision| *precision <= MAX_PRECISION);
            (Some(precision.ok_or_else(|| error_with("error while parsing precision"))?), &rest[length..])
        }
        None => (None, rest),
    };
    let verb = rest.chars().next().ok_or_else(|| error_with("unexpected end of string"))?;
    Ok((precision, verb, &rest[verb.len_utf8()..]))
}

fn type_error(rule: &str, value: &Value<'_>) -> Error {
    Error::new(format!("{rule}, was given {}", &*value.type_name()))
}

/// Formats a value for the `%s` clause.
fn format_string(value: &Value<'_>, budget: &mut Budget) -> Result<String, Error> {
    budget.charge_bytes(value.size())?;
    match value {
        Value::Null => Ok("null".into()),
        Value::Bytes(bytes) => Ok(String::from_utf8_lossy(bytes).into_owned()),
        Value::List(list) => budget.nested(|budget| format_list(list, budget)),
        Value::Map(map) => budget.nested(|budget| format_map(map, budget)),
        Value::Object(_) | Value::Optional(_) | Value::Opaque(_) => Err(type_error(
            "string clause can only be used on strings, bools, bytes, ints, doubles, maps, lists, types, durations, \
             and timestamps",
            value,
        )),
        value => value_to_string(value).ok_or(Error::NoSuchOverload),
    }
}

/// A value inside a list or a map, written as a literal of the language.
fn format_literal(value: &Value<'_>, budget: &mut Budget) -> Result<String, Error> {
    Ok(match value {
        Value::String(text) => {
            budget.charge_bytes(text.len())?;
            format!("{:?}", &**text)
        }
        Value::Bytes(_) => format!("b{:?}", format_string(value, budget)?),
        Value::Double(number) if number.is_finite() => format!("{number:.DEFAULT_PRECISION$}"),
        Value::Double(_) => format!("{:?}", value_to_string(value).unwrap_or_default()),
        Value::Timestamp(time) => format!("timestamp(\"{time}Z\")"),
        Value::Duration(duration) => format!("duration(\"{}\")", format_duration(*duration)),
        Value::Object(_) | Value::Optional(_) | Value::Opaque(_) => {
            return Err(Error::new(format!("no formatting function for {}", &*value.type_name())));
        }
        value => format_string(value, budget)?,
    })
}

fn format_list(list: &List<'_>, budget: &mut Budget) -> Result<String, Error> {
    budget.charge(1)?;
    let items = list.iter().map(|item| format_literal(&item?, budget)).collect::<Result<Vec<_>, _>>()?;
    Ok(format!("[{}]", items.join(", ")))
}

fn format_map(map: &Map<'_>, budget: &mut Budget) -> Result<String, Error> {
    budget.charge(1)?;
    let mut entries = Vec::with_capacity(map.len());
    for (key, value) in map.entries() {
        let key = match &key {
            Key::String(text) => format!("{:?}", &**text),
            key => value_to_string(&key.to_value()).unwrap_or_default(),
        };
        entries.push((key, format_literal(&value?, budget)?));
    }
    entries.sort_by(|(a, _), (b, _)| a.cmp(b));
    let entries: Vec<String> = entries.into_iter().map(|(key, value)| format!("{key}:{value}")).collect();
    Ok(format!("{{{}}}", entries.join(", ")))
}

fn format_decimal(value: &Value<'_>) -> Result<String, Error> {
    format_integer(value, |sign, value| format!("{sign}{value}"))
        .ok_or_else(|| type_error("decimal clause can only be used on integers", value))
}

fn format_integer(value: &Value<'_>, write: fn(&str, u64) -> String) -> Option<String> {
    match value {
        Value::Int(value) => Some(write(if *value < 0 { "-" } else { "" }, value.unsigned_abs())),
        Value::Uint(value) => Some(write("", *value)),
        _ => None,
    }
}

fn format_hex(value: &Value<'_>, budget: &mut Budget) -> Result<String, Error> {
    let bytes = match value {
        Value::String(text) => text.as_bytes(),
        Value::Bytes(bytes) => bytes,
        value => {
            return format_integer(value, |sign, value| format!("{sign}{value:x}"))
                .ok_or_else(|| type_error("only integers, byte buffers, and strings can be formatted as hex", value));
        }
    };
    budget.charge_bytes(2 * bytes.len())?;
    Ok(data_encoding::HEXLOWER.encode(bytes))
}

/// Accepts a double or the strings `NaN`, `Infinity` and `-Infinity`.
fn as_float(value: &Value<'_>, clause: &str) -> Result<f64, Error> {
    match (value, value.as_str()) {
        (Value::Double(value), _) => Ok(*value),
        (_, Some("NaN")) => Ok(f64::NAN),
        (_, Some("Infinity")) => Ok(f64::INFINITY),
        (_, Some("-Infinity")) => Ok(f64::NEG_INFINITY),
        _ => Err(type_error(&format!("{clause} clause can only be used on doubles"), value)),
    }
}

fn format_non_finite(value: f64) -> &'static str {
    match value {
        value if value.is_nan() => "NaN",
        value if value > 0.0 => "∞",
        _ => "-∞",
    }
}

fn format_fixed(value: f64, precision: usize) -> String {
    if !value.is_finite() {
        return format_non_finite(value).into();
    }
    let formatted = format!("{value:.precision$}");
    let (sign, digits) = formatted.strip_prefix('-').map_or(("", &*formatted), |digits| ("-", digits));
    let integer_digits = digits.split('.').next().map_or(0, str::len);
    let mut out = sign.to_owned();
    for (index, c) in digits.chars().enumerate() {
        if index > 0 && index < integer_digits && (integer_digits - index).is_multiple_of(3) {
            out.push(',');
        }
        out.push(c);
    }
    out
}

fn format_scientific(value: f64, precision: usize) -> String {
    if !value.is_finite() {
        return format_non_finite(value).into();
    }
    let formatted = format!("{value:.precision$e}");
    let (mantissa, exponent) = formatted.split_once('e').unwrap_or((&formatted, "0"));
    let (sign, digits) = exponent.strip_prefix('-').map_or(("", exponent), |digits| ("⁻", digits));
    let superscript = format!("{digits:0>2}")
        .bytes()
        .filter_map(|digit| "⁰¹²³⁴⁵⁶⁷⁸⁹".chars().nth(usize::from(digit - b'0')))
        .collect::<String>();
    format!("{mantissa}\u{202f}×\u{202f}10{sign}{superscript}")
}
