//! Converts resource requests and limits to cgroup settings and OOM scores.

use api_values::quantity::Quantity;
use k8s_openapi::api::core::v1::{Container, Pod};

/// Limits of one container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Limits {
    pub(crate) cpu_shares: u64,
    /// CPU time in microseconds per 100 ms period.
    pub(crate) cpu_quota: Option<i64>,
    pub(crate) memory: Option<u64>,
}

fn amount(container: &Container, limits: bool, name: &str) -> Option<Quantity> {
    let resources = container.resources.as_ref()?;
    let map = if limits { &resources.limits } else { &resources.requests };
    map.as_ref()?.get(name)?.0.parse().ok()
}

/// Returns the CPU request or limit in millicores.
pub(crate) fn milli_cpu(container: &Container, limits: bool) -> Option<i64> {
    amount(container, limits, "cpu").map(|quantity| quantity.milli_value())
}

/// A request or limit in whole units, such as bytes.
pub(crate) fn value(container: &Container, limits: bool, name: &str) -> Option<i64> {
    amount(container, limits, name).map(|quantity| quantity.value())
}

/// Computes `oom_score_adj` as the kubelet does. BestEffort containers are killed first, then Burstable containers that
/// exceed their memory request.
pub(crate) fn oom_score(pod: &Pod, container: &Container, node_memory: i64) -> i32 {
    const GUARANTEED: i64 = -997;
    /// The priority class `system-node-critical`.
    const NODE_CRITICAL: i32 = 2_000_001_000;
    let critical = pod.spec.as_ref().and_then(|spec| spec.priority).is_some_and(|priority| priority >= NODE_CRITICAL);
    let class = pod.status.as_ref().and_then(|status| status.qos_class.as_deref());
    let score = match class {
        _ if critical => GUARANTEED,
        Some("Guaranteed") => GUARANTEED,
        Some("Burstable") => {
            let requested = value(container, false, "memory").unwrap_or(0).max(0);
            let share = requested.saturating_mul(1000) / node_memory.max(1);
            (1000 - share).clamp(1000 + GUARANTEED, 999)
        }
        _ => 1000,
    };
    i32::try_from(score).expect("it is at most 1000")
}

/// The limits of a container.
pub(crate) fn limits(container: &Container) -> Limits {
    let request = milli_cpu(container, false).or_else(|| milli_cpu(container, true)).unwrap_or(0);
    let shares = u64::try_from(request.saturating_mul(1024) / 1000).unwrap_or(0).clamp(2, 262_144);
    Limits {
        cpu_shares: shares,
        cpu_quota: milli_cpu(container, true).filter(|m| *m > 0).map(|milli| milli.saturating_mul(100).max(1000)),
        memory: value(container, true, "memory").and_then(|bytes| u64::try_from(bytes).ok()).filter(|b| *b > 0),
    }
}
