//! Tests of the PodDisruptionBudget status. `total_scale` is the sum of the desired replicas of the Pods' controllers.

use super::owners::LOOKUP_TIMEOUT;
use super::*;
use bytes::Bytes;
use controller_runtime::{Body, InformerOptions, Informers, Transport};
use jiff::Timestamp;
use k8s_openapi::api::policy::v1::PodDisruptionBudgetStatus;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicUsize, Ordering};

fn now() -> Timestamp {
    "2026-01-01T00:03:00Z".parse().unwrap()
}

/// One Pod per character: `r` is ready, `u` is unready and `t` is terminating.
fn pods(states: &str) -> Vec<Arc<Pod>> {
    let pod = |(index, state): (usize, char)| {
        let ready = if state == 'r' { "True" } else { "False" };
        let mut pod = json!({
            "metadata": {"name": format!("p{index}"), "uid": format!("u{index}")},
            "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": ready}]},
        });
        if state == 't' {
            pod["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        }
        Arc::new(test_support::from_value(pod).unwrap())
    };
    states.chars().enumerate().map(pod).collect()
}

fn compute_status(
    spec: Value,
    status: Value,
    states: &str,
    total_scale: Result<i32, String>,
) -> PodDisruptionBudgetStatus {
    let budget: PodDisruptionBudget =
        test_support::from_value(json!({"metadata": {"name": "b", "generation": 2}, "spec": spec, "status": status}))
            .unwrap();
    let pods = pods(states);
    status_of(&budget, &Observation { pods: &pods, total_scale })
}

fn status_of(budget: &PodDisruptionBudget, observed: &Observation<'_>) -> PodDisruptionBudgetStatus {
    status(budget, observed, now()).0
}

#[test]
fn allows_disruptions_above_desired_healthy() {
    // The expected counts are `expectedPods`, `desiredHealthy`, `currentHealthy` and `disruptionsAllowed`.
    for (spec, states, total_scale, expected) in [
        (json!({"minAvailable": 2}), "rrr", 3, [3, 2, 3, 1]),
        (json!({"minAvailable": 2}), "rru", 3, [3, 2, 2, 0]),
        (json!({"minAvailable": 2}), "rrrt", 4, [4, 2, 3, 1]),
        (json!({"minAvailable": "50%"}), "rrr", 3, [3, 2, 3, 1]),
        (json!({"maxUnavailable": 1}), "rrr", 3, [3, 2, 3, 1]),
        (json!({"maxUnavailable": "50%"}), "rrr", 3, [3, 1, 3, 2]),
        (json!({"maxUnavailable": 1}), "rr", 3, [3, 2, 2, 0]),
        (json!({"maxUnavailable": 0}), "rrr", 3, [3, 3, 3, 0]),
        (json!({"maxUnavailable": 5}), "r", 1, [1, 0, 1, 1]),
        (json!({"maxUnavailable": 1}), "", 0, [0, 0, 0, 0]),
    ] {
        let status = compute_status(spec.clone(), json!({}), states, Ok(total_scale));
        let counts = [status.expected_pods, status.desired_healthy, status.current_healthy, status.disruptions_allowed];
        assert_eq!(counts.map(Option::unwrap), expected, "{spec} {states}");
        let conditions = status.conditions.unwrap();
        assert_eq!((conditions[0].status == "True", conditions.len()), (expected[3] > 0, 1));
    }
}

#[test]
fn lookup_failure_allows_no_disruptions() {
    let status = compute_status(
        json!({"maxUnavailable": 1}),
        json!({"disruptionsAllowed": 1}),
        "rrr",
        Err("lookup failed".into()),
    );
    assert_eq!(status.disruptions_allowed, Some(0));
    let conditions = status.conditions.unwrap();
    assert_eq!((conditions[0].reason.as_str(), conditions[0].message.as_str()), ("SyncFailed", "lookup failed"));
    // An integer `minAvailable` does not depend on the controllers.
    assert_eq!(
        compute_status(json!({"minAvailable": 1}), json!({}), "rrr", Err("lookup failed".into())).disruptions_allowed,
        Some(2)
    );
}

#[test]
fn eviction_counts_until_deletion_is_observed() {
    // Only `p0` still counts: `p1` is terminating, the entry of `p2` is past the two-minute timeout, and `gone` does
    // not exist.
    let disrupted = json!({"disruptedPods": {
        "p0": "2026-01-01T00:02:30Z", "p1": "2026-01-01T00:02:30Z", "p2": "2026-01-01T00:00:59Z",
        "gone": "2026-01-01T00:02:30Z",
    }});
    let budget: PodDisruptionBudget =
        test_support::from_value(json!({"metadata": {"name": "b"}, "spec": {"minAvailable": 1}, "status": disrupted}))
            .unwrap();
    let pods = pods("rtrr");
    let (status, requeue_after) = status(&budget, &Observation { pods: &pods, total_scale: Ok(4) }, now());
    assert_eq!(status.disrupted_pods.unwrap().into_keys().collect::<Vec<_>>(), ["p0"]);
    assert_eq!((status.current_healthy, status.disruptions_allowed), (Some(2), Some(1)));
    assert_eq!(requeue_after, Some(std::time::Duration::from_secs(90)));
}

/// Counts requests and never responds.
#[derive(Default)]
struct HangingTransport(AtomicUsize);

#[async_trait]
impl Transport for HangingTransport {
    async fn send(&self, _: http::Request<Bytes>) -> Result<http::Response<Body>, BoxError> {
        self.0.fetch_add(1, Ordering::Relaxed);
        std::future::pending().await
    }
}

#[tokio::test(start_paused = true)]
async fn scale_lookups_are_concurrent_and_time_out() {
    let transport = Arc::new(HangingTransport::default());
    let client = Client::new(transport.clone(), "c");
    let informers = Arc::new(Informers::new(&client, InformerOptions::default()));
    let options = crate::Options::new(apimachinery::builtin::definitions(), "");
    let scale_finder = ScaleFinder::new(&Context { client, informers: informers.clone(), options });
    let crd: CustomResourceDefinition = test_support::from_value(json!({
        "metadata": {"name": "herds.example.com"},
        "spec": {"group": "example.com", "scope": "Namespaced", "names": {"kind": "Herd", "plural": "herds"},
            "versions": [{"name": "v1", "served": true, "storage": true, "subresources": {"scale": {
                "specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"}}}]},
    }))
    .unwrap();
    informers.of().store().apply(&"c".into(), crd);
    let pod = |owner_uid: usize| -> Arc<Pod> {
        let owner = json!({"apiVersion": "example.com/v1", "kind": "Herd", "name": "h", "uid": owner_uid.to_string(),
            "controller": true});
        Arc::new(test_support::from_value(json!({"metadata": {"name": "p", "ownerReferences": [owner]}})).unwrap())
    };
    let pods: Vec<_> = (0..3).map(pod).collect();
    let started = tokio::time::Instant::now();
    assert!(matches!(scale_finder.total_scale(&ObjectKey::new("c", "n", "b"), &pods).await, Err(LookupError::Timeout)));
    assert_eq!((transport.0.load(Ordering::Relaxed), started.elapsed().as_secs()), (3, LOOKUP_TIMEOUT.as_secs()));
}
