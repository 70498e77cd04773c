//! The rate limits of the reference PDS, and the time at which a limited client may retry.
//!
//! The error types that carry a failure through the market and into stored objects hold only a message. The retry time
//! is therefore a part of the message, where the user needs it too. [`with_retry_time`] and [`retry_time`] own its
//! format.

use crate::http::Response;
use jiff::{SignedDuration, Timestamp};

pub use crate::stored_messages::{retry_time, with_retry_time};

/// The points that creating a record costs.
pub const CREATE_POINTS: u32 = 3;
/// The points that replacing a record costs. `putRecord` costs this even if the record is new.
pub const UPDATE_POINTS: u32 = 2;
/// The points that deleting a record costs.
pub const DELETE_POINTS: u32 = 1;

/// The longest wait that a server can ask for. It is the longest window of the reference PDS.
pub const MAX_RETRY_DELAY: SignedDuration = SignedDuration::from_hours(24);
const MIN_RETRY_DELAY: SignedDuration = SignedDuration::from_secs(1);

/// A number of points per window of time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit {
    /// The points that one window allows.
    pub points: u32,
    /// The length of a window.
    pub window: SignedDuration,
}

impl Limit {
    /// The reference's limit on the requests from one address.
    pub const REQUESTS: Self = Self::new(3000, SignedDuration::from_mins(5));
    /// The reference's hourly limit on the writes of one account.
    pub const WRITES_PER_HOUR: Self = Self::new(5000, SignedDuration::from_hours(1));
    /// The reference's daily limit on the writes of one account.
    pub const WRITES_PER_DAY: Self = Self::new(35_000, SignedDuration::from_hours(24));
    /// The reference's short limit on `createSession`, per identifier and address.
    pub const SIGN_IN_BURST: Self = Self::new(30, SignedDuration::from_mins(5));
    /// The reference's daily limit on `createSession`, per identifier and address.
    pub const SIGN_INS_PER_DAY: Self = Self::new(300, SignedDuration::from_hours(24));

    /// Creates a limit.
    pub const fn new(points: u32, window: SignedDuration) -> Self {
        Self { points, window }
    }
}

/// The counter of one [`Limit`]. A window starts with the first request after the previous one has ended.
#[derive(Clone, Copy, Debug, Default)]
pub struct Window {
    ends_at: Timestamp,
    points: u32,
}

impl Window {
    /// Counts `points`, even if they exceed the limit, as the reference does. In that case, returns the window's end.
    pub fn consume(&mut self, limit: Limit, points: u32, now: Timestamp) -> Result<(), Timestamp> {
        if now >= self.ends_at {
            *self = Self { ends_at: now.saturating_add(limit.window).unwrap_or(Timestamp::MAX), points: 0 };
        }
        self.points = self.points.saturating_add(points);
        if self.points <= limit.points { Ok(()) } else { Err(self.ends_at) }
    }
}

/// Returns the time at which the limit behind a 429 response resets, between a second and a day from `now`.
pub(crate) fn reset_time(response: &Response, now: Timestamp) -> Option<Timestamp> {
    /// Smaller values of `RateLimit-Reset` are delays, as in the IETF's draft. The reference sends a Unix time.
    const MIN_UNIX_TIME: i64 = 1_000_000_000;
    let number = |name| response.header(name)?.trim().parse::<i64>().ok();
    let date = || jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(response.header("retry-after")?).ok();
    // A delay is preferred, because it does not depend on the clocks.
    let seconds =
        number("retry-after").or_else(|| date().map(|time| time.as_second() - now.as_second())).or_else(|| {
            number("ratelimit-reset").map(|reset| if reset < MIN_UNIX_TIME { reset } else { reset - now.as_second() })
        })?;
    Some(now + SignedDuration::from_secs(seconds).clamp(MIN_RETRY_DELAY, MAX_RETRY_DELAY))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp::constant(1_800_000_000, 0);

    #[test]
    fn the_reset_time_comes_from_either_header_and_is_bounded() {
        for (name, value, delay) in [
            ("retry-after", "3600", Some(3600)),
            ("retry-after", "Fri, 15 Jan 2027 08:02:00 GMT", Some(120)),
            ("retry-after", "9223372036854775807", Some(86_400)),
            ("retry-after", "-5", Some(1)),
            ("retry-after", "soon", None),
            ("ratelimit-reset", "1800000090", Some(90)),
            ("ratelimit-reset", "45", Some(45)),
        ] {
            let headers = [(name.parse().unwrap(), value.parse().unwrap())].into_iter().collect();
            let response = Response { status: http::StatusCode::TOO_MANY_REQUESTS, headers, body: Default::default() };
            let found = reset_time(&response, NOW).map(|time| time.duration_since(NOW).as_secs());
            assert_eq!(found, delay, "{name}: {value}");
        }
    }

    #[test]
    fn a_retry_time_survives_the_wrapping_of_its_message() {
        let message = with_retry_time("limited", NOW - SignedDuration::from_millis(300));
        assert_eq!(retry_time(&format!("cannot write: {message} (RateLimitExceeded, HTTP 429)")), Some(NOW));
        assert_eq!(retry_time("limited; retry after lunch"), None);
    }
}
