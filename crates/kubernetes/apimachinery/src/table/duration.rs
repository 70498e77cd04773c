//! Ages, as `kubectl` prints them.

use jiff::Timestamp;
use serde_json::Value;
use std::time::Duration;

/// `5m`, `3d4h`: a duration as `kubectl` prints it, two units at most.
pub fn human_duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let (minutes, hours) = (seconds / 60, seconds / 3600);
    let (days, years) = (hours / 24, hours / 24 / 365);
    let two_units = |major: u64, major_unit: char, minor: u64, minor_unit: char| {
        if minor == 0 { format!("{major}{major_unit}") } else { format!("{major}{major_unit}{minor}{minor_unit}") }
    };
    if seconds < 120 {
        format!("{seconds}s")
    } else if minutes < 10 {
        two_units(minutes, 'm', seconds % 60, 's')
    } else if minutes < 180 {
        format!("{minutes}m")
    } else if hours < 8 {
        two_units(hours, 'h', minutes % 60, 'm')
    } else if hours < 48 {
        format!("{hours}h")
    } else if days < 8 {
        two_units(days, 'd', hours % 24, 'h')
    } else if years < 2 {
        format!("{days}d")
    } else if years < 8 {
        two_units(years, 'y', days % 365, 'd')
    } else {
        format!("{years}y")
    }
}

/// The age of an RFC 3339 timestamp, or `<unknown>` for an absent or malformed one.
pub(crate) fn translate_timestamp(timestamp: &Value, now: Timestamp) -> String {
    let Some(time) = timestamp.as_str().and_then(crate::time::timestamp) else {
        return "<unknown>".into();
    };
    let age = now.duration_since(time);
    match Duration::try_from(age) {
        Ok(age) => human_duration(age),
        // Tolerate slight clock skew.
        Err(_) if age.as_secs() >= -1 => "0s".into(),
        Err(_) => "<invalid>".into(),
    }
}
