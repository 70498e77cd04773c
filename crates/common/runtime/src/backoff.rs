//! Exponential backoff with jitter, bounded, without I/O.

use std::time::Duration;

/// Parameters of an exponential backoff.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct BackoffOptions {
    /// Delay before the first retry.
    pub initial: Duration,
    /// Maximum delay.
    pub max: Duration,
    /// Multiplier between consecutive delays. Values below 1 are treated as 1.
    pub factor: f64,
    /// Maximum fraction (0 to 1) that is randomly subtracted from a delay, so that clients do not retry in lockstep.
    pub jitter: f64,
}

impl Default for BackoffOptions {
    fn default() -> Self {
        Self { initial: Duration::from_millis(50), max: Duration::from_secs(30), factor: 2.0, jitter: 0.2 }
    }
}

impl BackoffOptions {
    /// Waits `delay` before every retry, without jitter.
    pub const fn constant(delay: Duration) -> Self {
        Self { initial: delay, max: delay, factor: 1.0, jitter: 0.0 }
    }

    /// Returns the delay before retry `attempt` (zero-based). `random` is a number in 0..1.
    ///
    /// The result is at most `max`. For a fixed `random`, it never decreases as `attempt` grows.
    pub fn delay(&self, attempt: u32, random: f64) -> Duration {
        let factor = if self.factor >= 1.0 { self.factor } else { 1.0 };
        let jitter = if self.jitter >= 0.0 { self.jitter.min(1.0) } else { 0.0 };
        let random = if random >= 0.0 { random.min(1.0) } else { 0.0 };
        let max_seconds = self.max.as_secs_f64();
        let exponent = i32::try_from(attempt).unwrap_or(i32::MAX);
        // 0 * infinity is not a number: an initial delay of zero stays zero.
        let delay_seconds = self.initial.as_secs_f64() * factor.powi(exponent);
        let delay_seconds = if delay_seconds.is_nan() { 0.0 } else { delay_seconds.min(max_seconds) };
        Duration::try_from_secs_f64(delay_seconds * (1.0 - jitter * random))
            .map_or(self.max, |delay| delay.min(self.max))
    }
}

/// Tracks consecutive failures and computes the next retry delay.
#[derive(Clone, Debug)]
pub struct Backoff {
    options: BackoffOptions,
    attempt: u32,
}

impl Backoff {
    /// Creates a backoff with no recorded failures.
    pub fn new(options: BackoffOptions) -> Self {
        Self { options, attempt: 0 }
    }

    /// Records a failure and returns the delay before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.options.delay(self.attempt, rand::random::<f64>());
        self.attempt = self.attempt.saturating_add(1);
        delay
    }

    /// Like [`Self::next_delay`], for a connection or task that failed after `run_time`. A run that outlasted the maximum
    /// delay counts as a success, and starts the backoff over.
    pub fn next_delay_after(&mut self, run_time: Duration) -> Duration {
        if run_time > self.options.max {
            self.reset();
        }
        self.next_delay()
    }

    /// Failures since the last success.
    pub fn attempts(&self) -> u32 {
        self.attempt
    }

    /// Starts over after a success.
    pub fn reset(&mut self) {
        self.attempt = 0;
    }
}

#[cfg(test)]
mod tests;
