//! Collects the demo's timings and prints their medians.

use std::time::Duration;

/// The durations recorded under each label. Labels are in order of first use.
#[derive(Default)]
pub(super) struct Timings(Vec<(&'static str, Vec<Duration>)>);

impl Timings {
    pub(super) fn record(&mut self, label: &'static str, elapsed: Duration) {
        match self.0.iter_mut().find(|(name, _)| *name == label) {
            Some((_, durations)) => durations.push(elapsed),
            None => self.0.push((label, vec![elapsed])),
        }
    }

    pub(super) fn print(&self) {
        println!("{:<40} {:>9}   runs", "phase (wall-clock time)", "median");
        for (label, durations) in &self.0 {
            let mut sorted = durations.clone();
            sorted.sort();
            let median = sorted[sorted.len() / 2];
            println!("{label:<40} {:>7.2} s   {}", median.as_secs_f32(), durations.len());
        }
    }
}
