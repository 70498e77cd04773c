//! Discovery, OpenAPI, version and health.

use crate::support::{builder_on, get, send_with, start, start_with};
use bytes::Bytes;
use controller_runtime::{Client, InformerOptions, Informers};
use k8s_openapi::api::core::v1::Namespace;
use runtime::{Shutdown, TaskSet};
use serde_json::{Value, json};
use std::sync::Arc;
use test_support::{WAIT_TIMEOUT, eventually_true};

const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json";

#[tokio::test]
async fn discovery_lists_the_served_resources() {
    let env = start().await;
    let admin = env.admin("root").await;
    let core = get(&admin, "/api/v1").await.json();
    let find = |name: &str| core["resources"].as_array().unwrap().iter().find(|r| r["name"] == name).cloned();
    let pods = find("pods").unwrap();
    assert_eq!(
        (&pods["kind"], &pods["namespaced"], &pods["shortNames"][0]),
        (&"Pod".into(), &true.into(), &"po".into())
    );
    assert_eq!(find("serviceaccounts/token").unwrap()["kind"], "TokenRequest");
    for unhandled in ["pods/exec", "pods/log", "pods/proxy"] {
        assert!(find(unhandled).is_none(), "{unhandled}");
        let path = unhandled.replace('/', "/x/");
        assert_eq!(get(&admin, &format!("/api/v1/namespaces/default/{path}")).await.status, 404, "{unhandled}");
    }
    let aggregated = send_with(&admin, "GET", "/apis", &[("accept", AGGREGATED)], Bytes::new()).await;
    assert_eq!(aggregated.json()["kind"], "APIGroupDiscoveryList");
    assert_eq!(
        aggregated.headers["content-type"],
        "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"
    );
    let etag = aggregated.headers["etag"].to_str().unwrap().to_owned();
    let again =
        send_with(&admin, "GET", "/apis", &[("accept", AGGREGATED), ("if-none-match", &etag)], Bytes::new()).await;
    assert_eq!((again.status, again.bytes.len()), (304, 0));
    let groups = get(&admin, "/apis").await.json();
    assert_eq!(groups["kind"], "APIGroupList");
    for group in groups["groups"].as_array().unwrap() {
        let version = group["preferredVersion"]["groupVersion"].as_str().unwrap();
        assert_eq!(get(&admin, &format!("/apis/{version}")).await.json()["groupVersion"], version);
    }
    for missing in ["/apis/none", "/apis/apps/v9", "/api/v2", "/nothing", "/apis/apps/v9/deployments"] {
        let response = get(&admin, missing).await;
        assert_eq!((response.status, response.json()["reason"].as_str()), (404, Some("NotFound")), "{missing}");
    }
}

#[tokio::test]
async fn the_order_of_custom_groups_does_not_depend_on_their_kinds() {
    let env = start().await;
    let admin = env.admin("root").await;
    for (group, version, plural, kind) in [
        ("a.example", "v1alpha1", "backups", "Backup"),
        ("b.example", "v1", "backups", "Backup"),
        ("c.example", "v1", "archives", "Archive"),
    ] {
        let schema = json!({"openAPIV3Schema": {"type": "object"}});
        let versions = json!([{"name": version, "served": true, "storage": true, "schema": schema}]);
        let crd = json!({"metadata": {"name": format!("{plural}.{group}")}, "spec": {"group": group,
            "scope": "Namespaced", "names": {"plural": plural, "kind": kind}, "versions": versions}});
        let path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
        let created = send_with(&admin, "POST", path, &[], crd.to_string().into()).await;
        assert_eq!(created.status, 201, "{}", created.text());
    }
    let last_names = |groups: &Value, pointer: &str| -> Vec<Value> {
        let groups = groups.as_array().unwrap();
        groups[groups.len() - 3..].iter().map(|group| group.pointer(pointer).unwrap().clone()).collect()
    };
    let legacy = get(&admin, "/apis").await.json();
    assert_eq!(last_names(&legacy["groups"], "/name"), ["b.example", "c.example", "a.example"]);
    let aggregated = send_with(&admin, "GET", "/apis", &[("accept", AGGREGATED)], Bytes::new()).await.json();
    assert_eq!(last_names(&aggregated["items"], "/metadata/name"), ["a.example", "b.example", "c.example"]);
}

#[tokio::test]
async fn pretty_indents_objects_lists_errors_and_discovery_but_no_watch() {
    let env = start().await;
    let admin = env.admin("root").await;
    for path in ["/api/v1/namespaces/default", "/api/v1/namespaces", "/api/v1/namespaces/none", "/apis"] {
        let plain = get(&admin, &format!("{path}?pretty=false")).await;
        let pretty = get(&admin, &format!("{path}?pretty=true")).await;
        assert!(!plain.text().contains("\n  "), "{}", plain.text());
        assert!(pretty.text().starts_with("{\n  \""), "{}", pretty.text());
        assert_eq!((pretty.status, &pretty.json()["kind"]), (plain.status, &plain.json()["kind"]));
    }
    let watch = get(&admin, "/api/v1/namespaces?watch=true&timeoutSeconds=1&pretty=true").await.text();
    let first_event: Value = serde_json::from_str(watch.lines().next().unwrap()).unwrap();
    assert_eq!(first_event["type"], "ADDED");
}

#[tokio::test]
async fn a_health_response_has_the_time_of_the_server() {
    let env = start().await;
    let client = env.anonymous();
    let before = jiff::Timestamp::now().as_millisecond();
    let response = get(&client, "/clusters/root/livez/ping").await;
    let time: i64 = response.headers[node_api::SERVER_TIME_HEADER].to_str().unwrap().parse().unwrap();
    assert!((before..=jiff::Timestamp::now().as_millisecond()).contains(&time), "{time}");
}

#[tokio::test]
async fn openapi_v2_and_v3_are_served() {
    let env = start().await;
    let admin = env.admin("root").await;
    let v2 = get(&admin, "/openapi/v2").await.json();
    assert_eq!(v2["swagger"], "2.0");
    let index = get(&admin, "/clusters/root/openapi/v3").await.json();
    let url = index["paths"]["apis/apps/v1"]["serverRelativeURL"].as_str().unwrap();
    assert!(url.starts_with("/clusters/root/openapi/v3/apis/apps/v1?hash="), "{url}");
    let document = get(&admin, url).await;
    assert!(document.headers["cache-control"].to_str().unwrap().contains("immutable"));
    assert!(document.json()["paths"]["/apis/apps/v1/namespaces/{namespace}/deployments"].is_object());
    let accept_protobuf = [("accept", "application/com.github.proto-openapi.spec.v2@v1.0+protobuf")];
    let protobuf_response = send_with(&admin, "GET", "/openapi/v2", &accept_protobuf, Bytes::new()).await;
    assert_eq!(protobuf_response.status, 200);
    assert_eq!(protobuf_response.headers["content-type"], "application/com.github.proto-openapi.spec.v2.v1.0+protobuf");
    assert!(protobuf_response.bytes.len() > 100_000, "{} bytes", protobuf_response.bytes.len());
    let accept_yaml = [("accept", "application/yaml")];
    assert_eq!(send_with(&admin, "GET", "/openapi/v2", &accept_yaml, Bytes::new()).await.status, 406);
}

#[tokio::test]
async fn openapi_v2_omits_unsupported_keywords() {
    let env = start().await;
    let admin = env.admin("root").await;
    let schema = json!({"type": "object", "properties": {"spec": {"type": "object",
        "properties": {"not": {"type": "string"}}, "not": {"required": ["not"]}}}});
    let versions = json!([{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}]);
    let crd = json!({"metadata": {"name": "nots.example.com"}, "spec": {"group": "example.com",
        "scope": "Namespaced", "names": {"plural": "nots", "kind": "Not"}, "versions": versions}});
    let path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let created = send_with(&admin, "POST", path, &[], crd.to_string().into()).await;
    assert_eq!(created.status, 201, "{}", created.text());
    let v2 = get(&admin, "/openapi/v2").await.json();
    let spec = &v2["definitions"]["com.example.v1.Not"]["properties"]["spec"];
    assert_eq!((&spec["properties"]["not"]["type"], spec.get("not")), (&"string".into(), None));
    let accept_protobuf = [("accept", "application/com.github.proto-openapi.spec.v2@v1.0+protobuf")];
    assert_eq!(send_with(&admin, "GET", "/openapi/v2", &accept_protobuf, Bytes::new()).await.status, 200);
}

#[tokio::test]
async fn version_and_health_endpoints_respond() {
    let env = start().await;
    let anonymous = env.anonymous();
    let version: Value = get(&anonymous, "/version").await.json();
    assert_eq!((&version["major"], &version["minor"]), (&"1".into(), &"36".into()));
    for path in ["/healthz", "/livez", "/readyz", "/livez/ping"] {
        let response = get(&anonymous, path).await;
        assert_eq!((response.status, response.text().as_str()), (200, "ok"), "{path}");
    }
    let verbose = get(&anonymous, "/readyz?verbose").await.text();
    assert!(verbose.contains("[+]store ok\n") && verbose.ends_with("readyz check passed\n"), "{verbose}");
    assert_eq!(get(&anonymous, "/livez/none").await.status, 404);
}

#[tokio::test]
async fn process_metrics_are_served_only_in_root() {
    let env = start().await;
    // The metrics cover all hosted clusters, so only the operator's cluster `root` serves them.
    env.create_cluster("a").await;
    let response = get(&env.admin("root").await, "/metrics").await;
    assert_eq!(response.status, 200);
    assert!(response.headers["content-type"].to_str().unwrap().starts_with("text/plain; version=0.0.4"));
    let of_cluster = get(&env.admin("a").await, "/clusters/a/metrics").await;
    assert_eq!(of_cluster.status, 200);
    for name in ["process_resident_memory_bytes", "process_open_fds", "process_threads", "tokio_alive_tasks"] {
        assert!(!of_cluster.text().contains(name), "{name}");
        let text = response.text();
        let line = text.lines().find(|line| line.starts_with(&format!("{name} ")));
        let value: u64 = line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).expect(name);
        assert!(value > 0, "{name}");
    }
    assert_eq!(get(&env.user("root", "bob", &[]).await, "/metrics").await.status, 403);
}

#[tokio::test]
async fn the_etcd_checks_report_the_store() {
    let store = Arc::new(store::Closable::new(Arc::new(store::Memory::default())));
    let definitions = apimachinery::builtin::definitions();
    let env = start_with(builder_on(store.clone(), definitions, Default::default(), Default::default()).await).await;
    let anonymous = env.anonymous();
    let paths = ["/healthz/etcd", "/livez/etcd", "/readyz/etcd", "/readyz/etcd-readiness", "/readyz/store"];
    for path in paths {
        assert_eq!(get(&anonymous, path).await.text(), "ok", "{path}");
    }
    assert!(get(&anonymous, "/healthz?verbose").await.text().contains("[+]etcd ok\n"));

    store.close(WAIT_TIMEOUT).await.unwrap();
    for path in paths {
        let response = get(&anonymous, path).await;
        assert!(
            response.status == 500 && response.text().contains(" failed: reason withheld\n"),
            "{path}: {response:?}"
        );
    }
    for path in ["/livez?exclude=etcd", "/readyz?exclude=store", "/livez/ping"] {
        assert_eq!(get(&anonymous, path).await.text(), "ok", "{path}");
    }
    assert!(get(&anonymous, "/livez?exclude=etcd&verbose").await.text().contains("[+]etcd excluded: ok\n"));
}

#[tokio::test]
async fn component_statuses_follow_the_controllers() {
    const PATH: &str = "/api/v1/componentstatuses";
    let env = start().await;
    let admin = env.admin("root").await;
    let scheduler = async || get(&admin, &format!("{PATH}/scheduler")).await.json()["conditions"][0].take();
    assert_eq!(scheduler().await, json!({"type": "Healthy", "status": "False", "message": "not running"}));

    let client = Client::new(Arc::new(env.admin("root").await), "root");
    let informers = Informers::for_cluster(&client, InformerOptions::default());
    let _ = informers.of::<Namespace>();
    let mut tasks = TaskSet::new(Shutdown::new());
    env.server.observe_controllers(&informers, &mut tasks);
    assert_eq!(scheduler().await["message"], "waiting for its caches to sync");
    informers.start(&mut tasks);
    eventually_true("a healthy scheduler", async || scheduler().await["status"] == "True").await;
    let accept_table = [("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")];
    let table = send_with(&admin, "GET", PATH, &accept_table, Bytes::new()).await.json();
    let rows: Vec<&Value> = table["rows"].as_array().unwrap().iter().map(|row| &row["cells"]).collect();
    let expected = ["controller-manager", "etcd-0", "scheduler"].map(|name| json!([name, "Healthy", "ok", ""]));
    assert_eq!(json!(rows), json!(expected));
    let selected = get(&admin, &format!("{PATH}?fieldSelector=metadata.name%3Detcd-0")).await.json();
    assert_eq!(selected["items"].as_array().unwrap().len(), 1, "{selected}");
    assert_eq!(get(&admin, &format!("{PATH}/none")).await.status, 404);

    tasks.shutdown().trigger();
    tasks.join(WAIT_TIMEOUT).await.unwrap();
    assert_eq!(scheduler().await["message"], "not running");
}
