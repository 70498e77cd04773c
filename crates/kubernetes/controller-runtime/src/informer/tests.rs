//! Tests of informers and their caches, which span all clusters of an API server. On a `Store`, `apply` and `remove`
//! handle watch events, `replace` handles a list, and `observe` and `assume_deleting` record a controller's own write
//! before the watch delivers it.

use super::*;
use crate::{Body, BoxError, ObjectKey, Transport};
use async_trait::async_trait;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full, StreamBody};
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use runtime::Shutdown;
use serde_json::{Value, json};
use std::collections::VecDeque;
use tokio::sync::mpsc;

fn config_map_json(cluster: &str, name: &str, version: u64, uid: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {
        "name": name, "namespace": "default", "uid": uid, "resourceVersion": version.to_string(),
        "annotations": {"kcp.io/cluster": cluster},
    }})
}

fn config_map(name: &str, version: u64, uid: &str) -> ConfigMap {
    let mut value = config_map_json("c", name, version, uid);
    value["metadata"]["annotations"] = Value::Null;
    test_support::from_value(value).unwrap()
}

/// Formats each cached object as `cluster|namespace/name@resourceVersion`.
fn contents(store: &Store<ConfigMap>) -> Vec<String> {
    let version = |map: &ConfigMap| map.metadata.resource_version.clone().unwrap_or_default();
    store.all().into_iter().map(|(key, map)| format!("{key}@{}", version(&map))).collect()
}

enum MockResponse {
    List(u16, Value),
    Watch(mpsc::UnboundedReceiver<Value>),
}

/// Returns canned responses to lists and watches.
struct MockTransport {
    responses: Mutex<VecDeque<MockResponse>>,
    requests: Mutex<Vec<String>>,
}

#[async_trait]
impl Transport for MockTransport {
    async fn send(&self, request: Request<Bytes>) -> Result<Response<Body>, BoxError> {
        self.requests.lock().push(request.uri().to_string());
        let response = self.responses.lock().pop_front();
        match response {
            Some(MockResponse::List(status, body)) => {
                let body = Full::new(Bytes::from(body.to_string())).map_err(|never| match never {});
                Ok(Response::builder().status(status).body(Body::new(body))?)
            }
            Some(MockResponse::Watch(events)) => {
                let lines = futures_util::stream::unfold(events, |mut events| async move {
                    let line = Bytes::from(format!("{}\n", events.recv().await?));
                    Some((Ok::<_, BoxError>(http_body::Frame::data(line)), events))
                });
                Ok(Response::new(Body::new(StreamBody::new(lines))))
            }
            None => std::future::pending().await,
        }
    }
}

async fn wait_until(description: &str, condition: impl Fn() -> bool) {
    for _ in 0..10_000 {
        if condition() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("timed out waiting until {description}");
}

#[tokio::test(start_paused = true)]
async fn lists_watches_and_lists_again_when_the_version_is_too_old() {
    let (first_watch, events) = mpsc::unbounded_channel();
    let (second_watch, second_events) = mpsc::unbounded_channel();
    let (_third_watch, third_events) = mpsc::unbounded_channel();
    let list = |version: &str, items: Value| {
        MockResponse::List(
            200,
            json!({"kind": "ConfigMapList", "metadata": {"resourceVersion": version}, "items": items}),
        )
    };
    let responses = [
        MockResponse::List(500, json!({"kind": "Status", "code": 500, "reason": "InternalError", "message": "no"})),
        list("5", json!([config_map_json("a", "one", 3, "u1"), config_map_json("b", "one", 4, "u2")])),
        MockResponse::Watch(events),
        MockResponse::Watch(second_events),
        list("20", json!([config_map_json("b", "one", 4, "u2")])),
        MockResponse::Watch(third_events),
    ];
    let server = Arc::new(MockTransport { responses: Mutex::new(responses.into()), requests: Mutex::default() });
    let informers = Informers::new(&Client::new(server.clone(), "root"), InformerOptions::default());
    let informer = informers.of::<ConfigMap>();
    let store = informer.store().clone();
    let mut tasks = TaskSet::new(Shutdown::new());
    informers.start(&mut tasks);
    assert!(!informer.has_synced(), "a failed list does not sync the informer");
    informer.synced().await;
    assert_eq!(contents(&store), ["a|default/one@3", "b|default/one@4"]);
    let one = store.get(&ObjectKey::new("a", "default", "one")).unwrap();
    assert_eq!(one.metadata.annotations, None, "the cluster annotation is stripped");

    first_watch.send(json!({"type": "ADDED", "object": config_map_json("a", "two", 6, "u3")})).unwrap();
    first_watch.send(json!({"type": "DELETED", "object": config_map_json("a", "one", 7, "u1")})).unwrap();
    first_watch.send(json!({"type": "BOOKMARK", "object": {"metadata": {"resourceVersion": "9"}}})).unwrap();
    drop(first_watch);
    wait_until("the watch restarts", || server.requests.lock().len() == 4).await;
    assert_eq!(contents(&store), ["a|default/two@6", "b|default/one@4"]);
    assert!(server.requests.lock()[3].contains("resourceVersion=9&"), "from the bookmark");

    second_watch
        .send(json!({"type": "ERROR", "object": {"kind": "Status", "code": 410, "reason": "Expired"}}))
        .unwrap();
    wait_until("the relist removes stale objects", || store.len() == 1).await;
    assert_eq!(contents(&store), ["b|default/one@4"]);
    tasks.shutdown().trigger();
    tasks.join(Duration::from_secs(5)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn only_a_watch_that_ends_immediately_without_an_event_delays_the_next() {
    let (watches, events): (Vec<_>, Vec<_>) = (0..6).map(|_| mpsc::unbounded_channel()).unzip();
    let list = MockResponse::List(200, json!({"metadata": {"resourceVersion": "5"}, "items": []}));
    let responses = std::iter::once(list).chain(events.into_iter().map(MockResponse::Watch)).collect();
    let server = Arc::new(MockTransport { responses: Mutex::new(responses), requests: Mutex::default() });
    let backoff = BackoffOptions { initial: Duration::from_secs(2), jitter: 0.0, ..BackoffOptions::default() };
    let options = InformerOptions { backoff, ..InformerOptions::default() };
    let informers = Informers::new(&Client::new(server.clone(), "root"), options);
    let informer = informers.of::<ConfigMap>();
    let mut tasks = TaskSet::new(Shutdown::new());
    informers.start(&mut tasks);
    informer.synced().await;
    wait_until("the first watch starts", || server.requests.lock().len() == 2).await;

    // The duration of each watch in seconds, whether it has an event, and the expected delay in seconds.
    let cases = [(0, false, 2), (0, false, 4), (0, true, 0), (0, false, 2), (1, false, 0), (0, false, 2)];
    for (index, (watch, (duration, has_event, delay))) in watches.into_iter().zip(cases).enumerate() {
        tokio::time::sleep(Duration::from_secs(duration)).await;
        if has_event {
            watch.send(json!({"type": "ADDED", "object": config_map_json("a", "one", 6, "u1")})).unwrap();
        }
        let requests = server.requests.lock().len();
        let ended_at = tokio::time::Instant::now();
        drop(watch);
        wait_until("the next watch starts", || server.requests.lock().len() > requests).await;
        assert_eq!(ended_at.elapsed().as_secs(), delay, "watch {index}");
    }
}

#[test]
fn own_writes_are_visible_and_not_overwritten_by_stale_events() {
    let store = Store::<ConfigMap>::new();
    let cluster: Arc<str> = "c".into();
    store.apply(&cluster, config_map("one", 10, "u1"));
    store.observe(&cluster, &config_map("one", 12, "u1"));
    store.apply(&cluster, config_map("one", 11, "u1"));
    assert_eq!(contents(&store), ["c|default/one@12"]);
    store.remove(&cluster, &config_map("one", 14, "u1"));
    store.observe(&cluster, &config_map("one", 13, "u1"));
    assert!(store.is_empty(), "the watch has already delivered the deletion");
    store.observe(&cluster, &config_map("two", 16, "u2"));
    store.objects().replace("15", Vec::new());
    assert_eq!(contents(&store), ["c|default/two@16"], "an object newer than the list should be kept");
    store.objects().replace("17", Vec::new());
    assert!(store.is_empty());
}

#[test]
fn assumed_deletion_lasts_until_the_watch_catches_up() {
    let store = Store::<ConfigMap>::new();
    let cluster: Arc<str> = "c".into();
    store.apply(&cluster, config_map("one", 1, "u1"));
    let key = ObjectKey::new("c", "default", "one");
    let is_terminating =
        |store: &Store<ConfigMap>| store.get(&key).is_some_and(|map| map.metadata.deletion_timestamp.is_some());
    store.assume_deleting(&key, "other");
    assert!(!is_terminating(&store), "a deletion with another uid should be ignored");
    store.assume_deleting(&key, "u1");
    store.apply(&cluster, config_map("one", 2, "u1"));
    assert!(is_terminating(&store), "an older change should not undo the deletion");
    store.apply(&cluster, config_map("one", 4, "u2"));
    assert!(!is_terminating(&store), "the recreated object should not be terminating");
    store.remove(&cluster, &config_map("one", 3, "u1"));
    assert_eq!(store.len(), 1, "the recreated object stays");
}

#[test]
fn indexes_and_namespaces_follow_changes() {
    let store = Store::<ConfigMap>::new();
    store.add_index("version", |map| map.metadata.resource_version.clone().into_iter().collect());
    let (a, b): (Arc<str>, Arc<str>) = ("a".into(), "b".into());
    store.apply(&a, config_map("one", 1, "u1"));
    store.apply(&b, config_map("one", 2, "u2"));
    store.apply(&a, config_map("one", 3, "u1"));
    assert_eq!(store.indexed("version", &a, "1").len(), 0);
    assert_eq!(store.indexed("version", &a, "3").len(), 1);
    assert_eq!(store.indexed("version", &b, "3").len(), 0, "another cluster");
    assert_eq!(store.in_namespace("a", "default").len(), 1);
    assert_eq!(store.in_namespace("a", "other").len(), 0);
    assert_eq!(store.in_cluster("b").len(), 1);
    let changes = Arc::new(Mutex::new(Vec::new()));
    let recorded = changes.clone();
    store.on_change(move |change| {
        recorded.lock().push((change.key.to_string(), change.before.is_some(), change.after.is_some()));
    });
    store.remove(&b, &config_map("one", 4, "u2"));
    let recorded = changes.lock().clone();
    let expected = [("a|default/one", false, true), ("b|default/one", false, true), ("b|default/one", true, false)];
    assert_eq!(recorded, expected.map(|(key, before, after)| (key.to_owned(), before, after)));
}

/// Covers removal by a watch event and by a relist, both with pending deletions.
#[test]
fn deleted_clusters_release_memory() {
    const CLUSTERS: u64 = 3000;
    let store = Store::<ConfigMap>::new();
    let cluster = |number: u64| -> Arc<str> { format!("cluster-{number}").into() };
    for number in 0..CLUSTERS {
        let mut object = config_map("map", number + 1, &format!("uid-{number}"));
        let owner = OwnerReference { uid: format!("owner-{number}"), ..OwnerReference::default() };
        object.metadata.owner_references = Some(vec![owner]);
        store.apply(&cluster(number), object);
        store.assume_deleting(&ObjectKey::new(cluster(number), "default", "map"), &format!("uid-{number}"));
    }
    let (objects, peak_capacity) = store.objects().len_and_capacity();
    assert!(objects == CLUSTERS as usize && peak_capacity >= 2 * CLUSTERS as usize, "{objects} {peak_capacity}");
    for number in 0..CLUSTERS / 2 {
        store.remove(&cluster(number), &config_map("map", CLUSTERS + number, &format!("uid-{number}")));
    }
    store.objects().replace(&(3 * CLUSTERS).to_string(), Vec::new());
    let (objects, capacity) = store.objects().len_and_capacity();
    assert!(objects == 0 && capacity < 200, "{objects} {capacity} of {peak_capacity}");
}

/// Starts an informer that lists `items`. Returns its store, the sender of its watch events, and its tasks.
async fn start_informer(items: Value) -> (Store<ConfigMap>, mpsc::UnboundedSender<Value>, TaskSet) {
    let (watch, events) = mpsc::unbounded_channel();
    let list = MockResponse::List(200, json!({"metadata": {"resourceVersion": "5"}, "items": items}));
    let responses = Mutex::new([list, MockResponse::Watch(events)].into());
    let client = Client::new(Arc::new(MockTransport { responses, requests: Mutex::default() }), "root");
    let informers = Informers::new(&client, InformerOptions::default());
    let (informer, mut tasks) = (informers.of::<ConfigMap>(), TaskSet::new(Shutdown::new()));
    informers.start(&mut tasks);
    wait_until("the informer syncs", || informer.has_synced()).await;
    (informer.store().clone(), watch, tasks)
}

#[tokio::test(start_paused = true)]
async fn malformed_objects_are_skipped_and_their_deletion_is_applied() {
    let malformed = |name: &str, version| {
        let mut object = config_map_json("a", name, version, name);
        object["data"] = 1.into();
        object
    };
    let deep = |version| {
        let mut object = config_map_json("a", "deep", version, "deep");
        let nested = (0..200).fold(json!({}), |inner, _| json!({"f:a": inner}));
        object["metadata"]["managedFields"] = json!([{"fieldsV1": nested}]);
        object
    };
    let items = json!([malformed("bad", 1), deep(2), config_map_json("a", "one", 3, "one")]);
    let (store, watch, _tasks) = start_informer(items).await;
    assert_eq!(contents(&store), ["a|default/one@3"]);
    for object in [deep(6), malformed("one", 7), json!({"metadata": 1}), config_map_json("b", "two", 8, "two")] {
        watch.send(json!({"type": "MODIFIED", "object": object})).unwrap();
    }
    wait_until("the watch gets past them", || store.len() == 2).await;
    assert_eq!(contents(&store), ["a|default/one@3", "b|default/two@8"]);
    watch.send(json!({"type": "DELETED", "object": malformed("one", 9)})).unwrap();
    wait_until("the last readable version is removed", || store.len() == 1).await;
}

#[tokio::test(start_paused = true)]
async fn an_account_is_isolated_while_it_has_a_large_object() {
    let account = "00000000000000c1";
    let mut large = config_map_json(account, "large", 1, "u1");
    large["data"] = json!({"text": "x".repeat(100_000)});
    large["metadata"]["finalizers"] = json!(["a"]);
    let (store, watch, _tasks) = start_informer(json!([large, config_map_json(account, "small", 2, "u2")])).await;
    assert!(crate::isolation::is_isolated(account) && store.is_large_for(account));
    let cached = store.get(&ObjectKey::new(account, "default", "large")).unwrap();
    assert_eq!(cached.metadata.finalizers.as_ref().unwrap().capacity(), 1, "lists have no spare capacity");
    watch.send(json!({"type": "DELETED", "object": large})).unwrap();
    wait_until("it is deleted", || store.len() == 1).await;
    assert!(!crate::isolation::is_isolated(account));
}

#[test]
fn an_index_with_many_values_follows_each_version() {
    let store = Store::<ConfigMap>::new();
    store.add_index("key", |map| map.data.iter().flatten().map(|(key, _)| key.clone()).collect());
    let cluster: Arc<str> = "c".into();
    for (version, keys) in [(1, 0..3000), (2, 2000..5000)] {
        let mut object = config_map("map", version, "uid");
        object.data = Some(keys.map(|key| (key.to_string(), String::new())).collect());
        store.apply(&cluster, object);
    }
    assert_eq!(["0", "2500", "4999"].map(|key| store.indexed("key", &cluster, key).len()), [0, 1, 1]);
    assert!(store.indexed("key", &"other".into(), "2500").is_empty() && store.owned_by(&cluster, "2500").is_empty());
    assert_eq!(store.objects().len_and_capacity(), (1, 3000));
}

#[tokio::test(start_paused = true)]
async fn a_sparse_cache_holds_only_the_selected_objects_and_knows_all_ids() {
    let map = |name: &str, version: u64, is_cached: bool| {
        let mut map = config_map_json("c", name, version, name);
        map["immutable"] = is_cached.into();
        map
    };
    let list = |version: &str, items: Value| {
        MockResponse::List(200, json!({"metadata": {"resourceVersion": version}, "items": items}))
    };
    let (watch, events) = mpsc::unbounded_channel();
    let send = |type_: &str, object: Value| watch.send(json!({"type": type_, "object": object})).unwrap();
    let responses = [
        list("2", json!([map("a", 1, true), map("b", 2, false)])),
        MockResponse::Watch(events),
        list("20", json!([map("d", 10, false)])),
    ];
    let server = Arc::new(MockTransport { responses: Mutex::new(responses.into()), requests: Mutex::default() });
    let informers = Informers::new(&Client::new(server, "root"), InformerOptions::default());
    let store = informers.of::<ConfigMap>().store().clone();
    store.make_sparse(|map| map.immutable == Some(true), |map| map.metadata.uid.as_deref());
    let mut tasks = TaskSet::new(Shutdown::new());
    informers.start(&mut tasks);
    let ids = || ["a", "b", "c", "d"].into_iter().filter(|id| store.has_id(id)).collect::<String>();
    wait_until("the list has arrived", || ids() == "ab").await;
    assert_eq!(contents(&store), ["c|default/a@1"]);

    store.observe(&"c".into(), &config_map("a", 6, "a"));
    send("MODIFIED", map("a", 3, false));
    send("MODIFIED", map("b", 4, true));
    send("ADDED", map("c", 5, false));
    wait_until("c is added", || ids() == "abc").await;
    assert_eq!(contents(&store), ["c|default/a@6", "c|default/b@4"]);

    send("MODIFIED", map("a", 6, false));
    send("DELETED", map("c", 7, false));
    wait_until("c is deleted", || ids() == "ab").await;
    assert_eq!(contents(&store), ["c|default/b@4"]);

    send("ERROR", json!({"kind": "Status", "code": 410, "reason": "Expired", "message": "too old"}));
    wait_until("the second list has arrived", || ids() == "d").await;
    assert!(store.is_empty());
}
