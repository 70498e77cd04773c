//! Limits the bandwidth of a VM's disks with QEMU's I/O throttling.
//!
//! The limit is set through the monitor, so it also reaches hot-plugged disks and adopted VMs.

use crate::HostOptions;
use crate::monitor::Monitor;
use serde_json::json;
use std::io;

/// The disks of one throttle group share its limit.
const GROUP: &str = "machine";

/// Throttles the disks that do not have the configured limit yet.
pub(crate) fn apply(monitor: &mut Monitor, options: &HostOptions) -> io::Result<()> {
    let Some(bytes_per_second) = options.egress.bandwidth.disk else { return Ok(()) };
    let disks = monitor.execute("query-block", &json!({}), None)?;
    for disk in disks.as_array().into_iter().flatten() {
        let has_other_limit = disk["inserted"]["bps"].as_u64().is_some_and(|limit| limit != bytes_per_second.get());
        if has_other_limit && disk["qdev"].is_string() {
            let limits = json!({
                "id": disk["qdev"], "group": GROUP, "bps": bytes_per_second,
                "bps_rd": 0, "bps_wr": 0, "iops": 0, "iops_rd": 0, "iops_wr": 0,
            });
            monitor.execute("block_set_io_throttle", &limits, None)?;
        }
    }
    Ok(())
}
