//! Times the operations of the key-value store.

use crate::{Label, LabelledCounter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use std::time::Duration;

const BUCKETS_SECONDS: [f64; 12] = [0.0001, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 5.0];

/// The metrics of store operations.
#[derive(Debug)]
pub struct StoreOperations {
    duration: Family<Label, Histogram>,
    /// Operations that failed or conflicted, by reason.
    pub errors: LabelledCounter,
}

impl StoreOperations {
    pub(crate) fn register(registry: &mut Registry) -> Self {
        let new_histogram: fn() -> Histogram = || Histogram::new(BUCKETS_SECONDS);
        let duration = Family::new_with_constructor(new_histogram);
        registry.register("store_operation_duration_seconds", "Duration of store operations", duration.clone());
        let errors = LabelledCounter::register(registry, "store_errors", "reason", "Unsuccessful store operations");
        Self { duration, errors }
    }

    /// Records the duration of an operation.
    pub fn observe(&self, operation: &'static str, duration: Duration) {
        self.duration.get_or_create(&[("operation", operation)]).observe(duration.as_secs_f64());
    }
}
