//! Watches: start revisions, bookmarks, selectors and expiry.

use crate::support::*;
use serde_json::{Value, json};
use std::time::Duration;
use store::Store as _;

const APP_SELECTOR: &str = "labelSelector=app";

#[tokio::test]
async fn watch_from_current_state_or_from_a_revision() {
    let harness = Harness::new().await;
    let first = harness.call("a", &format!("create {CONFIG_MAPS}"), labelled_config_map("x", "1")).await.expect(201);
    let mut from_current_state = harness.watch("a", &format!("{CONFIG_MAPS}?{APP_SELECTOR}")).await;
    let mut from_revision =
        harness.watch("a", &format!("{CONFIG_MAPS}?{APP_SELECTOR}&resourceVersion={}", resource_version(&first))).await;
    assert_eq!(from_current_state.next_summary().await, "ADDED x");
    harness.call("a", &format!("create {CONFIG_MAPS}"), labelled_config_map("y", "1")).await.expect(201);
    harness.patch("a", &format!("{CONFIG_MAPS}/x"), "merge", json!({"data": {"k": "2"}})).await.expect(200);
    harness.call("a", &format!("delete {CONFIG_MAPS}/y"), Value::Null).await.expect(200);
    for watch in [&mut from_current_state, &mut from_revision] {
        for expected in ["ADDED y", "MODIFIED x"] {
            assert_eq!(watch.next_summary().await, expected);
        }
        let deleted = watch.next().await.unwrap();
        assert_eq!(deleted["type"], "DELETED");
        assert_eq!(deleted["object"]["data"]["k"], "v");
        // The event has the revision of the deletion, from which a client can resume.
        assert_eq!(resource_version(&deleted["object"]), harness.store.revision().to_string());
    }
}

#[tokio::test]
async fn a_shard_mask_limits_only_a_watch_of_all_clusters() {
    let harness = Harness::new().await;
    let query = format!("{APP_SELECTOR}&shardMask={:x}", 1_u64 << store::shards::of_tenant(b"b"));
    let mut of_all = harness.watch("*", &format!("/api/v1/configmaps?{query}")).await;
    let mut of_one = harness.watch("a", &format!("{CONFIG_MAPS}?{query}")).await;
    for cluster in ["a", "b"] {
        harness.call(cluster, &format!("create {CONFIG_MAPS}"), labelled_config_map(cluster, "1")).await.expect(201);
    }
    assert_eq!(of_all.next_summary().await, "ADDED b");
    assert_eq!(of_one.next_summary().await, "ADDED a");
}

#[tokio::test]
async fn label_changes_produce_added_and_deleted_events() {
    let harness = Harness::new().await;
    let mut watch = harness.watch("a", &format!("{CONFIG_MAPS}?labelSelector=app=1")).await;
    let label = |value: &str| json!({"metadata": {"labels": {"app": value}}});
    harness.call("a", &format!("create {CONFIG_MAPS}"), labelled_config_map("x", "2")).await.expect(201);
    for value in ["1", "2", "1"] {
        harness.patch("a", &format!("{CONFIG_MAPS}/x"), "merge", label(value)).await.expect(200);
    }
    harness.patch("a", &format!("{CONFIG_MAPS}/x"), "merge", json!({"data": {"k": "2"}})).await.expect(200);
    for expected in ["ADDED x", "DELETED x", "ADDED x", "MODIFIED x"] {
        assert_eq!(watch.next_summary().await, expected);
    }
    let mut by_selector = harness.watch("a", &format!("{CONFIG_MAPS}?fieldSelector=metadata.name=y")).await;
    harness.call("a", &format!("create {CONFIG_MAPS}"), labelled_config_map("z", "2")).await.expect(201);
    harness.call("a", &format!("create {CONFIG_MAPS}"), labelled_config_map("y", "2")).await.expect(201);
    assert_eq!(by_selector.next_summary().await, "ADDED y");
    let mut by_path = harness.watch("a", &format!("{CONFIG_MAPS}/y")).await;
    assert_eq!(by_path.next_summary().await, "ADDED y");
}

#[tokio::test]
async fn compacted_revision_produces_an_error_event() {
    let harness = Harness::new().await;
    let first = harness.call("a", &format!("create {CONFIG_MAPS}"), config_map("x")).await.expect(201);
    harness.call("a", &format!("create {CONFIG_MAPS}"), config_map("y")).await.expect(201);
    harness.store.compact(harness.store.revision()).await.unwrap();
    let mut watch = harness.watch("a", &format!("{CONFIG_MAPS}?resourceVersion={}", resource_version(&first))).await;
    let event = watch.next().await.unwrap();
    assert_eq!(event["type"], "ERROR");
    assert_eq!((event["object"]["code"].as_i64(), event["object"]["reason"].as_str()), (Some(410), Some("Expired")));
    assert!(event["object"]["message"].as_str().unwrap().starts_with("too old resource version: "));
    assert!(watch.next().await.is_none());
}

#[tokio::test]
async fn bookmarks_and_initial_events() {
    let options = apiserver::registry::Options { bookmark_interval: Duration::ZERO, ..options() };
    let store_options = store::memory::Options::default();
    let watch_options = store::WatchOptions { progress_interval: Duration::from_millis(20), ..store_options.watch };
    let harness = Harness::with(options, store::memory::Options { watch: watch_options, ..store_options }).await;
    harness.call("a", &format!("create {CONFIG_MAPS}"), labelled_config_map("x", "1")).await.expect(201);
    let query = "allowWatchBookmarks=true&sendInitialEvents=true&resourceVersionMatch=NotOlderThan";
    let mut watch = harness.watch("a", &format!("{CONFIG_MAPS}?{APP_SELECTOR}&{query}")).await;
    assert_eq!(watch.next_summary().await, "ADDED x");
    let end_bookmark = watch.next().await.unwrap();
    assert_eq!(end_bookmark["type"], "BOOKMARK");
    assert_eq!(end_bookmark["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"], "true");
    // Bookmarks advance even if no matching object changes.
    harness.call("b", &format!("create {CONFIG_MAPS}"), labelled_config_map("x", "1")).await.expect(201);
    let newest = harness.store.revision().to_string();
    loop {
        let event = watch.next().await.unwrap();
        assert_eq!((event["type"].as_str(), event["object"]["kind"].as_str()), (Some("BOOKMARK"), Some("ConfigMap")));
        if resource_version(&event["object"]) == newest {
            break;
        }
    }
    let without_version_match =
        harness.send_raw("a", &format!("watch {CONFIG_MAPS}?sendInitialEvents=true"), &[], "").await;
    assert_eq!(without_version_match.unwrap_err().code, 422);
}

#[tokio::test]
async fn watch_timeout_and_invalid_parameters() {
    let harness = Harness::new().await;
    let mut watch = harness.watch("a", &format!("{CONFIG_MAPS}?{APP_SELECTOR}&timeoutSeconds=1")).await;
    assert!(watch.next().await.is_none());
    let bad = harness.send_raw("a", &format!("watch {CONFIG_MAPS}?timeoutSeconds=x"), &[], "").await;
    assert_eq!(bad.unwrap_err().code, 400);
    let future = harness.send_raw("a", &format!("watch {CONFIG_MAPS}?resourceVersion=99999999"), &[], "").await;
    assert_eq!(future.unwrap_err().code, 504);
}

/// A watch that starts before the cluster's creation gets `ADDED` events for the default (base) objects, although they
/// are not stored.
#[tokio::test]
async fn watch_from_before_cluster_creation_gets_base_objects() {
    let harness = Harness::new().await;
    let mut watch = harness.watch("b", &format!("{CONFIG_MAPS}?resourceVersion=1")).await;
    let event = watch.next().await.unwrap();
    assert_eq!((&event["type"], &event["object"]["metadata"]["name"]), (&json!("ADDED"), &json!("kube-root-ca.crt")));
    harness.call("b", &format!("create {CONFIG_MAPS}"), config_map("x")).await.expect(201);
    assert_eq!(watch.next().await.unwrap()["object"]["metadata"]["name"], "x");
}

#[tokio::test]
async fn slow_watch_is_closed_and_can_resume() {
    let store_options = store::memory::Options::default();
    let watch_options = store::WatchOptions { buffer_transactions: 2, ..store_options.watch };
    let harness = Harness::with(options(), store::memory::Options { watch: watch_options, ..store_options }).await;
    let mut watch = harness.watch("a", &format!("{CONFIG_MAPS}?{APP_SELECTOR}")).await;
    for n in 0..5 {
        harness
            .call("a", &format!("create {CONFIG_MAPS}"), labelled_config_map(&format!("x{n}"), "1"))
            .await
            .expect(201);
    }
    // The watch ends without an error event, and the client resumes from its last resource version.
    assert!(watch.next().await.is_none());
    let mut seen = Vec::new();
    let mut resume_version = "1".to_owned();
    while seen.len() < 5 {
        let mut watch =
            harness.watch("a", &format!("{CONFIG_MAPS}?{APP_SELECTOR}&resourceVersion={resume_version}")).await;
        while let Some(event) = watch.next().await {
            resume_version = resource_version(&event["object"]);
            seen.push(event["object"]["metadata"]["name"].as_str().unwrap().to_owned());
            if seen.len() == 5 {
                break;
            }
        }
    }
    assert_eq!(seen, ["x0", "x1", "x2", "x3", "x4"]);
}
