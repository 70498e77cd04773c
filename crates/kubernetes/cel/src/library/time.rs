//! Timestamp and duration functions.

use super::Function;
use super::cost::Cost;
use crate::budget::Budget;
use crate::error::Error;
use crate::value::Value;
use jiff::SignedDuration;
use jiff::civil::{Date, DateTime, Time};
use jiff::tz::TimeZone;

macro_rules! getter {
    ($name:literal, $get:expr) => {
        Function::new(
            &[concat!("(timestamp).", $name, "() -> int"), concat!("(timestamp).", $name, "(string) -> int")],
            Cost::Fixed(1),
            |arguments, _| Ok(Value::Int($get(to_local_time(arguments)?))),
        )
    };
}

/// Defines a getter that also accepts a duration, for which it returns the total in that unit.
macro_rules! clock_getter {
    ($name:literal, $get:expr, $duration_total:expr) => {
        Function::new(
            &[
                concat!("(timestamp).", $name, "() -> int"),
                concat!("(timestamp).", $name, "(string) -> int"),
                concat!("(duration).", $name, "() -> int"),
            ],
            Cost::Fixed(1),
            |arguments, _| match arguments {
                [Value::Duration(duration)] => Ok(Value::Int($duration_total(duration))),
                _ => Ok(Value::Int($get(to_local_time(arguments)?))),
            },
        )
    };
}

pub(super) const FUNCTIONS: &[Function] = &[
    Function::new(
        &["timestamp(string) -> timestamp", "timestamp(timestamp) -> timestamp", "timestamp(int) -> timestamp"],
        Cost::Fixed(1),
        timestamp,
    ),
    Function::new(&["duration(string) -> duration", "duration(duration) -> duration"], Cost::Fixed(1), duration),
    getter!("getFullYear", |time: DateTime| i64::from(time.year())),
    getter!("getMonth", |time: DateTime| i64::from(time.month()) - 1),
    getter!("getDate", |time: DateTime| i64::from(time.day())),
    getter!("getDayOfMonth", |time: DateTime| i64::from(time.day()) - 1),
    getter!("getDayOfWeek", |time: DateTime| i64::from(time.weekday().to_sunday_zero_offset())),
    getter!("getDayOfYear", |time: DateTime| i64::from(time.day_of_year()) - 1),
    clock_getter!("getHours", |time: DateTime| i64::from(time.hour()), SignedDuration::as_hours),
    clock_getter!("getMinutes", |time: DateTime| i64::from(time.minute()), SignedDuration::as_mins),
    clock_getter!("getSeconds", |time: DateTime| i64::from(time.second()), SignedDuration::as_secs),
    clock_getter!("getMilliseconds", |time: DateTime| i64::from(time.millisecond()), |duration: &SignedDuration| {
        i64::try_from(duration.as_millis()).unwrap_or_default()
    }),
];

fn timestamp<'v>(arguments: &[Value<'v>], _: &mut Budget) -> Result<Value<'v>, Error> {
    Value::timestamp(match arguments {
        [Value::Timestamp(time)] => Some(*time),
        [Value::Int(seconds)] => EPOCH.checked_add(SignedDuration::from_secs(*seconds)).ok(),
        [Value::String(text)] => {
            let conversion_error = || Error::new("type conversion error from 'string' to 'google.protobuf.Timestamp'");
            Some(parse_timestamp(text).filter(|_| text.len() > DATE_LEN).ok_or_else(conversion_error)?)
        }
        _ => return Err(Error::NoSuchOverload),
    })
}

fn duration<'v>(arguments: &[Value<'v>], _: &mut Budget) -> Result<Value<'v>, Error> {
    Value::duration(match arguments {
        [Value::Duration(duration)] => Some(*duration),
        [Value::String(text)] => {
            let conversion_error = || Error::new("type conversion error from 'string' to 'google.protobuf.Duration'");
            Some(parse_duration(text).ok_or_else(conversion_error)?)
        }
        _ => return Err(Error::NoSuchOverload),
    })
}

/// The length of a date such as `2024-02-29`.
const DATE_LEN: usize = 10;

const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

/// Whole seconds since 1970.
pub(super) fn unix_seconds(time: DateTime) -> i64 {
    let since_epoch = time.duration_since(EPOCH);
    since_epoch.as_secs() - i64::from(since_epoch.subsec_nanos() < 0)
}

/// Parses an RFC 3339 timestamp, or a date as midnight UTC.
pub(crate) fn parse_timestamp(text: &str) -> Option<DateTime> {
    let (date, rest) = text.split_at_checked(DATE_LEN)?;
    let date = match_shape(date, b"0000-00-00")?.parse::<Date>().ok()?;
    if rest.is_empty() {
        return Some(date.to_datetime(Time::midnight()));
    }
    let rest = rest.strip_prefix(['T', 't'])?;
    let clock_len = rest.find(|c: char| !c.is_ascii_digit() && c != ':' && c != '.')?;
    let (clock, offset) = rest.split_at(clock_len);
    let (whole, fraction) = clock.split_at_checked(8)?;
    match_shape(whole, b"00:00:00")?;
    if !fraction.is_empty() && fraction.strip_prefix('.')?.is_empty() {
        return None;
    }
    // Truncate to nanosecond precision: `hh:mm:ss.` and nine digits are 18 bytes.
    let time = clock.get(..clock.len().min(18))?.parse::<Time>().ok()?;
    let offset = if matches!(offset, "Z" | "z") { 0 } else { parse_offset_seconds(match_shape(offset, b"+00:00")?)? };
    date.to_datetime(time).checked_sub(SignedDuration::from_secs(offset)).ok()
}

/// Returns `text` if it matches `shape`, in which `0` is any digit and `+` is either sign.
fn match_shape<'a>(text: &'a str, shape: &[u8]) -> Option<&'a str> {
    let byte_matches = |(byte, shape): (u8, &u8)| match shape {
        b'0' => byte.is_ascii_digit(),
        b'+' => matches!(byte, b'+' | b'-'),
        shape => byte == *shape,
    };
    (text.len() == shape.len() && text.bytes().zip(shape).all(byte_matches)).then_some(text)
}

/// `+02:00` or `-3:30` in seconds.
fn parse_offset_seconds(text: &str) -> Option<i64> {
    let (hours, minutes) = text.split_once(':')?;
    let sign = if hours.starts_with('-') { -1 } else { 1 };
    let hours: i64 = hours.parse().ok().filter(|hours| (-24..=24).contains(hours))?;
    let minutes: i64 = minutes.parse().ok().filter(|minutes| (0..60).contains(minutes))?;
    Some(hours * 3600 + sign * minutes * 60)
}

const NANOS_PER_UNIT: [(&str, i128); 8] = [
    ("ns", 1),
    ("us", 1_000),
    ("µs", 1_000),
    ("μs", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
];

/// Parses a Go duration such as `1h30m`, `-1.5s` or `0`.
pub fn parse_duration(text: &str) -> Option<SignedDuration> {
    let (sign, mut rest) = match text.as_bytes().first()? {
        b'-' => (-1, &text[1..]),
        b'+' => (1, &text[1..]),
        _ => (1, text),
    };
    if rest == "0" {
        return Some(SignedDuration::ZERO);
    }
    let mut nanos: i128 = 0;
    if rest.is_empty() {
        return None;
    }
    while !rest.is_empty() {
        let length = rest.bytes().take_while(|b| b.is_ascii_digit() || *b == b'.').count();
        let (number, after) = rest.split_at(length);
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        if (whole.is_empty() && fraction.is_empty()) || fraction.contains('.') {
            return None;
        }
        let length = after.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(after.len());
        let (_, unit_nanos) = NANOS_PER_UNIT.iter().find(|(name, _)| *name == &after[..length])?;
        let whole: i128 = if whole.is_empty() { 0 } else { whole.parse::<u64>().ok()?.into() };
        // Further digits are below nanosecond precision even for hours.
        let fraction = &fraction[..fraction.len().min(18)];
        let fraction_value = if fraction.is_empty() { 0 } else { fraction.parse::<i128>().ok()? };
        let scale = 10i128.pow(u32::try_from(fraction.len()).ok()?);
        nanos = nanos.checked_add(whole * unit_nanos)?.checked_add(fraction_value * unit_nanos / scale)?;
        if nanos > i128::from(i64::MAX) + 1 {
            return None;
        }
        rest = &after[length..];
    }
    i64::try_from(sign * nanos).ok().map(SignedDuration::from_nanos)
}

/// Formats a duration in seconds without trailing zeros: `5400s`, `0.5s`.
pub(super) fn format_duration(duration: SignedDuration) -> String {
    let sign = if duration.is_negative() { "-" } else { "" };
    let nanos = duration.as_nanos().unsigned_abs();
    let (seconds, fraction) = (nanos / 1_000_000_000, nanos % 1_000_000_000);
    if fraction == 0 {
        return format!("{sign}{seconds}s");
    }
    format!("{sign}{seconds}.{}s", format!("{fraction:09}").trim_end_matches('0'))
}

/// Converts the timestamp to the time zone in the optional second argument.
fn to_local_time(arguments: &[Value<'_>]) -> Result<DateTime, Error> {
    let (time, zone) = match arguments {
        [Value::Timestamp(time)] => return Ok(*time),
        [Value::Timestamp(time), Value::String(zone)] => (time, &**zone),
        _ => return Err(Error::NoSuchOverload),
    };
    let unknown_zone_error = || Error::new(format!("unknown time zone {zone}"));
    if zone.contains(':') {
        let offset = SignedDuration::from_secs(parse_offset_seconds(zone).ok_or_else(unknown_zone_error)?);
        return time.checked_add(offset).map_err(|_| Error::new("timestamp overflow"));
    }
    let zone = if zone.is_empty() { TimeZone::UTC } else { TimeZone::get(zone).map_err(|_| unknown_zone_error())? };
    let utc = time.to_zoned(TimeZone::UTC).map_err(|_| Error::new("timestamp overflow"))?;
    Ok(utc.with_time_zone(zone).datetime())
}
