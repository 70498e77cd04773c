//! Accepts or refuses the annotation with which `cluster sleep` requests an immediate sleep, and records why a sleep
//! did not happen.

use crate::conditions;
use api::Cluster;
use api::sleep::{SLEEP_ANNOTATION, SLEEP_REFUSED};
use controller_runtime::{Client, ClientError, Patch};
use jiff::Timestamp;
use scheduling::meta::{annotation, name};
use serde_json::json;
use std::time::Duration;

/// How long the condition that explains a refusal is kept.
const REFUSAL_LIFETIME: Duration = Duration::from_secs(60);
/// How long a cluster stays awake after a failed suspension. Each attempt freezes its Pods.
const FAILURE_LIFETIME: Duration = Duration::from_secs(600);
/// The reason of that condition after a failed suspension.
pub(super) const SUSPEND_FAILED: &str = "SuspendFailed";

pub(super) fn is_pending(cluster: &Cluster) -> bool {
    annotation(&cluster.metadata, SLEEP_ANNOTATION).is_some()
}

pub(super) fn has_refusal(cluster: &Cluster) -> bool {
    cluster.status.conditions.iter().any(|condition| condition.type_ == SLEEP_REFUSED)
}

pub(super) fn record_failure(cluster: &mut Cluster, message: &str) {
    conditions::set(&mut cluster.status.conditions, SLEEP_REFUSED, true, SUSPEND_FAILED, message);
}

/// The message of a recent failure, which keeps the cluster awake unless the user requests another attempt.
pub(super) fn recent_failure(cluster: &Cluster) -> Option<&str> {
    let refusal = cluster.status.conditions.iter().find(|condition| condition.type_ == SLEEP_REFUSED)?;
    (refusal.reason == SUSPEND_FAILED && !is_pending(cluster)).then_some(&refusal.message)
}

/// Returns whether the cluster may sleep now. If not, explains that in its status.
pub(super) fn review(cluster: &mut Cluster, blocker: Option<&str>, has_open_traffic: bool) -> bool {
    cluster.status.conditions.retain(|condition| condition.type_ != SLEEP_REFUSED);
    let open_traffic = "A request, a LoadBalancer connection, or a stream such as a followed log is open";
    let (reason, message) = match blocker {
        Some(blocker) => (api::sleep::KEPT_AWAKE, blocker),
        None if has_open_traffic => ("Active", open_traffic),
        None => return true,
    };
    conditions::set(&mut cluster.status.conditions, SLEEP_REFUSED, true, reason, message);
    false
}

/// Removes an old refusal from the status. Returns how much longer a recent one is kept.
pub(super) fn expire_refusal(cluster: &mut Cluster, now: Timestamp) -> Option<Duration> {
    let refusal = cluster.status.conditions.iter().find(|condition| condition.type_ == SLEEP_REFUSED)?;
    let age = now.duration_since(refusal.last_transition_time.0).unsigned_abs();
    let time_left = match refusal.reason.as_str() {
        SUSPEND_FAILED => FAILURE_LIFETIME.checked_sub(age),
        _ => REFUSAL_LIFETIME.checked_sub(age).filter(|_| !cluster.is_asleep()),
    };
    if time_left.is_none() {
        cluster.status.conditions.retain(|condition| condition.type_ != SLEEP_REFUSED);
    }
    time_left
}

/// Removes the annotation, which tells the client that the status has the result.
pub(super) async fn acknowledge(workspace: &Client, cluster: &Cluster) -> Result<Cluster, ClientError> {
    let patch = json!({"metadata": {"uid": cluster.metadata.uid, "annotations": {SLEEP_ANNOTATION: null}}});
    workspace.patch("", name(&cluster.metadata), &Patch::Merge(patch)).await
}
