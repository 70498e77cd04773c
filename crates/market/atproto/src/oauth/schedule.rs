//! Decides when an idle session is refreshed, and when its user is warned that it will end.
//!
//! Token responses state neither how long a refresh token lasts nor when the session ends. The schedule therefore
//! assumes the limits of the reference authorization server. Times are seconds since the Unix epoch.

use std::time::Duration;

const DAY_SECS: u64 = 86_400;
const YEAR_SECS: u64 = 365 * DAY_SECS + DAY_SECS / 4;

/// Whether a client authenticates itself, which determines how long its sessions last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientKind {
    /// A client without a key, such as one on loopback.
    Public,
    /// A client that publishes its key at an HTTPS URL.
    Confidential,
}

/// The limits that an authorization server puts on a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lifetimes {
    /// The time from the sign-in to the end of the session. Refreshing does not extend it.
    pub session: Duration,
    /// The time for which an unused refresh token stays valid.
    pub idle: Duration,
}

impl Lifetimes {
    /// Returns these limits.
    pub const fn new(session: Duration, idle: Duration) -> Self {
        Self { session, idle }
    }

    /// Returns the limits of the reference server: 14 days for a public client, and for a confidential one 2 years, or
    /// 3 months without a refresh.
    pub const fn reference(kind: ClientKind) -> Self {
        let (session, idle) = match kind {
            ClientKind::Public => (14 * DAY_SECS, 14 * DAY_SECS),
            ClientKind::Confidential => (2 * YEAR_SECS, YEAR_SECS / 4),
        };
        Self::new(Duration::from_secs(session), Duration::from_secs(idle))
    }

    /// Returns the time at which a refresh token that was issued at `refreshed_at` expires.
    pub fn refresh_token_expiry(&self, signed_in_at: i64, refreshed_at: i64) -> i64 {
        after(signed_in_at, self.session).min(after(refreshed_at, self.idle))
    }
}

/// The times that determine the upkeep of one session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Schedule {
    /// The kind of the session's client.
    pub kind: ClientKind,
    /// The time of the sign-in. Sessions that an earlier release stored have none.
    pub signed_in_at: Option<i64>,
    /// The time at which the current tokens were issued.
    pub refreshed_at: i64,
    /// The age at which the tokens of an idle session are refreshed.
    pub refresh_interval: Duration,
}

impl Schedule {
    /// Returns the schedule with the default interval. That is far below the reference server's idle lifetime, so that
    /// a session also outlasts a long outage, or a server with a shorter limit.
    pub fn new(kind: ClientKind, signed_in_at: Option<i64>, refreshed_at: i64) -> Self {
        let interval_secs = match kind {
            ClientKind::Public => DAY_SECS / 2,
            ClientKind::Confidential => 7 * DAY_SECS,
        };
        Self { kind, signed_in_at, refreshed_at, refresh_interval: Duration::from_secs(interval_secs) }
    }

    /// Returns the time at which the session must be refreshed even if it is not used.
    pub fn next_refresh(&self) -> i64 {
        after(self.refreshed_at, self.refresh_interval)
    }

    /// Returns the time at which the session is expected to end, however often it is refreshed.
    pub fn ends_at(&self) -> Option<i64> {
        Some(after(self.signed_in_at?, Lifetimes::reference(self.kind).session))
    }

    /// Returns whether the user should sign in again now: 3 days before the end for a public client, and 30 days
    /// before it for a confidential one.
    pub fn ends_soon(&self, now: i64) -> bool {
        let notice_days = match self.kind {
            ClientKind::Public => 3,
            ClientKind::Confidential => 30,
        };
        self.ends_at().is_some_and(|end| end <= now.saturating_add_unsigned(notice_days * DAY_SECS))
    }
}

fn after(time: i64, duration: Duration) -> i64 {
    time.saturating_add_unsigned(duration.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400;

    #[test]
    fn an_idle_session_lasts_until_its_announced_end() {
        for (kind, last_day, warned_days) in [(ClientKind::Public, 13, 3), (ClientKind::Confidential, 730, 30)] {
            let (lifetimes, mut schedule) = (Lifetimes::reference(kind), Schedule::new(kind, Some(0), 0));
            let mut days = Vec::new();
            for now in (0..).map(|day| day * DAY) {
                if now >= lifetimes.refresh_token_expiry(0, schedule.refreshed_at) {
                    break;
                }
                if now >= schedule.next_refresh() {
                    schedule.refreshed_at = now;
                }
                days.push(schedule.ends_soon(now));
            }
            assert_eq!(days.len() - 1, last_day, "{kind:?}");
            assert_eq!(days.iter().filter(|is_warned| **is_warned).count(), warned_days, "{kind:?}");
        }
    }

    #[test]
    fn an_unknown_sign_in_time_announces_no_end() {
        let schedule = Schedule::new(ClientKind::Public, None, 0);
        assert_eq!((schedule.ends_at(), schedule.ends_soon(i64::MAX)), (None, false));
    }
}
