//! Cron schedules: five-field cron expressions and descriptors such as `@daily`.
//!
//! The syntax and error messages of [`Schedule::parse`] match the parser that Kubernetes uses (github.com/robfig/cron
//! v3, standard options). [`Schedule::parse_crontab`] follows crontab(5) where the two differ.

mod field;
#[cfg(test)]
mod tests;

use field::{DAY, Field, HOUR, MINUTE, MONTH};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Span, Timestamp, Zoned};

/// How far ahead to search for the next run, as in robfig/cron.
const MAX_SEARCH_YEARS: i16 = 5;

/// A parsed cron schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule(ScheduleKind);

#[derive(Clone, Debug, PartialEq, Eq)]
enum ScheduleKind {
    /// Runs whenever the fields match.
    Fields { minute: Field, hour: Field, day: Field, month: Field, weekday: Field },
    /// Runs at a fixed interval (`@every`).
    Every(SignedDuration),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Dialect {
    Kubernetes,
    Crontab,
}

impl Schedule {
    /// Parses the schedule of a CronJob.
    ///
    /// # Errors
    /// Returns the upstream error message for an invalid schedule.
    pub fn parse(text: &str) -> Result<Self, String> {
        Self::parse_dialect(text, Dialect::Kubernetes)
    }

    /// Parses a schedule as crontab(5) does: Sunday is 0 or 7, a field that begins with `*` counts as unrestricted, and
    /// a list has no empty item. `@every` also accepts days, as in `2d`, and refuses less than a second.
    pub fn parse_crontab(text: &str) -> Result<Self, String> {
        Self::parse_dialect(text, Dialect::Crontab)
    }

    /// Returns the interval of an `@every` schedule.
    pub fn interval(&self) -> Option<SignedDuration> {
        match self.0 {
            ScheduleKind::Every(interval) => Some(interval),
            ScheduleKind::Fields { .. } => None,
        }
    }

    fn parse_dialect(text: &str, dialect: Dialect) -> Result<Self, String> {
        if text.is_empty() {
            return Err("empty spec string".to_owned());
        }
        if text.starts_with('@') {
            return parse_descriptor(text, dialect);
        }
        let fields: Vec<&str> = text.split_whitespace().collect();
        let [minute, hour, day, month, weekday] = fields[..] else {
            return Err(format!("expected exactly 5 fields, found {}: [{}]", fields.len(), fields.join(" ")));
        };
        Ok(Self(ScheduleKind::Fields {
            minute: Field::parse(minute, &MINUTE, dialect)?,
            hour: Field::parse(hour, &HOUR, dialect)?,
            day: Field::parse(day, &DAY, dialect)?,
            month: Field::parse(month, &MONTH, dialect)?,
            weekday: Field::parse_weekday(weekday, dialect)?,
        }))
    }

    /// Returns the first run after `after`, or `None` if there is none within five years. Local times that fall in a
    /// daylight saving gap are skipped.
    pub fn next(&self, after: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        match &self.0 {
            ScheduleKind::Every(interval) => {
                let next = after.checked_add(*interval).ok()?;
                Timestamp::from_second(next.as_second()).ok()
            }
            ScheduleKind::Fields { minute, hour, day, month, weekday } => {
                let next_second = Timestamp::from_second(after.as_second() + 1).ok()?;
                let mut candidate = next_second.to_zoned(zone.clone());
                if candidate.second() != 0 {
                    candidate = truncate_to(&candidate, Unit::Minute)?.checked_add(Span::new().minutes(1)).ok()?;
                }
                let last_year = candidate.year().saturating_add(MAX_SEARCH_YEARS);
                while candidate.year() <= last_year {
                    if !month.contains(candidate.month()) {
                        candidate = advance(&truncate_to(&candidate, Unit::Month)?, Unit::Month)?;
                    } else if !matches_day(&candidate, day, weekday) {
                        candidate = advance(&truncate_to(&candidate, Unit::Day)?, Unit::Day)?;
                    } else if !hour.contains(candidate.hour()) {
                        candidate = advance(&truncate_to(&candidate, Unit::Hour)?, Unit::Hour)?;
                    } else if !minute.contains(candidate.minute()) {
                        candidate = advance(&candidate, Unit::Minute)?;
                    } else {
                        return Some(candidate.timestamp());
                    }
                }
                None
            }
        }
    }
}

/// The scheduled runs within a past interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PastRuns {
    /// Time of the most recent run.
    pub last: Timestamp,
    /// Number of runs, capped at [`MAX_MISSED_RUNS`] + 1.
    pub count: usize,
}

/// More missed runs than this indicate a problem such as clock skew.
pub const MAX_MISSED_RUNS: usize = 100;

impl Schedule {
    /// Returns the runs in `(after, now]`, or `None` if there are none.
    pub fn passed(&self, after: Timestamp, now: Timestamp, zone: &TimeZone) -> Option<PastRuns> {
        let mut runs = PastRuns { last: self.next(after, zone).filter(|first| *first <= now)?, count: 1 };
        while let Some(next) = self.next(runs.last, zone).filter(|next| *next <= now) {
            runs = PastRuns { last: next, count: runs.count + 1 };
            if runs.count > MAX_MISSED_RUNS {
                runs.last = self.latest_run(runs.last, now, zone);
                break;
            }
        }
        Some(runs)
    }

    /// Returns the latest run up to `now`. `since` must be a scheduled time.
    fn latest_run(&self, since: Timestamp, now: Timestamp, zone: &TimeZone) -> Timestamp {
        if let ScheduleKind::Every(interval) = &self.0 {
            let run_count = now.duration_since(since).as_secs() / interval.as_secs().max(1);
            let elapsed = SignedDuration::from_secs(run_count.saturating_mul(interval.as_secs()));
            return since.checked_add(elapsed).unwrap_or(since);
        }
        // Search backwards in windows that grow from one hour to a few years, so that few runs are enumerated.
        let hours = std::iter::successors(Some(1_i64), |hours| Some(hours * 12));
        for hours in hours.take_while(|hours| *hours < 100_000) {
            let from = now.checked_sub(SignedDuration::from_hours(hours)).unwrap_or(since).max(since);
            let mut times = std::iter::successors(self.next(from, zone), |time| self.next(*time, zone));
            let found = times.by_ref().take_while(|time| *time <= now).last();
            if let Some(found) = found {
                return found;
            }
        }
        since
    }
}

#[derive(Clone, Copy)]
enum Unit {
    Minute,
    Hour,
    Day,
    Month,
}

/// Truncates `time` to the start of `unit`.
fn truncate_to(time: &Zoned, unit: Unit) -> Option<Zoned> {
    let seconds = i64::from(time.second()) + 60 * if matches!(unit, Unit::Hour) { i64::from(time.minute()) } else { 0 };
    match unit {
        // Subtracting a duration keeps the offset when daylight saving repeats an hour.
        Unit::Minute | Unit::Hour => time.checked_sub(SignedDuration::from_secs(seconds)).ok(),
        Unit::Day => time.start_of_day().ok(),
        Unit::Month => time.first_of_month().ok()?.start_of_day().ok(),
    }
}

/// Adds one `unit`: elapsed time for minutes and hours, calendar time for days and months.
fn advance(time: &Zoned, unit: Unit) -> Option<Zoned> {
    let span = match unit {
        Unit::Minute => Span::new().minutes(1),
        Unit::Hour => Span::new().hours(1),
        Unit::Day => Span::new().days(1),
        Unit::Month => Span::new().months(1),
    };
    let next = time.checked_add(span).ok()?;
    // A daylight saving transition can skip midnight.
    if matches!(unit, Unit::Day | Unit::Month) { next.start_of_day().ok() } else { Some(next) }
}

/// If both day of month and day of week are restricted, either may match.
fn matches_day(time: &Zoned, day: &Field, weekday: &Field) -> bool {
    let day_matches = day.contains(time.day());
    let weekday_matches = weekday.contains(time.weekday().to_sunday_zero_offset());
    if day.is_wildcard || weekday.is_wildcard { day_matches && weekday_matches } else { day_matches || weekday_matches }
}

fn parse_descriptor(text: &str, dialect: Dialect) -> Result<Schedule, String> {
    let fields = match text {
        "@yearly" | "@annually" => "0 0 1 1 *",
        "@monthly" => "0 0 1 * *",
        "@weekly" => "0 0 * * 0",
        "@daily" | "@midnight" => "0 0 * * *",
        "@hourly" => "0 * * * *",
        _ => {
            let Some(interval_text) = text.strip_prefix("@every ") else {
                return Err(format!("unrecognized descriptor: {text}"));
            };
            let interval = parse_duration(interval_text, dialect)
                .filter(|interval| dialect == Dialect::Kubernetes || interval.as_secs() > 0)
                .ok_or_else(|| format!("failed to parse duration {text}: time: invalid duration {interval_text:?}"))?;
            // The minimum interval is one second.
            return Ok(Schedule(ScheduleKind::Every(SignedDuration::from_secs(interval.as_secs().max(1)))));
        }
    };
    Schedule::parse(fields)
}

/// Parses a Go duration such as `1h30m`.
fn parse_duration(text: &str, dialect: Dialect) -> Option<SignedDuration> {
    let mut rest = text;
    let mut total_seconds = 0.0;
    if rest.is_empty() {
        return None;
    }
    while !rest.is_empty() {
        let number_len = rest.find(|c: char| !c.is_ascii_digit() && c != '.')?;
        let number: f64 = rest.get(..number_len)?.parse().ok()?;
        rest = rest.get(number_len..)?;
        let unit_len = rest.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(rest.len());
        let unit_seconds = match rest.get(..unit_len)? {
            "d" if dialect == Dialect::Crontab => 86_400.0,
            "h" => 3600.0,
            "m" => 60.0,
            "s" => 1.0,
            "ms" => 1e-3,
            "us" | "µs" => 1e-6,
            "ns" => 1e-9,
            _ => return None,
        };
        total_seconds += number * unit_seconds;
        rest = rest.get(unit_len..)?;
    }
    SignedDuration::try_from_secs_f64(total_seconds).ok()
}
