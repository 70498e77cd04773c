//! The sleep settings and status of a `Cluster`.
//!
//! A cluster *sleeps* when it has had no traffic for a while: its nodes are released or [suspended](crate::suspension),
//! but its API stays available.

mod operator_work;
mod schedule;

pub use operator_work::{OperatorWork, RESPONSE_PERIOD};
pub use schedule::WakeSchedule;

use crate::Cluster;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The `Cluster` annotation that wakes the cluster whenever its value changes.
pub const WAKE_ANNOTATION: &str = "socialweb.computer/wake";
/// The `Cluster` annotation that requests an immediate sleep. The server removes it when it has accepted or refused the
/// request.
pub const SLEEP_ANNOTATION: &str = "socialweb.computer/sleep";
/// With the value `true`, a Binding from the server's controllers removes a pending Pod from its node.
pub const UNBIND_ANNOTATION: &str = "socialweb.computer/unbind";
/// The annotation of a workload or a Namespace whose value `false` lets requests proceed before its Pods are ready.
pub const WAIT_ANNOTATION: &str = "socialweb.computer/wait-on-wake";
/// The type of the `Cluster` condition that explains why the cluster is asleep or awake.
pub const CONDITION: &str = "Asleep";
/// The reason of [`CONDITION`] while an object prevents sleep.
pub const KEPT_AWAKE: &str = "KeptAwake";
/// The reason of [`CONDITION`] while a wake waits only for workloads with the [`WAIT_ANNOTATION`].
pub const PARTLY_AWAKE: &str = "PartlyAwake";
/// The type of the `Cluster` condition that explains why a [`SLEEP_ANNOTATION`] was refused or a suspension has failed. It
/// expires after a few minutes at most.
pub const SLEEP_REFUSED: &str = "SleepRefused";
/// The type of the `Cluster` condition that is true while a wake defers Pods until their admission webhooks respond.
pub const WEBHOOKS_CONDITION: &str = "WaitingForWebhooks";
/// Maximum number of exempt paths, and of exempt user agents.
pub(crate) const MAX_EXEMPTIONS: usize = 32;
/// Maximum length of an exempt path or user agent.
pub(crate) const MAX_EXEMPTION_BYTES: usize = 256;

/// The sleep settings of a cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct SleepSpec {
    /// Seconds without traffic, running Jobs or open streams after which the nodes are released or suspended. By
    /// default, the cluster never sleeps.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after_seconds: Option<i32>,
    /// How the cluster sleeps: `stop` deletes the Pods and releases the nodes, and `suspend` saves the nodes to disk with
    /// their Pods. Default `stop`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub mode: Option<SleepMode>,
    /// Whether sleep may discard the data in `emptyDir` volumes. By default, a Pod with one on disk prevents sleep.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub discard_empty_dirs: Option<bool>,
    /// HTTP requests for these paths, or for paths below them, neither wake the cluster nor keep it awake. At most 32.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exempt_paths: Vec<String>,
    /// HTTP requests whose `User-Agent` contains one of these strings, in any case, neither wake the cluster nor keep it
    /// awake. At most 32.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exempt_user_agents: Vec<String>,
    /// Whether a write to a custom resource from outside the cluster, or a deletion that waits for an operator's
    /// finalizer, wakes the cluster and keeps it awake. Default true.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wake_on_writes: Option<bool>,
    /// A cron schedule on which the cluster wakes, in UTC or after a prefix such as `TZ=Europe/Berlin`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wake_schedule: Option<String>,
}

/// How a cluster sleeps.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
pub enum SleepMode {
    /// The Pods are deleted, and the nodes are released.
    #[default]
    Stop,
    /// The nodes are saved to disk with their Pods.
    Suspend,
}

impl std::str::FromStr for SleepMode {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "stop" => Ok(Self::Stop),
            "suspend" => Ok(Self::Suspend),
            _ => Err("must be stop or suspend"),
        }
    }
}

impl std::fmt::Display for SleepMode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if *self == Self::Stop { "stop" } else { "suspend" })
    }
}

impl SleepSpec {
    pub(crate) fn is_unset(&self) -> bool {
        *self == Self::default()
    }
}

/// The state of a cluster that is not fully awake.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq, Eq)]
pub enum SleepPhase {
    /// The Pods are stopping or have stopped, and no node is started.
    #[default]
    Asleep,
    /// Nodes and Pods are starting. Incoming requests wait.
    Waking,
    /// A workload cannot start, or has not become ready in time. Incoming requests no longer wait.
    WakeFailed,
}

/// The progress of a sleep and of the wake that follows it.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct SleepStatus {
    /// Phase.
    pub phase: SleepPhase,
    /// Unix time at which the sleep or the wake began.
    pub since: i64,
    /// A checksum of the workloads' generations and the wake annotation at that time. A change wakes the cluster.
    pub fingerprint: String,
    /// The number of ready Pods that each workload needs before the wake is complete.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub required_pods: BTreeMap<String, i32>,
}

impl Cluster {
    /// The sleep phase, or `None` if the cluster is awake.
    pub fn sleep_phase(&self) -> Option<SleepPhase> {
        self.status.sleep.as_ref().map(|sleep| sleep.phase)
    }

    /// Whether the cluster is asleep and has not begun to wake.
    pub fn is_asleep(&self) -> bool {
        self.sleep_phase() == Some(SleepPhase::Asleep)
    }

    /// Whether the cluster is waking, and has the workloads that all requests wait for.
    pub fn is_partly_awake(&self) -> bool {
        self.status.conditions.iter().any(|condition| condition.type_ == CONDITION && condition.reason == PARTLY_AWAKE)
    }

    /// The message of the [`CONDITION`] condition, or an empty string.
    pub fn sleep_message(&self) -> &str {
        let condition = self.status.conditions.iter().find(|condition| condition.type_ == CONDITION);
        condition.map_or("", |condition| &condition.message)
    }
}

/// Returns a JSON merge patch that wakes a `Cluster`, or restarts its idle timer if it is awake.
pub fn wake_patch() -> Value {
    json!({"metadata": {"annotations": {WAKE_ANNOTATION: jiff::Timestamp::now().to_string()}}})
}

/// Returns a JSON merge patch that asks a `Cluster` to sleep now.
pub fn sleep_patch() -> Value {
    json!({"metadata": {"annotations": {SLEEP_ANNOTATION: jiff::Timestamp::now().to_string()}}})
}

/// Checks an item of `spec.sleep.exemptPaths`.
///
/// # Errors
/// The rule that the path breaks.
pub fn check_exempt_path(path: &str) -> Result<(), &'static str> {
    if !path.starts_with('/') {
        return Err("must begin with a slash, as in /healthz");
    }
    if path.len() > MAX_EXEMPTION_BYTES || !path.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err("must have at most 256 printable ASCII characters and no spaces; percent-encode the others");
    }
    if path.contains(['?', '#', '*']) {
        return Err("must have no query, fragment or wildcard; a path also covers the paths below it");
    }
    Ok(())
}

/// Checks an item of `spec.sleep.exemptUserAgents`.
///
/// # Errors
/// The rule that the text breaks.
pub fn check_exempt_user_agent(text: &str) -> Result<(), &'static str> {
    let is_printable = text.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic());
    if text.trim().is_empty() || text.len() > MAX_EXEMPTION_BYTES || !is_printable {
        return Err("must have 1 to 256 printable ASCII characters, such as UptimeRobot");
    }
    Ok(())
}

/// Whether an entry of a webhook configuration's `webhooks` has a rule for the creation of Pods. Its selectors and
/// match conditions are not considered.
pub fn reviews_new_pods(webhook: &Value) -> bool {
    let contains = |list: &Value, wanted: &str| {
        let mut items = list.as_array().into_iter().flatten().filter_map(Value::as_str);
        items.any(|item| [wanted, "*"].contains(&item.strip_suffix("/*").unwrap_or(item)))
    };
    webhook["rules"].as_array().into_iter().flatten().any(|rule| {
        contains(&rule["operations"], "CREATE")
            && contains(&rule["apiGroups"], "")
            && contains(&rule["resources"], "pods")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rules_that_cover_new_pods_count() {
        for (operation, group, resource, expected) in [
            ("CREATE", "", "pods", true),
            ("*", "*", "*/*", true),
            ("UPDATE", "", "pods", false),
            ("CREATE", "apps", "*", false),
            ("CREATE", "", "pods/eviction", false),
        ] {
            let webhook =
                json!({"rules": [{"operations": [operation], "apiGroups": [group], "resources": [resource]}]});
            assert_eq!(reviews_new_pods(&webhook), expected, "{webhook}");
        }
    }

    #[test]
    fn invalid_settings_are_rejected_with_their_field() {
        let validate = |sleep: Value| {
            let cluster = json!({"metadata": {"name": "shop"}, "spec": {"sleep": sleep}});
            let errors = crate::rules::CLUSTER.validate.unwrap()(&cluster, None);
            errors.into_iter().map(|error| error.field).collect::<Vec<_>>()
        };
        assert!(validate(json!({"exemptPaths": ["/", "/a%20b/"], "exemptUserAgents": ["Uptime Kuma"]})).is_empty());
        let long = format!("/{}", "a".repeat(MAX_EXEMPTION_BYTES));
        for path in ["", "healthz", "/a?b", "/a/*", "/a b", &long] {
            assert_eq!(validate(json!({"exemptPaths": ["/", path]})), ["spec.sleep.exemptPaths[1]"], "{path}");
        }
        for text in ["", " ", "a\n", &long] {
            assert_eq!(validate(json!({"exemptUserAgents": [text]})), ["spec.sleep.exemptUserAgents[0]"], "{text}");
        }
        assert_eq!(validate(json!({"wakeSchedule": "daily"})), ["spec.sleep.wakeSchedule"]);
        assert_eq!(validate(json!({"mode": "pause"})), ["spec.sleep.mode"]);
        assert_eq!(validate(json!({"exemptPaths": vec!["/a"; MAX_EXEMPTIONS + 1]})), ["spec.sleep.exemptPaths"]);
    }
}
