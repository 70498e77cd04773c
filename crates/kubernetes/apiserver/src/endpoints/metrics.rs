//! The operator's `/metrics`: the metrics of this process, in the Prometheus text format.
//!
//! Only the operator's cluster `root` serves it, because the values cover all clusters that the process hosts.

use crate::concurrency::budget::Purpose;
use crate::pki::ServerKeys;
use crate::storage::Storage;
use controller_runtime::{ControllerStats, controller_stats};
use metrics::Snapshot;
use std::fs;

pub(crate) use metrics::MEDIA_TYPE;

/// Renders the current metrics.
pub(crate) fn render(storage: &Storage, keys: &ServerKeys) -> String {
    let mut snapshot = Snapshot::default();
    add_process(&mut snapshot);
    add_storage(&mut snapshot, storage);
    add_controllers(&mut snapshot, &controller_stats());
    add_keys(&mut snapshot, keys);
    storage.metrics().render(&snapshot)
}

/// Adds the resource usage of the process, omitting any value that the kernel does not report.
fn add_process(snapshot: &mut Snapshot) {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let status_field = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name))?;
        line.split_whitespace().next()?.parse::<usize>().ok()
    };
    let open_fds = fs::read_dir("/proc/self/fd").ok().map(Iterator::count);
    let limits = fs::read_to_string("/proc/self/limits").unwrap_or_default();
    let max_fds = limits.lines().find_map(|line| line.strip_prefix("Max open files")?.split_whitespace().next());
    let tasks = tokio::runtime::Handle::try_current().ok().map(|runtime| runtime.metrics().num_alive_tasks());
    let gauges = [
        (
            "process_resident_memory_bytes",
            "Resident memory size in bytes",
            status_field("VmRSS:").map(|kib| kib * 1024),
        ),
        ("process_open_fds", "Number of open file descriptors", open_fds),
        ("process_max_fds", "Maximum number of open file descriptors", max_fds.and_then(|limit| limit.parse().ok())),
        ("process_threads", "Number of threads", status_field("Threads:")),
        ("tokio_alive_tasks", "Number of asynchronous tasks that have not ended", tasks),
    ];
    for (name, help, value) in gauges {
        if let Some(value) = value {
            snapshot.gauge(name, help, value);
        }
    }
}

fn add_storage(snapshot: &mut Snapshot, storage: &Storage) {
    let store = storage.store();
    snapshot.gauge("socialweb_store_revision", "The newest revision of the store", store.revision().0);
    snapshot.gauge("socialweb_store_compacted_revision", "The oldest readable revision", store.compacted().0);
    if let Some(changes) = store.received_changes() {
        snapshot.counter("socialweb_store_received_changes", "Changes fetched from the external store", changes);
    }
    snapshot.gauge("socialweb_list_cache_bytes", "Size of the objects in the list cache", storage.list_cache_bytes());
    let charges = Purpose::ALL.map(|purpose| {
        let bytes = match purpose {
            Purpose::Objects => storage.metered_cached_bytes(),
            _ => storage.budgets().total(purpose),
        };
        (purpose.name(), i64::try_from(bytes).unwrap_or(i64::MAX))
    });
    let help = "Memory that is charged to the budgets of the active accounts";
    snapshot.gauges("socialweb_account_memory_bytes", help, "purpose", charges);
}

fn add_controllers(snapshot: &mut Snapshot, controllers: &[ControllerStats]) {
    let mut gauge = |name, help, read: fn(&ControllerStats) -> usize| {
        let values = controllers.iter().map(|stats| (stats.name, i64::try_from(read(stats)).unwrap_or(i64::MAX)));
        snapshot.gauges(name, help, "controller", values);
    };
    gauge("socialweb_workqueue_depth", "Keys that wait for a worker", |stats| stats.ready);
    gauge("socialweb_workqueue_delayed", "Keys that wait for a timer or a retry", |stats| stats.delayed);
    gauge("socialweb_reconciles_in_flight", "Reconciles in progress", |stats| stats.active);
    let mut counter = |name, help, read: fn(&ControllerStats) -> f64| {
        snapshot.counters(name, help, "controller", controllers.iter().map(|stats| (stats.name, read(stats))));
    };
    counter("socialweb_reconciles", "Finished reconciles", |stats| stats.reconciles as f64);
    counter("socialweb_reconcile_errors", "Reconciles that failed or timed out", |stats| stats.errors as f64);
    counter("socialweb_reconcile_seconds", "Time spent in reconciles", |stats| stats.busy.as_secs_f64());
}

fn add_keys(snapshot: &mut Snapshot, keys: &ServerKeys) {
    snapshot.gauge(
        "socialweb_serving_certificate_expiry_timestamp_seconds",
        "Unix time at which the serving certificate expires",
        keys.serving_expiry(),
    );
    let key_set = keys.current();
    let rotations = [("token-key", key_set.token_key_overlap()), ("serving-ca", key_set.serving_ca_overlap())];
    snapshot.gauges(
        "socialweb_pki_rotation_start_timestamp_seconds",
        "Unix time at which an unfinished key rotation began, or 0",
        "key",
        rotations.map(|(key, since)| (key, since.map_or(0, |since| since.as_second()))),
    );
}
