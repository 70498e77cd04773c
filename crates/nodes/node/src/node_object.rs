//! Registers the Node, reports its status and renews its Lease.

pub(crate) mod heartbeat;
mod registration;

pub(crate) use registration::{Registration, WatchedNode};

use crate::kernel_features::KernelFeatures;
use crate::pod::disk::Disk;
use api_values::quantity::Quantity;
use conditions::Condition as _;
use controller_runtime::{Client, ClientError};
use node_api::heartbeat::MIN_INTERVAL;
use node_api::size::{MAX_PODS, NodeSize, SIZE_LABEL};
use node_api::{Architecture, BootConfig};
use serde_json::{Value, json};
use std::fs;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The Kubernetes version whose behaviour the agent follows.
pub(crate) const KUBERNETES_VERSION: &str = "v1.36.0";

/// The machine's capacity and system information.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MachineInfo {
    pub(crate) cpus: usize,
    pub(crate) memory_kib: u64,
    pub(crate) storage_bytes: u64,
    /// Whether the disk that holds Pod data is nearly full.
    pub(crate) has_disk_pressure: bool,
    /// Whether the memory for Pods is nearly used up, or has recently been.
    pub(crate) has_memory_pressure: bool,
    pub(crate) kernel_version: String,
    /// Reported by rented nodes only.
    pub(crate) kernel_features: Option<KernelFeatures>,
    pub(crate) boot_id: String,
    pub(crate) machine_id: String,
    pub(crate) internal_ip: String,
}

impl MachineInfo {
    /// Reads the values from the kernel.
    pub(crate) fn observe(internal_ip: String, storage_dir: &str) -> Self {
        let read = |path: &str| fs::read_to_string(path).map(|text| text.trim().to_owned()).unwrap_or_default();
        Self {
            cpus: std::thread::available_parallelism().map_or(1, usize::from),
            memory_kib: parse_total_memory_kib(&read("/proc/meminfo")),
            storage_bytes: rustix::fs::statvfs(storage_dir)
                .map_or(0, |stat| stat.f_frsize.saturating_mul(stat.f_blocks)),
            has_disk_pressure: false,
            has_memory_pressure: false,
            kernel_version: rustix::system::uname().release().to_string_lossy().into_owned(),
            kernel_features: crate::link::is_rented().then(KernelFeatures::get),
            boot_id: read("/proc/sys/kernel/random/boot_id"),
            machine_id: read(crate::boot::machine_id::PATH),
            internal_ip,
        }
    }
}

fn parse_total_memory_kib(meminfo: &str) -> u64 {
    meminfo
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:"))
        .and_then(|rest| rest.trim().trim_end_matches("kB").trim().parse().ok())
        .unwrap_or(0)
}

/// Capacity limits and the interval of status writes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeOptions {
    pub(crate) max_pods: u32,
    /// Memory reserved for the agent. Applies only if the control plane has not set the node's size.
    pub(crate) reserved_memory_kib: u64,
    /// How often an unchanged status is written.
    pub(crate) status_interval: Duration,
}

impl Default for NodeOptions {
    fn default() -> Self {
        Self { max_pods: MAX_PODS, reserved_memory_kib: 48 * 1024, status_interval: Duration::from_secs(300) }
    }
}

/// Builds the Node to register.
pub(crate) fn build_node(config: &BootConfig, machine: &MachineInfo, options: &NodeOptions, now: &str) -> Value {
    let mut labels = node_api::node_labels(&config.node_name, Architecture::NATIVE);
    labels.extend(config.labels.clone());
    let annotations = json!({node_api::outbound::SUPPORT_ANNOTATION: "true"});
    json!({
        "apiVersion": "v1", "kind": "Node",
        "metadata": {"name": config.node_name, "labels": labels, "annotations": annotations},
        "spec": {"podCIDR": config.pod_cidr, "podCIDRs": [config.pod_cidr]},
        "status": build_status(config, machine, options, now),
    })
}

/// The Node's status.
pub(crate) fn build_status(config: &BootConfig, machine: &MachineInfo, options: &NodeOptions, now: &str) -> Value {
    let resources = |memory_kib: u64| {
        json!({
            "cpu": machine.cpus.to_string(), "memory": format!("{memory_kib}Ki"),
            "ephemeral-storage": format!("{}Ki", machine.storage_bytes / 1024), "pods": options.max_pods.to_string(),
        })
    };
    let allocatable = match config.labels.get(SIZE_LABEL).and_then(|label| NodeSize::from_label(label)) {
        Some(size) => json!(size.allocatable()),
        None => resources(machine.memory_kib.saturating_sub(options.reserved_memory_kib)),
    };
    let condition = |kind: &str, status: &str, reason: &str, message: &str| {
        json!({
            "type": kind, "status": status, "reason": reason, "message": message,
            "lastHeartbeatTime": now, "lastTransitionTime": now,
        })
    };
    let mut status = json!({
        "capacity": resources(machine.memory_kib),
        "allocatable": allocatable,
        "addresses": [
            {"type": "InternalIP", "address": machine.internal_ip},
            {"type": "Hostname", "address": config.node_name},
        ],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": node_api::stats::KUBELET_PORT}},
        "conditions": [
            if machine.has_memory_pressure {
                condition("MemoryPressure", "True", "KubeletHasInsufficientMemory", "kubelet has insufficient memory available")
            } else {
                condition("MemoryPressure", "False", "KubeletHasSufficientMemory", "kubelet has sufficient memory available")
            },
            if machine.has_disk_pressure {
                condition("DiskPressure", "True", "KubeletHasDiskPressure", "kubelet has disk pressure")
            } else {
                condition("DiskPressure", "False", "KubeletHasNoDiskPressure", "kubelet has no disk pressure")
            },
            condition("PIDPressure", "False", "KubeletHasSufficientPID", "kubelet has sufficient PID available"),
            condition("Ready", "True", "KubeletReady", "kubelet is posting ready status"),
        ],
        "nodeInfo": {
            "architecture": Architecture::NATIVE, "operatingSystem": "linux", "bootID": machine.boot_id,
            "machineID": machine.machine_id, "systemUUID": machine.machine_id, "kernelVersion": machine.kernel_version,
            "osImage": "socialweb-computer node",
            "containerRuntimeVersion": concat!("socialweb-node://", env!("CARGO_PKG_VERSION")),
            "kubeletVersion": KUBERNETES_VERSION, "kubeProxyVersion": KUBERNETES_VERSION,
        },
    });
    if let (Some(features), Some(conditions)) = (machine.kernel_features, status["conditions"].as_array_mut()) {
        let kernel_conditions = features.conditions().map(|(kind, consequence)| match consequence {
            Some(consequence) => condition(kind, "True", "FeatureMissing", consequence),
            None => condition(kind, "False", "FeaturePresent", "the kernel has the feature"),
        });
        // Some tools read the last condition as Ready.
        conditions.splice(..0, kernel_conditions);
    }
    status
}

/// The Node's `status.allocatable.memory`.
pub(crate) fn allocatable_memory_bytes(config: &BootConfig, machine: &MachineInfo, options: &NodeOptions) -> u64 {
    let status = build_status(config, machine, options, "");
    let quantity = status["allocatable"]["memory"].as_str().and_then(|text| Quantity::parse(text).ok());
    quantity.map_or(machine.memory_kib << 10, |quantity| quantity.value().unsigned_abs())
}

/// Preserves `lastTransitionTime` of the conditions whose status is unchanged.
pub(crate) fn preserve_transition_times(new: &mut Value, old: &Value) {
    let Some(conditions) = new["conditions"].as_array_mut() else { return };
    for condition in conditions {
        let unchanged = conditions::find_with_status(conditions::of_status(old), condition.type_(), condition.status());
        if let Some(time) = unchanged.map(|other| &other["lastTransitionTime"]).filter(|time| time.is_string()) {
            condition["lastTransitionTime"] = time.clone();
        }
    }
}

/// Returns the current time in RFC 3339 format, in whole seconds.
pub(crate) fn now_rfc3339() -> String {
    let now = jiff::Timestamp::now();
    jiff::Timestamp::from_second(now.as_second()).unwrap_or(now).to_string()
}

/// Whether admission control rejected the Node. The agent then stops retrying early, so that the cause is reported.
pub(crate) fn is_rejected(error: &ClientError) -> bool {
    error.is_forbidden()
        || error.is_invalid()
        || error.api().is_some_and(|status| node_api::wire_messages::is_from_webhook(&status.message))
}

/// Number of status writes after missed heartbeats. The control plane may mark the node unreachable even shortly after
/// it has returned, while the watch still waits on a dead connection, so one write is not enough.
const RECOVERY_WRITES: u32 = 3;

/// Renews the Lease and updates the status until cancelled.
pub(crate) async fn send_heartbeats(
    client: Client,
    config: BootConfig,
    mut machine: MachineInfo,
    storage_dir: &'static str,
    mut registration: Registration,
    options: NodeOptions,
    mut memory_pressure: watch::Receiver<bool>,
) {
    let mut ticker = tokio::time::interval(MIN_INTERVAL);
    ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut lease_renewed_at = Instant::now();
    loop {
        tokio::select! {
            _ = ticker.tick() => {}
            Ok(()) = memory_pressure.changed() => {
                machine.has_memory_pressure = *memory_pressure.borrow_and_update();
                registration.request_writes(1);
            }
        }
        // The monotonic clock does not show that the host has paused the VM.
        if crate::boot::clock::catch_up().unwrap_or_default() {
            registration.request_writes(RECOVERY_WRITES);
            heartbeat::request_renewal();
        }
        let schedule = heartbeat::schedule();
        if schedule.is_due(std::time::Instant::now()) {
            match heartbeat::send(&client, &config.node_name, &registration.uid).await {
                Ok(()) => {
                    if lease_renewed_at.elapsed() >= schedule.max_gap() {
                        registration.request_writes(RECOVERY_WRITES);
                    }
                    lease_renewed_at = Instant::now();
                }
                Err(error) => tracing::warn!(error = runtime::error_chain(&error), "cannot renew the lease"),
            }
        }
        let is_low = Disk::of(storage_dir.as_ref()).is_ok_and(Disk::is_low);
        let changed = std::mem::replace(&mut machine.has_disk_pressure, is_low) != is_low;
        if changed {
            registration.request_writes(1);
        }
        if let Err(error) = registration.sync_status(&client, &config, &machine, &options).await {
            tracing::warn!(error = runtime::error_chain(&error), "cannot write the node's status");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{parse_total_memory_kib, preserve_transition_times};
    use serde_json::json;

    #[test]
    fn memory_is_read_in_kib() {
        assert_eq!(parse_total_memory_kib("MemFree: 1 kB\nMemTotal:         239480 kB\n"), 239_480);
        assert_eq!(parse_total_memory_kib(""), 0);
    }

    #[test]
    fn unchanged_conditions_keep_their_time() {
        let mut new = json!({"conditions": [
            {"type": "Ready", "status": "True", "lastTransitionTime": "2"},
            {"type": "DiskPressure", "status": "False", "lastTransitionTime": "2"},
        ]});
        let old = json!({"conditions": [
            {"type": "Ready", "status": "Unknown", "lastTransitionTime": "1"},
            {"type": "DiskPressure", "status": "False", "lastTransitionTime": "1"},
        ]});
        preserve_transition_times(&mut new, &old);
        assert_eq!(new["conditions"][0]["lastTransitionTime"], "2");
        assert_eq!(new["conditions"][1]["lastTransitionTime"], "1");
    }
}
