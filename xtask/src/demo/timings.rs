//! Collects the demo's timings and prints their medians.

use std::time::Duration;

/// Samples per label, in order of first use.
#[derive(Default)]
pub(super) struct Timings(Vec<(&'static str, Vec<Duration>)>);

impl Timings {
    pub(super) fn record(&mut self, label: &'static str, elapsed: Duration) {
        match self.0.iter_mut().find(|(name, _)| *name == label) {
            Some((_, times)) => times.push(elapsed),
            None => self.0.push((label, vec![elapsed])),
        }
    }

    pub(super) fn print(&self) {
        println!("{:<40} {:>9}   runs", "times on the host's clock", "median");
        for (label, times) in &self.0 {
            let mut sorted = times.clone();
            sorted.sort();
            let median = sorted[sorted.len() / 2];
            println!("{label:<40} {:>7.2} s   {}", median.as_secs_f32(), times.len());
        }
    }
}
