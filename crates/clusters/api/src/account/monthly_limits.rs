//! The monthly limits of an account on node-hours and traffic. Annotations on its Workspace override the server's
//! defaults, and the server records in further annotations how close the account is to each limit.

use super::{MonthlyUsage, parse_limit};
use crate::Workspace;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Overrides [`MonthlyLimits::node_seconds`], in hours such as `100` or `0.5`.
pub const MAX_NODE_HOURS_ANNOTATION: &str = "socialweb.computer/max-node-hours";
/// Overrides [`MonthlyLimits::traffic_bytes`], as a quantity such as `500Gi`.
pub const MAX_TRAFFIC_BYTES_ANNOTATION: &str = "socialweb.computer/max-traffic-bytes";
/// The part of a limit from which the account is warned.
const WARNING_PERCENT: u128 = 80;
const MAX_HOURS: f64 = 1e9;

/// A quantity that has a monthly limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum MonthlyResource {
    /// The time of all nodes, whatever their size.
    NodeSeconds,
    /// The traffic in both directions.
    TrafficBytes,
}

impl MonthlyResource {
    /// All resources.
    pub const ALL: &[Self] = &[Self::NodeSeconds, Self::TrafficBytes];

    /// The Workspace annotation with the [`LimitState`]. It is absent in the state `Normal`.
    pub fn state_annotation(self) -> &'static str {
        match self {
            Self::NodeSeconds => "socialweb.computer/node-hours-state",
            Self::TrafficBytes => "socialweb.computer/traffic-state",
        }
    }

    /// Returns the state that the annotations of an account's Workspace record.
    pub fn state_in(self, annotations: &BTreeMap<String, String>) -> LimitState {
        match annotations.get(self.state_annotation()).map(String::as_str) {
            Some("Warning") => LimitState::Warning,
            Some("Exhausted") => LimitState::Exhausted,
            _ => LimitState::Normal,
        }
    }

    /// Explains to the owner why work has stopped.
    pub fn exhausted_message(self) -> &'static str {
        match self {
            Self::NodeSeconds => {
                "the account has reached its monthly limit on node-hours; its clusters have no nodes until the next \
                 month (UTC), or until the operator raises the limit"
            }
            Self::TrafficBytes => {
                "the account has reached its monthly limit on traffic; its Ingresses and LoadBalancers are not served \
                 until the next month (UTC), or until the operator raises the limit"
            }
        }
    }

    fn format(self, amount: u64) -> String {
        match self {
            Self::NodeSeconds => format!("{:.2} node-hours", amount as f64 / 3600.0),
            Self::TrafficBytes => format!("{:.2} GiB", amount as f64 / f64::from(1 << 30)),
        }
    }
}

/// How close an account is to a monthly limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum LimitState {
    /// It has used less than 80 %, or has no limit.
    Normal,
    /// It has used at least 80 %.
    Warning,
    /// It has reached the limit, and the work stops.
    Exhausted,
}

/// The monthly limits of an account. `None` is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MonthlyLimits {
    /// The limit on [`MonthlyResource::NodeSeconds`].
    pub node_seconds: Option<u64>,
    /// The limit on [`MonthlyResource::TrafficBytes`].
    pub traffic_bytes: Option<u64>,
}

impl MonthlyLimits {
    /// Applies the annotations of a Workspace to these defaults.
    pub fn with_overrides(self, annotations: &BTreeMap<String, String>) -> Self {
        let node_seconds = annotations.get(MAX_NODE_HOURS_ANNOTATION).and_then(|text| parse_node_hours(text).ok());
        let traffic_bytes = annotations.get(MAX_TRAFFIC_BYTES_ANNOTATION).and_then(|text| parse_limit(text));
        Self { node_seconds: node_seconds.or(self.node_seconds), traffic_bytes: traffic_bytes.or(self.traffic_bytes) }
    }

    /// Compares a month's usage with each limit that is set.
    pub fn evaluate(self, usage: &MonthlyUsage) -> Vec<LimitStatus> {
        let mut statuses = Vec::new();
        if let Some(limit) = self.node_seconds {
            let used = usage.nodes.iter().map(|usage| usage.node_seconds).sum();
            statuses.push(LimitStatus::new(MonthlyResource::NodeSeconds, used, limit));
        }
        if let Some(limit) = self.traffic_bytes {
            let used = usage.clusters.iter().map(|usage| usage.traffic.total_bytes()).sum();
            statuses.push(LimitStatus::new(MonthlyResource::TrafficBytes, used, limit));
        }
        statuses
    }
}

/// An account's use of one monthly limit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitStatus {
    /// The limited quantity, which is also the unit of `used` and `limit`.
    pub resource: MonthlyResource,
    /// The usage in the current month.
    pub used: u64,
    /// The limit.
    pub limit: u64,
    /// The result of their comparison.
    pub state: LimitState,
    /// A description for the owner.
    pub message: String,
}

impl LimitStatus {
    fn new(resource: MonthlyResource, used: u64, limit: u64) -> Self {
        let state = if used >= limit {
            LimitState::Exhausted
        } else if u128::from(used) * 100 >= u128::from(limit) * WARNING_PERCENT {
            LimitState::Warning
        } else {
            LimitState::Normal
        };
        let amounts = format!("{} of {} used this month", resource.format(used), resource.format(limit));
        let message = match (state, resource) {
            (LimitState::Normal, _) => amounts,
            (LimitState::Warning, MonthlyResource::NodeSeconds) => {
                format!("{amounts}; at the limit, the account's nodes are released")
            }
            (LimitState::Warning, MonthlyResource::TrafficBytes) => {
                format!("{amounts}; at the limit, the account's Ingresses and LoadBalancers refuse traffic")
            }
            (LimitState::Exhausted, _) => format!("{amounts}; {}", resource.exhausted_message()),
        };
        Self { resource, used, limit, state, message }
    }
}

impl Workspace {
    /// Returns the recorded state of one of the account's monthly limits.
    pub fn limit_state(&self, resource: MonthlyResource) -> LimitState {
        self.metadata.annotations.as_ref().map_or(LimitState::Normal, |annotations| resource.state_in(annotations))
    }
}

/// Parses a number of node-hours into seconds.
///
/// # Errors
/// If the text is not a number in the permitted range.
pub fn parse_node_hours(text: &str) -> Result<u64, &'static str> {
    match text.parse::<f64>() {
        Ok(hours) if (0.0..=MAX_HOURS).contains(&hours) => Ok((hours * 3600.0).round() as u64),
        _ => Err("must be a number of hours from 0 to 1000000000, such as 100 or 0.5"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::account::Traffic;

    #[test]
    fn a_limit_warns_at_80_percent_and_stops_at_100() {
        use LimitState::{Exhausted, Normal, Warning};
        for (used, limit, expected) in
            [(79, 100, Normal), (80, 100, Warning), (99, 100, Warning), (100, 100, Exhausted), (0, 0, Exhausted)]
        {
            assert_eq!(LimitStatus::new(MonthlyResource::TrafficBytes, used, limit).state, expected, "{used}/{limit}");
        }
    }

    #[test]
    fn annotations_override_the_defaults_and_both_directions_count() {
        let mut usage = MonthlyUsage::default();
        usage.add_traffic("shop", Traffic::new(24, 1000));
        assert_eq!(MonthlyLimits::default().evaluate(&usage), []);
        let annotations = [(MAX_TRAFFIC_BYTES_ANNOTATION.to_owned(), "1Ki".to_owned())].into();
        let defaults = MonthlyLimits { node_seconds: Some(1), traffic_bytes: Some(1 << 30) };
        let statuses = defaults.with_overrides(&annotations).evaluate(&usage);
        let states: Vec<_> = statuses.iter().map(|status| (status.limit, status.state)).collect();
        assert_eq!(states, [(1, LimitState::Normal), (1024, LimitState::Exhausted)]);
    }

    #[test]
    fn node_hours_can_have_a_fraction() {
        assert_eq!(["0", "0.5", "100"].map(parse_node_hours), [Ok(0), Ok(1800), Ok(360_000)]);
        for invalid in ["", "-1", "NaN", "inf", "1e10", "5h"] {
            assert!(parse_node_hours(invalid).is_err(), "{invalid}");
        }
    }
}
