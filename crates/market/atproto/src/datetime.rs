//! The AT Protocol's `datetime` format: timestamps that are valid in both RFC 3339 and ISO 8601.

use crate::SyntaxError;
use jiff::Timestamp;
use jiff::tz::Offset;
use serde::de::Error;
use serde::{Deserialize, Deserializer};

const MAX_LEN: usize = 64;
const NANOSECOND_DIGITS: usize = 9;
const DATE_AND_TIME: &str = "####-##-##T##:##:##";

/// Parses a datetime of at most 64 bytes, from the year 0 to [`Timestamp::MAX`], and truncates it to nanoseconds.
pub fn parse(text: &str) -> Result<Timestamp, SyntaxError> {
    normalize(text)
        .and_then(|text| text.parse().ok())
        .filter(|time| Offset::UTC.to_datetime(*time).year() >= 0)
        .ok_or_else(|| SyntaxError::new(text, "a datetime such as 2026-01-31T12:00:00.000Z"))
}

/// Deserializes a field with [`parse`]. Use it with `#[serde(deserialize_with)]`.
pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Timestamp, D::Error> {
    parse(&String::deserialize(deserializer)?).map_err(Error::custom)
}

/// Deserializes an optional field with [`parse`]. The field also needs `#[serde(default)]`.
pub fn deserialize_option<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Timestamp>, D::Error> {
    Option::<String>::deserialize(deserializer)?.as_deref().map(parse).transpose().map_err(Error::custom)
}

/// Checks the syntax, because `jiff` accepts more forms, and removes the sub-nanosecond digits that `jiff` rejects.
fn normalize(text: &str) -> Option<String> {
    let (date_and_time, rest) = text.split_at_checked(DATE_AND_TIME.len())?;
    let (fraction, offset) = rest.split_at(rest.find(['Z', '+', '-'])?);
    let digits = if fraction.is_empty() { "0" } else { fraction.strip_prefix('.')? };
    let is_valid = text.len() <= MAX_LEN
        && matches_pattern(date_and_time, DATE_AND_TIME)
        && !digits.is_empty()
        && digits.bytes().all(|byte| byte.is_ascii_digit())
        && ["Z", "+##:##", "-##:##"].iter().any(|pattern| matches_pattern(offset, pattern))
        && offset != "-00:00";
    is_valid.then(|| format!("{date_and_time}.{digits:.NANOSECOND_DIGITS$}{offset}"))
}

/// Returns whether `text` equals `pattern`, in which `#` matches any digit.
fn matches_pattern(text: &str, pattern: &str) -> bool {
    let matches = |(byte, expected): (u8, u8)| if expected == b'#' { byte.is_ascii_digit() } else { byte == expected };
    text.len() == pattern.len() && text.bytes().zip(pattern.bytes()).all(matches)
}

#[cfg(test)]
mod tests {
    #[test]
    fn applies_the_offset_and_truncates_to_nanoseconds() {
        let time = super::parse("2026-03-01T00:30:00.99999999999+01:00").unwrap();
        assert_eq!(time.to_string(), "2026-02-28T23:30:00.999999999Z");
    }
}
