//! `/metrics`: the resource usage of this process, in the Prometheus text format.
//!
//! Only the operator's cluster `root` serves it, because the values cover all clusters that the process hosts.

use std::fmt::Write;
use std::fs;

/// Media type of the text format, version 0.0.4.
pub(crate) const MEDIA_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Renders the current metrics, omitting any that the kernel does not report.
pub(crate) fn render() -> String {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let status_field = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name))?;
        line.split_whitespace().next()?.parse::<usize>().ok()
    };
    let open_fds = fs::read_dir("/proc/self/fd").ok().map(Iterator::count);
    let tasks = tokio::runtime::Handle::try_current().ok().map(|runtime| runtime.metrics().num_alive_tasks());
    let metrics = [
        (
            "process_resident_memory_bytes",
            "Resident memory size in bytes.",
            status_field("VmRSS:").map(|kib| kib * 1024),
        ),
        ("process_open_fds", "Number of open file descriptors.", open_fds),
        ("process_threads", "Number of threads.", status_field("Threads:")),
        ("tokio_alive_tasks", "Number of asynchronous tasks that have not ended.", tasks),
    ];
    let mut text = String::new();
    for (name, help, value) in metrics {
        if let Some(value) = value {
            writeln!(text, "# HELP {name} {help}\n# TYPE {name} gauge\n{name} {value}")
                .expect("writing to a string does not fail");
        }
    }
    text
}
