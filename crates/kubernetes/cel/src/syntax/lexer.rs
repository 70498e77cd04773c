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

/// Operators and punctuation. Longer symbols come first, so that the first match is the longest.
const SYMBOLS: [&str; 25] = [
    "==", "!=", "<=", ">=", "&&", "||", "<", ">", "[", "]", "{", "}", "(", ")", ".", ",", "-", "!", "?", ":", "+", "*",
    "/", "%", "=",
];
const KEYWORDS: [&str; 4] = ["in", "true", "false", "null"];

/// Maximum number of lexer errors to report. Each one holds a copy of its source line.
const MAX_ISSUES: usize = 10;

/// Tokenizes `source`, ending with `Kind::End`. Unrecognized input is reported in `issues` and skipped.
pub(super) fn tokenize(source: &str, issues: &mut Vec<Issue>) -> Vec<Token> {
    let mut tokens = Vec::new();
    let mut offset = 0;
    while let Some(first) = source[offset..].chars().next().filter(|_| issues.len() < MAX_ISSUES) {
        let rest = &source[offset..];
        if matches!(first, ' ' | '\t' | '\r' | '\n' | '\u{c}') {
            offset += 1;
        } else if rest.starts_with("//") {
            offset += rest.find('\n').unwrap_or(rest.len());
        } else if let Some((kind, length)) = scan_token(rest) {
            tokens.push(Token { kind, start: offset, end: offset + length });
            offset += length;
        } else {
            // An unterminated string consumes the rest of the line, or of the source if triple-quoted.
            let length = match first {
                _ if rest.starts_with("\"\"\"") || rest.starts_with("'''") => rest.len(),
                '\'' | '"' => rest.find('\n').unwrap_or(rest.len()),
                _ => first.len_utf8(),
            };
            let message = format!("Syntax error: token recognition error at: '{}'", &rest[..length]);
            issues.push(Issue::new(source, offset, message));
            offset += length;
        }
    }
    tokens.push(Token { kind: Kind::End, start: source.len(), end: source.len() });
    tokens
}

/// The token at the start of `rest` and its length.
fn scan_token(rest: &str) -> Option<(Kind, usize)> {
    if let Some(found) = scan_string(rest) {
        return Some(found);
    }
    let first = *rest.as_bytes().first()?;
    let second = rest.as_bytes().get(1).copied().unwrap_or_default();
    if first.is_ascii_digit() || (first == b'.' && second.is_ascii_digit()) {
        return Some(scan_number(rest));
    }
    if first.is_ascii_alphabetic() || first == b'_' {
        let length = rest.bytes().take_while(|b| b.is_ascii_alphanumeric() || *b == b'_').count();
        let keyword = KEYWORDS.iter().find(|keyword| **keyword == &rest[..length]);
        return Some((keyword.map_or(Kind::Identifier, |keyword| Kind::Fixed(keyword)), length));
    }
    // A single `=` is not a valid token.
    let symbol = SYMBOLS.iter().find(|symbol| rest.starts_with(**symbol)).filter(|symbol| **symbol != "=")?;
    Some((Kind::Fixed(symbol), symbol.len()))
}

fn scan_number(rest: &str) -> (Kind, usize) {
    let count_digits = |from: usize| rest[from..].bytes().take_while(u8::is_ascii_digit).count();
    let integer_token = |length: usize| match rest.as_bytes().get(length) {
        Some(b'u' | b'U') => (Kind::Uint, length + 1),
        _ => (Kind::Int, length),
    };
    if rest.starts_with("0x") || rest.starts_with("0X") {
        let hex_len = rest[2..].bytes().take_while(u8::is_ascii_hexdigit).count();
        if hex_len > 0 {
            return integer_token(2 + hex_len);
        }
    }
    let integer_len = count_digits(0);
    let mut length = integer_len;
    if rest[length..].starts_with('.') && count_digits(length + 1) > 0 {
        length += 1 + count_digits(length + 1);
    }
    if rest[length..].starts_with(['e', 'E']) {
        let sign_len = usize::from(rest[length + 1..].starts_with(['+', '-']));
        let exponent_len = count_digits(length + 1 + sign_len);
        if exponent_len > 0 {
            length += 1 + sign_len + exponent_len;
        }
    }
    if length > integer_len { (Kind::Float, length) } else { integer_token(integer_len) }
}

/// A string or bytes literal with its prefix and quotes.
fn scan_string(rest: &str) -> Option<(Kind, usize)> {
    let prefix_len = rest.bytes().take(2).take_while(|b| matches!(b, b'r' | b'R' | b'b' | b'B')).count();
    let bytes_markers = rest[..prefix_len].bytes().filter(|b| matches!(b, b'b' | b'B')).count();
    let raw_markers = prefix_len - bytes_markers;
    if bytes_markers > 1 || raw_markers > 1 {
        return None;
    }
    let quote = rest[prefix_len..].chars().next().filter(|c| matches!(c, '\'' | '"'))?;
    let triple = ["'''", "\"\"\""].into_iter().find(|triple| rest[prefix_len..].starts_with(triple));
    let (quote_len, closing_quote) = triple.map_or((1, if quote == '"' { "\"" } else { "'" }), |triple| (3, triple));
    let text = &rest[prefix_len + quote_len..];
    let mut offset = 0;
    while offset < text.len() {
        if text.as_bytes()[offset..].starts_with(closing_quote.as_bytes()) {
            return Some((
                if bytes_markers == 1 { Kind::Bytes } else { Kind::String },
                prefix_len + quote_len + offset + closing_quote.len(),
            ));
        }
        match text.as_bytes()[offset] {
            b'\\' if raw_markers == 0 => offset += 2,
            b'\n' | b'\r' if quote_len == 1 => return None,
            _ => offset += 1,
        }
    }
    None
}
