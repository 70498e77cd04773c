//! Builds the series of `/metrics`, `/metrics/resource`, `/metrics/probes` and `/metrics/slis`, with the kubelet's names
//! and labels.

use super::exposition::{Exposition, Labels, unix_seconds};
use super::snapshot::{PodSnapshot, Snapshot};
use crate::container::Usage;
use crate::node_object::KUBERNETES_VERSION;

fn pod_labels(pod: &PodSnapshot) -> Labels {
    Labels::new(&[("namespace", &pod.namespace), ("pod", &pod.name)])
}

/// Returns the series about the agent, the numbers of Pods and containers, and the usage of logs and claims.
pub(super) fn kubelet(snapshot: &Snapshot) -> Exposition {
    let Snapshot { node, pods, .. } = snapshot;
    let mut out = Exposition::default();
    let mut version = KUBERNETES_VERSION.trim_start_matches('v').split('.');
    let build = Labels::new(&[
        ("git_version", KUBERNETES_VERSION),
        ("major", version.next().unwrap_or_default()),
        ("minor", version.next().unwrap_or_default()),
        ("platform", &format!("linux/{}", node_api::Architecture::NATIVE)),
    ]);
    out.add("kubernetes_build_info", "The Kubernetes version that the node follows.", &build, 1.0);
    out.add("kubelet_node_name", "The node's name.", &Labels::new(&[("node", &node.name)]), 1.0);

    let none = Labels::default();
    out.add("process_start_time_seconds", "Start time of the node agent.", &none, unix_seconds(node.started_at));
    out.add("process_cpu_seconds_total", "CPU time of the node agent.", &none, node.agent_cpu_seconds);
    out.add("process_resident_memory_bytes", "Memory of the node agent.", &none, node.agent_resident_bytes as f64);

    let running_pods = pods.iter().filter(|pod| !pod.containers.is_empty()).count();
    out.add("kubelet_running_pods", "Pods with a running container.", &none, running_pods as f64);
    let active_pods = pods.iter().filter(|pod| pod.is_active).count();
    out.add("kubelet_active_pods", "Pods that have not finished.", &Labels::new(&[("static", "")]), active_pods as f64);
    let exited_containers: usize = pods.iter().map(|pod| pod.exited_containers).sum();
    for (state, count) in [("running", snapshot.containers().count()), ("exited", exited_containers)] {
        let labels = Labels::new(&[("container_state", state)]);
        out.add("kubelet_running_containers", "Containers by state.", &labels, count as f64);
    }

    for (pod, container) in snapshot.containers() {
        let Some(bytes) = snapshot.tree_bytes.get(&container.log_directory) else { continue };
        let labels = pod_labels(pod).with(&[("container", &container.name), ("uid", &pod.uid)]);
        out.add("kubelet_container_log_filesystem_used_bytes", "Disk usage of the logs.", &labels, *bytes as f64);
    }
    pods.iter().for_each(|pod| add_claims(&mut out, pod));
    out
}

fn add_claims(out: &mut Exposition, pod: &PodSnapshot) {
    for volume in &pod.volumes {
        let Some(claim) = &volume.claim else { continue };
        let labels = Labels::new(&[("namespace", &pod.namespace), ("persistentvolumeclaim", claim)]);
        let file_system = &volume.file_system;
        let mut add = |name, help, value: u64| out.add(name, help, &labels, value as f64);
        add("kubelet_volume_stats_capacity_bytes", "Size of the volume.", file_system.capacity_bytes);
        add("kubelet_volume_stats_available_bytes", "Free space of the volume.", file_system.available_bytes);
        add("kubelet_volume_stats_used_bytes", "Used space of the volume.", file_system.used_bytes);
        add("kubelet_volume_stats_inodes", "Inodes of the volume.", file_system.inodes);
        add("kubelet_volume_stats_inodes_free", "Free inodes of the volume.", file_system.inodes_free);
        add("kubelet_volume_stats_inodes_used", "Used inodes of the volume.", file_system.inodes_used());
    }
}

/// Returns the series that metrics-server reads.
pub(super) fn resource(snapshot: &Snapshot) -> Exposition {
    let mut out = Exposition::default();
    let mut add_usage = |cpu_name, memory_name, labels: &Labels, usage: &Usage| {
        out.add(cpu_name, "CPU time.", labels, usage.cpu_nanoseconds as f64 / 1e9);
        out.add(memory_name, "Memory in use, without inactive file pages.", labels, usage.memory_working_set as f64);
    };
    let node_usage = &snapshot.node.cgroup.usage;
    add_usage("node_cpu_usage_seconds_total", "node_memory_working_set_bytes", &Labels::default(), node_usage);
    for pod in &snapshot.pods {
        let Some(cgroup) = &pod.cgroup else { continue };
        add_usage("pod_cpu_usage_seconds_total", "pod_memory_working_set_bytes", &pod_labels(pod), &cgroup.usage);
        for container in &pod.containers {
            let (labels, usage) = (pod_labels(pod).with(&[("container", &container.name)]), &container.cgroup.usage);
            add_usage("container_cpu_usage_seconds_total", "container_memory_working_set_bytes", &labels, usage);
        }
    }
    for (pod, container) in snapshot.containers() {
        let labels = pod_labels(pod).with(&[("container", &container.name)]);
        out.add("container_start_time_seconds", "Start time.", &labels, unix_seconds(container.started_at));
    }
    out
}

/// Returns the numbers of successful and failed probes.
pub(super) fn probes(snapshot: &Snapshot) -> Exposition {
    let mut out = Exposition::default();
    for pod in &snapshot.pods {
        for (container, counts) in &pod.probes {
            let labels =
                pod_labels(pod).with(&[("container", container), ("pod_uid", &pod.uid), ("probe_type", counts.type_)]);
            for (result, count) in [("successful", counts.successful), ("failed", counts.failed)] {
                out.add("prober_probe_total", "Probes by result.", &labels.with(&[("result", result)]), count as f64);
            }
        }
    }
    out
}

/// Returns the result of the agent's only health check, which passes whenever the agent answers.
pub(super) fn slis() -> Exposition {
    let mut out = Exposition::default();
    let labels = Labels::new(&[("name", "ping"), ("type", "healthz")]);
    out.add("kubernetes_healthcheck", "Whether a health check passes.", &labels, 1.0);
    out
}
