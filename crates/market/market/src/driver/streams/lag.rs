//! Detects that a consumer has fallen behind its stream.
//!
//! An event's time comes from its author's PDS, which may be late or wrong. Only the median of many events counts.

use jiff::{SignedDuration, Timestamp};

/// An auction has ended by the time that a consumer with this lag reads its RFP.
const MAX_LAG: SignedDuration = SignedDuration::from_secs(30);
/// The length of one measurement. A backlog that is read in less time is never skipped.
const WINDOW: SignedDuration = SignedDuration::from_secs(10);
const MIN_SAMPLES: usize = 20;
const MAX_SAMPLES: usize = 256;

/// The delay of one stream's events.
#[derive(Default)]
pub(super) struct Lag {
    /// The delay at the head of the stream, which includes the error of the local clock.
    baseline: SignedDuration,
    is_calibrating: bool,
    window_start: Option<Timestamp>,
    samples: Vec<SignedDuration>,
}

impl Lag {
    /// Starts measuring a new connection. One without a cursor starts at the head of the stream.
    pub(super) fn restart(&mut self, cursor: Option<u64>) {
        *self = Self { baseline: self.baseline, is_calibrating: cursor.is_none(), ..Self::default() };
    }

    /// Records an event, and returns whether the consumer is too far behind.
    pub(super) fn record(&mut self, event_time: Timestamp, now: Timestamp) -> bool {
        let window_start = *self.window_start.get_or_insert(now);
        if self.samples.len() == MAX_SAMPLES {
            self.samples.drain(..MAX_SAMPLES / 2);
        }
        self.samples.push(now.duration_since(event_time));
        if now.duration_since(window_start) < WINDOW {
            return false;
        }
        self.window_start = None;
        let mut samples = std::mem::take(&mut self.samples);
        // A stream with so few events has no backlog.
        if samples.len() < MIN_SAMPLES || now.duration_since(window_start) > WINDOW * 2 {
            return false;
        }
        samples.sort_unstable();
        let median = samples[samples.len() / 2];
        if std::mem::take(&mut self.is_calibrating) {
            self.baseline = median;
        }
        median > self.baseline.saturating_add(MAX_LAG)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads ten events a second for two minutes. Returns the second in which the consumer is behind.
    fn behind_after(cursor: Option<u64>, delay_seconds: fn(i64) -> i64) -> Option<i64> {
        let mut lag = Lag::default();
        lag.restart(cursor);
        let is_behind = |event: &i64| {
            let now = Timestamp::from_millisecond(event * 100).unwrap();
            lag.record(now - SignedDuration::from_secs(delay_seconds(*event)), now)
        };
        (0..1200).find(is_behind).map(|event| event / 10)
    }

    #[test]
    fn only_a_lasting_delay_of_most_events_counts() {
        assert_eq!(behind_after(Some(1), |_| 600), Some(10), "a long replay");
        assert_eq!(behind_after(None, |event| event / 20), Some(80), "a consumer at half the stream's speed");
        assert_eq!(behind_after(Some(1), |event| if event < 40 { 600 } else { 0 }), None, "a short replay");
        assert_eq!(behind_after(Some(1), |event| if event % 3 == 0 { 600 } else { 0 }), None, "one late PDS");
        assert_eq!(behind_after(None, |_| 600), None, "a wrong local clock");
    }
}
