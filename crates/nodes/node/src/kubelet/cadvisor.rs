//! Builds the series of `/metrics/cadvisor`, with cAdvisor's names and labels.
//!
//! There are series for three levels of cgroups: the node (`id="/"`), each Pod (`container=""`) and each container.

use super::exposition::{Exposition, Labels, unix_seconds};
use super::snapshot::{Interface, Snapshot};
use crate::container::counters::Counters;

/// The `image` of a Pod's network series. With containerd, they belong to the sandbox container, so many queries select
/// them with `image!=""`.
const SANDBOX_IMAGE: &str = "pause";

pub(super) fn metrics(snapshot: &Snapshot) -> Exposition {
    let mut out = Exposition::default();
    add_node(&mut out, snapshot);
    for pod in &snapshot.pods {
        let Some(cgroup) = &pod.cgroup else { continue };
        let of_pod = Labels::new(&[("namespace", &pod.namespace), ("pod", &pod.name)]);
        let labels = of_pod.with(&[("container", ""), ("id", &cgroup.path), ("image", ""), ("name", "")]);
        add_cgroup(&mut out, &labels, cgroup, snapshot.time, pod.started_at);
        let sandbox_labels =
            of_pod.with(&[("container", ""), ("id", &cgroup.path), ("image", SANDBOX_IMAGE), ("name", &pod.uid)]);
        add_interfaces(&mut out, &sandbox_labels, &pod.interfaces);
        for container in &pod.containers {
            let labels = of_pod.with(&[
                ("container", &container.name),
                ("id", &container.cgroup.path),
                ("image", &container.image),
                ("name", &container.id),
            ]);
            add_cgroup(&mut out, &labels, &container.cgroup, snapshot.time, Some(container.started_at));
            if let Some(used_bytes) = snapshot.tree_bytes.get(&container.writable_layer) {
                add_file_system(&mut out, &labels, snapshot, *used_bytes);
            }
        }
    }
    out
}

fn add_node(out: &mut Exposition, snapshot: &Snapshot) {
    let node = &snapshot.node;
    let ids =
        Labels::new(&[("boot_id", &node.boot_id), ("machine_id", &node.machine_id), ("system_uuid", &node.machine_id)]);
    out.add("machine_cpu_cores", "CPUs of the node.", &ids, node.cpus as f64);
    out.add("machine_memory_bytes", "Memory of the node.", &ids, node.memory_bytes as f64);
    let labels =
        Labels::new(&[("container", ""), ("id", "/"), ("image", ""), ("name", ""), ("namespace", ""), ("pod", "")]);
    let cgroup = Counters { memory_limit_bytes: Some(node.memory_bytes), ..node.cgroup.clone() };
    add_cgroup(out, &labels, &cgroup, snapshot.time, Some(node.started_at));
    add_interfaces(out, &labels, &node.interfaces);
    let file_system = &node.file_system;
    add_file_system(out, &labels, snapshot, file_system.used_bytes);
    let labels = labels.with(&[("device", &file_system.device)]);
    out.add("container_fs_inodes_total", "Inodes of the file system.", &labels, file_system.inodes as f64);
    out.add("container_fs_inodes_free", "Free inodes of the file system.", &labels, file_system.inodes_free as f64);
}

fn add_cgroup(
    out: &mut Exposition,
    labels: &Labels,
    cgroup: &Counters,
    now: jiff::Timestamp,
    started_at: Option<jiff::Timestamp>,
) {
    out.add("container_last_seen", "Time of this measurement.", labels, unix_seconds(now));
    if let Some(started_at) = started_at {
        out.add("container_start_time_seconds", "Start time.", labels, unix_seconds(started_at));
    }
    out.add("container_processes", "Running processes.", labels, cgroup.processes as f64);
    out.add("container_threads", "Running threads.", labels, cgroup.usage.pids as f64);
    add_cpu(out, labels, cgroup);
    add_memory(out, labels, cgroup);
    for disk in &cgroup.disks {
        let labels = labels.with(&[("device", &disk.device)]);
        out.add("container_fs_reads_bytes_total", "Bytes read from the device.", &labels, disk.read_bytes as f64);
        out.add("container_fs_writes_bytes_total", "Bytes written to the device.", &labels, disk.written_bytes as f64);
        out.add("container_fs_reads_total", "Completed reads.", &labels, disk.reads as f64);
        out.add("container_fs_writes_total", "Completed writes.", &labels, disk.writes as f64);
    }
}

fn add_cpu(out: &mut Exposition, labels: &Labels, cgroup: &Counters) {
    let count = |key| cgroup.cpu.get(key) as f64;
    let seconds = |key| count(key) / 1e6;
    out.add("container_cpu_usage_seconds_total", "CPU time.", &labels.with(&[("cpu", "total")]), seconds("usage_usec"));
    let mut add = |name, help, value| out.add(name, help, labels, value);
    add("container_cpu_user_seconds_total", "CPU time in user mode.", seconds("user_usec"));
    add("container_cpu_system_seconds_total", "CPU time in the kernel.", seconds("system_usec"));
    if let Some(weight) = cgroup.cpu_weight {
        let shares = 2 + weight.saturating_sub(1) * 262_142 / 9999;
        add("container_spec_cpu_shares", "CPU weight, on the scale of cgroup v1.", shares as f64);
    }
    if let Some(period) = cgroup.cpu_period_microseconds {
        add("container_spec_cpu_period", "Period of the CPU limit, in microseconds.", period as f64);
    }
    if let Some(quota) = cgroup.cpu_quota_microseconds {
        add("container_spec_cpu_quota", "CPU time per period, in microseconds.", quota as f64);
        add("container_cpu_cfs_periods_total", "Elapsed periods of the CPU limit.", count("nr_periods"));
        add("container_cpu_cfs_throttled_periods_total", "Periods with throttling.", count("nr_throttled"));
        add("container_cpu_cfs_throttled_seconds_total", "Time spent throttled.", seconds("throttled_usec"));
    }
}

fn add_memory(out: &mut Exposition, labels: &Labels, cgroup: &Counters) {
    let Counters { usage, memory, memory_events, .. } = cgroup;
    let mut add = |name, help, value: u64| out.add(name, help, labels, value as f64);
    add("container_memory_usage_bytes", "Memory in use, including the page cache.", usage.memory);
    add("container_memory_working_set_bytes", "Memory in use, without inactive file pages.", usage.memory_working_set);
    add("container_memory_rss", "Bytes of anonymous memory.", memory.get("anon"));
    add("container_memory_cache", "Bytes in the page cache.", memory.get("file"));
    add("container_memory_mapped_file", "Bytes of mapped files.", memory.get("file_mapped"));
    add("container_memory_failcnt", "Times that the usage reached the limit.", memory_events.get("max"));
    add("container_oom_events_total", "Processes that the OOM killer has killed.", memory_events.get("oom_kill"));
    add("container_spec_memory_limit_bytes", "Memory limit, or 0.", cgroup.memory_limit_bytes.unwrap_or_default());
    if let Some(bytes) = cgroup.memory_peak_bytes {
        add("container_memory_max_usage_bytes", "Highest memory usage.", bytes);
    }
    for key in ["pgfault", "pgmajfault"] {
        let labels = labels.with(&[("failure_type", key), ("scope", "container")]);
        out.add("container_memory_failures_total", "Page faults.", &labels, memory.get(key) as f64);
    }
}

fn add_file_system(out: &mut Exposition, labels: &Labels, snapshot: &Snapshot, used_bytes: u64) {
    let file_system = &snapshot.node.file_system;
    let labels = labels.with(&[("device", &file_system.device)]);
    out.add("container_fs_usage_bytes", "Disk usage.", &labels, used_bytes as f64);
    out.add("container_fs_limit_bytes", "Size of the file system.", &labels, file_system.capacity_bytes as f64);
}

fn add_interfaces(out: &mut Exposition, labels: &Labels, interfaces: &[Interface]) {
    for Interface { name, received, transmitted } in interfaces {
        let labels = labels.with(&[("interface", name)]);
        let mut add = |name, help, value: u64| out.add(name, help, &labels, value as f64);
        add("container_network_receive_bytes_total", "Bytes received.", received.bytes);
        add("container_network_receive_packets_total", "Packets received.", received.packets);
        add("container_network_receive_errors_total", "Errors while receiving.", received.errors);
        add("container_network_receive_packets_dropped_total", "Incoming packets dropped.", received.dropped);
        add("container_network_transmit_bytes_total", "Bytes sent.", transmitted.bytes);
        add("container_network_transmit_packets_total", "Packets sent.", transmitted.packets);
        add("container_network_transmit_errors_total", "Errors while sending.", transmitted.errors);
        add("container_network_transmit_packets_dropped_total", "Outgoing packets dropped.", transmitted.dropped);
    }
}
