//! Applies stabilization windows, scaling policies and replica bounds to a recommendation.
//!
//! Source: the Kubernetes documentation of horizontal Pod autoscaling, "Configurable scaling behavior".

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::autoscaling::v2::{HPAScalingRules, HorizontalPodAutoscalerBehavior};

/// The default stabilization window for scaling down.
const DEFAULT_SCALE_DOWN_WINDOW_SECONDS: i32 = 300;
/// Without `spec.behavior`, a scale-up is limited to twice the current replicas or this count, whichever is larger.
const MIN_SCALE_UP_LIMIT: i32 = 4;

/// The recent recommendations and scale events of an autoscaler.
#[derive(Debug, Default)]
pub(super) struct History {
    recommendations: Vec<(Timestamp, i32)>,
    /// Whether the initial replica count has been recorded as a recommendation.
    initialized: bool,
    /// The time and replica delta of each scale event. The delta is negative for a scale-down.
    scale_events: Vec<(Timestamp, i32)>,
}

/// A reason and a message for a condition.
pub(super) type ConditionReason = (&'static str, &'static str);

/// A recommendation after stabilization and limits.
#[derive(Debug, PartialEq)]
pub(super) struct LimitedRecommendation {
    pub(super) replicas: i32,
    /// The reason of the `AbleToScale` condition.
    pub(super) able_to_scale_reason: ConditionReason,
    /// The status of the `ScalingLimited` condition.
    pub(super) limited: bool,
    pub(super) limit_reason: ConditionReason,
}

/// The minimum, maximum and current replica counts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    pub(super) min: i32,
    pub(super) max: i32,
    pub(super) current: i32,
}

const READY: ConditionReason = ("ReadyForNewScale", "recommended size matches current size");
const UP_STABILIZED: ConditionReason = (
    "ScaleUpStabilized",
    "recent recommendations were lower than current one, applying the lowest recent recommendation",
);
const DOWN_STABILIZED: ConditionReason = (
    "ScaleDownStabilized",
    "recent recommendations were higher than current one, applying the highest recent recommendation",
);
const TOO_MANY: ConditionReason =
    ("TooManyReplicas", "the desired replica count is more than the maximum replica count");
const TOO_FEW: ConditionReason = ("TooFewReplicas", "the desired replica count is less than the minimum replica count");
const TOO_FAST_UP: ConditionReason =
    ("ScaleUpLimit", "the desired replica count is increasing faster than the maximum scale rate");
const TOO_FAST_DOWN: ConditionReason =
    ("ScaleDownLimit", "the desired replica count is decreasing faster than the maximum scale rate");
const WITHIN_RANGE: ConditionReason = ("DesiredWithinRange", "the desired count is within the acceptable range");

impl History {
    /// Records a change in the replica count.
    pub(super) fn record_scale(&mut self, replica_delta: i32, now: Timestamp) {
        self.scale_events.push((now, replica_delta));
    }

    /// Records a recommendation, and returns it stabilized and limited.
    pub(super) fn stabilize_and_limit(
        &mut self,
        desired: i32,
        bounds: Bounds,
        behavior: Option<&HorizontalPodAutoscalerBehavior>,
        now: Timestamp,
    ) -> LimitedRecommendation {
        let scale_up = behavior.and_then(|behavior| behavior.scale_up.as_ref());
        let scale_down = behavior.and_then(|behavior| behavior.scale_down.as_ref());
        let window_seconds = |rules: Option<&HPAScalingRules>, default: i32| {
            rules.and_then(|rules| rules.stabilization_window_seconds).unwrap_or(default)
        };
        let (up_window, down_window) =
            (window_seconds(scale_up, 0), window_seconds(scale_down, DEFAULT_SCALE_DOWN_WINDOW_SECONDS));
        self.prune(up_window.max(down_window), [scale_up, scale_down], now);
        if !std::mem::replace(&mut self.initialized, true) {
            self.recommendations.push((now, bounds.current));
        }
        let recent_entries = |seconds: i32| {
            let is_in_window = move |(time, _): &&(Timestamp, i32)| elapsed_seconds(*time, now) < i64::from(seconds);
            self.recommendations.iter().filter(is_in_window).map(|(_, recommended)| *recommended)
        };
        let min = recent_entries(up_window).fold(desired, i32::min);
        let max = recent_entries(down_window).fold(desired, i32::max);
        // Without `spec.behavior`, only scaling down is stabilized.
        let stabilized = if behavior.is_some() { bounds.current.max(min).min(max) } else { max };
        self.recommendations.push((now, desired));
        let able_to_scale_reason = match stabilized == desired {
            true => READY,
            false if behavior.is_some() && desired >= bounds.current => UP_STABILIZED,
            false => DOWN_STABILIZED,
        };
        let (replicas, limit_reason) = match (scale_up, scale_down) {
            _ if behavior.is_none() => apply_default_limits(stabilized, bounds),
            (scale_up, scale_down) => self.apply_policies(stabilized, bounds, scale_up, scale_down, now),
        };
        LimitedRecommendation { replicas, able_to_scale_reason, limited: replicas != stabilized, limit_reason }
    }

    /// Removes entries that are older than every window and policy period.
    fn prune(&mut self, window_seconds: i32, rules: [Option<&HPAScalingRules>; 2], now: Timestamp) {
        let policies = rules.into_iter().flatten().flat_map(|rules| rules.policies.iter().flatten());
        let period = policies.map(|policy| policy.period_seconds).max().unwrap_or(0);
        self.recommendations.retain(|(time, _)| elapsed_seconds(*time, now) < i64::from(window_seconds));
        self.scale_events.retain(|(time, _)| elapsed_seconds(*time, now) < i64::from(period));
    }

    fn apply_policies(
        &self,
        desired: i32,
        Bounds { min, max, current }: Bounds,
        scale_up: Option<&HPAScalingRules>,
        scale_down: Option<&HPAScalingRules>,
        now: Timestamp,
    ) -> (i32, ConditionReason) {
        if desired > current {
            let limit = self.scale_up_limit(current, scale_up, now).max(current);
            let (limit, limit_reason) = if max > limit { (limit, TOO_FAST_UP) } else { (max, TOO_MANY) };
            if desired > limit {
                return (limit, limit_reason);
            }
        } else if desired < current {
            let limit = self.scale_down_limit(current, scale_down, now).min(current);
            let (limit, limit_reason) = if min < limit { (limit, TOO_FAST_DOWN) } else { (min, TOO_FEW) };
            if desired < limit {
                return (limit, limit_reason);
            }
        }
        (desired, WITHIN_RANGE)
    }

    /// The replica count at the start of a policy period.
    fn replicas_at_period_start(&self, current: i32, period_seconds: i32, now: Timestamp) -> i32 {
        let recent_entries =
            self.scale_events.iter().filter(|(time, _)| elapsed_seconds(*time, now) < i64::from(period_seconds));
        recent_entries.fold(current, |count, (_, replica_delta)| count.saturating_sub(*replica_delta))
    }

    fn scale_up_limit(&self, current: i32, rules: Option<&HPAScalingRules>, now: Timestamp) -> i32 {
        let Some(rules) = rules else { return i32::MAX };
        let limits = rules.policies.iter().flatten().map(|policy| {
            let period_start_replicas = self.replicas_at_period_start(current, policy.period_seconds, now);
            match policy.type_.as_str() {
                "Pods" => period_start_replicas.saturating_add(policy.value),
                // Round up, or a small count could never grow.
                _ => percent_of(period_start_replicas, 100 + i64::from(policy.value), true),
            }
        });
        match rules.select_policy.as_deref() {
            Some("Disabled") => current,
            Some("Min") => limits.min().unwrap_or(i32::MAX),
            _ => limits.max().unwrap_or(current),
        }
    }

    fn scale_down_limit(&self, current: i32, rules: Option<&HPAScalingRules>, now: Timestamp) -> i32 {
        let Some(rules) = rules else { return 0 };
        let limits = rules.policies.iter().flatten().map(|policy| {
            let period_start_replicas = self.replicas_at_period_start(current, policy.period_seconds, now);
            match policy.type_.as_str() {
                "Pods" => period_start_replicas.saturating_sub(policy.value),
                _ => percent_of(period_start_replicas, 100 - i64::from(policy.value), false),
            }
        });
        match rules.select_policy.as_deref() {
            Some("Disabled") => current,
            // The smallest change leaves the most replicas.
            Some("Min") => limits.max().unwrap_or(0),
            _ => limits.min().unwrap_or(current),
        }
    }
}

fn elapsed_seconds(time: Timestamp, now: Timestamp) -> i64 {
    now.duration_since(time).max(SignedDuration::ZERO).as_secs()
}

fn percent_of(count: i32, percent: i64, round_up: bool) -> i32 {
    let hundredths = i64::from(count) * percent;
    let rounded = hundredths / 100 + i64::from(round_up && hundredths % 100 != 0);
    i32::try_from(rounded).unwrap_or(i32::MAX)
}

/// Applies the limits for an autoscaler without `spec.behavior`.
fn apply_default_limits(desired: i32, Bounds { min, max, current }: Bounds) -> (i32, ConditionReason) {
    let rate_limit = current.saturating_mul(2).max(MIN_SCALE_UP_LIMIT);
    let (limit, limit_reason) = if max > rate_limit { (rate_limit, TOO_FAST_UP) } else { (max, TOO_MANY) };
    if desired < min {
        (min, TOO_FEW)
    } else if desired > limit {
        (limit, limit_reason)
    } else {
        (desired, WITHIN_RANGE)
    }
}
