//! Translates RE2 (Go) regular expressions into the syntax of the `regex` crate.
//!
//! The syntaxes mostly agree. In RE2, `\d`, `\s`, `\w` and `\b` are ASCII-only, braces outside a repetition are
//! literal, and character classes have no set operators or nesting.

use std::iter::Peekable;
use std::str::Chars;

/// The characters that must be escaped to match literally.
const METACHARACTERS: &str = r"\.+*?()|[]{}^$#&-~";

type Source<'a> = Peekable<Chars<'a>>;

/// Translates `source`. Returns `None` for an invalid escape or an unterminated character class.
pub fn translate(source: &str) -> Option<String> {
    let mut chars = source.chars().peekable();
    let mut out = String::with_capacity(source.len());
    while let Some(c) = chars.next() {
        match c {
            '\\' => match chars.next()? {
                'b' => out.push_str(r"(?-u:\b)"),
                'Q' => {
                    while let Some(c) = chars.next() {
                        if c == '\\' && chars.next_if_eq(&'E').is_some() {
                            break;
                        }
                        if METACHARACTERS.contains(c) {
                            out.push('\\');
                        }
                        out.push(c);
                    }
                }
                c => translate_escape(c, &mut chars, &mut out)?,
            },
            '[' => translate_class(&mut chars, &mut out)?,
            '{' if !is_repetition(chars.clone()) => out.push_str(r"\{"),
            c => out.push(c),
        }
    }
    Some(out)
}

/// Translates the escape sequence `\c`, inside or outside a character class.
fn translate_escape(c: char, chars: &mut Source<'_>, out: &mut String) -> Option<()> {
    match c {
        'd' => out.push_str("[0-9]"),
        'D' => out.push_str("[^0-9]"),
        's' => out.push_str(r"[\t\n\f\r ]"),
        'S' => out.push_str(r"[^\t\n\f\r ]"),
        'w' => out.push_str("[0-9A-Za-z_]"),
        'W' => out.push_str("[^0-9A-Za-z_]"),
        '<' | '>' => out.push(c),
        '0'..='7' => {
            // Octal: `\0`, or up to three digits.
            let mut code = c.to_digit(8)?;
            let mut digit_count = 1;
            while let Some(digit) = chars.next_if(|c| digit_count < 3 && c.is_digit(8)) {
                code = code * 8 + digit.to_digit(8)?;
                digit_count += 1;
            }
            if c != '0' && digit_count < 2 {
                return None;
            }
            out.push_str(&format!("\\x{{{code:x}}}"));
        }
        c => {
            out.extend(['\\', c]);
            if matches!(c, 'p' | 'P' | 'x') && chars.peek() == Some(&'{') {
                // Copy the Unicode class name or code point.
                for c in chars.by_ref() {
                    out.push(c);
                    if c == '}' {
                        break;
                    }
                }
            }
        }
    }
    Some(())
}

/// Whether the input after `{` is a repetition such as `2,3}`.
fn is_repetition(mut chars: Source<'_>) -> bool {
    let mut digit_count = 0;
    while chars.next_if(char::is_ascii_digit).is_some() {
        digit_count += 1;
    }
    if digit_count > 0 && chars.next_if_eq(&',').is_some() {
        while chars.next_if(char::is_ascii_digit).is_some() {}
    }
    digit_count > 0 && chars.next() == Some('}')
}

/// Translates a character class after its opening bracket.
fn translate_class(chars: &mut Source<'_>, out: &mut String) -> Option<()> {
    out.push('[');
    if chars.next_if_eq(&'^').is_some() {
        out.push('^');
    }
    let mut is_first_item = true;
    // Whether a dash here would make a range.
    let mut after_item = false;
    loop {
        let c = chars.next()?;
        match c {
            ']' if !is_first_item => break,
            '[' if chars.peek() == Some(&':') => {
                // A named class such as `[:alpha:]`.
                out.push('[');
                for c in chars.by_ref() {
                    out.push(c);
                    if c == ']' {
                        break;
                    }
                }
                after_item = false;
            }
            '-' if after_item && chars.peek().is_some_and(|next| *next != ']') => {
                out.push('-');
                // Consume the range end here, because it may itself be a dash or a bracket.
                let end = chars.next()?;
                if end == '\\' {
                    translate_escape(chars.next()?, chars, out)?;
                } else {
                    push_class_literal(end, out);
                }
                after_item = false;
            }
            '\\' => {
                translate_escape(chars.next()?, chars, out)?;
                after_item = true;
            }
            c => {
                push_class_literal(c, out);
                after_item = true;
            }
        }
        is_first_item = false;
    }
    out.push(']');
    Some(())
}

/// Appends a literal character inside a class, escaping it if needed.
fn push_class_literal(c: char, out: &mut String) {
    if c.is_ascii_punctuation() && !matches!(c, '<' | '>') {
        out.push('\\');
    }
    out.push(c);
}
