//! Stops an account's calls to its PDS while they cannot succeed: until a rate limit resets, or while the account is
//! deactivated or taken down.

use crate::{Error, ErrorKind, Result, wire_messages};
use atproto::rate_limit::{self, MAX_RETRY_DELAY};
use atproto::xrpc;
use jiff::{SignedDuration, Timestamp};

/// The first probe comes soon, because an account that has moved is deactivated only at its old PDS.
const MIN_PROBE_INTERVAL: SignedDuration = SignedDuration::from_mins(1);
const MAX_PROBE_INTERVAL: SignedDuration = SignedDuration::from_mins(15);

/// The kind of a call to the account's PDS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallKind {
    /// The call changes the repository.
    Write,
    /// The call reads records or requests a token.
    Query,
}

/// A period in which an account must not call its PDS.
#[derive(Clone, Debug)]
pub struct Pause {
    /// The cause, which includes the retry time.
    error: Error,
    ends_at: Timestamp,
    /// Write points have their own limit, so queries continue after a rejected write.
    allows_queries: bool,
    /// The length of the pause, if the account is inactive. Each further one is twice as long.
    probe_interval: Option<SignedDuration>,
}

impl Pause {
    /// Returns the pause that a failed call starts, if any. `error` must come from [`pds_error`].
    pub fn after(previous: Option<&Self>, kind: CallKind, error: &Error, now: Timestamp) -> Option<Self> {
        // Concurrent calls fail together, and count once.
        if let Some(previous) = previous.filter(|previous| previous.check(kind, now).is_err()) {
            return Some(previous.clone());
        }
        if wire_messages::is_inactive_account(error) {
            let last_interval = previous.and_then(|previous| previous.probe_interval);
            let interval = last_interval.map_or(MIN_PROBE_INTERVAL, |last| MAX_PROBE_INTERVAL.min(last * 2));
            let ends_at = now + interval;
            let error = ErrorKind::Unavailable.error(rate_limit::with_retry_time(&error.message, ends_at));
            return Some(Self { error, ends_at, allows_queries: false, probe_interval: Some(interval) });
        }
        let ends_at = retry_time(error, now)?;
        Some(Self { error: error.clone(), ends_at, allows_queries: kind == CallKind::Write, probe_interval: None })
    }

    /// Fails with the cause and the retry time if a call must not be made at `now`.
    pub fn check(&self, kind: CallKind, now: Timestamp) -> Result<()> {
        let is_allowed = now >= self.ends_at || (self.allows_queries && kind == CallKind::Query);
        if is_allowed { Ok(()) } else { Err(self.error.clone()) }
    }

    /// Returns whether the pause ended so long ago that it has no effect on the next one.
    pub fn is_obsolete(&self, now: Timestamp) -> bool {
        now >= self.ends_at + MAX_PROBE_INTERVAL
    }
}

/// Returns the time after `now` before which the failed call must not be repeated. It is at most a day away.
pub(crate) fn retry_time(error: &Error, now: Timestamp) -> Option<Timestamp> {
    rate_limit::retry_time(&error.message).filter(|time| *time > now).map(|time| time.min(now + MAX_RETRY_DELAY))
}

/// Converts the answers of a PDS that call for a [`Pause`]. They are `Unavailable`, because the session is valid.
pub fn pds_error(error: &xrpc::Error) -> Option<Error> {
    let message = match error.retry_time() {
        Some(time) => rate_limit::with_retry_time("the account's PDS has reached a rate limit (HTTP 429)", time),
        None => wire_messages::inactive_account(error.name()?)?,
    };
    Some(ErrorKind::Unavailable.error(message))
}
