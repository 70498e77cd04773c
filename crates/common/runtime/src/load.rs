//! Measures how long this process's tasks wait before they run.
//!
//! The delay is a property of the process and its host, so there is one measurement for all components.

use parking_lot::Mutex;
use std::time::{Duration, Instant};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// A sample has this inverse weight in the average.
const SMOOTHING: u32 = 4;
/// Limits a sample, so that the average recovers from a pause of any length within a few seconds.
const MAX_SAMPLE: Duration = Duration::from_secs(5);
/// Above this queue delay, requests of several round trips begin to miss their deadlines.
pub const OVERLOAD_DELAY: Duration = Duration::from_millis(250);

static METER: Mutex<Meter> = Mutex::new(Meter::new());

/// The load of this process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    /// The average time for which a runnable task has recently waited.
    pub queue_delay: Duration,
    /// The total time for which the process has been paused or overloaded. A component that measures a peer's silence
    /// subtracts the growth of this value.
    pub lost_time: Duration,
}

impl Load {
    /// Whether the process is overloaded, or has just resumed from a pause.
    pub fn is_overloaded(&self) -> bool {
        self.queue_delay > OVERLOAD_DELAY
    }
}

/// Returns the load, including a pause that [`monitor`] has not seen yet. Without a monitor, the queue delay is zero.
pub fn current() -> Load {
    METER.lock().load_at(Instant::now())
}

/// Whether the process has been paused, overloaded or in an [`Outage`] at any time within the last `period`.
pub fn was_overloaded_within(period: Duration) -> bool {
    METER.lock().was_overloaded_within(period, Instant::now())
}

/// Measures the load until it is dropped. It must be a task of the runtime that serves requests.
pub async fn monitor() {
    let _registration = Registration::new();
    loop {
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        // A task that a timer has woken can run before the others. After this, it has waited in their queue.
        tokio::task::yield_now().await;
        METER.lock().record(Instant::now());
    }
}

/// Counts as lost time until it is dropped. It stands for a period in which the process runs but refuses its peers'
/// requests, such as while a replica has no lease.
#[derive(Debug)]
pub struct Outage(());

impl Outage {
    /// Begins an outage.
    pub fn begin() -> Self {
        METER.lock().outages += 1;
        Self(())
    }
}

impl Drop for Outage {
    fn drop(&mut self) {
        METER.lock().outages -= 1;
    }
}

struct Registration;

impl Registration {
    fn new() -> Self {
        let mut meter = METER.lock();
        meter.monitors += 1;
        meter.sampled_at.get_or_insert_with(Instant::now);
        Self
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut meter = METER.lock();
        meter.monitors -= 1;
        if meter.monitors == 0 {
            meter.sampled_at = None;
            meter.load.queue_delay = Duration::ZERO;
        }
    }
}

struct Meter {
    monitors: usize,
    outages: usize,
    sampled_at: Option<Instant>,
    /// The last sample that has found an overload or an outage.
    lost_at: Option<Instant>,
    load: Load,
}

impl Meter {
    const fn new() -> Self {
        Self {
            monitors: 0,
            outages: 0,
            sampled_at: None,
            lost_at: None,
            load: Load { queue_delay: Duration::ZERO, lost_time: Duration::ZERO },
        }
    }

    fn record(&mut self, now: Instant) {
        if let Some(sampled_at) = self.sampled_at {
            let elapsed = now.saturating_duration_since(sampled_at);
            self.load = with_sample(self.load, elapsed);
            if self.outages > 0 && !self.load.is_overloaded() {
                self.load.lost_time += elapsed;
            }
        }
        self.sampled_at = Some(now);
        if self.load.is_overloaded() || self.outages > 0 {
            self.lost_at = Some(now);
        }
    }

    fn was_overloaded_within(&self, period: Duration, now: Instant) -> bool {
        let is_recent = self.lost_at.is_some_and(|time| now.saturating_duration_since(time) < period);
        is_recent || self.outages > 0 || self.load_at(now).is_overloaded()
    }

    fn load_at(&self, now: Instant) -> Load {
        let elapsed = self.sampled_at.map_or(Duration::ZERO, |time| now.saturating_duration_since(time));
        if elapsed > SAMPLE_INTERVAL + OVERLOAD_DELAY { with_sample(self.load, elapsed) } else { self.load }
    }
}

/// Adds a sample that was taken `elapsed` after the previous one.
fn with_sample(load: Load, elapsed: Duration) -> Load {
    let delay = elapsed.saturating_sub(SAMPLE_INTERVAL).min(MAX_SAMPLE);
    let queue_delay = (load.queue_delay * (SMOOTHING - 1) + delay) / SMOOTHING;
    let mut next = Load { queue_delay, lost_time: load.lost_time };
    if next.is_overloaded() {
        next.lost_time += elapsed;
    }
    next
}

#[cfg(test)]
mod tests {
    use super::*;

    fn started_at(start: Instant) -> Meter {
        Meter { sampled_at: Some(start), ..Meter::new() }
    }

    #[test]
    fn short_delays_lose_no_time() {
        let mut now = Instant::now();
        let mut meter = started_at(now);
        for _ in 0..100 {
            now += SAMPLE_INTERVAL + Duration::from_millis(100);
            meter.record(now);
        }
        assert!(!meter.load.is_overloaded());
        assert_eq!(meter.load.lost_time, Duration::ZERO);
    }

    #[test]
    fn an_outage_is_lost_time_without_a_queue_delay() {
        let start = Instant::now();
        let mut meter = Meter { outages: 1, ..started_at(start) };
        meter.record(start + SAMPLE_INTERVAL);
        assert_eq!(meter.load, Load { queue_delay: Duration::ZERO, lost_time: SAMPLE_INTERVAL });

        meter.outages = 0;
        let later = start + Duration::from_secs(10);
        for now in (2..=20).map(|sample| start + SAMPLE_INTERVAL * sample) {
            meter.record(now);
        }
        assert!(meter.was_overloaded_within(Duration::from_secs(10), later));
        assert!(!meter.was_overloaded_within(Duration::from_secs(9), later));
    }

    #[test]
    fn a_pause_is_visible_before_the_next_sample_and_passes() {
        let start = Instant::now();
        let pause = Duration::from_secs(120);
        let mut meter = started_at(start);
        let mut now = start + pause;
        assert!(meter.load_at(now).is_overloaded());
        assert_eq!(meter.load_at(now).lost_time, pause);

        meter.record(now);
        for _ in 0..10 {
            now += SAMPLE_INTERVAL;
            meter.record(now);
        }
        assert!(!meter.load.is_overloaded());
        assert!((pause..pause + Duration::from_secs(5)).contains(&meter.load.lost_time));
        assert!(meter.was_overloaded_within(Duration::from_secs(5), now));
        assert!(!meter.was_overloaded_within(Duration::from_secs(1), now));
    }
}
