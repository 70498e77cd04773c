//! Finds the failures of Pods and of a cluster's scaler that waiting does not resolve.

use crate::{NAMESPACE, elements, text};
use api::Cluster;
use serde_json::Value;

pub(crate) const CRASH_LOOP: &str = "CrashLoopBackOff";
/// The reason of a container whose pull has met a fault that may pass.
pub(crate) const REGISTRY_UNAVAILABLE: &str = "RegistryUnavailable";
/// The reason of the scaler while it waits for its next attempt to get a node.
pub(crate) const BACKING_OFF: &str = "BackingOff";
/// The reasons for which a container waits during a normal start.
const STARTING: [&str; 3] = ["", "ContainerCreating", "PodInitializing"];
/// The reasons of the Cluster's `Scaling` condition while no node can be started for a pending Pod.
const OBSTACLES: [&str; 6] =
    ["AccountLimitReached", "BackingOff", "MaxNodesReached", "NodeTooSmall", "PodTooLarge", "Unschedulable"];
/// The obstacles that concern only the Pod that the message names.
const POD_OBSTACLES: [&str; 3] = ["NodeTooSmall", "PodTooLarge", "Unschedulable"];
const MAX_MESSAGE_CHARS: usize = 1024;

/// A failure and its cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// A name for the kind of failure, such as `CrashLoopBackOff`.
    pub reason: String,
    /// The cause.
    pub message: String,
}

impl Failure {
    /// Limits the lengths, because a tenant or a node can write any status.
    fn new(reason: &str, message: &str) -> Self {
        let truncate = |text: &str| text.chars().take(MAX_MESSAGE_CHARS).collect();
        Self { reason: truncate(reason), message: truncate(message) }
    }

    /// Whether this failure of the scaler keeps the Pod with this name from getting a node.
    pub(crate) fn blocks_pod(&self, name: &str) -> bool {
        !POD_OBSTACLES.contains(&self.reason.as_str())
            || api::stored_messages::is_about_pod(&self.message, NAMESPACE, name)
    }
}

/// Returns the failure of the first container of a Pod that cannot start or keeps exiting.
pub fn container_failure(pod: &Value) -> Option<Failure> {
    let status = &pod["status"];
    let is_finished = matches!(text(&status["phase"]), "Succeeded" | "Failed");
    if is_finished || !pod["metadata"]["deletionTimestamp"].is_null() {
        return None;
    }
    elements(&status["initContainerStatuses"]).iter().chain(elements(&status["containerStatuses"])).find_map(failure_of)
}

fn failure_of(container: &Value) -> Option<Failure> {
    let (name, state) = (text(&container["name"]), &container["state"]);
    let waiting_reason = text(&state["waiting"]["reason"]);
    // Between two back-offs, a container that keeps failing is briefly `terminated`.
    let has_failed_again =
        container["restartCount"].as_u64() > Some(0) && state["terminated"]["exitCode"].as_i64().unwrap_or(0) != 0;
    if waiting_reason == CRASH_LOOP || has_failed_again {
        let exit = if has_failed_again { &state["terminated"] } else { &container["lastState"]["terminated"] };
        return Some(Failure::new(CRASH_LOOP, &format!("container {name} {}", describe_exit(exit))));
    }
    if STARTING.contains(&waiting_reason) {
        return None;
    }
    let cause = state["waiting"]["message"].as_str().unwrap_or(waiting_reason);
    // A failed pull alternates between these two reasons.
    let reason = if waiting_reason == "ErrImagePull" { "ImagePullBackOff" } else { waiting_reason };
    Some(Failure::new(reason, &format!("container {name} cannot start: {cause}")))
}

pub(crate) fn describe_exit(exit: &Value) -> String {
    match (text(&exit["reason"]), exit["exitCode"].as_i64(), text(&exit["message"])) {
        ("OOMKilled", ..) => "ran out of memory".to_owned(),
        (_, None, _) => "keeps exiting".to_owned(),
        (_, Some(code), "") => format!("exited with code {code}"),
        (_, Some(code), message) => format!("exited with code {code}: {message}"),
    }
}

/// Returns the reason that the cluster cannot start a node for a pending Pod.
pub fn scaling_failure(cluster: &Cluster) -> Option<Failure> {
    let ready = cluster.status.conditions.iter().find(|condition| condition.type_ == "Ready");
    if let Some(ready) = ready.filter(|ready| [api::SUSPENDED, api::OFFLINE].contains(&ready.reason.as_str())) {
        return Some(Failure::new(&ready.reason, &ready.message));
    }
    let condition = cluster.status.conditions.iter().find(|condition| condition.type_ == "Scaling")?;
    OBSTACLES.contains(&condition.reason.as_str()).then(|| Failure::new(&condition.reason, &condition.message))
}
