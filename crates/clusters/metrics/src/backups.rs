//! The metrics of scheduled backups.

use crate::LabelledCounter;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The metrics of the backups to a repository. The gauges are 0 in a process that does not run the schedule.
#[derive(Debug)]
pub struct Backups {
    /// Failures, by operation.
    pub failures: LabelledCounter,
    /// The bytes that were written to the repository.
    pub uploaded_bytes: Counter,
    /// The time between scheduled backups.
    pub interval_seconds: Gauge,
    /// The Unix time at which the last backup that can be restored started.
    pub last_success_seconds: Gauge,
    /// The number of files that the last backup or a restore lacks.
    pub omitted_files: Gauge,
    /// The number of backups in which a listing or a verification has found damage.
    pub damaged_backups: Gauge,
    /// The Unix time up to which a restore of the continuous backup has all writes.
    pub continuous_seconds: Gauge,
}

impl Backups {
    pub(crate) fn register(registry: &mut Registry) -> Self {
        let failures =
            LabelledCounter::register(registry, "backup_failures", "operation", "Failed operations on backups");
        failures.declare(&["backup", "continuous", "prune", "verify"]);
        let uploaded_bytes = Counter::default();
        registry.register("backup_uploaded_bytes", "Bytes written to the backup repository", uploaded_bytes.clone());
        let mut gauge = |name: &str, help: &str| {
            let gauge = Gauge::default();
            registry.register(name, help, gauge.clone());
            gauge
        };
        Self {
            failures,
            uploaded_bytes,
            interval_seconds: gauge("backup_interval_seconds", "Time between scheduled backups"),
            last_success_seconds: gauge("backup_last_success_timestamp_seconds", "Start of the last restorable backup"),
            omitted_files: gauge("backup_omitted_files", "Files that the last backup or a restore lacks"),
            damaged_backups: gauge("backup_damaged_backups", "Backups that are known to be damaged"),
            continuous_seconds: gauge(
                "backup_continuous_timestamp_seconds",
                "Time up to which the continuous backup has all writes",
            ),
        }
    }
}
