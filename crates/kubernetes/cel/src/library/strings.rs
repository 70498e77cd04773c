//! String functions. Indices count characters, not bytes.

use super::Function;
use super::cost::{Cost, ResultSize};
use super::printf::format;
use crate::bounds::scale;
use crate::budget::Budget;
use crate::error::Error;
use crate::value::{Text, Value};

pub(super) const FUNCTIONS: &[Function] = &[
    Function::new(&["(string).contains(string) -> bool"], Cost::Search, |arguments, _| {
        with_two_strings(arguments, |text, part| text.contains(part).into())
    }),
    Function::new(&["(string).startsWith(string) -> bool"], Cost::PrefixOrSuffix, |arguments, _| {
        with_two_strings(arguments, |text, part| text.starts_with(part).into())
    }),
    Function::new(&["(string).endsWith(string) -> bool"], Cost::PrefixOrSuffix, |arguments, _| {
        with_two_strings(arguments, |text, part| text.ends_with(part).into())
    }),
    Function::new(&["(string).charAt(int) -> string"], Cost::SelfCharged(1), char_at).with_size(ResultSize::AtMost(4)),
    Function::new(
        &["(string).indexOf(string) -> int", "(string).indexOf(string, int) -> int"],
        Cost::Scan,
        |arguments, _| index_of(arguments),
    ),
    Function::new(
        &["(string).lastIndexOf(string) -> int", "(string).lastIndexOf(string, int) -> int"],
        Cost::Scan,
        |arguments, _| last_index_of(arguments),
    ),
    Function::new(&["(string).lowerAscii() -> string"], Cost::Traverse(1), |arguments, _| {
        with_string(arguments, |text| text.to_ascii_lowercase().into())
    })
    .with_size(ResultSize::SameAsFirstArgument),
    Function::new(&["(string).upperAscii() -> string"], Cost::Traverse(1), |arguments, _| {
        with_string(arguments, |text| text.to_ascii_uppercase().into())
    })
    .with_size(ResultSize::SameAsFirstArgument),
    Function::new(&["(string).trim() -> string"], Cost::Traverse(1), |arguments, _| {
        with_string(arguments, |text| text.trim().to_owned().into())
    })
    .with_size(ResultSize::SameAsFirstArgument),
    Function::new(&["(string).reverse() -> string"], Cost::Traverse(1), |arguments, _| {
        with_string(arguments, |text| text.chars().rev().collect::<String>().into())
    })
    .with_size(ResultSize::SameAsFirstArgument),
    Function::new(
        &["(string).substring(int) -> string", "(string).substring(int, int) -> string"],
        Cost::Traverse(1),
        substring,
    )
    .with_size(ResultSize::SameAsFirstArgument),
    Function::new(
        &["(string).replace(string, string) -> string", "(string).replace(string, string, int) -> string"],
        Cost::Traverse(2),
        replace,
    )
    .with_size(ResultSize::Replaced),
    Function::new(
        &["(string).split(string) -> list(string)", "(string).split(string, int) -> list(string)"],
        Cost::Traverse(2),
        split,
    )
    .with_size(ResultSize::Substrings),
    Function::new(&["(list(string)).join() -> string", "(list(string)).join(string) -> string"], Cost::Join, join)
        .with_size(ResultSize::Joined),
    Function::new(&["strings.quote(string) -> string"], Cost::Traverse(1), |arguments, _| {
        with_string(arguments, |text| quote(text).into())
    })
    .with_size(ResultSize::Quoted),
    // Escapes a key for use in a JSON pointer.
    Function::new(&["jsonpatch.escapeKey(string) -> string"], Cost::Traverse(1), |arguments, _| {
        with_string(arguments, |text| text.replace('~', "~0").replace('/', "~1").into())
    })
    .with_size(ResultSize::Quoted),
    Function::new(&["(string).format(list(dyn)) -> string"], Cost::Traverse(1), |arguments, budget| match arguments {
        [Value::String(text), Value::List(list)] => format(text, list, budget).map(Value::from),
        _ => Err(Error::NoSuchOverload),
    }),
];

fn with_string<'v>(arguments: &[Value<'v>], run: fn(&str) -> Value<'v>) -> Result<Value<'v>, Error> {
    match arguments {
        [Value::String(text)] => Ok(run(text)),
        _ => Err(Error::NoSuchOverload),
    }
}

fn with_two_strings<'v>(arguments: &[Value<'v>], run: fn(&str, &str) -> Value<'v>) -> Result<Value<'v>, Error> {
    match arguments {
        [Value::String(a), Value::String(b)] => Ok(run(a, b)),
        _ => Err(Error::NoSuchOverload),
    }
}

fn out_of_range(index: i64) -> Error {
    Error::new(format!("index out of range: {index}"))
}

/// The byte offset of the character at `index`, which may be the end.
fn byte_offset(text: &str, index: i64) -> Result<usize, Error> {
    let char_index = usize::try_from(index).map_err(|_| out_of_range(index))?;
    let mut boundaries = text.char_indices().map(|(position, _)| position).chain([text.len()]);
    boundaries.nth(char_index).ok_or_else(|| out_of_range(index))
}

/// Converts a byte offset to a character index, or `None` to -1.
fn char_index_value<'v>(text: &str, offset: Option<usize>) -> Value<'v> {
    Value::Int(offset.map_or(-1, |offset| i64::try_from(text[..offset].chars().count()).unwrap_or(i64::MAX)))
}

fn char_at<'v>(arguments: &[Value<'v>], budget: &mut Budget) -> Result<Value<'v>, Error> {
    let [Value::String(text), Value::Int(index)] = arguments else { return Err(Error::NoSuchOverload) };
    let position = usize::try_from(*index).map_or(0, |index| index.min(text.len()));
    budget.charge(1 + position as u64 / 10)?;
    let position = byte_offset(text, *index)?;
    Ok(text[position..].chars().next().map(String::from).unwrap_or_default().into())
}

fn index_of<'v>(arguments: &[Value<'v>]) -> Result<Value<'v>, Error> {
    let (text, needle, from) = match arguments {
        [Value::String(text), Value::String(needle)] => (text, needle, 0),
        [Value::String(text), Value::String(needle), Value::Int(from)] => (text, needle, *from),
        _ => return Err(Error::NoSuchOverload),
    };
    let from = byte_offset(text, from)?;
    Ok(char_index_value(text, text[from..].find(&**needle).map(|position| from + position)))
}

fn last_index_of<'v>(arguments: &[Value<'v>]) -> Result<Value<'v>, Error> {
    let (text, needle, max_start) = match arguments {
        [Value::String(text), Value::String(needle)] => (text, needle, text.len()),
        [Value::String(text), Value::String(needle), Value::Int(max_start)] => {
            (text, needle, byte_offset(text, *max_start)?)
        }
        _ => return Err(Error::NoSuchOverload),
    };
    // A match may start at `max_start` and extend beyond it.
    let end = max_start.saturating_add(needle.len()).min(text.len());
    let end = (end..=text.len()).find(|position| text.is_char_boundary(*position)).unwrap_or(text.len());
    Ok(char_index_value(text, text[..end].rfind(&**needle).filter(|position| *position <= max_start)))
}

fn substring<'v>(arguments: &[Value<'v>], _: &mut Budget) -> Result<Value<'v>, Error> {
    let (text, start, end) = match arguments {
        [Value::String(text), Value::Int(start)] => (text, *start, None),
        [Value::String(text), Value::Int(start), Value::Int(end)] => (text, *start, Some(*end)),
        _ => return Err(Error::NoSuchOverload),
    };
    if let Some(end) = end
        && start > end
    {
        return Err(Error::new(format!("invalid substring range. start: {start}, end: {end}")));
    }
    let from = byte_offset(text, start)?;
    let to = end.map_or(Ok(text.len()), |end| byte_offset(text, end))?;
    Ok(match text {
        Text::Borrowed(text) => Value::from(&text[from..to]),
        Text::Shared(text) => text[from..to].to_owned().into(),
    })
}

fn replace<'v>(arguments: &[Value<'v>], budget: &mut Budget) -> Result<Value<'v>, Error> {
    let (text, old, new, limit) = match arguments {
        [Value::String(text), Value::String(old), Value::String(new)] => (text, old, new, usize::MAX),
        [Value::String(text), Value::String(old), Value::String(new), Value::Int(limit)] => {
            (text, old, new, usize::try_from(*limit).unwrap_or(usize::MAX))
        }
        _ => return Err(Error::NoSuchOverload),
    };
    // Charge for growth, since the result can be much larger than the input.
    let count = text.matches(&**old).take(limit).count();
    budget.charge_bytes(count.saturating_mul(new.len()).saturating_sub(text.len()))?;
    Ok(text.replacen(&**old, new, limit).into())
}

fn split<'v>(arguments: &[Value<'v>], budget: &mut Budget) -> Result<Value<'v>, Error> {
    let (text, separator, limit) = match arguments {
        [Value::String(text), Value::String(separator)] => (text, separator, usize::MAX),
        [Value::String(text), Value::String(separator), Value::Int(limit)] => {
            (text, separator, usize::try_from(*limit).unwrap_or(usize::MAX))
        }
        _ => return Err(Error::NoSuchOverload),
    };
    let mut parts: Vec<&str> = Vec::new();
    if separator.is_empty() {
        // Every character is a part; the last part is the rest.
        let mut rest = &**text;
        while let Some(first) = rest.chars().next().filter(|_| parts.len() < limit) {
            let length = if parts.len() + 1 == limit { rest.len() } else { first.len_utf8() };
            parts.push(&rest[..length]);
            rest = &rest[length..];
        }
    } else {
        parts.extend(text.splitn(limit, &**separator));
    }
    budget.charge(parts.len() as u64 / 10)?;
    Ok(Value::list(parts.into_iter().map(|part| substring_value(text, part)).collect()))
}

/// A part of `text`, borrowed if the text is.
pub(super) fn substring_value<'v>(text: &Text<'v>, part: &str) -> Value<'v> {
    let borrowed = || {
        let Text::Borrowed(whole) = text else { return None };
        let start = (part.as_ptr() as usize).checked_sub(whole.as_ptr() as usize)?;
        whole.get(start..start + part.len()).filter(|found| *found == part)
    };
    borrowed().map_or_else(|| part.to_owned().into(), Value::from)
}

fn join<'v>(arguments: &[Value<'v>], budget: &mut Budget) -> Result<Value<'v>, Error> {
    let (list, separator) = match arguments {
        [Value::List(list)] => (list, ""),
        [Value::List(list), Value::String(separator)] => (list, &**separator),
        _ => return Err(Error::NoSuchOverload),
    };
    let mut strings = Vec::with_capacity(list.len());
    for item in list.iter() {
        let Value::String(text) = item? else { return Err(Error::NoSuchOverload) };
        strings.push(text);
    }
    let strings: Vec<&str> = strings.iter().map(|text| &**text).collect();
    let length = strings.iter().map(|text| text.len()).sum::<usize>();
    let length = strings.len().saturating_sub(1).saturating_mul(separator.len()).saturating_add(length);
    // Charge for reading and writing the bytes, with a minimum per item for empty strings.
    budget.charge(scale(length as u64, 0.2).max(strings.len() as u64 / 10))?;
    Ok(strings.join(separator).into())
}

/// Formats `text` as a double-quoted CEL literal.
fn quote(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('"');
    for c in text.chars() {
        match c {
            '\u{7}' => quoted.push_str("\\a"),
            '\u{8}' => quoted.push_str("\\b"),
            '\u{c}' => quoted.push_str("\\f"),
            '\n' => quoted.push_str("\\n"),
            '\r' => quoted.push_str("\\r"),
            '\t' => quoted.push_str("\\t"),
            '\u{b}' => quoted.push_str("\\v"),
            '\\' => quoted.push_str("\\\\"),
            '"' => quoted.push_str("\\\""),
            c => quoted.push(c),
        }
    }
    quoted.push('"');
    quoted
}
