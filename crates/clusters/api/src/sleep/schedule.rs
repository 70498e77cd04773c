//! The value of `spec.sleep.wakeSchedule`.

use jiff::Timestamp;
use jiff::tz::TimeZone;
use std::time::Duration;

const MAX_BYTES: usize = 256;
const MIN_INTERVAL_SECONDS: i64 = 1;
const ZONE_PREFIX: &str = "TZ=";
const EXAMPLE: &str = r#"use a cron schedule such as "0 * * * *", "@every 6h" or "TZ=Europe/Berlin 0 8 * * 1-5""#;

/// The times at which a sleeping cluster wakes.
#[derive(Clone, Debug)]
pub struct WakeSchedule {
    schedule: cron::Schedule,
    zone: TimeZone,
}

impl std::str::FromStr for WakeSchedule {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.len() > MAX_BYTES {
            return Err(format!("must have at most {MAX_BYTES} characters"));
        }
        let mut fields = text.trim();
        let mut zone = TimeZone::UTC;
        if let Some(rest) = fields.strip_prefix(ZONE_PREFIX) {
            let (name, rest) = rest.split_once(' ').unwrap_or((rest, ""));
            zone = TimeZone::get(name).map_err(|_| format!("unknown time zone {name:?}; {EXAMPLE}"))?;
            fields = rest.trim_start();
        }
        let schedule = cron::Schedule::parse(fields).map_err(|reason| format!("{reason}; {EXAMPLE}"))?;
        if schedule.interval().is_some_and(|interval| interval.as_secs() < MIN_INTERVAL_SECONDS) {
            return Err(format!("the interval is less than a second; {EXAMPLE}"));
        }
        // A schedule for 29 February matches in this period too.
        if schedule.next(Timestamp::UNIX_EPOCH, &zone).is_none() {
            return Err(format!("no date matches it; {EXAMPLE}"));
        }
        Ok(Self { schedule, zone })
    }
}

impl WakeSchedule {
    /// The wake of a cluster that fell asleep at `since`.
    pub fn first_after(&self, since: Timestamp) -> Option<Timestamp> {
        self.schedule.next(since, &self.zone)
    }

    /// A scheduled time within `period` before `now`. An interval has none, because it begins with the sleep.
    pub fn recent(&self, now: Timestamp, period: Duration) -> Option<Timestamp> {
        if self.schedule.interval().is_some() {
            return None;
        }
        self.first_after(now.checked_sub(period).ok()?).filter(|time| *time <= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_is_in_utc_unless_it_names_a_zone() {
        let since: Timestamp = "2026-07-01T00:10:00Z".parse().unwrap();
        for (text, expected) in [
            ("0 8 * * *", "2026-07-01T08:00:00Z"),
            (" TZ=Europe/Berlin  0 8 * * 1-5", "2026-07-01T06:00:00Z"),
            ("@every 90m", "2026-07-01T01:40:00Z"),
            ("0 0 29 2 *", "2028-02-29T00:00:00Z"),
        ] {
            let schedule: WakeSchedule = text.parse().unwrap();
            assert_eq!(schedule.first_after(since), Some(expected.parse().unwrap()), "{text}");
        }
    }

    #[test]
    fn an_invalid_schedule_is_explained() {
        for (text, expected) in [
            ("", "empty"),
            ("hourly", "expected exactly 5 fields"),
            ("TZ=Mars/Base 0 8 * * *", "unknown time zone"),
            ("TZ=UTC", "empty"),
            ("0 0 30 2 *", "no date matches"),
            (&"1,".repeat(200), "at most 256"),
        ] {
            let error = text.parse::<WakeSchedule>().unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
