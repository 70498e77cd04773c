//! Detects memory pressure and evicts Pods as the kubelet's eviction manager does, and finds the Pods that have
//! exhausted the node. The node autoscaler gives those a larger node.

use super::context::Context;
use super::disk;
use super::model::{containers, has_terminal_phase};
use super::resources::{Requirement, pod_amount};
use crate::container::memory::{NodeOomKills, PodMemory};
use k8s_openapi::api::core::v1::Pod;
use node_api::exhaustion::{Exhaustion, Resource};
use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// How often memory is checked.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The kubelet's default threshold of available memory.
const MAX_THRESHOLD_BYTES: u64 = 100 << 20;
/// On a small node, the threshold is a twentieth of the allocatable memory.
const THRESHOLD_DIVISOR: u64 = 20;
/// Memory must be low in this many consecutive checks. That gives an evicted or killed Pod time to release it.
const LOW_CHECKS_BEFORE_EVICTION: u32 = 2;
/// How long the node reports pressure after memory was last low.
const TRANSITION_PERIOD: Duration = Duration::from_secs(30);
/// A Pod that uses less than this is a victim of other Pods, and does not need a larger node.
const MIN_EXHAUSTING_BYTES: u64 = 32 << 20;
/// The priority of `system-cluster-critical`. Pods from this priority up are not evicted.
const CRITICAL_PRIORITY: i32 = 2_000_000_000;
/// The key under which the kills of nested containers are counted. It is not a valid container ID.
const NESTED_CONTAINERS: &str = "";

/// The result of a memory or disk check for one Pod.
#[derive(Debug)]
pub(crate) struct Finding {
    pub(super) uid: String,
    pub(super) eviction_message: Option<String>,
    pub(super) exhaustion: Option<Exhaustion>,
}

/// The state of the memory checks.
pub(crate) struct MemoryMonitor {
    memory: PodMemory,
    /// The value of the node's `MemoryPressure` condition.
    has_pressure: watch::Sender<bool>,
    pressure_until: Option<Instant>,
    low_checks: u32,
    total_oom_kills: u64,
    /// The number of kills that have been reported, by the ID of a running container.
    reported_kills: HashMap<String, u64>,
}

impl MemoryMonitor {
    pub(crate) fn new(memory: PodMemory, has_pressure: watch::Sender<bool>) -> Self {
        let reported_kills = HashMap::new();
        Self { memory, has_pressure, pressure_until: None, low_checks: 0, total_oom_kills: 0, reported_kills }
    }

    /// Updates the node's condition, and returns the Pods to evict or report. Reads only files that the kernel generates.
    pub(super) fn check(&mut self, context: &Context, pods: &[Arc<Pod>]) -> Vec<Finding> {
        let active: Vec<&Pod> = pods.iter().map(|pod| &**pod).filter(|pod| !has_terminal_phase(pod)).collect();
        let mut findings = self.find_new_kills(context, &active);
        let threshold_bytes = (self.memory.allocatable_bytes / THRESHOLD_DIVISOR).min(MAX_THRESHOLD_BYTES);
        let available_bytes = self.memory.available_bytes();
        self.low_checks = if available_bytes < threshold_bytes { self.low_checks + 1 } else { 0 };
        if self.low_checks >= LOW_CHECKS_BEFORE_EVICTION {
            self.low_checks = 0;
            self.pressure_until = Some(Instant::now() + TRANSITION_PERIOD);
            let usages: Vec<_> = active.iter().map(|pod| (*pod, self.used_bytes(context, pod))).collect();
            findings.extend(select_victim(&usages).map(|(pod, used_bytes)| Finding {
                uid: uid(pod).to_owned(),
                eviction_message: Some(eviction_message(pod, used_bytes, threshold_bytes, available_bytes)),
                exhaustion: memory_exhaustion(context, used_bytes),
            }));
        }
        let has_pressure = self.pressure_until.is_some_and(|until| Instant::now() < until);
        self.has_pressure.send_if_modified(|reported| std::mem::replace(reported, has_pressure) != has_pressure);
        findings
    }

    /// Finds the Pods that keep running although the kernel has killed one of their processes.
    fn find_new_kills(&mut self, context: &Context, pods: &[&Pod]) -> Vec<Finding> {
        let total_oom_kills = PodMemory::total_oom_kills();
        if std::mem::replace(&mut self.total_oom_kills, total_oom_kills) == total_oom_kills {
            return Vec::new();
        }
        let previous = std::mem::take(&mut self.reported_kills);
        let nested_kills = self.memory.nested_oom_kills();
        let mut findings = Vec::new();
        for pod in pods {
            let [namespace, name] =
                [&pod.metadata.namespace, &pod.metadata.name].map(|text| text.as_deref().unwrap_or_default());
            let view = context.pod_views.get(namespace, name, uid(pod)).unwrap_or_default();
            let ids = view.containers.values().filter_map(|container| container.id.as_deref());
            let own = ids.filter_map(|id| Some((id, context.engine.node_oom_kills(id)?)));
            let nested = nested_kills.filter(|_| may_nest_containers(pod)).map(|kills| (NESTED_CONTAINERS, kills));
            for (id, NodeOomKills { count, peak_bytes }) in own.chain(nested) {
                self.reported_kills.insert(id.to_owned(), count);
                if previous.get(id) != Some(&count) {
                    let exhaustion = memory_exhaustion(context, peak_bytes);
                    findings.push(Finding { uid: uid(pod).to_owned(), eviction_message: None, exhaustion });
                }
            }
        }
        findings
    }

    fn used_bytes(&self, context: &Context, pod: &Pod) -> u64 {
        // Files in memory stay charged to a cgroup that is removed when its container exits.
        let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        let in_memory = volumes
            .filter(|volume| volume.empty_dir.as_ref().is_some_and(|dir| dir.medium.as_deref() == Some("Memory")));
        let volume_bytes =
            in_memory.map(|volume| disk::tmpfs_used_bytes(&context.volume_dir(uid(pod), &volume.name)).unwrap_or(0));
        let nested_bytes = if may_nest_containers(pod) { self.memory.nested_bytes() } else { 0 };
        self.memory.pod_bytes(uid(pod)).max(volume_bytes.sum()) + nested_bytes
    }
}

/// Checks whether a container that has just failed has exhausted the node. Its writable layer must still exist.
pub(super) async fn exhaustion_at_exit(context: &Arc<Context>, pod: Arc<Pod>, id: &str) -> Option<Exhaustion> {
    if let Some(kills) = context.engine.node_oom_kills(id) {
        return memory_exhaustion(context, kills.peak_bytes);
    }
    let context = context.clone();
    runtime::spawn_blocking(move || disk::find_exhaustion(&context, &pod)).await.ok()?
}

fn memory_exhaustion(context: &Context, used_bytes: u64) -> Option<Exhaustion> {
    let used_bytes = used_bytes.min(context.node_memory_bytes.unsigned_abs());
    (used_bytes >= MIN_EXHAUSTING_BYTES).then(|| Exhaustion::new(Resource::Memory, used_bytes))
}

fn uid(pod: &Pod) -> &str {
    pod.metadata.uid.as_deref().unwrap_or_default()
}

/// Whether the Pod may run a container runtime. Privileged DaemonSets are usually monitoring or network agents.
fn may_nest_containers(pod: &Pod) -> bool {
    let is_daemon = pod.metadata.owner_references.iter().flatten().any(|owner| owner.kind == "DaemonSet");
    let mut security_contexts = containers(pod).filter_map(|(_, container)| container.security_context.as_ref());
    !is_daemon && security_contexts.any(|context| context.privileged == Some(true))
}

fn requested_bytes(pod: &Pod) -> u64 {
    pod_amount(pod, Requirement::Request, "memory").map_or(0, i64::unsigned_abs)
}

/// Among the Pods that exceed their request, selects the one with the lowest priority, and then the largest excess.
fn select_victim<'a>(usages: &[(&'a Pod, u64)]) -> Option<(&'a Pod, u64)> {
    let priority = |pod: &Pod| pod.spec.as_ref().and_then(|spec| spec.priority).unwrap_or(0);
    let candidates = usages
        .iter()
        .filter(|(pod, used_bytes)| *used_bytes > requested_bytes(pod) && priority(pod) < CRITICAL_PRIORITY);
    candidates.min_by_key(|(pod, used_bytes)| (priority(pod), Reverse(used_bytes - requested_bytes(pod)))).copied()
}

fn eviction_message(pod: &Pod, used_bytes: u64, threshold_bytes: u64, available_bytes: u64) -> String {
    let [used, requested, threshold, available] = [used_bytes, requested_bytes(pod), threshold_bytes, available_bytes]
        .map(|bytes| disk::to_quantity(bytes >> 10 << 10));
    format!(
        "The node was low on resource: memory. Threshold quantity: {threshold}, available: {available}. The Pod was using \
         {used}, request is {requested}. "
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_victim_exceeds_its_request_and_has_the_lowest_priority() {
        let pod = |priority: i32, request: &str| -> Pod {
            let containers = json!([{"name": "c", "resources": {"requests": {"memory": request}}}]);
            test_support::from_value(json!({"spec": {"priority": priority, "containers": containers}})).unwrap()
        };
        let (modest, unsized_pod, important, critical) =
            (pod(0, "300"), pod(0, "0"), pod(9, "0"), pod(CRITICAL_PRIORITY, "0"));
        for (usages, expected_bytes) in [
            (vec![(&modest, 350), (&unsized_pod, 60), (&important, 900)], Some(60)),
            (vec![(&modest, 400), (&unsized_pod, 60)], Some(400)),
            (vec![(&modest, 300), (&important, 900)], Some(900)),
            (vec![(&modest, 300), (&critical, 900)], None),
        ] {
            assert_eq!(select_victim(&usages).map(|(_, used_bytes)| used_bytes), expected_bytes);
        }
    }
}
