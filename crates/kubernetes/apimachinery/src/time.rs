//! Parses RFC 3339 timestamps.
//!
//! `9999-12-31T23:59:59Z` is commonly used to mean "never". It needs special handling because [`Timestamp`] ends a day
//! earlier to keep every local time in range.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

/// Parses `text` as a UTC date and time.
pub(crate) fn utc(text: &str) -> Option<DateTime> {
    match text.parse::<Timestamp>() {
        Ok(time) => Some(TimeZone::UTC.to_datetime(time)),
        Err(_) => text.strip_suffix('Z').filter(|text| text.contains('T'))?.parse().ok(),
    }
}

/// Parses `text`, clamping it to [`Timestamp::MAX`].
pub fn timestamp(text: &str) -> Option<Timestamp> {
    text.parse().ok().or_else(|| utc(text).map(|_| Timestamp::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_times_up_to_the_end_of_year_9999() {
        for (text, expected) in [
            ("2026-01-02T03:04:05+01:00", Some("2026-01-02T02:04:05Z".parse().unwrap())),
            ("9999-12-31T23:59:59Z", Some(Timestamp::MAX)),
            ("9999-12-31Z", None),
            ("10000-01-01T00:00:00Z", None),
            ("noon", None),
            ("", None),
        ] {
            assert_eq!(timestamp(text), expected, "{text}");
            assert_eq!(utc(text).is_some(), expected.is_some(), "{text}");
        }
    }
}
