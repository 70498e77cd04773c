//! How fast an autoscaler may follow what its metrics ask for: stabilization windows, policies and
//! limits. Without I/O.
//!
//! Source: the Kubernetes documentation of horizontal Pod autoscaling, "Configurable scaling behavior".

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::autoscaling::v2::{HPAScalingRules, HorizontalPodAutoscalerBehavior};

/// How long fewer Pods have to be asked for before some go, unless the autoscaler says otherwise.
const DOWN_WINDOW_SECONDS: i32 = 300;
/// Without a behavior, at most twice as many at a time, or this many.
const LEAST_LIMIT: i32 = 4;

/// What an autoscaler did and wanted lately.
#[derive(Debug, Default)]
pub(super) struct History {
    recommendations: Vec<(Timestamp, i32)>,
    /// Whether the number that it found counts among them.
    begun: bool,
    /// Pods added (positive) and removed (negative).
    changes: Vec<(Timestamp, i32)>,
}

/// A reason and a message for a condition.
pub(super) type Because = (&'static str, &'static str);

/// The number of Pods that is in order now.
#[derive(Debug, PartialEq)]
pub(super) struct Limited {
    pub(super) replicas: i32,
    /// Why it is able to scale.
    pub(super) able: Because,
    /// Whether it would be another number without limits, and why.
    pub(super) limited: bool,
    pub(super) because: Because,
}

/// Between which numbers, and from which.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    pub(super) least: i32,
    pub(super) most: i32,
    pub(super) current: i32,
}

const READY: Because = ("ReadyForNewScale", "recommended size matches current size");
const UP_STABILIZED: Because = (
    "ScaleUpStabilized",
    "recent recommendations were lower than current one, applying the lowest recent recommendation",
);
const DOWN_STABILIZED: Because = (
    "ScaleDownStabilized",
    "recent recommendations were higher than current one, applying the highest recent recommendation",
);
const TOO_MANY: Because = ("TooManyReplicas", "the desired replica count is more than the maximum replica count");
const TOO_FEW: Because = ("TooFewReplicas", "the desired replica count is less than the minimum replica count");
const TOO_FAST_UP: Because =
    ("ScaleUpLimit", "the desired replica count is increasing faster than the maximum scale rate");
const TOO_FAST_DOWN: Because =
    ("ScaleDownLimit", "the desired replica count is decreasing faster than the maximum scale rate");
const WITHIN: Because = ("DesiredWithinRange", "the desired count is within the acceptable range");

impl History {
    /// Notes that the number of Pods was changed.
    pub(super) fn scaled(&mut self, change: i32, now: Timestamp) {
        self.changes.push((now, change));
    }

    /// What is wanted becomes what is in order now, and is remembered.
    pub(super) fn limit(
        &mut self,
        wanted: i32,
        bounds: Bounds,
        behavior: Option<&HorizontalPodAutoscalerBehavior>,
        now: Timestamp,
    ) -> Limited {
        let up = behavior.and_then(|behavior| behavior.scale_up.as_ref());
        let down = behavior.and_then(|behavior| behavior.scale_down.as_ref());
        let window = |rules: Option<&HPAScalingRules>, otherwise: i32| {
            rules.and_then(|rules| rules.stabilization_window_seconds).unwrap_or(otherwise)
        };
        let (up_window, down_window) = (window(up, 0), window(down, DOWN_WINDOW_SECONDS));
        self.forget(up_window.max(down_window), [up, down], now);
        if !std::mem::replace(&mut self.begun, true) {
            self.recommendations.push((now, bounds.current));
        }
        let recent = |seconds: i32| {
            let within = move |(at, _): &&(Timestamp, i32)| passed(*at, now) < i64::from(seconds);
            self.recommendations.iter().filter(within).map(|(_, recommended)| *recommended)
        };
        let least = recent(up_window).fold(wanted, i32::min);
        let most = recent(down_window).fold(wanted, i32::max);
        // Without a behavior only going down is stabilized.
        let stable = if behavior.is_some() { bounds.current.max(least).min(most) } else { most };
        self.recommendations.push((now, wanted));
        let able = match stable == wanted {
            true => READY,
            false if behavior.is_some() && wanted >= bounds.current => UP_STABILIZED,
            false => DOWN_STABILIZED,
        };
        let (replicas, because) = match (up, down) {
            _ if behavior.is_none() => plain(stable, bounds),
            (up, down) => self.by_rules(stable, bounds, up, down, now),
        };
        Limited { replicas, able, limited: replicas != stable, because }
    }

    /// Drops what no window and no policy looks at any more.
    fn forget(&mut self, window: i32, rules: [Option<&HPAScalingRules>; 2], now: Timestamp) {
        let policies = rules.into_iter().flatten().flat_map(|rules| rules.policies.iter().flatten());
        let period = policies.map(|policy| policy.period_seconds).max().unwrap_or(0);
        self.recommendations.retain(|(at, _)| passed(*at, now) < i64::from(window));
        self.changes.retain(|(at, _)| passed(*at, now) < i64::from(period));
    }

    fn by_rules(
        &self,
        wanted: i32,
        Bounds { least, most, current }: Bounds,
        up: Option<&HPAScalingRules>,
        down: Option<&HPAScalingRules>,
        now: Timestamp,
    ) -> (i32, Because) {
        if wanted > current {
            let limit = self.up_limit(current, up, now).max(current);
            let (limit, because) = if most > limit { (limit, TOO_FAST_UP) } else { (most, TOO_MANY) };
            if wanted > limit {
                return (limit, because);
            }
        } else if wanted < current {
            let limit = self.down_limit(current, down, now).min(current);
            let (limit, because) = if least < limit { (limit, TOO_FAST_DOWN) } else { (least, TOO_FEW) };
            if wanted < limit {
                return (limit, because);
            }
        }
        (wanted, WITHIN)
    }

    /// How many Pods there were when a period began.
    fn before(&self, current: i32, period_seconds: i32, now: Timestamp) -> i32 {
        let recent = self.changes.iter().filter(|(at, _)| passed(*at, now) < i64::from(period_seconds));
        recent.fold(current, |count, (_, change)| count.saturating_sub(*change))
    }

    fn up_limit(&self, current: i32, rules: Option<&HPAScalingRules>, now: Timestamp) -> i32 {
        let Some(rules) = rules else { return i32::MAX };
        let limits = rules.policies.iter().flatten().map(|policy| {
            let before = self.before(current, policy.period_seconds, now);
            match policy.type_.as_str() {
                "Pods" => before.saturating_add(policy.value),
                // Rounded up, for otherwise few could never become more.
                _ => share(before, 100 + i64::from(policy.value), true),
            }
        });
        match rules.select_policy.as_deref() {
            Some("Disabled") => current,
            Some("Min") => limits.min().unwrap_or(i32::MAX),
            _ => limits.max().unwrap_or(current),
        }
    }

    fn down_limit(&self, current: i32, rules: Option<&HPAScalingRules>, now: Timestamp) -> i32 {
        let Some(rules) = rules else { return 0 };
        let limits = rules.policies.iter().flatten().map(|policy| {
            let before = self.before(current, policy.period_seconds, now);
            match policy.type_.as_str() {
                "Pods" => before.saturating_sub(policy.value),
                _ => share(before, 100 - i64::from(policy.value), false),
            }
        });
        match rules.select_policy.as_deref() {
            Some("Disabled") => current,
            // The least change leaves the most.
            Some("Min") => limits.max().unwrap_or(0),
            _ => limits.min().unwrap_or(current),
        }
    }
}

fn passed(at: Timestamp, now: Timestamp) -> i64 {
    now.duration_since(at).max(SignedDuration::ZERO).as_secs()
}

fn share(count: i32, percent: i64, up: bool) -> i32 {
    let scaled = i64::from(count) * percent;
    let share = scaled / 100 + i64::from(up && scaled % 100 != 0);
    i32::try_from(share).unwrap_or(i32::MAX)
}

/// The limits of an autoscaler that says nothing of them.
fn plain(wanted: i32, Bounds { least, most, current }: Bounds) -> (i32, Because) {
    let fastest = current.saturating_mul(2).max(LEAST_LIMIT);
    let (limit, because) = if most > fastest { (fastest, TOO_FAST_UP) } else { (most, TOO_MANY) };
    if wanted < least {
        (least, TOO_FEW)
    } else if wanted > limit {
        (limit, because)
    } else {
        (wanted, WITHIN)
    }
}
