//! Schedules of CronJobs: the five fields of cron, and the short forms that begin with `@`.
//!
//! What is accepted, and the words for what is not, are those of the parser that Kubernetes uses
//! (github.com/robfig/cron v3, standard options), so that a manifest means here what it means there.

mod field;
#[cfg(test)]
mod tests;

use field::{DAY, Field, HOUR, MINUTE, MONTH, WEEKDAY};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Span, Timestamp, Zoned};

/// How far ahead a time is looked for; source: the same parser.
const YEARS: i16 = 5;

/// A schedule that was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule(Form);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Form {
    /// At times whose fields match.
    Fields { minute: Field, hour: Field, day: Field, month: Field, weekday: Field },
    /// Again after so long.
    Every(SignedDuration),
}

impl Schedule {
    /// Reads a schedule.
    ///
    /// # Errors
    /// What is wrong with it, in the words of Kubernetes.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            return Err("empty spec string".to_owned());
        }
        if text.starts_with('@') {
            return descriptor(text);
        }
        let fields: Vec<&str> = text.split_whitespace().collect();
        let [minute, hour, day, month, weekday] = fields[..] else {
            return Err(format!("expected exactly 5 fields, found {}: [{}]", fields.len(), fields.join(" ")));
        };
        Ok(Self(Form::Fields {
            minute: Field::parse(minute, &MINUTE)?,
            hour: Field::parse(hour, &HOUR)?,
            day: Field::parse(day, &DAY)?,
            month: Field::parse(month, &MONTH)?,
            weekday: Field::parse(weekday, &WEEKDAY)?,
        }))
    }

    /// The first time after `after` in a time zone; `None` if there is none within five years. Times
    /// that a change of the clocks leaves out are left out.
    #[must_use]
    pub fn next(&self, after: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        match &self.0 {
            Form::Every(delay) => {
                let next = after.checked_add(*delay).ok()?;
                Timestamp::from_second(next.as_second()).ok()
            }
            Form::Fields { minute, hour, day, month, weekday } => {
                let second = Timestamp::from_second(after.as_second() + 1).ok()?;
                let mut at = second.to_zoned(zone.clone());
                if at.second() != 0 {
                    at = truncated(&at, Unit::Minute)?.checked_add(Span::new().minutes(1)).ok()?;
                }
                let last = at.year().saturating_add(YEARS);
                while at.year() <= last {
                    if !month.has(at.month()) {
                        at = later(&truncated(&at, Unit::Month)?, Unit::Month)?;
                    } else if !is_day(&at, day, weekday) {
                        at = later(&truncated(&at, Unit::Day)?, Unit::Day)?;
                    } else if !hour.has(at.hour()) {
                        at = later(&truncated(&at, Unit::Hour)?, Unit::Hour)?;
                    } else if !minute.has(at.minute()) {
                        at = later(&at, Unit::Minute)?;
                    } else {
                        return Some(at.timestamp());
                    }
                }
                None
            }
        }
    }
}

/// The last of the times that have passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Passed {
    /// That time.
    pub last: Timestamp,
    /// How many have passed, of which no more than one over [`MANY`] are counted.
    pub count: usize,
}

/// So many missed times are a sign that something is wrong.
pub const MANY: usize = 100;

impl Schedule {
    /// What has passed after `after`, until and including `now`; `None` when nothing has.
    #[must_use]
    pub fn passed(&self, after: Timestamp, now: Timestamp, zone: &TimeZone) -> Option<Passed> {
        let mut passed = Passed { last: self.next(after, zone).filter(|first| *first <= now)?, count: 1 };
        while let Some(next) = self.next(passed.last, zone).filter(|next| *next <= now) {
            passed = Passed { last: next, count: passed.count + 1 };
            if passed.count > MANY {
                passed.last = self.latest(passed.last, now, zone);
                break;
            }
        }
        Some(passed)
    }

    /// The latest time until `now` that follows from `since`, one of its times.
    fn latest(&self, since: Timestamp, now: Timestamp, zone: &TimeZone) -> Timestamp {
        if let Form::Every(delay) = &self.0 {
            let times = now.duration_since(since).as_secs() / delay.as_secs().max(1);
            let all = SignedDuration::from_secs(times.saturating_mul(delay.as_secs()));
            return since.checked_add(all).unwrap_or(since);
        }
        // Backwards in steps that grow, so that few times are looked at in the one where it is.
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

/// The beginning of the unit that a time is in.
fn truncated(at: &Zoned, unit: Unit) -> Option<Zoned> {
    let seconds = i64::from(at.second()) + 60 * if matches!(unit, Unit::Hour) { i64::from(at.minute()) } else { 0 };
    match unit {
        // In hours that come twice, these stay in the one that they are in.
        Unit::Minute | Unit::Hour => at.checked_sub(SignedDuration::from_secs(seconds)).ok(),
        Unit::Day => at.start_of_day().ok(),
        Unit::Month => at.first_of_month().ok()?.start_of_day().ok(),
    }
}

/// A unit later: hours and minutes as they pass, days and months by the calendar.
fn later(at: &Zoned, unit: Unit) -> Option<Zoned> {
    let span = match unit {
        Unit::Minute => Span::new().minutes(1),
        Unit::Hour => Span::new().hours(1),
        Unit::Day => Span::new().days(1),
        Unit::Month => Span::new().months(1),
    };
    let next = at.checked_add(span).ok()?;
    // A day may begin later than at midnight.
    if matches!(unit, Unit::Day | Unit::Month) { next.start_of_day().ok() } else { Some(next) }
}

/// Whether a day matches: when both fields restrict it, either may.
fn is_day(at: &Zoned, day: &Field, weekday: &Field) -> bool {
    let in_month = day.has(at.day());
    let in_week = weekday.has(at.weekday().to_sunday_zero_offset());
    if day.is_any || weekday.is_any { in_month && in_week } else { in_month || in_week }
}

fn descriptor(text: &str) -> Result<Schedule, String> {
    let fields = match text {
        "@yearly" | "@annually" => "0 0 1 1 *",
        "@monthly" => "0 0 1 * *",
        "@weekly" => "0 0 * * 0",
        "@daily" | "@midnight" => "0 0 * * *",
        "@hourly" => "0 * * * *",
        _ => {
            let Some(every) = text.strip_prefix("@every ") else {
                return Err(format!("unrecognized descriptor: {text}"));
            };
            let delay = duration(every)
                .ok_or_else(|| format!("failed to parse duration {text}: time: invalid duration {every:?}"))?;
            // Never more often than every second.
            return Ok(Schedule(Form::Every(SignedDuration::from_secs(delay.as_secs().max(1)))));
        }
    };
    Schedule::parse(fields)
}

/// A duration as Go writes it: `1h30m`.
fn duration(text: &str) -> Option<SignedDuration> {
    let mut rest = text;
    let mut total = 0.0;
    if rest.is_empty() {
        return None;
    }
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !c.is_ascii_digit() && c != '.')?;
        let number: f64 = rest.get(..digits)?.parse().ok()?;
        rest = rest.get(digits..)?;
        let end = rest.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(rest.len());
        let unit = match rest.get(..end)? {
            "h" => 3600.0,
            "m" => 60.0,
            "s" => 1.0,
            "ms" => 1e-3,
            "us" | "µs" => 1e-6,
            "ns" => 1e-9,
            _ => return None,
        };
        total += number * unit;
        rest = rest.get(end..)?;
    }
    SignedDuration::try_from_secs_f64(total).ok()
}
