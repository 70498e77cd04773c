//! Lists with a selector over a large range, which the server caches.

use crate::support::{TestServer, get, post, send, start_pair};
use apimachinery::auth::GROUP_MASTERS;
use controller_runtime::Transport;
use serde_json::{Value, json};
use std::sync::Arc;
use store::Store;

const CONFIG_MAPS: &str = "/clusters/a/api/v1/namespaces/default/configmaps";
const OBJECT_COUNT: usize = 300;
const HITS: &str = r#"socialweb_list_cache_requests_total{result="hit"}"#;
const SELECTORS: [&str; 6] = [
    "labelSelector=group%3D1",
    "labelSelector=group%20in%20(2,3),app%3Dtest",
    "labelSelector=!group",
    "labelSelector=group!%3D4&fieldSelector=metadata.name!%3Dobject-7",
    "labelSelector=group%3D1&limit=7",
    "labelSelector=group%3Dnone",
];

fn config_map(index: usize) -> Value {
    json!({"metadata": {"name": format!("object-{index}"), "labels": {"app": "test", "group": (index % 5).to_string()}}})
}

/// Returns a server that has cached the range, and another one on the same store.
async fn start_with_cached_range(store: &Arc<dyn Store>) -> [TestServer; 2] {
    let [reader, writer] = start_pair(store).await;
    writer.create_cluster("a").await;
    for index in 0..OBJECT_COUNT {
        assert_eq!(post(&writer.local(&[GROUP_MASTERS]), CONFIG_MAPS, config_map(index)).await.status, 201);
    }
    for expected_hits in [None, Some(1.0)] {
        let list = get(&reader.local(&[GROUP_MASTERS]), &format!("{CONFIG_MAPS}?{}", SELECTORS[0])).await.json();
        assert_eq!(list["items"].as_array().unwrap().len(), OBJECT_COUNT / 5);
        assert_eq!(reader.metric(HITS).await, expected_hits);
    }
    [reader, writer]
}

/// Compares each cached list with a list at the store's exact revision, which does not use the cache.
async fn assert_current(client: &impl Transport, store: &Arc<dyn Store>) {
    let exact = format!("resourceVersion={}&resourceVersionMatch=Exact", store.revision());
    for selector in SELECTORS {
        let cached = get(client, &format!("{CONFIG_MAPS}?{selector}")).await.json();
        let expected = get(client, &format!("{CONFIG_MAPS}?{selector}&{exact}")).await.json();
        assert!(expected["items"].is_array(), "{expected}");
        assert_eq!(cached["items"], expected["items"], "{selector}");
        assert_eq!(cached["metadata"]["resourceVersion"], expected["metadata"]["resourceVersion"], "{selector}");
        assert_eq!(cached["metadata"]["continue"].is_string(), expected["metadata"]["continue"].is_string());
    }
}

#[tokio::test]
async fn a_cached_list_has_every_write_of_another_server() {
    let directory = tempfile::tempdir().unwrap();
    let store: Arc<dyn Store> = Arc::new(store::Embedded::open(directory.path(), Default::default()).unwrap());
    let [reader, writer] = start_with_cached_range(&store).await;
    let (client, writes) = (reader.local(&[GROUP_MASTERS]), writer.local(&[GROUP_MASTERS]));
    let relabel = |group: Value| json!({"metadata": {"labels": {"group": group}}});
    let steps = [
        ("POST", String::new(), config_map(1001)),
        ("PATCH", "/object-2".into(), relabel("1".into())),
        ("PATCH", "/object-1".into(), relabel(Value::Null)),
        ("DELETE", "/object-6".into(), Value::Null),
        // A stored copy hides this default object, even if the selector matches only the default.
        ("PATCH", "/kube-root-ca.crt".into(), relabel("1".into())),
        ("DELETE", "/kube-root-ca.crt".into(), Value::Null),
        ("DELETE", "?labelSelector=group%3D3".into(), Value::Null),
    ];
    let step_count = steps.len();
    for (method, suffix, body) in steps {
        let response = send(&writes, method, &format!("{CONFIG_MAPS}{suffix}"), body).await;
        assert!(response.status < 300, "{}", response.text());
        assert_current(&client, &store).await;
    }
    // A write outside the range advances the revision only.
    post(&writes, "/clusters/a/api/v1/namespaces", json!({"metadata": {"name": "other"}})).await;
    assert_current(&client, &store).await;
    assert_eq!(reader.metric(HITS).await, Some((1 + (step_count + 1) * SELECTORS.len()) as f64));
}

#[tokio::test]
async fn a_range_is_loaded_again_if_its_changes_were_compacted() {
    let store: Arc<dyn Store> = Arc::new(store::Memory::default());
    let [reader, writer] = start_with_cached_range(&store).await;
    for index in [1, 6] {
        send(&writer.local(&[GROUP_MASTERS]), "DELETE", &format!("{CONFIG_MAPS}/object-{index}"), Value::Null).await;
    }
    store.compact(store.revision()).await.unwrap();
    assert_current(&reader.local(&[GROUP_MASTERS]), &store).await;
}

#[tokio::test]
async fn an_idle_range_is_evicted() {
    let store: Arc<dyn Store> = Arc::new(store::Memory::default());
    let [reader, _writer] = start_with_cached_range(&store).await;
    assert!(reader.metric("socialweb_list_cache_bytes").await > Some(0.0));
    tokio::time::pause();
    tokio::time::sleep(std::time::Duration::from_secs(150)).await;
    assert_eq!(reader.metric("socialweb_list_cache_bytes").await, Some(0.0));
}
