//! Tests for the replica calculation and the autoscaler controller.

use super::behavior::{Bounds, LimitedRecommendation};
use super::decide::{Decision, ReplicaCounts};
use super::proposal::Reading;
use super::source::{List, PodUsage, samples};
use super::usage::{Recommendation, ResourceRef, Sample, Samples, Target, Tolerances, calculate_replicas};
use super::*;
use controller_runtime::{ApiKind, FakeApi, InformerOptions, Informers, Patch};
use jiff::SignedDuration;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscalerBehavior;
use proptest::prelude::*;
use runtime::Shutdown;
use serde_json::{Value, json};

mod custom_metrics;

const TOLERANCES: Tolerances = Tolerances { down: 0.1, up: 0.1 };

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(10_000 + second).unwrap()
}

/// A Pod that requests one CPU. States: `r` long ready, `s` recently ready, `n` not ready, `p` pending, `t`
/// terminating.
fn pod(index: usize, state: char) -> Arc<Pod> {
    let (start, transition_time) = if matches!(state, 's' | 'n') { (at(-60), at(-5)) } else { (at(-9000), at(-8000)) };
    let mut pod = json!({
        "metadata": {"name": format!("p{index}"), "namespace": "n", "labels": {"app": "web"}},
        "spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": "1"}}}]},
        "status": {"phase": if state == 'p' { "Pending" } else { "Running" }, "startTime": start, "conditions": [
            {"type": "Ready", "status": if state == 'n' { "False" } else { "True" }, "lastTransitionTime": transition_time}]},
    });
    if state == 't' {
        pod["metadata"]["deletionTimestamp"] = json!(at(0));
    }
    Arc::new(test_support::from_value(pod).unwrap())
}

fn pods(states: &str) -> Vec<Arc<Pod>> {
    states.chars().enumerate().map(|(index, state)| pod(index, state)).collect()
}

/// One sample per Pod, in milli-units. `-1` means no sample.
fn samples_of(values: &[i64]) -> Samples {
    let sample = |value: i64| Sample { value, at: at(-10), window: SignedDuration::from_secs(30) };
    let present = values.iter().enumerate().filter(|(_, value)| **value >= 0);
    present.map(|(index, value)| (format!("p{index}"), sample(*value))).collect()
}

const CPU: ResourceRef<'_> = ResourceRef { resource: "cpu", container: "" };

#[test]
fn replicas_follow_utilization() {
    let compute = |states: &str, values: &[i64], target: i32| {
        let current = i32::try_from(states.len()).unwrap();
        calculate_replicas(
            Target::Utilization(target),
            CPU,
            current,
            &pods(states),
            &samples_of(values),
            TOLERANCES,
            at(0),
        )
    };
    for (states, values, target, replicas, utilization) in [
        ("rrr", &[500, 500, 500][..], 50, 3, 50),
        ("rrr", &[540, 540, 540], 50, 3, 54), // within the tolerance
        ("rrr", &[1000, 1000, 1000], 50, 6, 100),
        ("rrr", &[200, 200, 200], 50, 2, 20),
        ("rrrr", &[100, 100, 100, 100], 50, 1, 10),
        ("rrt", &[1000, 1000, 1000], 50, 4, 100), // terminating Pods are ignored
        // A missing sample counts as 0% when scaling up and as 100% when scaling down.
        ("rrr", &[1000, 1000, -1], 50, 4, 100),
        ("rrr", &[200, 200, -1], 50, 3, 20),
        // The samples of starting Pods are ignored.
        ("rrp", &[1000, 1000, -1], 50, 4, 100),
        ("rrs", &[1000, 1000, 1000], 50, 4, 100),
        ("rrn", &[200, 200, 1000], 50, 1, 20),
    ] {
        let recommendation = compute(states, values, target).unwrap();
        assert_eq!(
            (recommendation.replicas, recommendation.utilization),
            (replicas, Some(utilization)),
            "{states} {values:?}"
        );
    }
    let unready = "did not receive metrics for targeted pods (pods might be unready)";
    assert_eq!(compute("pp", &[-1, -1], 50).unwrap_err(), unready);
    assert_eq!(compute("", &[], 50).unwrap_err(), "no pods returned by selector while calculating replica count");
    let memory = ResourceRef { resource: "memory", container: "" };
    let missing =
        calculate_replicas(Target::Utilization(50), memory, 1, &pods("r"), &samples_of(&[1]), TOLERANCES, at(0));
    assert_eq!(missing.unwrap_err(), "missing request for memory in container c of Pod p0");
}

#[test]
fn replicas_follow_an_average() {
    let compute = |values: &[i64]| {
        let no_resource = ResourceRef { resource: "", container: "" };
        calculate_replicas(Target::Average(100), no_resource, 2, &pods("rr"), &samples_of(values), TOLERANCES, at(0))
            .unwrap()
    };
    assert_eq!(compute(&[300, 100]), Recommendation { replicas: 4, utilization: None, average: 200 });
    assert_eq!(compute(&[105, 105]).replicas, 2);
    assert_eq!(compute(&[20, 20]).replicas, 1);
}

const BOUNDS: Bounds = Bounds { min: 1, max: 100, current: 10 };

#[test]
fn default_limits_apply_without_spec_behavior() {
    let limit = |desired: i32, bounds: Bounds| {
        let mut history = History::default();
        // Move the initial recommendation out of the stabilization window.
        history.stabilize_and_limit(bounds.current, bounds, None, at(-1000));
        let LimitedRecommendation { replicas, able_to_scale_reason, limited, limit_reason } =
            history.stabilize_and_limit(desired, bounds, None, at(0));
        (replicas, able_to_scale_reason.0, limited, limit_reason.0)
    };
    assert_eq!(limit(12, BOUNDS), (12, "ReadyForNewScale", false, "DesiredWithinRange"));
    assert_eq!(limit(40, BOUNDS), (20, "ReadyForNewScale", true, "ScaleUpLimit"));
    assert_eq!(limit(40, Bounds { max: 15, ..BOUNDS }), (15, "ReadyForNewScale", true, "TooManyReplicas"));
    assert_eq!(limit(1, Bounds { min: 3, ..BOUNDS }), (3, "ReadyForNewScale", true, "TooFewReplicas"));
    assert_eq!(limit(9, Bounds { current: 1, ..BOUNDS }).0, 4);

    let mut history = History::default();
    let stable = history.stabilize_and_limit(2, BOUNDS, None, at(0));
    assert_eq!(
        (stable.replicas, stable.able_to_scale_reason.0),
        (10, "ScaleDownStabilized"),
        "the window has not passed"
    );
    assert_eq!(history.stabilize_and_limit(5, BOUNDS, None, at(200)).replicas, 10);
    assert_eq!(
        history.stabilize_and_limit(2, BOUNDS, None, at(301)).replicas,
        5,
        "the maximum of the last five minutes"
    );
    assert_eq!(history.stabilize_and_limit(2, BOUNDS, None, at(501)).replicas, 2);
}

fn behavior(value: Value) -> HorizontalPodAutoscalerBehavior {
    test_support::from_value(value).unwrap()
}

#[test]
fn policies_limit_the_scaling_rate() {
    let policies = json!([{"type": "Pods", "value": 4, "periodSeconds": 60}, {"type": "Percent", "value": 10, "periodSeconds": 60}]);
    let rules = |select: &str| {
        let rules = json!({"stabilizationWindowSeconds": 0, "selectPolicy": select, "policies": policies});
        behavior(json!({"scaleUp": rules, "scaleDown": rules}))
    };
    for (select, desired, expected) in [
        ("Max", 50, 24),
        ("Min", 50, 22),
        ("Disabled", 50, 20),
        ("Max", 21, 21),
        ("Max", 1, 16),
        ("Min", 1, 18),
        ("Disabled", 1, 20),
    ] {
        let bounds = Bounds { current: 20, ..BOUNDS };
        let limited = History::default().stabilize_and_limit(desired, bounds, Some(&rules(select)), at(0));
        assert_eq!(limited.replicas, expected, "{select} {desired}");
    }
    // Earlier changes in the period count toward the limit.
    let mut history = History::default();
    let rules = rules("Max");
    assert_eq!(history.stabilize_and_limit(50, BOUNDS, Some(&rules), at(0)).replicas, 14);
    history.record_scale(4, at(0));
    let after = Bounds { current: 14, ..BOUNDS };
    assert_eq!(history.stabilize_and_limit(50, after, Some(&rules), at(30)).replicas, 14);
    assert_eq!(history.stabilize_and_limit(50, after, Some(&rules), at(60)).replicas, 18);
}

#[test]
fn stabilization_applies_in_both_directions() {
    let fast_policies = json!([{"type": "Percent", "value": 100, "periodSeconds": 15}]);
    let rules = behavior(json!({
        "scaleUp": {"stabilizationWindowSeconds": 60, "policies": fast_policies},
        "scaleDown": {"stabilizationWindowSeconds": 120, "policies": fast_policies},
    }));
    let mut history = History::default();
    let up = history.stabilize_and_limit(15, BOUNDS, Some(&rules), at(0));
    assert_eq!((up.replicas, up.able_to_scale_reason.0), (10, "ScaleUpStabilized"));
    assert_eq!(history.stabilize_and_limit(12, BOUNDS, Some(&rules), at(70)).replicas, 12);
    let down = history.stabilize_and_limit(3, BOUNDS, Some(&rules), at(100));
    assert_eq!((down.replicas, down.able_to_scale_reason.0), (10, "ScaleDownStabilized"));
}

fn autoscaler(metrics: Value) -> HorizontalPodAutoscaler {
    test_support::from_value(json!({
        "metadata": {"name": "web", "namespace": "n", "generation": 3},
        "spec": {"minReplicas": 2, "maxReplicas": 10, "metrics": metrics,
            "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}},
    }))
    .unwrap()
}

fn cpu(target: Value) -> Value {
    json!({"type": "Resource", "resource": {"name": "cpu", "target": target}})
}

fn decide_with_readings(hpa: &HorizontalPodAutoscaler, desired: i32, readings: &[Reading]) -> Decision {
    let (pods, replica_counts) =
        (pods(&"r".repeat(usize::try_from(desired).unwrap())), ReplicaCounts { desired, actual: desired });
    let observed = Observation { pods: &pods, readings };
    decide(hpa, &hpa.spec, &replica_counts, &observed, &mut History::default(), at(0))
}

fn condition(decision: &Decision, type_: &str) -> (String, String, String) {
    let conditions = decision.status.conditions.as_ref().unwrap();
    let found = conditions.iter().find(|existing| existing.type_ == type_).unwrap().clone();
    (found.status, found.reason.unwrap(), found.message.unwrap())
}

#[test]
fn largest_proposal_wins() {
    let queue_metric = json!({"type": "External", "external": {"metric": {"name": "queue", "selector": {"matchLabels": {"q": "a"}}},
        "target": {"type": "AverageValue", "averageValue": "10"}}});
    let hpa = autoscaler(json!([cpu(json!({"type": "Utilization", "averageUtilization": 50})), queue_metric]));
    let readings = [Reading::Pods(Ok(samples_of(&[500, 500, 500]))), Reading::Value(Ok(42_000))];
    let decision = decide_with_readings(&hpa, 3, &readings);
    let selector =
        "&LabelSelector{MatchLabels:map[string]string{q: a,},MatchExpressions:[]LabelSelectorRequirement{},}";
    assert_eq!(decision.rescale, Some((5, format!("external metric queue({selector}) above target"))));
    assert_eq!(condition(&decision, "ScalingActive").1, "ValidMetricFound");
    let metrics = decision.status.current_metrics.unwrap();
    assert_eq!(metrics[0].resource.as_ref().unwrap().current.average_utilization, Some(50));
    assert_eq!(metrics[1].external.as_ref().unwrap().current.average_value.as_ref().unwrap().0, "14");

    // A failed metric allows scaling up, but not down.
    let failed_reading = Reading::Value(Err("gone".into()));
    let scale_up =
        decide_with_readings(&hpa, 3, &[Reading::Pods(Ok(samples_of(&[1000, 1000, 1000]))), failed_reading.clone()]);
    assert_eq!(scale_up.rescale.unwrap().0, 6);
    let scale_down = decide_with_readings(&hpa, 3, &[Reading::Pods(Ok(samples_of(&[10, 10, 10]))), failed_reading]);
    assert_eq!((scale_down.rescale.as_ref(), condition(&scale_down, "ScalingActive").0.as_str()), (None, "False"));
}

#[test]
fn without_a_metrics_api_nothing_is_scaled() {
    let hpa = autoscaler(json!([cpu(json!({"type": "Utilization", "averageUtilization": 80}))]));
    let fetch_error = "unable to fetch metrics from resource metrics API: the server could not find the requested resource \
                (get pods.metrics.k8s.io)";
    let decision = decide_with_readings(&hpa, 3, &[Reading::Pods(Err(fetch_error.into()))]);
    assert_eq!(decision.rescale, None);
    let cause = format!("failed to get cpu utilization: unable to get metrics for resource cpu: {fetch_error}");
    let message = format!("the HPA was unable to compute the replica count: {cause}");
    let expected = ("False".to_owned(), "FailedGetResourceMetric".to_owned(), message);
    assert_eq!(condition(&decision, "ScalingActive"), expected);
    assert_eq!(condition(&decision, "AbleToScale").1, "SucceededGetScale");
    let reported: Vec<_> = decision.events.iter().map(|event| (event.reason, event.message.clone())).collect();
    let summary = format!(
        "invalid metrics (1 invalid out of 1), first error is: failed to get cpu resource metric value: {cause}"
    );
    assert_eq!(reported, [("FailedGetResourceMetric", cause), ("FailedComputeMetricsReplicas", summary)]);
}

#[test]
fn bounds_hold_without_metrics() {
    let hpa = autoscaler(json!([]));
    for (desired, expected, cause) in [
        (1, Some(2), "Current number of replicas below Spec.MinReplicas"),
        (11, Some(10), "Current number of replicas above Spec.MaxReplicas"),
        (0, None, ""),
    ] {
        let decision = decide_with_readings(&hpa, desired, &[]);
        assert!(!needs_metrics(&hpa.spec, &ReplicaCounts { desired, actual: desired }));
        assert_eq!(decision.rescale, expected.map(|replicas| (replicas, cause.to_owned())));
    }
    assert_eq!(condition(&decide_with_readings(&hpa, 0, &[]), "ScalingActive").1, "ScalingDisabled");
}

/// Decodes `items` as a resource metrics response.
fn decode_items(items: &Value) -> serde_json::Result<Vec<PodUsage>> {
    serde_json::from_str::<List<_>>(&json!({"items": items}).to_string()).map(|list| list.items.unwrap_or_default())
}

#[test]
fn resource_metrics_are_decoded_into_samples() {
    let pod = json!({
        "metadata": {"name": "p0", "namespace": "n"}, "timestamp": "2026-01-01T00:00:00Z", "window": "1m2.5s",
        "containers": [{"name": "a", "usage": {"cpu": "250m"}}, {"name": "b", "usage": {"cpu": 1}}],
    });
    let pods = decode_items(&json!([pod])).unwrap();
    let compute = |container: &str| samples(&pods, "cpu", container).map(|samples| samples["p0"]);
    assert_eq!((compute("").unwrap().value, compute("b").unwrap().value), (1250, 1000));
    assert_eq!(compute("").unwrap().window, SignedDuration::from_millis(62_500));
    assert!(samples(&pods, "memory", "").unwrap().is_empty());
    // Pods without data for the container are skipped.
    let pod_usage = |name: &str, containers: Value| json!({"metadata": {"name": name}, "timestamp": at(0), "containers": containers});
    let only_container_b = json!([{"name": "b", "usage": {"cpu": "1"}}]);
    let pods = decode_items(&json!([
        pod,
        pod_usage("p1", only_container_b),
        pod_usage("p2", json!([])),
        pod_usage("p3", Value::Null)
    ]))
    .unwrap();
    let sampled_pods = |container: &str| samples(&pods, "cpu", container).unwrap().into_keys().collect::<Vec<_>>();
    assert_eq!((sampled_pods("a"), sampled_pods("")), (vec!["p0".to_owned()], vec!["p0".to_owned(), "p1".to_owned()]));
    assert_eq!(
        samples(&decode_items(&Value::Null).unwrap(), "cpu", "").unwrap_err(),
        "no metrics returned from resource metrics API"
    );
}

/// Strict decoding keeps a small response from expanding into a large allocation.
#[test]
fn malformed_metrics_are_rejected() {
    let pod = |containers: Value| json!([{"metadata": {}, "containers": containers}]);
    for items in [json!([0]), json!([[]]), json!([{}]), json!({}), pod(json!([0])), pod(json!([{}]))] {
        assert!(decode_items(&items).unwrap_err().is_data(), "{items}");
    }
    let usage = |amount: Value| decode_items(&pod(json!([{"name": "a", "usage": {"cpu": amount}}])));
    assert!(usage(json!("1")).is_ok());
    for amount in [json!([0, 0]), json!({"a": 0}), json!("much"), json!(null)] {
        assert!(usage(amount.clone()).unwrap_err().is_data(), "{amount}");
    }
}

proptest! {
    /// For any history, the result is within the bounds, and a recommendation to scale up never scales down.
    #[test]
    fn replicas_stay_within_bounds(steps in proptest::collection::vec((0i32..200, 0i64..400), 1..20), has_behavior: bool) {
        let fast_policies = json!([{"type": "Percent", "value": 100, "periodSeconds": 15}, {"type": "Pods", "value": 4, "periodSeconds": 15}]);
        let rules = behavior(json!({"scaleUp": {"stabilizationWindowSeconds": 0, "policies": fast_policies}, "scaleDown": {"policies": fast_policies}}));
        let (mut history, mut current, mut now) = (History::default(), 5, 0);
        for (desired, elapsed) in steps {
            now += elapsed;
            let bounds = Bounds { min: 2, max: 50, current };
            let next = history.stabilize_and_limit(desired, bounds, has_behavior.then_some(&rules), at(now)).replicas;
            prop_assert!((2..=50).contains(&next));
            prop_assert!(desired < current || next >= current, "{} {} {}", desired, current, next);
            if next != current {
                history.record_scale(next - current, at(now));
                current = next;
            }
        }
    }
}

#[tokio::test]
async fn controller_scales_target_up_and_clamps_to_max_replicas() {
    let client = Client::new(Arc::new(FakeApi::default()), "one");
    let mut tasks = TaskSet::new(Shutdown::new());
    let informers = Arc::new(Informers::new(&client, InformerOptions::default()));
    let mut options = crate::Options::new(apimachinery::builtin::definitions(), "");
    // Only the watch on the target can cause the second reconcile.
    options.autoscale_every = Duration::from_secs(3600);
    start(&Context { client: client.clone(), informers: informers.clone(), options }, &mut tasks);
    informers.start(&mut tasks);
    let stateful_set_kind = ApiKind::of::<StatefulSet>();
    // `FakeApi` serves the object itself as its scale subresource.
    let set = json!({"metadata": {"name": "web"}, "spec": {"replicas": 2, "selector": {}, "serviceName": "",
        "template": {}}, "status": {"replicas": 2, "selector": "app=web"}});
    client.dynamic(stateful_set_kind.clone()).create("n", &set).await.unwrap();
    let metrics = ApiKind {
        group: "metrics.k8s.io".into(),
        version: "v1beta1".into(),
        kind: "PodMetrics".into(),
        plural: "pods".into(),
        namespaced: true,
    };
    for pod in pods("rr") {
        let usage = json!({"metadata": {"name": pod.metadata.name}, "timestamp": at(0), "window": "30s",
            "containers": [{"name": "c", "usage": {"cpu": "900m"}}]});
        client.dynamic(metrics.clone()).create("n", &usage).await.unwrap();
        client.create(&*pod).await.unwrap();
    }
    let mut hpa = autoscaler(json!([cpu(json!({"type": "Utilization", "averageUtilization": 60}))]));
    hpa.spec.scale_target_ref.kind = "StatefulSet".into();
    client.create(&hpa).await.unwrap();
    let replicas = || async {
        client.dynamic(stateful_set_kind.clone()).get("n", "web").await.unwrap().unwrap()["spec"]["replicas"].clone()
    };
    test_support::eventually("three replicas", || async {
        let status = client.get::<HorizontalPodAutoscaler>("n", "web").await.unwrap().unwrap().status;
        let desired = status.map(|status| status.desired_replicas);
        let current = replicas().await;
        if current == 3 && desired == Some(3) { Ok(()) } else { Err((current, desired)) }
    })
    .await;
    client
        .dynamic(stateful_set_kind.clone())
        .patch("n", "web", &Patch::Merge(json!({"spec": {"replicas": 30}})))
        .await
        .unwrap();
    test_support::eventually_true("a new replica count", async || replicas().await != 30).await;
    let current_replicas = replicas().await;
    // The count is first clamped to the maximum, and then follows the metric.
    assert!(current_replicas == 10 || current_replicas == 3, "clamped to maxReplicas: {current_replicas}");
    tasks.shutdown().trigger();
    tasks.join(test_support::WAIT_TIMEOUT).await.unwrap();
}
