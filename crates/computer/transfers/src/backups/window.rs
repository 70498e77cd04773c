//! Measures the window of the continuous backup, and the lifetime of a temporary one, in the host's uptime, so that a wrong
//! clock expires neither.
//!
//! The ID of a moment has the time that the clock showed. Readings of the clock, each with the [`BootTime`], tell which
//! time it showed one window ago. The time between two boots is unknown, and does not count.

use super::clock::BootTime;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use std::time::Duration;

const READINGS_PER_WINDOW: u32 = 24;
/// A reboot extends the window by the time since the last reading, so a long window renews that one this often.
const MAX_READING_INTERVAL: Duration = Duration::from_hours(1);
/// The clock is trusted for the time before the oldest reading, so that frequent reboots cannot keep all moments.
const MAX_READINGS: usize = 100;

/// The host's clock at one instant.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Reading {
    time: Timestamp,
    boot_time: BootTime,
}

impl Reading {
    /// Returns `None` if the ID of the boot cannot be read.
    pub(super) fn take() -> Option<Self> {
        Some(Self { boot_time: BootTime::read()?, time: Timestamp::now() })
    }

    /// Returns `None` if `later` is of another boot.
    fn uptime_until(&self, later: &Self) -> Option<Duration> {
        let step = self.boot_time.step_until(&later.boot_time)?;
        Some(Duration::try_from(later.time.duration_since(self.time) - step).unwrap_or_default())
    }
}

/// The readings in the window and the last one before it, oldest first.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Readings(Vec<Reading>);

impl Readings {
    /// Adds a reading if one is due, and returns whether it did.
    pub(super) fn record(&mut self, now: Reading, window: Duration) -> bool {
        let elapsed = self.0.last().and_then(|last| last.uptime_until(&now));
        let spacing = window / READINGS_PER_WINDOW;
        if elapsed.is_some_and(|elapsed| elapsed < spacing.min(MAX_READING_INTERVAL)) {
            return false;
        }
        if let [.., earlier, last] = &self.0[..]
            && elapsed.is_some()
            && earlier.uptime_until(last).is_some_and(|uptime| uptime < spacing)
        {
            self.0.pop();
        }
        let needed = self.with_ages(&now, window).len();
        self.0.drain(..self.0.len() - needed);
        if self.0.len() >= MAX_READINGS {
            self.0.remove(0);
        }
        self.0.push(now);
        true
    }

    /// Returns how far before the time of `now` the moments must stay. It is `window` unless the clock was set forward
    /// or the host has rebooted.
    pub(super) fn extend(&self, window: Duration, now: &Reading) -> Duration {
        let mut extension = Duration::ZERO;
        for (reading, age) in self.with_ages(now, window) {
            let age = SignedDuration::try_from(age).unwrap_or_default();
            let uncounted = now.time.duration_since(reading.time) - age;
            extension = extension.max(Duration::try_from(uncounted).unwrap_or_default());
        }
        window.saturating_add(extension)
    }

    /// Returns the readings that the window needs, newest first, each with the uptime since.
    fn with_ages<'a>(&'a self, now: &'a Reading, window: Duration) -> Vec<(&'a Reading, Duration)> {
        let mut readings = Vec::new();
        let mut later = now;
        let mut age = Duration::ZERO;
        for reading in self.0.iter().rev() {
            age += reading.uptime_until(later).unwrap_or_default();
            readings.push((reading, age));
            if age >= window {
                break;
            }
            later = reading;
        }
        readings
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const DAY: Duration = Duration::from_hours(24);
    const YEAR_HOURS: i64 = 8760;

    /// A reading at an hour of the true time, from a clock that is `error` hours ahead.
    fn reading(boot: &str, hour: i64, error: i64) -> Reading {
        let time = |hours: i64| Timestamp::UNIX_EPOCH + SignedDuration::from_hours(hours);
        let boot_time = json!({"bootId": boot, "bootedAt": time(error)});
        Reading { time: time(hour + error), boot_time: serde_json::from_value(boot_time).unwrap() }
    }

    /// Records a reading, and returns the hour of the clock before which moments expire.
    fn advance(readings: &mut Readings, now: &Reading) -> i64 {
        readings.record(now.clone(), DAY);
        (now.time - readings.extend(DAY, now)).as_second() / 3600
    }

    fn after_two_days() -> Readings {
        let mut readings = Readings::default();
        for hour in 0..=48 {
            assert_eq!(advance(&mut readings, &reading("first", hour, 0)), hour - 24);
        }
        assert_eq!(readings.0.len(), 25);
        readings
    }

    #[test]
    fn a_clock_that_is_ahead_expires_no_moment_early() {
        for (boot, lost_hours) in [("first", 0), ("second", 1)] {
            let mut readings = after_two_days();
            for hour in 49..=72 {
                assert_eq!(advance(&mut readings, &reading(boot, hour, YEAR_HOURS)), hour - 24 - lost_hours, "{boot}");
            }
            // The clock was right after all.
            assert_eq!(advance(&mut readings, &reading(boot, 73, YEAR_HOURS)), YEAR_HOURS + 49, "{boot}");
        }
    }

    #[test]
    fn a_corrected_clock_expires_no_moment_early() {
        let mut readings = after_two_days();
        assert_eq!(advance(&mut readings, &reading("first", 49, YEAR_HOURS)), 25);
        assert_eq!(advance(&mut readings, &reading("first", 50, 0)), 26);
        assert_eq!(advance(&mut readings, &reading("first", 51, -10)), 17);
        assert_eq!(advance(&mut readings, &reading("first", 52, 0)), 18);
    }

    #[test]
    fn moments_expire_despite_many_reboots() {
        let mut readings = after_two_days();
        for hour in 49..500 {
            let expired = advance(&mut readings, &reading(&hour.to_string(), hour, 0));
            assert!((hour - 24 - 100..=hour - 24).contains(&expired), "{hour}: {expired}");
        }
        assert_eq!(readings.0.len(), MAX_READINGS);
    }

    #[test]
    fn a_daily_reboot_extends_a_long_window_by_an_hour_a_day() {
        let window = 35 * DAY;
        let mut readings = Readings::default();
        for hour in 0..=2400 {
            readings.record(reading(&(hour / 24).to_string(), hour, 0), window);
        }
        let extended = readings.extend(window, &reading("100", 2400, 0));
        assert!((36 * DAY..37 * DAY).contains(&extended), "{extended:?}");
    }
}
