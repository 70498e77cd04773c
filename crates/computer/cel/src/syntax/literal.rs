//! Reads the values of literal tokens.

use std::str::Chars;

/// A literal value.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Literal {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    String(String),
    Bytes(Vec<u8>),
}

/// Parses an integer literal, negating it if `negative` is set.
pub(super) fn int(text: &str, negative: bool) -> Option<Literal> {
    let magnitude = magnitude(text)?;
    let value = if negative { 0i64.checked_sub_unsigned(magnitude) } else { i64::try_from(magnitude).ok() };
    value.map(Literal::Int)
}

pub(super) fn uint(text: &str) -> Option<Literal> {
    magnitude(text.trim_end_matches(['u', 'U'])).map(Literal::Uint)
}

pub(super) fn double(text: &str, negative: bool) -> Option<Literal> {
    let value: f64 = text.parse().ok()?;
    value.is_finite().then_some(Literal::Double(if negative { -value } else { value }))
}

fn magnitude(text: &str) -> Option<u64> {
    match text.strip_prefix("0x").or_else(|| text.strip_prefix("0X")) {
        Some(hex) => u64::from_str_radix(hex, 16).ok(),
        None => text.parse().ok(),
    }
}

/// Reads a string or bytes literal with its prefix and quotes.
///
/// # Errors
///
/// Fails on an invalid escape sequence.
pub(super) fn string(token: &str) -> Result<Literal, &'static str> {
    let (prefix, quoted) = token.split_at(token.find(['\'', '"']).unwrap_or_default());
    let bytes = prefix.contains(['b', 'B']);
    let quotes = if quoted.len() >= 6 && (quoted.starts_with("'''") || quoted.starts_with("\"\"\"")) { 3 } else { 1 };
    let text = quoted.get(quotes..quoted.len().saturating_sub(quotes)).unwrap_or_default();
    // Normalize line endings.
    let text = if text.contains('\r') { text.replace("\r\n", "\n").replace('\r', "\n") } else { text.to_owned() };
    if prefix.contains(['r', 'R']) || !text.contains('\\') {
        return Ok(if bytes { Literal::Bytes(text.into_bytes()) } else { Literal::String(text) });
    }
    let mut out = Vec::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match if c == '\\' { escape(&mut chars, bytes)? } else { Unit::Char(c) } {
            Unit::Char(c) => out.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()),
            Unit::Byte(byte) => out.push(byte),
        }
    }
    if bytes {
        return Ok(Literal::Bytes(out));
    }
    String::from_utf8(out).map(Literal::String).map_err(|_| "invalid unicode code point")
}

enum Unit {
    Char(char),
    Byte(u8),
}

/// Decodes an escape sequence. In a bytes literal, a numeric escape is a byte instead of a code point.
fn escape(chars: &mut Chars<'_>, bytes: bool) -> Result<Unit, &'static str> {
    let numeric = |value: u32| match u8::try_from(value) {
        Ok(byte) if bytes => Ok(Unit::Byte(byte)),
        _ => char::from_u32(value).map(Unit::Char).ok_or("invalid unicode code point"),
    };
    let c = chars.next().ok_or("unable to unescape string, found '\\' as last character")?;
    Ok(Unit::Char(match c {
        'a' => '\u{7}',
        'b' => '\u{8}',
        'f' => '\u{c}',
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'v' => '\u{b}',
        '\\' | '\'' | '"' | '`' | '?' => c,
        'x' | 'X' => return numeric(digits(chars, 2, 16, 0)?),
        'u' if !bytes => return numeric(digits(chars, 4, 16, 0)?),
        'U' if !bytes => return numeric(digits(chars, 8, 16, 0)?),
        '0'..='3' => return numeric(digits(chars, 2, 8, c as u32 - '0' as u32)?),
        _ => return Err("unable to unescape string"),
    }))
}

fn digits(chars: &mut Chars<'_>, count: usize, radix: u32, start: u32) -> Result<u32, &'static str> {
    (0..count).try_fold(start, |value, _| {
        let digit = chars.next().and_then(|c| c.to_digit(radix)).ok_or("unable to unescape string")?;
        value.checked_mul(radix).and_then(|value| value.checked_add(digit)).ok_or("unable to unescape string")
    })
}
