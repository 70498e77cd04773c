//! Truncates and filters log text in which each line starts with an RFC 3339 timestamp and a space.

use jiff::{SignedDuration, Timestamp};
use node_api::tunnel::LogOptions;

/// The length of a timestamp with nanoseconds and the space after it.
pub(super) const PREFIX_BYTES: usize = 31;

/// Drops the oldest lines until the text has at most `max_bytes`. If the last line alone is longer, keeps its timestamp
/// and its end. Returns whether anything was dropped.
pub(super) fn keep_tail(text: &mut Vec<u8>, max_bytes: usize) -> bool {
    let excess = text.len().saturating_sub(max_bytes.max(2 * PREFIX_BYTES));
    if excess == 0 {
        return false;
    }
    let is_newline = |byte: &u8| *byte == b'\n';
    if let Some(offset) = text[excess - 1..text.len() - 1].iter().position(is_newline) {
        text.drain(..excess + offset);
    } else {
        let line = text[..excess].iter().rposition(is_newline).map_or(0, |newline| newline + 1);
        text.copy_within(line..line + PREFIX_BYTES, excess);
        text.drain(..excess);
    }
    true
}

/// Applies the options of a log request in the same order as a node: tail, since, timestamps, byte limit.
pub(super) fn select(text: &[u8], options: &LogOptions, now: Timestamp) -> Vec<u8> {
    let count = |limit: Option<u64>| limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
    let since = match options.since_seconds {
        Some(seconds) => now.checked_sub(SignedDuration::from_secs(i64::try_from(seconds).unwrap_or(i64::MAX))).ok(),
        None => options.since_time.as_ref().and_then(|time| time.parse().ok()),
    };
    let lines = || text.split_inclusive(|byte| *byte == b'\n');
    let mut selected = Vec::new();
    for line in lines().skip(lines().count().saturating_sub(count(options.tail_lines))) {
        let (prefix, message) = line.split_at(line.iter().position(|byte| *byte == b' ').map_or(0, |space| space + 1));
        let time = || str::from_utf8(prefix).ok()?.trim_end().parse::<Timestamp>().ok();
        if since.is_none() || time() >= since {
            selected.extend_from_slice(if options.timestamps { line } else { message });
        }
    }
    selected.truncate(count(options.limit_bytes));
    selected
}
