//! Converts resource requests and limits to cgroup settings and OOM scores.

use super::model::{Role, containers};
use crate::container::Resources;
use api_values::quantity::Quantity;
use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource;
use std::collections::{BTreeMap, BTreeSet};

type Quantities = BTreeMap<String, resource::Quantity>;

/// The cgroup settings of a container or a Pod.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CgroupLimits {
    pub(crate) cpu_shares: u64,
    /// CPU time in microseconds per 100 ms period.
    pub(crate) cpu_quota: Option<i64>,
    pub(crate) memory_bytes: Option<u64>,
}

impl CgroupLimits {
    fn new(amount: impl Fn(Requirement, &str) -> Option<i64>) -> Self {
        let limit = |name| amount(Requirement::Limit, name).filter(|limit| *limit > 0);
        let shares = amount(Requirement::Request, "cpu").unwrap_or(0).saturating_mul(1024) / 1000;
        // One CPU is 1024 shares. The kernel accepts 2 to 262144 shares, and a quota of at least 1000 microseconds.
        Self {
            cpu_shares: shares.clamp(2, 262_144).unsigned_abs(),
            cpu_quota: limit("cpu").map(|millicores| millicores.saturating_mul(100).max(1000)),
            memory_bytes: limit("memory").map(i64::unsigned_abs),
        }
    }
}

impl From<CgroupLimits> for Resources {
    fn from(CgroupLimits { cpu_shares, cpu_quota, memory_bytes }: CgroupLimits) -> Self {
        Self { cpu_shares: Some(cpu_shares), cpu_quota, memory_limit: memory_bytes, ..Self::default() }
    }
}

/// Selects `resources.requests` or `resources.limits`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Requirement {
    Request,
    Limit,
}

/// Returns the amount of a resource. Throughout this module, CPU is in millicores and other resources in base units.
pub(super) fn parse_amount(quantities: Option<&Quantities>, name: &str) -> Option<i64> {
    let quantity: Quantity = quantities?.get(name)?.0.parse().ok()?;
    Some(if name == "cpu" { quantity.milli_value() } else { quantity.value() })
}

fn declared_amount(resources: Option<&ResourceRequirements>, requirement: Requirement, name: &str) -> Option<i64> {
    match requirement {
        Requirement::Request => parse_amount(resources?.requests.as_ref(), name),
        Requirement::Limit => parse_amount(resources?.limits.as_ref(), name),
    }
}

/// Returns a container's own request or limit.
pub(crate) fn resource_amount(container: &Container, requirement: Requirement, name: &str) -> Option<i64> {
    declared_amount(container.resources.as_ref(), requirement, name)
}

/// Returns a container's request or limit. A container without a limit inherits the Pod-level limit.
pub(super) fn effective_amount(pod: &Pod, container: &Container, requirement: Requirement, name: &str) -> Option<i64> {
    let own = resource_amount(container, requirement, name);
    match requirement {
        Requirement::Request => own,
        Requirement::Limit => own
            .filter(|limit| *limit > 0)
            .or_else(|| declared_amount(pod.spec.as_ref()?.resources.as_ref(), requirement, name)),
    }
}

/// Returns the request or limit of a whole Pod, including its overhead. `None` means unlimited.
pub(super) fn pod_amount(pod: &Pod, requirement: Requirement, name: &str) -> Option<i64> {
    let spec = pod.spec.as_ref()?;
    let peak_of_containers = || {
        let (mut running, mut peak) = (0_i64, 0);
        for (role, container) in containers(pod) {
            let amount = resource_amount(container, requirement, name).unwrap_or(0);
            if amount == 0 && requirement == Requirement::Limit {
                return None;
            }
            let total = running.saturating_add(amount);
            peak = peak.max(total);
            // An init container exits before the next container starts.
            if role != Role::Init {
                running = total;
            }
        }
        Some(peak)
    };
    let amount = declared_amount(spec.resources.as_ref(), requirement, name).or_else(peak_of_containers)?;
    Some(amount.saturating_add(parse_amount(spec.overhead.as_ref(), name).unwrap_or(0)))
}

/// Returns `cpu`, `memory` and the other resources that a Pod's containers request.
pub(super) fn requested_names(pod: &Pod) -> BTreeSet<&str> {
    let requests = containers(pod).filter_map(|(_, container)| container.resources.as_ref()?.requests.as_ref());
    requests.flat_map(BTreeMap::keys).map(String::as_str).chain(["cpu", "memory"]).collect()
}

/// Computes `oom_score_adj` as the kubelet does. BestEffort containers are killed first, then Burstable containers that
/// exceed their memory request.
pub(crate) fn oom_score(pod: &Pod, container: &Container, node_memory_bytes: i64) -> i32 {
    const GUARANTEED_OOM_SCORE: i64 = -997;
    /// The priority class `system-node-critical`.
    const NODE_CRITICAL_PRIORITY: i32 = 2_000_001_000;
    let is_critical =
        pod.spec.as_ref().and_then(|spec| spec.priority).is_some_and(|priority| priority >= NODE_CRITICAL_PRIORITY);
    let qos_class = pod.status.as_ref().and_then(|status| status.qos_class.as_deref());
    let score = match qos_class {
        _ if is_critical => GUARANTEED_OOM_SCORE,
        Some("Guaranteed") => GUARANTEED_OOM_SCORE,
        Some("Burstable") => {
            let requested = resource_amount(container, Requirement::Request, "memory").unwrap_or(0).max(0);
            let requested_per_mille = requested.saturating_mul(1000) / node_memory_bytes.max(1);
            (1000 - requested_per_mille).clamp(1000 + GUARANTEED_OOM_SCORE, 999)
        }
        _ => 1000,
    };
    i32::try_from(score).expect("it is at most 1000")
}

/// Converts a container's requests and limits to cgroup settings.
pub(super) fn cgroup_limits(pod: &Pod, container: &Container) -> CgroupLimits {
    CgroupLimits::new(|requirement, name| effective_amount(pod, container, requirement, name))
}

/// Returns the settings of the cgroup that holds all containers of a Pod.
pub(super) fn pod_cgroup_limits(pod: &Pod) -> CgroupLimits {
    CgroupLimits::new(|requirement, name| pod_amount(pod, requirement, name))
}
