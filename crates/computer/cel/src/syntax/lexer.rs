//! Splits a source text into tokens, in one pass.

use crate::issue::Issue;

/// The type of a token. The parser decodes literal values from the source text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Int,
    Uint,
    Float,
    String,
    Bytes,
    Identifier,
    /// A symbol or one of the words `in`, `true`, `false`, `null`.
    Fixed(&'static str),
    End,
}

/// A token and its byte range in the source.
#[derive(Clone, Copy, Debug)]
pub(super) struct Token {
    pub(super) kind: Kind,
    pub(super) start: usize,
    pub(super) end: usize,
}

/// Sorted for longest match.
const SYMBOLS: [&str; 25] = [
    "==", "!=", "<=", ">=", "&&", "||", "<", ">", "[", "]", "{", "}", "(", ")", ".", ",", "-", "!", "?", ":", "+", "*",
    "/", "%", "=",
];
const KEYWORDS: [&str; 4] = ["in", "true", "false", "null"];

/// Limited because each issue copies its source line.
const MAX_ISSUES: usize = 10;

/// Tokenizes `source`, ending with `Kind::End`. Unrecognized input is reported in `issues` and skipped.
pub(super) fn tokens(source: &str, issues: &mut Vec<Issue>) -> Vec<Token> {
    let mut tokens = Vec::new();
    let mut at = 0;
    while let Some(first) = source[at..].chars().next().filter(|_| issues.len() < MAX_ISSUES) {
        let rest = &source[at..];
        if matches!(first, ' ' | '\t' | '\r' | '\n' | '\u{c}') {
            at += 1;
        } else if rest.starts_with("//") {
            at += rest.find('\n').unwrap_or(rest.len());
        } else if let Some((kind, length)) = token(rest) {
            tokens.push(Token { kind, start: at, end: at + length });
            at += length;
        } else {
            // An unterminated string consumes the rest of the line, or of the source if triple-quoted.
            let length = match first {
                _ if rest.starts_with("\"\"\"") || rest.starts_with("'''") => rest.len(),
                '\'' | '"' => rest.find('\n').unwrap_or(rest.len()),
                _ => first.len_utf8(),
            };
            let message = format!("Syntax error: token recognition error at: '{}'", &rest[..length]);
            issues.push(Issue::new(source, at, message));
            at += length;
        }
    }
    tokens.push(Token { kind: Kind::End, start: source.len(), end: source.len() });
    tokens
}

/// The token at the start of `rest` and its length.
fn token(rest: &str) -> Option<(Kind, usize)> {
    if let Some(found) = string(rest) {
        return Some(found);
    }
    let first = *rest.as_bytes().first()?;
    let second = rest.as_bytes().get(1).copied().unwrap_or_default();
    if first.is_ascii_digit() || (first == b'.' && second.is_ascii_digit()) {
        return Some(number(rest));
    }
    if first.is_ascii_alphabetic() || first == b'_' {
        let length = rest.bytes().take_while(|b| b.is_ascii_alphanumeric() || *b == b'_').count();
        let word = KEYWORDS.iter().find(|word| **word == &rest[..length]);
        return Some((word.map_or(Kind::Identifier, |word| Kind::Fixed(word)), length));
    }
    // A single `=` is not a valid token.
    let symbol = SYMBOLS.iter().find(|symbol| rest.starts_with(**symbol)).filter(|symbol| **symbol != "=")?;
    Some((Kind::Fixed(symbol), symbol.len()))
}

fn number(rest: &str) -> (Kind, usize) {
    let digits = |from: usize| rest[from..].bytes().take_while(u8::is_ascii_digit).count();
    let unsigned = |length: usize| match rest.as_bytes().get(length) {
        Some(b'u' | b'U') => (Kind::Uint, length + 1),
        _ => (Kind::Int, length),
    };
    if rest.starts_with("0x") || rest.starts_with("0X") {
        let hex = rest[2..].bytes().take_while(u8::is_ascii_hexdigit).count();
        if hex > 0 {
            return unsigned(2 + hex);
        }
    }
    let whole = digits(0);
    let mut length = whole;
    if rest[length..].starts_with('.') && digits(length + 1) > 0 {
        length += 1 + digits(length + 1);
    }
    if rest[length..].starts_with(['e', 'E']) {
        let sign = usize::from(rest[length + 1..].starts_with(['+', '-']));
        let exponent = digits(length + 1 + sign);
        if exponent > 0 {
            length += 1 + sign + exponent;
        }
    }
    if length > whole { (Kind::Float, length) } else { unsigned(whole) }
}

/// A string or bytes literal with its prefix and quotes.
fn string(rest: &str) -> Option<(Kind, usize)> {
    let prefix = rest.bytes().take(2).take_while(|b| matches!(b, b'r' | b'R' | b'b' | b'B')).count();
    let bytes = rest[..prefix].bytes().filter(|b| matches!(b, b'b' | b'B')).count();
    let raw = prefix - bytes;
    if bytes > 1 || raw > 1 {
        return None;
    }
    let quote = rest[prefix..].chars().next().filter(|c| matches!(c, '\'' | '"'))?;
    let triple = ["'''", "\"\"\""].into_iter().find(|triple| rest[prefix..].starts_with(triple));
    let (open, close) = triple.map_or((1, if quote == '"' { "\"" } else { "'" }), |triple| (3, triple));
    let text = &rest[prefix + open..];
    let mut at = 0;
    while at < text.len() {
        if text.as_bytes()[at..].starts_with(close.as_bytes()) {
            return Some((if bytes == 1 { Kind::Bytes } else { Kind::String }, prefix + open + at + close.len()));
        }
        match text.as_bytes()[at] {
            b'\\' if raw == 0 => at += 2,
            b'\n' | b'\r' if open == 1 => return None,
            _ => at += 1,
        }
    }
    None
}
