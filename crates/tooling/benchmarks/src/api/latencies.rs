//! Latency percentiles and throughput.

use std::fmt;
use std::time::Duration;

/// The latencies of a set of requests, and the wall-clock time of the whole set.
#[derive(Clone, Debug, Default)]
pub(crate) struct Latencies {
    /// Sorted in ascending order.
    samples: Vec<Duration>,
    elapsed: Duration,
}

impl Latencies {
    /// Adds the latencies of one round, which took `elapsed` from its first request to its last response.
    pub(crate) fn add(&mut self, samples: impl IntoIterator<Item = Duration>, elapsed: Duration) {
        self.samples.extend(samples);
        self.samples.sort_unstable();
        self.elapsed += elapsed;
    }

    /// Returns the given percentile, or zero if there are no samples.
    pub(crate) fn percentile(&self, percent: usize) -> Duration {
        let index = (self.samples.len() * percent / 100).min(self.samples.len().saturating_sub(1));
        self.samples.get(index).copied().unwrap_or_default()
    }

    pub(crate) fn request_count(&self) -> usize {
        self.samples.len()
    }

    pub(crate) fn requests_per_second(&self) -> f64 {
        self.samples.len() as f64 / self.elapsed.as_secs_f64()
    }
}

impl fmt::Display for Latencies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let percentile_ms = |percent| self.percentile(percent).as_secs_f64() * 1e3;
        write!(f, "{:>8.2} {:>8.2} {:>8.0}", percentile_ms(50), percentile_ms(99), self.requests_per_second())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_cover_all_added_samples() {
        let mut latencies = Latencies::default();
        assert_eq!(latencies.percentile(50), Duration::ZERO);
        latencies.add((50..100).map(Duration::from_millis), Duration::from_secs(1));
        latencies.add((0..50).map(Duration::from_millis), Duration::from_secs(1));
        assert_eq!(latencies.percentile(50), Duration::from_millis(50));
        assert_eq!(latencies.percentile(99), Duration::from_millis(99));
        assert_eq!(latencies.percentile(100), Duration::from_millis(99));
        assert!((latencies.requests_per_second() - 50.0).abs() < 1e-9);
    }
}
