//! Content negotiation: tables, partial object metadata, YAML and protobuf.

use crate::support::*;
use apimachinery::protobuf;
use serde_json::{Value, json};

const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json";
const PROTOBUF: &str = "application/vnd.kubernetes.protobuf,application/json";

#[tokio::test]
async fn get_list_and_watch_return_tables() {
    let harness = Harness::new().await;
    harness.call("a", &format!("create {PODS}"), pod("x")).await.expect(201);
    let accept = [("accept", TABLE)];
    let table = harness.send("a", &format!("list {PODS}"), &accept, "").await.expect(200);
    assert_eq!((table["kind"].as_str(), table["columnDefinitions"][0]["name"].as_str()), (Some("Table"), Some("Name")));
    assert_eq!(table["rows"][0]["cells"][0], "x");
    assert_eq!(table["rows"][0]["object"]["kind"], "PartialObjectMetadata");
    assert!(resource_version(&table).parse::<u64>().unwrap() > 0);
    let single_row = harness.send("a", &format!("get {PODS}/x?includeObject=Object"), &accept, "").await.expect(200);
    assert_eq!(single_row["rows"][0]["object"]["kind"], "Pod");
    let mut watch = harness.watch_as("a", PODS, TABLE).await;
    let first = watch.next().await.unwrap();
    assert_eq!((first["type"].as_str(), first["object"]["kind"].as_str()), (Some("ADDED"), Some("Table")));
    assert!(first["object"]["columnDefinitions"].is_array());
    harness.call("a", &format!("delete {PODS}/x"), Value::Null).await.expect(200);
    let second = watch.next().await.unwrap();
    assert_eq!((second["type"].as_str(), &second["object"]["columnDefinitions"]), (Some("DELETED"), &Value::Null));
    harness.send("a", &format!("list {PODS}?includeObject=Some"), &accept, "").await.expect_error(400, "BadRequest");
}

#[tokio::test]
async fn tables_and_partial_metadata_are_served_in_v1beta1() {
    const V1BETA1: &str = "meta.k8s.io/v1beta1";
    let harness = Harness::new().await;
    harness.call("a", &format!("create {PODS}"), pod("x")).await.expect(201);
    let media_type = |encoding: &str, kind: &str| format!("{encoding};as={kind};v=v1beta1;g=meta.k8s.io");
    let table_type = media_type("application/json", "Table");
    let accept = [("accept", table_type.as_str())];
    for table in [
        harness.send("a", &format!("list {PODS}"), &accept, "").await.expect(200),
        harness.send("a", &format!("get {PODS}/x"), &accept, "").await.expect(200),
        harness.watch_as("a", PODS, &table_type).await.next().await.unwrap()["object"].take(),
    ] {
        assert_eq!([&table["apiVersion"], &table["rows"][0]["object"]["apiVersion"]], [V1BETA1; 2]);
        assert_eq!(table["rows"][0]["cells"][0], "x");
    }
    let with_objects = harness.send("a", &format!("list {PODS}?includeObject=Object"), &accept, "").await.expect(200);
    assert_eq!(with_objects["rows"][0]["object"]["apiVersion"], "v1");
    for encoding in ["application/json", protobuf::MEDIA_TYPE] {
        let list_type = media_type(encoding, "PartialObjectMetadataList");
        let list = harness.send("a", &format!("list {PODS}"), &[("accept", &list_type)], "").await.expect(200);
        assert_eq!([&list["apiVersion"], &list["items"][0]["metadata"]["name"]], [V1BETA1, "x"]);
        let mut watch = harness.watch_as("a", PODS, &media_type(encoding, "PartialObjectMetadata")).await;
        assert_eq!(watch.next().await.unwrap()["object"]["apiVersion"], V1BETA1);
    }
    let unknown_version = [("accept", "application/json;as=Table;v=v2;g=meta.k8s.io")];
    harness.send("a", &format!("list {PODS}"), &unknown_version, "").await.expect_error(406, "NotAcceptable");
}

#[tokio::test]
async fn scales_have_columns() {
    let harness = Harness::new().await;
    let pod = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let spec = json!({"replicas": 3, "selector": {"matchLabels": {"a": "b"}}, "template": pod});
    harness
        .call("a", &format!("create {DEPLOYMENTS}"), json!({"metadata": {"name": "x"}, "spec": spec}))
        .await
        .expect(201);
    let table = harness.send("a", &format!("get {DEPLOYMENTS}/x/scale"), &[("accept", TABLE)], "").await.expect(200);
    let cells = table["rows"][0]["cells"].as_array().unwrap();
    assert_eq!(cells[..3], [json!("x"), json!(3), json!(0)]);
}

#[tokio::test]
async fn get_list_and_watch_return_partial_metadata() {
    let harness = Harness::new().await;
    harness.call("a", &format!("create {PODS}"), pod("x")).await.expect(201);
    let accept_list = [("accept", "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io")];
    let partial = harness.send("a", &format!("list {PODS}"), &accept_list, "").await.expect(200);
    assert_eq!(partial["kind"], "PartialObjectMetadataList");
    assert_eq!(names(&partial), ["x"]);
    assert!(partial["items"][0].get("spec").is_none());
    let accept_object = [("accept", "application/json;as=PartialObjectMetadata;v=v1;g=meta.k8s.io")];
    let partial = harness.send("a", &format!("get {PODS}/x"), &accept_object, "").await.expect(200);
    assert_eq!((partial["kind"].as_str(), partial.get("spec")), (Some("PartialObjectMetadata"), None));
    // `*` watches all clusters, and an annotation names the cluster of each object.
    let mut watch = harness.watch_as("*", "/api/v1/pods", accept_object[0].1).await;
    let event = watch.next().await.unwrap();
    assert_eq!(event["object"]["metadata"]["annotations"]["kcp.io/cluster"], "a");
    assert_eq!(event["object"].get("spec"), None);
}

#[tokio::test]
async fn objects_are_served_as_yaml_but_watches_are_not() {
    let harness = Harness::new().await;
    let body = config_map("x").to_string();
    let headers = [("content-type", "application/json"), ("accept", "application/yaml")];
    let created = harness.send("a", &format!("create {CONFIG_MAPS}"), &headers, body).await.expect(201);
    assert_eq!(created["data"], json!({"k": "v"}));
    let stream = harness.send("a", &format!("watch {CONFIG_MAPS}"), &headers[1..], "").await;
    stream.expect_error(406, "NotAcceptable");
}

/// Uses the `Accept` header of a Go client, which prefers protobuf for built-in kinds.
#[tokio::test]
async fn built_in_kinds_are_served_as_protobuf() {
    let harness = Harness::new().await;
    let headers = [("content-type", "application/json"), ("accept", PROTOBUF)];
    let created = harness.send("a", &format!("create {DEPLOYMENTS}"), &headers, deployment("x").to_string()).await;
    assert_eq!(created.media_type, protobuf::MEDIA_TYPE);
    let created = created.expect(201);
    let json = harness.call("a", &format!("get {DEPLOYMENTS}/x"), Value::Null).await.expect(200);
    assert_eq!((&created["spec"]["template"], &created["metadata"]), (&json["spec"]["template"], &json["metadata"]));
    for (request_line, kind) in [
        (format!("get {DEPLOYMENTS}/x"), "Deployment"),
        (format!("get {DEPLOYMENTS}/x/scale"), "Scale"),
        (format!("list {DEPLOYMENTS}"), "DeploymentList"),
        (format!("delete {DEPLOYMENTS}/x"), "Status"),
    ] {
        let response = harness.send("a", &request_line, &[("accept", PROTOBUF)], "").await;
        assert_eq!(
            (response.media_type.as_str(), &response.body["kind"]),
            (protobuf::MEDIA_TYPE, &json!(kind)),
            "{request_line}"
        );
    }
    // Tables are not available as protobuf.
    let table = format!("{};as=Table;v=v1;g=meta.k8s.io", protobuf::MEDIA_TYPE);
    harness.send("a", &format!("list {PODS}"), &[("accept", &table)], "").await.expect_error(406, "NotAcceptable");
    let with_fallback = [("accept", &*format!("{table},{TABLE}"))];
    assert_eq!(harness.send("a", &format!("list {PODS}"), &with_fallback, "").await.expect(200)["kind"], "Table");
}

#[tokio::test]
async fn lists_are_served_as_protobuf() {
    let harness = Harness::new().await;
    for n in 0..30 {
        let mut map = config_map(&format!("x{n:02}"));
        map["data"]["k"] = "v".repeat(10_000).into();
        harness.call("a", &format!("create {CONFIG_MAPS}"), map).await.expect(201);
    }
    let accept = [("accept", PROTOBUF)];
    // The list is large enough to be encoded on a blocking thread.
    let full_list = harness.send("a", &format!("list {CONFIG_MAPS}"), &accept, "").await.expect(200);
    let mut json = harness.call("a", &format!("list {CONFIG_MAPS}"), Value::Null).await.expect(200);
    for item in json["items"].as_array_mut().unwrap() {
        item.as_object_mut().unwrap().retain(|field, _| !matches!(field.as_str(), "apiVersion" | "kind"));
    }
    assert_eq!(full_list, json);
    let page = harness.send("a", &format!("list {CONFIG_MAPS}?limit=2"), &accept, "").await.expect(200);
    assert_eq!((names(&page).len(), &page["metadata"]["remainingItemCount"]), (2, &json!(29)));
    let next = format!("list {CONFIG_MAPS}?limit=2&continue={}", page["metadata"]["continue"].as_str().unwrap());
    assert_eq!(names(&harness.send("a", &next, &accept, "").await.expect(200)), names(&json)[2..4]);
    let partial = format!("{};as=PartialObjectMetadataList;v=v1;g=meta.k8s.io", protobuf::MEDIA_TYPE);
    let partial = harness.send("a", &format!("list {CONFIG_MAPS}"), &[("accept", &partial)], "").await.expect(200);
    assert_eq!((&partial["kind"], names(&partial)), (&json!("PartialObjectMetadataList"), names(&json)));
    assert_eq!(partial["items"][0].get("data"), None);
}

#[tokio::test]
async fn watches_are_served_as_protobuf() {
    let harness = Harness::new().await;
    let query = "allowWatchBookmarks=true&sendInitialEvents=true&resourceVersionMatch=NotOlderThan";
    harness.call("a", &format!("create {PODS}"), pod("x")).await.expect(201);
    let mut watch = harness.watch_as("a", &format!("{PODS}?{query}"), PROTOBUF).await;
    let event = watch.next().await.unwrap();
    let object = harness.call("a", &format!("get {PODS}/x"), Value::Null).await.expect(200);
    assert_eq!(event, json!({"type": "ADDED", "object": object}));
    assert_eq!(watch.next().await.unwrap()["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"], "true");
    let partial = format!("{};as=PartialObjectMetadata;v=v1;g=meta.k8s.io", protobuf::MEDIA_TYPE);
    let mut partial = harness.watch_as("a", PODS, &partial).await;
    assert_eq!(partial.next_summary().await, "ADDED x");
    let deleted = harness.call("a", &format!("delete {PODS}/x?gracePeriodSeconds=0"), Value::Null).await.expect(200);
    assert_eq!((deleted["kind"].as_str(), watch.next_summary().await), (Some("Pod"), "DELETED x".into()));
    let event = partial.next().await.unwrap();
    assert_eq!((&event["type"], &event["object"]["kind"]), (&json!("DELETED"), &json!("PartialObjectMetadata")));
}

#[tokio::test]
async fn unacceptable_media_type_prevents_the_write() {
    let harness = Harness::new().await;
    let headers = [("content-type", "application/json"), ("accept", "text/plain")];
    let rejected = harness.send("a", &format!("create {CONFIG_MAPS}"), &headers, config_map("x").to_string()).await;
    assert!(
        rejected.expect_error(406, "NotAcceptable").ends_with("application/yaml, application/vnd.kubernetes.protobuf")
    );
    harness.call("a", &format!("get {CONFIG_MAPS}/x"), Value::Null).await.expect_error(404, "NotFound");
}
