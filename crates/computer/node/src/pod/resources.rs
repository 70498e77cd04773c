//! Converts resource requests and limits to cgroup settings and OOM scores.

use api_values::quantity::Quantity;
use k8s_openapi::api::core::v1::{Container, Pod};

/// The cgroup settings of one container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CgroupLimits {
    pub(crate) cpu_shares: u64,
    /// CPU time in microseconds per 100 ms period.
    pub(crate) cpu_quota: Option<i64>,
    pub(crate) memory_bytes: Option<u64>,
}

/// Selects `resources.requests` or `resources.limits`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Requirement {
    Request,
    Limit,
}

fn quantity_of(container: &Container, requirement: Requirement, resource_name: &str) -> Option<Quantity> {
    let resources = container.resources.as_ref()?;
    let map = match requirement {
        Requirement::Request => &resources.requests,
        Requirement::Limit => &resources.limits,
    };
    map.as_ref()?.get(resource_name)?.0.parse().ok()
}

/// Returns the CPU request or limit in millicores.
pub(crate) fn milli_cpu(container: &Container, requirement: Requirement) -> Option<i64> {
    quantity_of(container, requirement, "cpu").map(|quantity| quantity.milli_value())
}

/// A request or limit in whole units, such as bytes.
pub(crate) fn resource_amount(container: &Container, requirement: Requirement, resource_name: &str) -> Option<i64> {
    quantity_of(container, requirement, resource_name).map(|quantity| quantity.value())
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
pub(crate) fn cgroup_limits(container: &Container) -> CgroupLimits {
    let requested_millicores =
        milli_cpu(container, Requirement::Request).or_else(|| milli_cpu(container, Requirement::Limit)).unwrap_or(0);
    // One CPU is 1024 shares. The kernel accepts 2 to 262144 shares, and a quota of at least 1000 microseconds.
    let shares = u64::try_from(requested_millicores.saturating_mul(1024) / 1000).unwrap_or(0).clamp(2, 262_144);
    CgroupLimits {
        cpu_shares: shares,
        cpu_quota: milli_cpu(container, Requirement::Limit)
            .filter(|millicores| *millicores > 0)
            .map(|millicores| millicores.saturating_mul(100).max(1000)),
        memory_bytes: resource_amount(container, Requirement::Limit, "memory")
            .and_then(|bytes| u64::try_from(bytes).ok())
            .filter(|bytes| *bytes > 0),
    }
}
