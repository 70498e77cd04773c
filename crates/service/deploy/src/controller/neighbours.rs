//! Decides whether the cluster's other workloads, such as a database, were still starting when a release failed.
//!
//! After a wake or a fork, all Pods start together. The decision follows from their times, so it survives a restart.

use super::judge::{crashed_container, last_exit};
use crate::objects::{NAME_LABEL, annotation};
use crate::rollout::{condition, is_active, is_ready};
use crate::{container_failure, scaling_failure, text};
use api::Cluster;
use controller_runtime::{Client, ClientError, encode};
use jiff::{SignedDuration, Timestamp};
use node_api::apps::START_AFTER_ANNOTATION;
use serde_json::Value;

const MAX_PODS: usize = 256;
/// A Pod that is not ready this long after its start is not waited for. A worker may never be ready.
const MAX_START: SignedDuration = SignedDuration::from_mins(5);
/// The time for nodes to update their Service rules, and for the rounding of times to seconds.
const PROPAGATION_DELAY: SignedDuration = SignedDuration::from_secs(2);

/// Lists the first Pods that do not belong to `app`.
pub(super) async fn list(client: &Client, app: &str) -> Result<Vec<Value>, ClientError> {
    let selector = format!("{NAME_LABEL}!={app}");
    let mut list: Value =
        client.get_json(&format!("/api/v1/pods?limit={MAX_PODS}&labelSelector={}", encode(&selector))).await?;
    Ok(list.get_mut("items").and_then(Value::as_array_mut).map(std::mem::take).unwrap_or_default())
}

/// Whether an attempt that began at `since` may have failed for lack of one of these Pods.
pub(super) fn were_starting(cluster: &Cluster, pods: &[Value], since: Timestamp, now: Timestamp) -> bool {
    let is_service = |pod: &&Value| is_active(pod) && pod["spec"]["restartPolicy"] == "Always";
    let (ready, unready): (Vec<&Value>, Vec<&Value>) = pods.iter().filter(is_service).partition(|pod| is_ready(pod));
    let last_ready = ready.iter().filter_map(|pod| time(&condition(pod, "Ready")["lastTransitionTime"])).max();
    let was_early = |start: Timestamp| last_ready.is_some_and(|ready| start.duration_since(ready) <= PROPAGATION_DELAY);
    let is_starting = |pod: &&Value| {
        let start = time(&pod["status"]["startTime"]).or_else(|| time(&pod["metadata"]["creationTimestamp"]));
        let is_only_gated = condition(pod, "ContainersReady")["status"] == "True";
        // It may wait for the release in question. Any other Pod that it waits for counts by itself.
        let is_dependent = !annotation(pod, START_AFTER_ANNOTATION).is_empty() && pod["status"]["phase"] == "Pending";
        if is_only_gated || is_dependent || start.is_some_and(|start| now.duration_since(start) > MAX_START) {
            return false;
        }
        if text(&pod["spec"]["nodeName"]).is_empty() {
            return scaling_failure(cluster).is_none_or(|failure| !failure.blocks_pod(text(&pod["metadata"]["name"])));
        }
        match crashed_container(pod) {
            // It may have lacked another Pod too.
            Some(container) => time(&last_exit(container)["startedAt"]).is_some_and(was_early),
            None => container_failure(pod).is_none(),
        }
    };
    was_early(since) || unready.iter().any(is_starting)
}

fn time(value: &Value) -> Option<Timestamp> {
    text(value).parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn pod(mut status: Value) -> Value {
        status["startTime"] = json!(at(1000));
        json!({"spec": {"nodeName": "node", "restartPolicy": "Always"}, "status": status})
    }

    fn ready_at(second: i64) -> Value {
        pod(json!({"conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": at(second)}]}))
    }

    fn crashed_at(second: i64) -> Value {
        let exit = json!({"terminated": {"exitCode": 1, "startedAt": at(second)}});
        pod(json!({"containerStatuses": [{"state": {"waiting": {"reason": "CrashLoopBackOff"}}, "lastState": exit}]}))
    }

    #[test]
    fn a_failure_counts_only_if_its_attempt_began_after_the_other_pods_were_ready() {
        let running = pod(json!({"containerStatuses": [{"state": {"running": {}}}]}));
        let no_image = pod(json!({"containerStatuses": [{"state": {"waiting": {"reason": "ErrImagePull"}}}]}));
        let unscheduled = json!({"metadata": {"creationTimestamp": at(1000)}, "spec": {"restartPolicy": "Always"}});
        let gated = pod(json!({"conditions": [{"type": "ContainersReady", "status": "True"}]}));
        let mut dependent = pod(json!({"phase": "Pending"}));
        dependent["metadata"]["annotations"][START_AFTER_ANNOTATION] = "web".into();
        let job = json!({"spec": {"restartPolicy": "Never"}});
        for (case, pods, since, expected) in [
            ("no other Pod", vec![], 1010, false),
            ("a database starts", vec![running.clone()], 1010, true),
            ("it waits for a node", vec![unscheduled.clone()], 1010, true),
            ("it never gets one", vec![unscheduled], 2000, false),
            ("another release answers with errors", vec![gated], 1010, false),
            ("it was ready later", vec![ready_at(1040)], 1030, true),
            ("it was ready before", vec![ready_at(1040)], 1050, false),
            ("another Pod has lacked it too", vec![ready_at(1040), crashed_at(1030)], 1050, true),
            ("another Pod is broken", vec![ready_at(1040), crashed_at(1048)], 1050, false),
            ("another Pod has no image", vec![no_image], 1010, false),
            ("a worker is never ready", vec![running], 2000, false),
            ("a proxy waits for the release", vec![dependent], 1010, false),
            ("a Job", vec![job], 1010, false),
        ] {
            assert_eq!(were_starting(&Cluster::default(), &pods, at(since), at(since + 1)), expected, "{case}");
        }
    }
}
