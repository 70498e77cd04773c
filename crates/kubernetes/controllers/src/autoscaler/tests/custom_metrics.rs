//! Tests for custom and external metrics, as served by prometheus-adapter and KEDA.

use super::*;
use bytes::Bytes;
use controller_runtime::{Body, Transport};
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use k8s_openapi::api::autoscaling::v2::MetricSpec;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A `FakeApi` with metrics. Requests hang for metrics in the cluster `slow` and for the group `slow.example`.
#[derive(Clone, Default)]
struct FakeMetricsApi {
    inner: FakeApi,
    hanging_requests: Arc<AtomicUsize>,
}

#[async_trait]
impl Transport for FakeMetricsApi {
    async fn send(&self, request: Request<Bytes>) -> Result<Response<Body>, BoxError> {
        let uri = request.uri().to_string();
        let is_metrics_request = uri.contains("/apis/custom.") || uri.contains("/apis/external.");
        if (is_metrics_request && uri.starts_with("/clusters/slow/")) || uri.contains("/apis/slow.example/") {
            self.hanging_requests.fetch_add(1, Ordering::Relaxed);
            std::future::pending::<()>().await;
        }
        if !is_metrics_request {
            return self.inner.send(request).await;
        }
        let missing = json!({"kind": "Status", "status": "Failure", "reason": "NotFound", "code": 404,
            "message": "the server could not find the metric for pods"});
        let (status, response) = match metrics_at(uri.trim_start_matches("/clusters/one/apis/")) {
            Some(items) => (200, json!({"metadata": {}, "items": items})),
            None => (404, missing),
        };
        let body = Full::new(Bytes::from(response.to_string())).map_err(|never| match never {});
        Ok(Response::builder().status(status).body(Body::new(body))?)
    }
}

/// The canned metrics for an exact path and query.
fn metrics_at(path: &str) -> Option<Value> {
    let item = |kind: &str, name: &str, value: &str| {
        json!({"describedObject": {"kind": kind, "namespace": "n", "name": name}, "metricName": "requests",
            "timestamp": at(-10), "value": value, "selector": null})
    };
    let external =
        |value: &str| json!({"metricName": "s0-jobs", "metricLabels": null, "timestamp": at(0), "value": value});
    let (group, rest) = path.split_once("/namespaces/n/")?;
    let items = match (group, rest) {
        ("custom.metrics.k8s.io/v1beta2", "pods/*/requests?labelSelector=app%3Dweb") => {
            json!([item("Pod", "p0", "1500m"), item("Pod", "p1", "2")])
        }
        ("custom.metrics.k8s.io/v1beta2", "pods/*/requests?labelSelector=app%3Dweb&metricLabelSelector=verb%3DGET") => {
            json!([])
        }
        ("custom.metrics.k8s.io/v1beta2", "ingresses.networking.k8s.io/main/requests") => {
            json!([item("Ingress", "main", "2k")])
        }
        ("custom.metrics.k8s.io/v1beta2", "services/main/requests?metricLabelSelector=verb%20in%20%28GET%2CPUT%29") => {
            json!([item("Service", "main", "1"), item("Service", "main", "2")])
        }
        ("custom.metrics.k8s.io/v1beta2", "metrics/requests") => json!([item("Namespace", "n", "7")]),
        ("external.metrics.k8s.io/v1beta1", "s0-jobs?labelSelector=scaledobject.keda.sh%2Fname%3Dweb") => {
            json!([external("10"), external("20")])
        }
        ("external.metrics.k8s.io/v1beta1", "none") => json!([]),
        _ => return None,
    };
    Some(items)
}

fn service(group: &str, version: &str, priority: i32) -> APIService {
    test_support::from_value(json!({"metadata": {"name": format!("{version}.{group}")}, "spec": {
        "group": group, "version": version, "groupPriorityMinimum": 100, "versionPriority": priority,
        "service": {"namespace": "monitoring", "name": "adapter"}}}))
    .unwrap()
}

const CUSTOM_GROUP: &str = "custom.metrics.k8s.io";
const EXTERNAL_GROUP: &str = "external.metrics.k8s.io";

async fn read_metric(api_services: &[APIService], metric: Value) -> (Reading, bool) {
    let client = Client::new(Arc::new(FakeMetricsApi::default()), "one");
    let store = Store::new();
    api_services.iter().for_each(|service| store.apply(&"one".into(), service.clone()));
    let scale_client = ScaleClient { definitions: apimachinery::builtin::definitions().into() };
    let source = MetricsClient {
        cluster_has_nodes: true,
        client: &client,
        api_services: &store,
        scale_client: &scale_client,
        namespace: "n",
        selector: "app=web",
    };
    let metric: MetricSpec = test_support::from_value(metric).unwrap();
    let mut readings = source.read(&[metric]).await;
    (readings.values.pop().unwrap(), readings.api_is_served)
}

fn pods_metric(metric: Value) -> Value {
    json!({"type": "Pods", "pods": {"metric": metric, "target": {"type": "AverageValue", "averageValue": "1"}}})
}

fn object_metric(version: &str, kind: &str, metric: Value) -> Value {
    json!({"type": "Object", "object": {"metric": metric, "target": {"type": "Value", "value": "1"},
        "describedObject": {"apiVersion": version, "kind": kind, "name": "main"}}})
}

fn external(metric: Value) -> Value {
    json!({"type": "External", "external": {"metric": metric, "target": {"type": "AverageValue", "averageValue": "10"}}})
}

fn keda_metric() -> Value {
    external(json!({"name": "s0-jobs", "selector": {"matchLabels": {"scaledobject.keda.sh/name": "web"}}}))
}

#[tokio::test]
async fn metric_requests_match_upstream() {
    let api_services = [
        service(CUSTOM_GROUP, "v1beta1", 100),
        service(CUSTOM_GROUP, "v1beta2", 200),
        service(CUSTOM_GROUP, "v9", 300),
        service(EXTERNAL_GROUP, "v1beta1", 100),
    ];
    let requests = json!({"name": "requests"});
    let (reading, api_is_served) = read_metric(&api_services, pods_metric(requests.clone())).await;
    let Reading::Pods(Ok(samples)) = reading else { panic!("{reading:?}") };
    assert_eq!(
        (samples["p0"].value, samples["p1"].value, samples["p0"].at, api_is_served),
        (1500, 2000, at(-10), true)
    );
    assert_eq!(samples["p0"].window, SignedDuration::from_secs(60));
    let verbs = json!({"matchExpressions": [{"key": "verb", "operator": "In", "values": ["GET", "PUT"]}]});
    let failed = |api: &str, cause: &str| Err(format!("unable to fetch metrics from {api} metrics API: {cause}"));
    for (metric, expected) in [
        (object_metric("networking.k8s.io/v1", "Ingress", requests.clone()), Ok(2_000_000)),
        (object_metric("v1", "Namespace", requests.clone()), Ok(7000)),
        (
            object_metric("v1", "Service", json!({"name": "requests", "selector": verbs})),
            failed("custom", "the custom metrics API server returned 2 results when we asked for exactly one"),
        ),
        (
            object_metric("v1", "Nothing", requests.clone()),
            failed("custom", "unable to map kind Nothing to resource: no matches for kind \"Nothing\" in group \"\""),
        ),
        (
            object_metric("v1", "Pod", json!({"name": "other"})),
            failed("custom", "the server could not find the metric for pods"),
        ),
        (keda_metric(), Ok(30_000)),
        (external(json!({"name": "none"})), Err("no metrics returned from external metrics API".to_owned())),
    ] {
        let case = metric.to_string();
        assert_eq!(read_metric(&api_services, metric).await, (Reading::Value(expected), true), "{case}");
    }
    let unmatched = pods_metric(json!({"name": "requests", "selector": {"matchLabels": {"verb": "GET"}}}));
    let cause = Err("no metrics returned from custom metrics API".to_owned());
    assert_eq!(read_metric(&api_services, unmatched).await, (Reading::Pods(cause), true));
}

#[tokio::test]
async fn missing_metrics_api_is_reported() {
    let requests = json!({"name": "requests"});
    let custom = "unable to fetch metrics from custom metrics API: ";
    let message = format!("{custom}no custom metrics API (custom.metrics.k8s.io) registered");
    assert_eq!(read_metric(&[], pods_metric(requests.clone())).await, (Reading::Pods(Err(message.clone())), false));
    let ingress = object_metric("networking.k8s.io/v1", "Ingress", requests.clone());
    assert_eq!(read_metric(&[], ingress).await, (Reading::Value(Err(message)), false));
    let unknown = format!("{custom}no known available metric versions found");
    let unsupported_version = [service(CUSTOM_GROUP, "v9", 1)];
    assert_eq!(read_metric(&unsupported_version, pods_metric(requests)).await, (Reading::Pods(Err(unknown)), true));
    let message = "unable to fetch metrics from external metrics API: the server could not find the requested resource \
                (get s0-jobs.external.metrics.k8s.io)";
    assert_eq!(read_metric(&[], keda_metric()).await, (Reading::Value(Err(message.to_owned())), false));
}

/// Uses an autoscaler like the one that KEDA creates for a `ScaledObject`.
#[tokio::test(start_paused = true)]
async fn slow_metrics_server_does_not_block_other_clusters() {
    let api = FakeMetricsApi::default();
    let client = Client::new(Arc::new(api.clone()), "one");
    let mut tasks = TaskSet::new(Shutdown::new());
    let informers = Arc::new(Informers::new(&client, InformerOptions::default()));
    let options = crate::Options::new(apimachinery::builtin::definitions(), "");
    start(&Context { client: client.clone(), informers: informers.clone(), options }, &mut tasks);
    informers.start(&mut tasks);
    let stateful_set_kind = ApiKind::of::<StatefulSet>();
    // `FakeApi` serves the object itself as its scale subresource.
    let set = json!({"metadata": {"name": "web"}, "spec": {"replicas": 2, "selector": {}, "serviceName": "",
        "template": {}}, "status": {"replicas": 2, "selector": "app=web"}});
    let mut hpa = autoscaler(json!([keda_metric()]));
    hpa.spec.scale_target_ref.kind = "StatefulSet".into();
    let slow_cluster = client.cluster("slow");
    slow_cluster.dynamic(stateful_set_kind.clone()).create("n", &set).await.unwrap();
    slow_cluster.create(&service(EXTERNAL_GROUP, "v1beta1", 100)).await.unwrap();
    for index in 0..2 * MIN_WORKERS {
        let mut hpa = hpa.clone();
        hpa.metadata.name = Some(format!("web-{index}"));
        slow_cluster.create(&hpa).await.unwrap();
    }
    test_support::eventually_true("a request hangs", async || api.hanging_requests.load(Ordering::Relaxed) > 0).await;
    client.dynamic(stateful_set_kind.clone()).create("n", &set).await.unwrap();
    client.create(&hpa).await.unwrap();
    let reason = || async {
        let status = client.get::<HorizontalPodAutoscaler>("n", "web").await.unwrap().unwrap().status;
        let mut conditions = status.and_then(|status| status.conditions).unwrap_or_default().into_iter();
        conditions
            .find(|existing| existing.type_ == "ScalingActive")
            .and_then(|existing| existing.reason)
            .unwrap_or_default()
    };
    for expected in ["FailedGetExternalMetric", "ValidMetricFound"] {
        let mut actual = String::new();
        for _ in 0..500 {
            actual = reason().await;
            if actual == expected {
                break;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(actual, expected);
        // Registering the metrics API afterwards triggers another reconcile.
        let _ = client.create(&service(EXTERNAL_GROUP, "v1beta1", 100)).await;
    }
    assert_eq!(client.dynamic(stateful_set_kind).get("n", "web").await.unwrap().unwrap()["spec"]["replicas"], 3);
    tasks.shutdown().trigger();
    tasks.join(Duration::from_secs(10)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn target_discovery_times_out_and_is_retried() {
    let api = FakeMetricsApi::default();
    let client = Client::new(Arc::new(api.clone()), "one");
    let mut tasks = TaskSet::new(Shutdown::new());
    let informers = Arc::new(Informers::new(&client, InformerOptions::default()));
    let options = crate::Options::new(apimachinery::builtin::definitions(), "");
    start(&Context { client: client.clone(), informers: informers.clone(), options }, &mut tasks);
    informers.start(&mut tasks);
    let mut hpa = autoscaler(json!([]));
    hpa.spec.scale_target_ref.api_version = Some("slow.example/v1".into());
    client.create(&hpa).await.unwrap();
    tokio::time::sleep(RECONCILE_TIMEOUT * 3 / 2).await;
    assert_eq!(api.hanging_requests.load(Ordering::Relaxed), 2, "the request is retried");
    let started = tokio::time::Instant::now();
    tasks.shutdown().trigger();
    tasks.join(Duration::from_secs(60)).await.unwrap();
    assert!(started.elapsed() < Duration::from_secs(1), "{:?}", started.elapsed());
}
