//! Metrics that somebody in the cluster serves, as prometheus-adapter and KEDA do.

use super::*;
use bytes::Bytes;
use controller_runtime::{Body, Transport};
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use k8s_openapi::api::autoscaling::v2::MetricSpec;
use std::sync::atomic::{AtomicUsize, Ordering};

/// An API server in memory, with metrics. Those of the cluster `slow` never come, nor does the group `slow.example`.
#[derive(Clone, Default)]
struct Api {
    stored: FakeApi,
    waiting: Arc<AtomicUsize>,
}

#[async_trait]
impl Transport for Api {
    async fn send(&self, request: Request<Bytes>) -> Result<Response<Body>, BoxError> {
        let uri = request.uri().to_string();
        let metrics = uri.contains("/apis/custom.") || uri.contains("/apis/external.");
        if (metrics && uri.starts_with("/clusters/slow/")) || uri.contains("/apis/slow.example/") {
            self.waiting.fetch_add(1, Ordering::Relaxed);
            std::future::pending::<()>().await;
        }
        if !metrics {
            return self.stored.send(request).await;
        }
        let missing = json!({"kind": "Status", "status": "Failure", "reason": "NotFound", "code": 404,
            "message": "the server could not find the metric for pods"});
        let (status, answer) = match answer(uri.trim_start_matches("/clusters/one/apis/")) {
            Some(items) => (200, json!({"metadata": {}, "items": items})),
            None => (404, missing),
        };
        let body = Full::new(Bytes::from(answer.to_string())).map_err(|never| match never {});
        Ok(Response::builder().status(status).body(Body::new(body))?)
    }
}

/// What there is at a path. Whoever asks in another way finds nothing.
fn answer(path: &str) -> Option<Value> {
    let of = |kind: &str, name: &str, value: &str| {
        json!({"describedObject": {"kind": kind, "namespace": "n", "name": name}, "metricName": "requests",
            "timestamp": at(-10), "value": value, "selector": null})
    };
    let external =
        |value: &str| json!({"metricName": "s0-jobs", "metricLabels": null, "timestamp": at(0), "value": value});
    let (group, rest) = path.split_once("/namespaces/n/")?;
    let items = match (group, rest) {
        ("custom.metrics.k8s.io/v1beta2", "pods/*/requests?labelSelector=app%3Dweb") => {
            json!([of("Pod", "p0", "1500m"), of("Pod", "p1", "2")])
        }
        ("custom.metrics.k8s.io/v1beta2", "pods/*/requests?labelSelector=app%3Dweb&metricLabelSelector=verb%3DGET") => {
            json!([])
        }
        ("custom.metrics.k8s.io/v1beta2", "ingresses.networking.k8s.io/main/requests") => {
            json!([of("Ingress", "main", "2k")])
        }
        ("custom.metrics.k8s.io/v1beta2", "services/main/requests?metricLabelSelector=verb%20in%20%28GET%2CPUT%29") => {
            json!([of("Service", "main", "1"), of("Service", "main", "2")])
        }
        ("custom.metrics.k8s.io/v1beta2", "metrics/requests") => json!([of("Namespace", "n", "7")]),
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

const CUSTOM: &str = "custom.metrics.k8s.io";
const EXTERNAL: &str = "external.metrics.k8s.io";

async fn read(services: &[APIService], metric: Value) -> (Reading, bool) {
    let client = Client::new(Arc::new(Api::default()), "one");
    let store = Store::new();
    services.iter().for_each(|service| store.apply(&"one".into(), service.clone()));
    let targets = Targets { definitions: apimachinery::builtin::definitions().into() };
    let source = Source { client: &client, services: &store, targets: &targets, namespace: "n", selector: "app=web" };
    let metric: MetricSpec = test_support::from_value(metric).unwrap();
    let mut readings = source.read(&[metric]).await;
    (readings.each.pop().unwrap(), readings.served)
}

fn of_pods(metric: Value) -> Value {
    json!({"type": "Pods", "pods": {"metric": metric, "target": {"type": "AverageValue", "averageValue": "1"}}})
}

fn of_object(version: &str, kind: &str, metric: Value) -> Value {
    json!({"type": "Object", "object": {"metric": metric, "target": {"type": "Value", "value": "1"},
        "describedObject": {"apiVersion": version, "kind": kind, "name": "main"}}})
}

fn external(metric: Value) -> Value {
    json!({"type": "External", "external": {"metric": metric, "target": {"type": "AverageValue", "averageValue": "10"}}})
}

fn jobs() -> Value {
    external(json!({"name": "s0-jobs", "selector": {"matchLabels": {"scaledobject.keda.sh/name": "web"}}}))
}

#[tokio::test]
async fn metrics_are_asked_for_as_upstream_does() {
    let services = [
        service(CUSTOM, "v1beta1", 100),
        service(CUSTOM, "v1beta2", 200),
        service(CUSTOM, "v9", 300),
        service(EXTERNAL, "v1beta1", 100),
    ];
    let requests = json!({"name": "requests"});
    let (reading, served) = read(&services, of_pods(requests.clone())).await;
    let Reading::Pods(Ok(samples)) = reading else { panic!("{reading:?}") };
    assert_eq!((samples["p0"].value, samples["p1"].value, samples["p0"].at, served), (1500, 2000, at(-10), true));
    assert_eq!(samples["p0"].window, SignedDuration::from_secs(60));
    let verbs = json!({"matchExpressions": [{"key": "verb", "operator": "In", "values": ["GET", "PUT"]}]});
    let failed = |api: &str, why: &str| Err(format!("unable to fetch metrics from {api} metrics API: {why}"));
    for (metric, expected) in [
        (of_object("networking.k8s.io/v1", "Ingress", requests.clone()), Ok(2_000_000)),
        (of_object("v1", "Namespace", requests.clone()), Ok(7000)),
        (
            of_object("v1", "Service", json!({"name": "requests", "selector": verbs})),
            failed("custom", "the custom metrics API server returned 2 results when we asked for exactly one"),
        ),
        (
            of_object("v1", "Nothing", requests.clone()),
            failed("custom", "unable to map kind Nothing to resource: no matches for kind \"Nothing\" in group \"\""),
        ),
        (
            of_object("v1", "Pod", json!({"name": "other"})),
            failed("custom", "the server could not find the metric for pods"),
        ),
        (jobs(), Ok(30_000)),
        (external(json!({"name": "none"})), Err("no metrics returned from external metrics API".to_owned())),
    ] {
        let said = metric.to_string();
        assert_eq!(read(&services, metric).await, (Reading::Value(expected), true), "{said}");
    }
    let none = of_pods(json!({"name": "requests", "selector": {"matchLabels": {"verb": "GET"}}}));
    let why = Err("no metrics returned from custom metrics API".to_owned());
    assert_eq!(read(&services, none).await, (Reading::Pods(why), true));
}

#[tokio::test]
async fn an_api_that_is_absent_is_said_so() {
    let requests = json!({"name": "requests"});
    let custom = "unable to fetch metrics from custom metrics API: ";
    let none = format!("{custom}no custom metrics API (custom.metrics.k8s.io) registered");
    assert_eq!(read(&[], of_pods(requests.clone())).await, (Reading::Pods(Err(none.clone())), false));
    let ingress = of_object("networking.k8s.io/v1", "Ingress", requests.clone());
    assert_eq!(read(&[], ingress).await, (Reading::Value(Err(none)), false));
    let unknown = format!("{custom}no known available metric versions found");
    let later = [service(CUSTOM, "v9", 1)];
    assert_eq!(read(&later, of_pods(requests)).await, (Reading::Pods(Err(unknown)), true));
    let none = "unable to fetch metrics from external metrics API: the server could not find the requested resource \
                (get s0-jobs.external.metrics.k8s.io)";
    assert_eq!(read(&[], jobs()).await, (Reading::Value(Err(none.to_owned())), false));
}

/// What KEDA makes of a `ScaledObject`, in a cluster beside one whose metrics never come.
#[tokio::test]
async fn a_slow_metrics_server_holds_up_its_own_cluster_alone() {
    let api = Api::default();
    let client = Client::new(Arc::new(api.clone()), "one");
    let mut tasks = TaskSet::new(Shutdown::new());
    let informers = Arc::new(Informers::new(&client, InformerOptions::default()));
    let options = crate::Options::new(apimachinery::builtin::definitions(), "");
    start(&Context { client: client.clone(), informers: informers.clone(), options }, &mut tasks);
    informers.start(&mut tasks);
    let sets = ApiKind::of::<StatefulSet>();
    // The server in memory shows an object as its scale.
    let set = json!({"metadata": {"name": "web"}, "spec": {"replicas": 2, "selector": {}, "serviceName": "",
        "template": {}}, "status": {"replicas": 2, "selector": "app=web"}});
    let mut of = autoscaler(json!([jobs()]));
    of.spec.scale_target_ref.kind = "StatefulSet".into();
    let slow = client.cluster("slow");
    slow.dynamic(sets.clone()).create("n", &set).await.unwrap();
    slow.create(&service(EXTERNAL, "v1beta1", 100)).await.unwrap();
    for index in 0..2 * AT_ONCE {
        let mut of = of.clone();
        of.metadata.name = Some(format!("web-{index}"));
        slow.create(&of).await.unwrap();
    }
    for _ in 0..1000 {
        if api.waiting.load(Ordering::Relaxed) > 0 {
            break;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    client.dynamic(sets.clone()).create("n", &set).await.unwrap();
    client.create(&of).await.unwrap();
    let reason = || async {
        let status = client.get::<HorizontalPodAutoscaler>("n", "web").await.unwrap().unwrap().status;
        let mut conditions = status.and_then(|status| status.conditions).unwrap_or_default().into_iter();
        conditions.find(|known| known.type_ == "ScalingActive").and_then(|known| known.reason).unwrap_or_default()
    };
    for expected in ["FailedGetExternalMetric", "ValidMetricFound"] {
        let mut told = String::new();
        for _ in 0..500 {
            told = reason().await;
            if told == expected {
                break;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(told, expected);
        // KEDA comes after the autoscaler, which is told of it.
        let _ = client.create(&service(EXTERNAL, "v1beta1", 100)).await;
    }
    assert_eq!(client.dynamic(sets).get("n", "web").await.unwrap().unwrap()["spec"]["replicas"], 3);
    tasks.shutdown().trigger();
    tasks.join(Duration::from_secs(10)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_target_that_is_not_found_out_in_time_is_left_for_later() {
    let api = Api::default();
    let client = Client::new(Arc::new(api.clone()), "one");
    let mut tasks = TaskSet::new(Shutdown::new());
    let informers = Arc::new(Informers::new(&client, InformerOptions::default()));
    let options = crate::Options::new(apimachinery::builtin::definitions(), "");
    start(&Context { client: client.clone(), informers: informers.clone(), options }, &mut tasks);
    informers.start(&mut tasks);
    let mut of = autoscaler(json!([]));
    of.spec.scale_target_ref.api_version = Some("slow.example/v1".into());
    client.create(&of).await.unwrap();
    tokio::time::sleep(LONGEST * 3 / 2).await;
    assert_eq!(api.waiting.load(Ordering::Relaxed), 2, "it is asked for again");
    let begin = tokio::time::Instant::now();
    tasks.shutdown().trigger();
    tasks.join(Duration::from_secs(60)).await.unwrap();
    assert!(begin.elapsed() < Duration::from_secs(1), "{:?}", begin.elapsed());
}
