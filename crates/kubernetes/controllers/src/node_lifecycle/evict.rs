//! Decides when `NoExecute` taints evict a Pod.

use k8s_openapi::api::core::v1::{Pod, Taint, Toleration};
use scheduling::taints::{NOT_READY, UNREACHABLE};
use scheduling::tolerates;
use std::time::Duration;

/// Whether and when to evict a Pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Eviction {
    /// Do not evict the Pod.
    Stays,
    /// Evict the Pod after this delay, unless the taints change.
    After(Duration),
    /// Evict the Pod now.
    Now,
}

/// Decides when to evict a Pod from a node with these taints. `default_toleration` applies to the not-ready and
/// unreachable taints if the Pod has no toleration for them. A taint without `timeAdded` counts from `now`.
pub(crate) fn eviction(pod: &Pod, taints: &[Taint], now: jiff::Timestamp, default_toleration: Duration) -> Eviction {
    if pod.metadata.deletion_timestamp.is_some() {
        return Eviction::Stays;
    }
    let tolerations = pod.spec.as_ref().and_then(|spec| spec.tolerations.as_deref()).unwrap_or_default();
    let mut remaining: Option<Duration> = None;
    for taint in taints.iter().filter(|taint| taint.effect == "NoExecute") {
        let mut matching = tolerations.iter().filter(|toleration| tolerates(toleration, taint)).peekable();
        let toleration_period = if matching.peek().is_some() {
            matching
                .filter_map(|toleration| toleration.toleration_seconds)
                .min()
                .map(|seconds| Duration::from_secs(u64::try_from(seconds).unwrap_or(0)))
        } else if uses_default_toleration(tolerations, taint) {
            Some(default_toleration)
        } else {
            return Eviction::Now;
        };
        let Some(toleration_period) = toleration_period else { continue };
        let added_at = taint.time_added.as_ref().map_or(now, |added_at| added_at.0);
        let elapsed = Duration::try_from(now.duration_since(added_at)).unwrap_or_default();
        let time_left = toleration_period.saturating_sub(elapsed);
        remaining = Some(remaining.map_or(time_left, |remaining| remaining.min(time_left)));
    }
    match remaining {
        None => Eviction::Stays,
        Some(Duration::ZERO) => Eviction::Now,
        Some(remaining) => Eviction::After(remaining),
    }
}

/// Whether the default toleration applies to a taint.
fn uses_default_toleration(tolerations: &[Toleration], taint: &Taint) -> bool {
    let covers = |toleration: &&Toleration| {
        let key = toleration.key.as_deref().unwrap_or_default();
        let effect = toleration.effect.as_deref().unwrap_or_default();
        (key == taint.key || key.is_empty()) && (effect == taint.effect || effect.is_empty())
    };
    (taint.key == NOT_READY || taint.key == UNREACHABLE) && !tolerations.iter().any(|toleration| covers(&toleration))
}
