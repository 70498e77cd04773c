//! Values that are read at each scrape, instead of being recorded as events occur.

use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;
use std::sync::atomic::AtomicU64;

/// The values of one scrape. Names are used as given, without a prefix.
#[derive(Debug, Default)]
pub struct Snapshot {
    pub(crate) registry: Registry,
}

impl Snapshot {
    /// Adds a gauge without labels. Does nothing if the value does not fit in an `i64`.
    pub fn gauge(&mut self, name: &str, help: &str, value: impl TryInto<i64>) {
        if let Ok(value) = value.try_into() {
            self.registry.register(name, help, ConstGauge::<i64>::new(value));
        }
    }

    /// Adds a counter without labels. Its name gets the suffix `_total`.
    pub fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.registry.register(name, help, ConstCounter::new(value));
    }

    /// Adds a gauge with one label. Values with the same label value are summed.
    pub fn gauges(
        &mut self,
        name: &str,
        help: &str,
        label: &'static str,
        values: impl IntoIterator<Item = (&'static str, i64)>,
    ) {
        let family = Family::<crate::Label, Gauge>::default();
        for (label_value, value) in values {
            family.get_or_create(&[(label, label_value)]).inc_by(value);
        }
        self.registry.register(name, help, family);
    }

    /// Adds the counter `<name>_total` with one label. Values with the same label value are summed.
    pub fn counters(
        &mut self,
        name: &str,
        help: &str,
        label: &'static str,
        values: impl IntoIterator<Item = (&'static str, f64)>,
    ) {
        let family = Family::<crate::Label, Counter<f64, AtomicU64>>::default();
        for (label_value, value) in values {
            family.get_or_create(&[(label, label_value)]).inc_by(value);
        }
        self.registry.register(name, help, family);
    }
}
