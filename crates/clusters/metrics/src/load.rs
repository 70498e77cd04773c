//! Metrics of the process's load.

use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

/// The queue delay and the CPU use of the process.
#[derive(Debug)]
pub struct Load {
    queue_delay: Gauge<f64, AtomicU64>,
    used_cores: Gauge<f64, AtomicU64>,
    available_cores: Gauge<f64, AtomicU64>,
}

impl Load {
    pub(crate) fn register(registry: &mut Registry) -> Self {
        let metrics =
            Self { queue_delay: Gauge::default(), used_cores: Gauge::default(), available_cores: Gauge::default() };
        registry.register("queue_delay_seconds", "Time for which a runnable task waits", metrics.queue_delay.clone());
        registry.register("cpu_used_cores", "CPU use of the process in the last minute", metrics.used_cores.clone());
        registry.register("cpu_available_cores", "CPUs that the process may use", metrics.available_cores.clone());
        metrics
    }

    /// Records a sample.
    pub fn set(&self, queue_delay: Duration, used_cores: f64, available_cores: f64) {
        self.queue_delay.set(queue_delay.as_secs_f64());
        self.used_cores.set(used_cores);
        self.available_cores.set(available_cores);
    }
}
