//! Compares a command's output with the expected output.
//!
//! Values that vary between runs are normalised to `[time]`, `[uid]`, `[age]` and `[version]`. In the expected output,
//! `[..]` matches any text within a line, and a line `...` matches any number of lines. Column widths are ignored.

use regex::Regex;
use std::fmt::Write as _;
use std::sync::LazyLock;

const ANY_TEXT: &str = "[..]";
const ANY_LINES: &str = "...";

/// Patterns for values that vary between runs, and their placeholders.
static VOLATILE_PATTERNS: LazyLock<Vec<(Regex, &str)>> = LazyLock::new(|| {
    let rule = |pattern: &str, placeholder| (Regex::new(pattern).expect("the pattern is a constant"), placeholder);
    vec![
        rule(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?Z", "[time]"),
        rule(r"\b[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}\b", "[uid]"),
        rule(r"(^|[\s(])(\d+m)?\d+s([\s)]|$)", "$1[age]$3"),
        rule(r#"(resourceVersion"?: ?"?)\d+"#, "$1[version]"),
    ]
});

/// A warning that client-go logs if it happens to cancel a watch in the middle of an event.
static CANCELLED_WATCH: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"^I\d{4} .* reflector\.go:\d+\] .*watch ended with error.*context canceled")
        .expect("the pattern is a constant")
});

/// Splits output into normalised lines.
pub(super) fn normalised_lines(text: &str) -> Vec<String> {
    let normalise = |line: &str| {
        let mut line = line.trim_end().to_owned();
        for (pattern, placeholder) in VOLATILE_PATTERNS.iter() {
            line = pattern.replace_all(&line, *placeholder).into_owned();
        }
        line
    };
    text.trim_end().lines().filter(|line| !CANCELLED_WATCH.is_match(line)).map(normalise).collect()
}

/// Returns a diff, or `None` if the output matches.
pub(super) fn difference(expected: &[String], actual: &[String]) -> Option<String> {
    if all_lines_match(expected, actual) {
        return None;
    }
    let is_same_line =
        |(expected, actual): &(&String, &String)| *expected != ANY_LINES && line_matches(expected, actual);
    let common_prefix_len = expected.iter().zip(actual).take_while(is_same_line).count();
    let (expected, actual) = (&expected[common_prefix_len..], &actual[common_prefix_len..]);
    let common_suffix_len = expected.iter().rev().zip(actual.iter().rev()).take_while(is_same_line).count();
    let mut text = String::new();
    let mut append_lines = |sign, lines: &[String]| {
        for line in &lines[..lines.len() - common_suffix_len] {
            let _ = writeln!(text, "{sign} {line}");
        }
    };
    append_lines('-', expected);
    append_lines('+', actual);
    Some(text)
}

fn all_lines_match(expected: &[String], actual: &[String]) -> bool {
    match expected.split_first() {
        None => actual.is_empty(),
        Some((first, rest)) if first == ANY_LINES => {
            (0..=actual.len()).any(|skipped| all_lines_match(rest, &actual[skipped..]))
        }
        Some((first, rest)) => actual
            .split_first()
            .is_some_and(|(line, actual_rest)| line_matches(first, line) && all_lines_match(rest, actual_rest)),
    }
}

fn line_matches(expected: &str, actual: &str) -> bool {
    let (expected, actual) = (collapse_columns(expected), collapse_columns(actual));
    let literals: Vec<&str> = expected.split(ANY_TEXT).collect();
    let [first, middle @ .., last] = literals.as_slice() else { return expected == actual };
    let Some(mut rest) = actual.strip_prefix(first) else { return false };
    for literal in middle {
        let Some(offset) = rest.find(literal) else { return false };
        rest = &rest[offset + literal.len()..];
    }
    rest.ends_with(last)
}

/// Reduces the gaps between columns to two spaces, and preserves indentation.
fn collapse_columns(line: &str) -> String {
    let text = line.trim_start();
    let columns: Vec<&str> = text.split("  ").map(str::trim).filter(|column| !column.is_empty()).collect();
    format!("{}{}", &line[..line.len() - text.len()], columns.join("  "))
}

#[cfg(test)]
mod tests;
