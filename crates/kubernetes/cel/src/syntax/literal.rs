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
pub(super) fn parse_int(text: &str, negative: bool) -> Option<Literal> {
    let magnitude = parse_magnitude(text)?;
    let value = if negative { 0i64.checked_sub_unsigned(magnitude) } else { i64::try_from(magnitude).ok() };
    value.map(Literal::Int)
}

pub(super) fn parse_uint(text: &str) -> Option<Literal> {
    parse_magnitude(text.trim_end_matches(['u', 'U'])).map(Literal::Uint)
}

pub(super) fn parse_double(text: &str, negative: bool) -> Option<Literal> {
    let value: f64 = text.parse().ok()?;
    value.is_finite().then_some(Literal::Double(if negative { -value } else { value }))
}

fn parse_magnitude(text: &str) -> Option<u64> {
    match text.strip_prefix("0x").or_else(|| text.strip_prefix("0X")) {
        Some(hex) => u64::from_str_radix(hex, 16).ok(),
        None => text.parse().ok(),
    }
}

/// Reads a string or bytes literal with its prefix and quotes.
pub(super) fn parse_string(token: &str) -> Result<Literal, &'static str> {
    let (prefix, quoted) = token.split_at(token.find(['\'', '"']).unwrap_or_default());
    let is_bytes = prefix.contains(['b', 'B']);
    let quote_len =
        if quoted.len() >= 6 && (quoted.starts_with("'''") || quoted.starts_with("\"\"\"")) { 3 } else { 1 };
    let text = quoted.get(quote_len..quoted.len().saturating_sub(quote_len)).unwrap_or_default();
    // Normalize line endings.
    let text = if text.contains('\r') { text.replace("\r\n", "\n").replace('\r', "\n") } else { text.to_owned() };
    if prefix.contains(['r', 'R']) || !text.contains('\\') {
        return Ok(if is_bytes { Literal::Bytes(text.into_bytes()) } else { Literal::String(text) });
    }
    let mut out = Vec::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match if c == '\\' { parse_escape(&mut chars, is_bytes)? } else { Unescaped::Char(c) } {
            Unescaped::Char(c) => out.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()),
            Unescaped::Byte(byte) => out.push(byte),
        }
    }
    if is_bytes {
        return Ok(Literal::Bytes(out));
    }
    String::from_utf8(out).map(Literal::String).map_err(|_| "invalid unicode code point")
}

enum Unescaped {
    Char(char),
    Byte(u8),
}

/// Decodes an escape sequence. In a bytes literal, a numeric escape is a byte instead of a code point.
fn parse_escape(chars: &mut Chars<'_>, is_bytes: bool) -> Result<Unescaped, &'static str> {
    let from_code = |value: u32| match u8::try_from(value) {
        Ok(byte) if is_bytes => Ok(Unescaped::Byte(byte)),
        _ => char::from_u32(value).map(Unescaped::Char).ok_or("invalid unicode code point"),
    };
    let c = chars.next().ok_or("unable to unescape string, found '\\' as last character")?;
    Ok(Unescaped::Char(match c {
        'a' => '\u{7}',
        'b' => '\u{8}',
        'f' => '\u{c}',
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'v' => '\u{b}',
        '\\' | '\'' | '"' | '`' | '?' => c,
        'x' | 'X' => return from_code(parse_digits(chars, 2, 16, 0)?),
        'u' if !is_bytes => return from_code(parse_digits(chars, 4, 16, 0)?),
        'U' if !is_bytes => return from_code(parse_digits(chars, 8, 16, 0)?),
        '0'..='3' => return from_code(parse_digits(chars, 2, 8, c as u32 - '0' as u32)?),
        _ => return Err("unable to unescape string"),
    }))
}

fn parse_digits(chars: &mut Chars<'_>, count: usize, radix: u32, initial: u32) -> Result<u32, &'static str> {
    (0..count).try_fold(initial, |value, _| {
        let digit = chars.next().and_then(|c| c.to_digit(radix)).ok_or("unable to unescape string")?;
        value.checked_mul(radix).and_then(|value| value.checked_add(digit)).ok_or("unable to unescape string")
    })
}
