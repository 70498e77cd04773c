//! How long requests took, and what of that is printed.

use std::fmt;
use std::time::Duration;

/// The times of some requests, and of all of them together.
#[derive(Clone, Debug, Default)]
pub(super) struct Latencies {
    /// Ascending once summed up.
    each: Vec<Duration>,
    total: Duration,
}

impl Latencies {
    pub(super) fn add(&mut self, each: impl IntoIterator<Item = Duration>, total: Duration) {
        self.each.extend(each);
        self.each.sort_unstable();
        self.total += total;
    }

    /// The time that `percent` of the requests stayed below.
    pub(super) fn percentile(&self, percent: usize) -> Duration {
        let index = (self.each.len() * percent / 100).min(self.each.len().saturating_sub(1));
        self.each.get(index).copied().unwrap_or_default()
    }

    /// Requests per second.
    pub(super) fn rate(&self) -> f64 {
        self.each.len() as f64 / self.total.as_secs_f64()
    }
}

impl fmt::Display for Latencies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let millis = |percent| self.percentile(percent).as_secs_f64() * 1e3;
        write!(f, "{:>8.2} {:>8.2} {:>8.0}", millis(50), millis(99), self.rate())
    }
}

#[cfg(test)]
mod tests {
    //! Where percentiles are.

    use super::*;

    #[test]
    fn percentiles_are_of_all_requests() {
        let mut latencies = Latencies::default();
        assert_eq!(latencies.percentile(50), Duration::ZERO);
        latencies.add((50..100).map(Duration::from_millis), Duration::from_secs(1));
        latencies.add((0..50).map(Duration::from_millis), Duration::from_secs(1));
        assert_eq!(latencies.percentile(50), Duration::from_millis(50));
        assert_eq!(latencies.percentile(99), Duration::from_millis(99));
        assert_eq!(latencies.percentile(100), Duration::from_millis(99));
        assert!((latencies.rate() - 50.0).abs() < 1e-9);
    }
}
