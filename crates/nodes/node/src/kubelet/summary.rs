//! Builds the response of `/stats/summary`, in the format of the kubelet's `stats/v1alpha1` API.

use super::snapshot::{FileSystem, Interface, PodSnapshot, Snapshot};
use crate::container::counters::Counters;
use jiff::Timestamp;
use node_api::stats;
use serde_json::{Value, json};
use std::path::Path;

/// The interface whose counters also appear at the top level of the network stats.
const DEFAULT_INTERFACE: &str = "eth0";

/// Builds the summary. `rates` has the recent CPU usage.
pub(super) fn build(snapshot: &Snapshot, rates: &stats::Summary) -> Value {
    let builder = Builder { snapshot, time: whole_seconds(snapshot.time) };
    let node = &snapshot.node;
    let running_pods = snapshot.pods.iter().filter(|pod| !pod.containers.is_empty());
    let pods = running_pods.map(|pod| builder.pod(pod, rates.pods.iter().find(|rates| rates.uid == pod.uid)));
    let mut summary = json!({
        "node": {
            "nodeName": node.name,
            "startTime": whole_seconds(node.started_at),
            "cpu": builder.cpu(&node.cgroup, Some(rates.node.cpu_nanocores)),
            "memory": builder.memory(&node.cgroup, Some(node.memory_bytes)),
            "network": builder.network(&node.interfaces),
            "fs": builder.file_system(&node.file_system),
            "runtime": {"imageFs": builder.share_of_disk(None), "containerFs": builder.share_of_disk(None)},
        },
        "pods": pods.collect::<Vec<_>>(),
    });
    remove_nulls(&mut summary);
    summary
}

struct Builder<'a> {
    snapshot: &'a Snapshot,
    time: String,
}

impl Builder<'_> {
    fn pod(&self, pod: &PodSnapshot, rates: Option<&stats::PodStats>) -> Value {
        let rates = rates.map(|rates| rates.containers.as_slice()).unwrap_or_default();
        let containers = pod.containers.iter().map(|container| {
            let rate = rates.iter().find(|rate| rate.name == container.name);
            json!({
                "name": container.name,
                "startTime": whole_seconds(container.started_at),
                "cpu": self.cpu(&container.cgroup, rate.map(|rate| rate.usage.cpu_nanocores)),
                "memory": self.memory(&container.cgroup, container.cgroup.memory_limit_bytes),
                "rootfs": self.share_of_disk(self.tree_bytes(&container.writable_layer)),
                "logs": self.share_of_disk(self.tree_bytes(&container.log_directory)),
            })
        });
        let volumes = pod.volumes.iter().map(|volume| {
            let mut stats = match &volume.tree {
                Some(tree) => self.share_of_disk(self.tree_bytes(tree)),
                None => self.file_system(&volume.file_system),
            };
            stats["name"] = json!(volume.name);
            stats["pvcRef"] =
                json!(volume.claim.as_ref().map(|claim| json!({"name": claim, "namespace": pod.namespace})));
            stats
        });
        let container_trees =
            pod.containers.iter().flat_map(|container| [&container.writable_layer, &container.log_directory]);
        let trees = container_trees.chain(pod.volumes.iter().filter_map(|volume| volume.tree.as_ref()));
        let ephemeral_bytes: u64 = trees.filter_map(|tree| self.tree_bytes(tree)).sum();
        let nanocores = rates.iter().map(|rate| rate.usage.cpu_nanocores).reduce(u64::saturating_add);
        let processes: u64 = pod.containers.iter().map(|container| container.cgroup.processes).sum();
        json!({
            "podRef": {"name": pod.name, "namespace": pod.namespace, "uid": pod.uid},
            "startTime": pod.started_at.map(whole_seconds),
            "containers": containers.collect::<Vec<_>>(),
            "cpu": pod.cgroup.as_ref().map(|cgroup| self.cpu(cgroup, nanocores)),
            "memory": pod.cgroup.as_ref().map(|cgroup| self.memory(cgroup, cgroup.memory_limit_bytes)),
            "network": self.network(&pod.interfaces),
            "volume": volumes.collect::<Vec<_>>(),
            "ephemeral-storage": self.share_of_disk(Some(ephemeral_bytes)),
            "process_stats": {"process_count": processes},
        })
    }

    fn cpu(&self, cgroup: &Counters, nanocores: Option<u64>) -> Value {
        json!({"time": self.time, "usageNanoCores": nanocores, "usageCoreNanoSeconds": cgroup.usage.cpu_nanoseconds})
    }

    fn memory(&self, cgroup: &Counters, limit_bytes: Option<u64>) -> Value {
        json!({
            "time": self.time,
            "availableBytes": limit_bytes.map(|limit| limit.saturating_sub(cgroup.usage.memory_working_set)),
            "usageBytes": cgroup.usage.memory,
            "workingSetBytes": cgroup.usage.memory_working_set,
            "rssBytes": cgroup.memory.get("anon"),
            "pageFaults": cgroup.memory.get("pgfault"),
            "majorPageFaults": cgroup.memory.get("pgmajfault"),
        })
    }

    fn network(&self, interfaces: &[Interface]) -> Option<Value> {
        let stats = |Interface { name, received, transmitted }: &Interface| {
            json!({
                "name": name, "rxBytes": received.bytes, "rxErrors": received.errors,
                "txBytes": transmitted.bytes, "txErrors": transmitted.errors,
            })
        };
        let default = interfaces.iter().find(|interface| interface.name == DEFAULT_INTERFACE).or(interfaces.first())?;
        let mut network = stats(default);
        network["time"] = json!(self.time);
        network["interfaces"] = interfaces.iter().map(stats).collect();
        Some(network)
    }

    fn file_system(&self, file_system: &FileSystem) -> Value {
        json!({
            "time": self.time,
            "availableBytes": file_system.available_bytes,
            "capacityBytes": file_system.capacity_bytes,
            "usedBytes": file_system.used_bytes,
            "inodesFree": file_system.inodes_free,
            "inodes": file_system.inodes,
            "inodesUsed": file_system.inodes_used(),
        })
    }

    /// Returns the stats of a directory on the node's file system.
    fn share_of_disk(&self, used_bytes: Option<u64>) -> Value {
        let mut stats = self.file_system(&self.snapshot.node.file_system);
        stats["usedBytes"] = json!(used_bytes);
        stats["inodesUsed"] = Value::Null;
        stats
    }

    fn tree_bytes(&self, directory: &Path) -> Option<u64> {
        self.snapshot.tree_bytes.get(directory).copied()
    }
}

fn whole_seconds(time: Timestamp) -> String {
    format!("{time:.0}")
}

/// Omits the fields that were not measured, as the kubelet does.
fn remove_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, field| !field.is_null());
            fields.values_mut().for_each(remove_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_nulls),
        _ => {}
    }
}
