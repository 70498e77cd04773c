//! Metrics of objects that pass through phases, such as clusters and NodeClaims.

use crate::Label;
use parking_lot::{Mutex, MutexGuard};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use std::collections::BTreeMap;
use std::time::Instant;

const BUCKETS_SECONDS: [f64; 11] = [0.5, 1.0, 2.0, 3.0, 5.0, 10.0, 20.0, 30.0, 60.0, 120.0, 600.0];

/// A counter with one label.
#[derive(Clone, Debug)]
pub struct LabelledCounter {
    label: &'static str,
    family: Family<Label, Counter>,
}

impl LabelledCounter {
    pub(crate) fn register(registry: &mut Registry, name: &str, label: &'static str, help: &str) -> Self {
        let family = Family::default();
        registry.register(name, help, family.clone());
        Self { label, family }
    }

    /// Exports these series as zero. PromQL's `increase` misses the first increment of a series that was absent.
    pub fn declare(&self, values: &[&'static str]) {
        for value in values {
            drop(self.family.get_or_create(&[(self.label, value)]));
        }
    }

    /// Increments the series with this label value.
    pub fn increment(&self, value: &'static str) {
        self.family.get_or_create(&[(self.label, value)]).inc();
    }
}

/// The number of objects in each phase, and the number of transitions into each phase.
#[derive(Clone, Debug)]
pub struct Phases {
    current: Family<Label, Gauge>,
    transitions: LabelledCounter,
}

impl Phases {
    /// Registers `<name>s` and `<name>_transitions_total`. `objects` names the objects in the help texts.
    pub(crate) fn register(registry: &mut Registry, name: &str, objects: &str) -> Self {
        let current = Family::default();
        registry.register(format!("{name}s"), format!("Number of {objects}"), current.clone());
        let help = format!("Transitions of {objects} into a phase");
        Self {
            current,
            transitions: LabelledCounter::register(registry, &format!("{name}_transitions"), "phase", &help),
        }
    }

    /// Returns a tracker for one source of changes, such as an informer. The series of `phases` start at zero.
    pub fn tracker(&self, phases: &[&'static str]) -> PhaseTracker {
        self.transitions.declare(phases);
        let tracker = PhaseTracker { phases: self.clone(), counts: Mutex::default() };
        phases.iter().for_each(|phase| tracker.add(phase, 0));
        tracker
    }
}

/// Records changes in a [`Phases`]. Dropping it removes its objects from the gauges, so that a restarted informer does
/// not count them twice.
#[derive(Debug)]
pub struct PhaseTracker {
    phases: Phases,
    counts: Mutex<BTreeMap<&'static str, i64>>,
}

impl PhaseTracker {
    /// Records a change to an object, where `None` means that it is absent. An added object is not a transition,
    /// because a restart adds all existing objects again.
    pub fn record(&self, before: Option<&'static str>, after: Option<&'static str>) {
        if before == after {
            return;
        }
        if let Some(before) = before {
            self.add(before, -1);
        }
        if let Some(after) = after {
            self.add(after, 1);
            if before.is_some() {
                self.phases.transitions.increment(after);
            }
        }
    }

    fn add(&self, phase: &'static str, count: i64) {
        *self.counts.lock().entry(phase).or_default() += count;
        self.phases.current.get_or_create(&[("phase", phase)]).inc_by(count);
    }
}

impl Drop for PhaseTracker {
    fn drop(&mut self) {
        for (phase, count) in self.counts.get_mut().iter() {
            self.phases.current.get_or_create(&[("phase", phase)]).dec_by(*count);
        }
    }
}

/// A histogram of durations whose start and end are separate events. It holds one entry per running measurement.
#[derive(Debug)]
pub struct Stopwatches {
    running: Mutex<BTreeMap<String, Instant>>,
    histogram: Histogram,
}

impl Stopwatches {
    pub(crate) fn register(registry: &mut Registry, name: &str, help: &str) -> Self {
        let histogram = Histogram::new(BUCKETS_SECONDS);
        registry.register(format!("{name}_duration_seconds"), help, histogram.clone());
        Self { running: Mutex::default(), histogram }
    }

    /// Starts the measurement `id`, unless it is running. The caller must finish or cancel it.
    pub fn start(&self, id: &str) {
        self.running().entry(id.to_owned()).or_insert_with(Instant::now);
    }

    /// Records the duration of the measurement `id`, if it is running.
    pub fn finish(&self, id: &str) {
        if let Some(started) = self.running().remove(id) {
            self.histogram.observe(started.elapsed().as_secs_f64());
        }
    }

    /// Discards the measurement `id`.
    pub fn cancel(&self, id: &str) {
        self.running().remove(id);
    }

    fn running(&self) -> MutexGuard<'_, BTreeMap<String, Instant>> {
        self.running.lock()
    }
}
