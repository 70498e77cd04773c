//! The part of an error message that programs read. It is stored, so it must not change.

use jiff::Timestamp;

const RETRY_TIME_PREFIX: &str = "; retry after ";

/// Appends to an error message the time before which a retry is useless, rounded up to a second.
pub fn with_retry_time(message: &str, time: Timestamp) -> String {
    let rounded = Timestamp::from_second(time.as_second() + i64::from(time.subsec_nanosecond() > 0));
    format!("{message}{RETRY_TIME_PREFIX}{}", rounded.unwrap_or(time))
}

/// Returns the time that [`with_retry_time`] has added to a message. A server can forge it, so limit the wait.
pub fn retry_time(message: &str) -> Option<Timestamp> {
    let (_, rest) = message.rsplit_once(RETRY_TIME_PREFIX)?;
    rest.split_inclusive('Z').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_retry_time_keeps_its_format() {
        let time = Timestamp::constant(1_800_000_000, 0);
        let message = "limited; retry after 2027-01-15T08:00:00Z";
        assert_eq!(with_retry_time("limited", time), message);
        assert_eq!(retry_time(message), Some(time));
    }
}
