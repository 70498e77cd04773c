//! Stops all Pods of a cluster gracefully, before the cluster sleeps or is stopped.
//!
//! The nodes are cordoned first, so that the replacements that controllers create stay Pending. The Pods are then
//! deleted, DaemonSet Pods last. The Eviction API is not used, because any PodDisruptionBudget would refuse to let a
//! workload reach zero Pods. A `View` is a snapshot of the cluster's objects.

use crate::observe::{View, is_ready};
use controller_runtime::{Client, ClientError, DeleteOptions, Patch};
use k8s_openapi::api::core::v1::{Node, Pod};
use scheduling::SCALE_IN_ANNOTATION;
use scheduling::meta::{name, namespace, uid};
use scheduling::pods::{is_daemon, is_terminating};
use scheduling::taints::draining_since;
use serde_json::json;
use std::sync::Arc;

/// How long to wait for a Pod that still exists after its grace period.
const TERMINATION_MARGIN_SECONDS: i64 = 15;
/// How long after the cordon a node is kept so that the logs of its finished Pods can be archived.
const LOG_WAIT_SECONDS: i64 = 60;

/// The next action of a shutdown.
#[derive(Debug, PartialEq)]
pub(crate) enum Step {
    Cordon(Vec<String>),
    Delete(Vec<Arc<Pod>>),
    Wait,
    /// The nodes can be released.
    Done,
}

/// Decides the next step at the Unix time `now`. Nodes that are not Ready cannot stop their Pods, and are skipped.
pub(crate) fn next_step(view: &View, now: i64) -> Step {
    let nodes = view.active_machines().filter_map(|machine| view.node(&machine.claim.node));
    let (mut to_cordon, mut running, mut awaits_logs) = (Vec::new(), Vec::new(), false);
    for node in nodes.filter(|node| is_ready(node)) {
        let node_name = name(&node.metadata);
        let Some(cordoned_at) = draining_since(node) else {
            to_cordon.push(node_name.to_owned());
            continue;
        };
        running.extend(view.pods_on(node_name).filter(|pod| must_stop(pod, cordoned_at, now)).cloned());
        awaits_logs |=
            view.nodes_with_unarchived_logs.contains(node_name) && now < cordoned_at.saturating_add(LOG_WAIT_SECONDS);
    }
    if !to_cordon.is_empty() {
        return Step::Cordon(to_cordon);
    }
    if running.is_empty() && !awaits_logs {
        return Step::Done;
    }
    let only_daemons_remain = running.iter().all(|pod| is_daemon(pod));
    running.retain(|pod| !is_terminating(pod) && (only_daemons_remain || !is_daemon(pod)));
    if running.is_empty() { Step::Wait } else { Step::Delete(running) }
}

fn must_stop(pod: &Pod, cordoned_at: i64, now: i64) -> bool {
    match &pod.metadata.deletion_timestamp {
        Some(deadline) => now < deadline.0.as_second() + TERMINATION_MARGIN_SECONDS,
        // A newer Pod is a replacement that tolerates the cordon. Deleting it would only produce another one.
        None => pod.metadata.creation_timestamp.as_ref().is_none_or(|created| created.0.as_second() <= cordoned_at),
    }
}

/// Makes the API calls of a step in the cluster that `tenant` accesses.
pub(crate) async fn execute(tenant: &Client, step: &Step, now: i64) -> Result<(), ClientError> {
    match step {
        Step::Cordon(nodes) => {
            for node in nodes {
                set_cordon(tenant, node, Some(now)).await?;
            }
        }
        Step::Delete(pods) => {
            for Pod { metadata, .. } in pods.iter().map(Arc::as_ref) {
                let options = DeleteOptions::of_uid(uid(metadata));
                ignore_missing(tenant.delete::<Pod>(namespace(metadata), name(metadata), &options).await)?;
            }
        }
        Step::Wait | Step::Done => {}
    }
    Ok(())
}

/// Cordons a node for removal as of the Unix time `since`, or uncordons it.
pub(crate) async fn set_cordon(tenant: &Client, node: &str, since: Option<i64>) -> Result<(), ClientError> {
    let patch = json!({
        "metadata": {"annotations": {SCALE_IN_ANNOTATION: since.map(|since| since.to_string())}},
        "spec": {"unschedulable": since.map(|_| true)},
    });
    ignore_missing(tenant.patch::<Node>("", node, &Patch::Merge(patch)).await.map(drop))
}

/// Treats a request for an object that no longer exists as successful.
pub(crate) fn ignore_missing(result: Result<(), ClientError>) -> Result<(), ClientError> {
    result.or_else(|error| if error.is_not_found() { Ok(()) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::{Machine, machine_type, summarize_claim};
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

    const CORDONED_AT: i64 = 100;

    fn time(seconds: i64) -> Time {
        Time(jiff::Timestamp::from_second(seconds).unwrap())
    }

    fn pod(owner_kind: &str, created_at: i64, deletion_deadline: Option<i64>) -> Arc<Pod> {
        let owner = json!({"apiVersion": "apps/v1", "kind": owner_kind, "name": "a", "uid": "a", "controller": true});
        let metadata = json!({"ownerReferences": [owner], "creationTimestamp": time(created_at),
            "deletionTimestamp": deletion_deadline.map(time)});
        Arc::new(test_support::from_value(json!({"metadata": metadata, "spec": {"nodeName": "node"}})).unwrap())
    }

    fn single_node_view(is_cordoned: bool, pods: &[&Arc<Pod>]) -> View {
        let mut claim = api::NodeClaim::default();
        claim.spec.node_name = "node".into();
        let node = json!({
            "metadata": {"name": "node", "annotations": {SCALE_IN_ANNOTATION: CORDONED_AT.to_string()}},
            "spec": {"unschedulable": is_cordoned},
            "status": {"conditions": [{"type": "Ready", "status": "True"}]},
        });
        let machine_type = machine_type(&claim, &crate::Options::default());
        View {
            machines: vec![Machine { claim: summarize_claim(&claim), machine_type }],
            nodes: vec![Arc::new(test_support::from_value(node).unwrap())],
            pods: Vec::from_iter(pods.iter().copied().cloned()).into(),
            ..View::default()
        }
    }

    #[test]
    fn cordons_then_stops_workloads_then_daemons() {
        let (web, daemon) = (pod("ReplicaSet", 0, None), pod("DaemonSet", 0, None));
        let terminating = pod("ReplicaSet", 0, Some(130));
        for (view, expected) in [
            (single_node_view(false, &[&web, &daemon]), Step::Cordon(vec!["node".into()])),
            (single_node_view(true, &[&web, &daemon]), Step::Delete(vec![web.clone()])),
            (single_node_view(true, &[&terminating, &daemon]), Step::Wait),
            (single_node_view(true, &[&daemon]), Step::Delete(vec![daemon.clone()])),
            (single_node_view(true, &[]), Step::Done),
        ] {
            assert_eq!(next_step(&view, CORDONED_AT), expected);
        }
    }

    #[test]
    fn stuck_pods_and_replacements_that_tolerate_the_cordon_do_not_block() {
        let view = single_node_view(true, &[&pod("ReplicaSet", 0, Some(130)), &pod("ReplicaSet", 101, None)]);
        assert_eq!(next_step(&view, 130), Step::Wait);
        assert_eq!(next_step(&view, 130 + TERMINATION_MARGIN_SECONDS), Step::Done);
    }
}
