//! Times as Kubernetes writes them, RFC 3339.
//!
//! `9999-12-31T23:59:59Z` is how many write "never". A [`Timestamp`] ends a day before it, so that no local time is out of
//! range, and could not tell it from nonsense.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

/// A time in UTC.
#[must_use]
pub fn utc(text: &str) -> Option<DateTime> {
    match text.parse::<Timestamp>() {
        Ok(time) => Some(TimeZone::UTC.to_datetime(time)),
        Err(_) => text.strip_suffix('Z').filter(|text| text.contains('T'))?.parse().ok(),
    }
}

/// A time to reckon with: the last of all for one that is later.
#[must_use]
pub fn timestamp(text: &str) -> Option<Timestamp> {
    text.parse().ok().or_else(|| utc(text).map(|_| Timestamp::MAX))
}

#[cfg(test)]
mod tests {
    //! What is a time, and what is not.

    use super::*;

    #[test]
    fn the_last_second_of_all_is_one() {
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
