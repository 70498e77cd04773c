//! An object that is corrupt, or that an earlier release stored but cannot parse, affects only its own cluster.

use crate::support::*;
use serde_json::{Value, json};

const THINGS: &str = "/apis/example.com/v1/things";
const CUSTOM_OBJECTS: &str = "/apis/socialweb.computer/v1alpha1/customobjects";

fn thing(name: &str) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Thing", "metadata": {"name": name}, "data": {"k": "v"}})
}

/// Creates the ConfigMap and the Thing `name` in a cluster.
async fn create_both(harness: &Harness, cluster: &str, name: &str) {
    harness.call(cluster, &format!("create {CRDS}"), thing_crd("example.com")).await;
    harness.call(cluster, &format!("create {THINGS}"), thing(name)).await.expect(201);
    harness.call(cluster, &format!("create {CONFIG_MAPS}"), config_map(name)).await.expect(201);
}

/// Replaces the `data` of a stored object with other text, or the whole value if `data` is `None`.
async fn damage(harness: &Harness, key: &str, data: Option<&str>) {
    const DATA: &[u8] = br#"{"k":"v"}"#;
    let value = harness.store_content().await.remove(key).unwrap();
    let offset = value.windows(DATA.len()).position(|window| window == DATA).unwrap();
    let damaged =
        data.map_or(vec![0xff], |data| [&value[..offset], data.as_bytes(), &value[offset + DATA.len()..]].concat());
    harness.put_raw(key, damaged).await;
}

#[tokio::test]
async fn reads_across_clusters_skip_a_corrupt_object_and_its_owner_can_delete_it() {
    let nested_document = json!({serde_json::RESERVED_KEY: "["}).to_string();
    for data in [None, Some("{]"), Some(&*nested_document)] {
        let harness = Harness::new().await;
        create_both(&harness, "a", "bad").await;
        let mut config_maps = harness.watch("*", "/api/v1/configmaps?fieldSelector=metadata.name=good").await;
        let mut things = harness.watch("*", CUSTOM_OBJECTS).await;
        damage(&harness, "r/core/configmaps/a/default/bad", data).await;
        damage(&harness, "r/example.com/things/a/_/bad", data).await;
        create_both(&harness, "b", "good").await;

        assert_eq!(config_maps.next_summary().await, "ADDED good");
        assert_eq!(things.next_summary().await, "ADDED things.example.com/good");
        assert_eq!(names(&harness.call("*", "list /api/v1/configmaps", Value::Null).await.expect(200)), ["good"]);
        let list = harness.call("*", &format!("list {CUSTOM_OBJECTS}"), Value::Null).await.expect(200);
        assert_eq!(names(&list), ["things.example.com/good"]);
        for path in [CONFIG_MAPS, THINGS] {
            if data.is_none() {
                let error = harness.call("a", &format!("list {path}"), Value::Null).await;
                let details = &error.body["details"];
                assert!(details["name"] == "bad" && details["causes"][0]["reason"] == "CorruptObject");
                assert_eq!(details["namespace"].as_str(), (path == CONFIG_MAPS).then_some("default"));
                assert!(error.expect_error(500, "InternalError").contains("/bad\" is corrupt"));
            }
            harness.call("a", &format!("delete {path}/bad"), Value::Null).await.expect(200);
            harness.call("a", &format!("get {path}/bad"), Value::Null).await.expect_error(404, "NotFound");
        }
    }
}

#[tokio::test]
async fn an_object_that_is_deeper_than_the_parser_allows_can_be_changed_and_deleted() {
    let harness = Harness::new().await;
    create_both(&harness, "a", "deep").await;
    damage(&harness, "r/example.com/things/a/_/deep", Some(&["[".repeat(127), "]".repeat(127)].concat())).await;
    let list = harness.call("*", &format!("list {CUSTOM_OBJECTS}"), Value::Null).await.expect(200);
    assert_eq!(names(&list), ["things.example.com/deep"]);
    // The response contains the object, so the harness cannot decode it.
    let request = format!("delete {THINGS}/deep?propagationPolicy=Foreground");
    assert!(harness.send_raw("a", &request, &[], "").await.unwrap().status().is_success());
    let headers = [("content-type", "application/merge-patch+json")];
    let patch = json!({"metadata": {"finalizers": null}}).to_string();
    assert!(
        harness.send_raw("a", &format!("patch {THINGS}/deep"), &headers, patch).await.unwrap().status().is_success()
    );
    harness.call("a", &format!("get {THINGS}/deep"), Value::Null).await.expect_error(404, "NotFound");
}
