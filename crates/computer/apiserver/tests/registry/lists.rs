//! Lists: selectors, pagination and resource versions.

use crate::support::*;
use serde_json::{Value, json};
use store::Store as _;

#[tokio::test]
async fn selectors() {
    let h = Harness::new().await;
    h.call("a", "create /api/v1/namespaces", serde_json::json!({"metadata": {"name": "team"}})).await.expect(201);
    for (name, app) in [("m1", "a"), ("m2", "b"), ("m3", "a")] {
        h.call("a", &format!("create {MAPS}"), labelled(name, app)).await.expect(201);
    }
    h.call("a", "create /api/v1/namespaces/team/configmaps", labelled("m1", "a")).await.expect(201);
    for (query, expected) in [
        ("labelSelector=app=a", vec!["m1", "m3"]),
        ("labelSelector=app in (a,b)", vec!["m1", "m2", "m3"]),
        ("labelSelector=!app", vec!["kube-root-ca.crt"]),
        ("labelSelector=app!=a", vec!["kube-root-ca.crt", "m2"]),
        ("fieldSelector=metadata.name=m2", vec!["m2"]),
        ("fieldSelector=metadata.name!=m2,metadata.namespace=default", vec!["kube-root-ca.crt", "m1", "m3"]),
        ("fieldSelector=metadata.name=m2&labelSelector=app=a", vec![]),
    ] {
        let list = h.call("a", &format!("list {MAPS}?{query}"), Value::Null).await.expect(200);
        assert_eq!(names(&list), expected, "{query}");
        assert_eq!((list["kind"].as_str(), list["apiVersion"].as_str()), (Some("ConfigMapList"), Some("v1")));
    }
    let all = h.call("a", "list /api/v1/configmaps?labelSelector=app=a", Value::Null).await.expect(200);
    assert_eq!(names(&all), ["m1", "m3", "m1"]);
    let one = h.call("a", "list /api/v1/configmaps?fieldSelector=metadata.namespace=team", Value::Null).await;
    assert_eq!(names(&one.expect(200)), ["m1"]);
    let unknown = h.call("a", &format!("list {MAPS}?fieldSelector=data.k=v"), Value::Null).await;
    assert_eq!(unknown.expect_error(400, "BadRequest"), "field label not supported: data.k");
    h.call("a", &format!("list {MAPS}?labelSelector=a b"), Value::Null).await.expect_error(400, "BadRequest");
    h.call("a", &format!("list {MAPS}?limit=x"), Value::Null).await.expect_error(400, "BadRequest");
    let initial = h.call("a", &format!("list {MAPS}?sendInitialEvents=true"), Value::Null).await;
    assert!(initial.expect_error(422, "Invalid").ends_with("sendInitialEvents is forbidden for list"));
}

#[tokio::test]
async fn selectable_fields() {
    let h = Harness::new().await;
    for name in ["p1", "p2"] {
        h.call("a", &format!("create {PODS}"), pod(name)).await.expect(201);
    }
    let binding = serde_json::json!({"target": {"kind": "Node", "name": "n1"}});
    h.call("a", &format!("create {PODS}/p1/binding"), binding).await.expect(201);
    for (selector, expected) in [
        ("spec.nodeName=n1", vec!["p1"]),
        ("spec.nodeName=", vec!["p2"]),
        ("spec.nodeName!=n1", vec!["p2"]),
        ("status.phase=Pending", vec!["p1", "p2"]),
        ("spec.hostNetwork=false", vec!["p1", "p2"]),
        ("spec.restartPolicy=Never", vec![]),
    ] {
        let list = h.call("a", &format!("list /api/v1/pods?fieldSelector={selector}"), Value::Null).await.expect(200);
        assert_eq!(names(&list), expected, "{selector}");
    }
}

#[tokio::test]
async fn field_selector_aliases() {
    let h = Harness::new().await;
    let jobs = "/apis/batch/v1/namespaces/default/jobs";
    for name in ["done", "new"] {
        let template = json!({"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}});
        let job = json!({"metadata": {"name": name}, "spec": {"template": template}});
        h.call("a", &format!("create {jobs}"), job).await.expect(201);
    }
    h.patch("a", &format!("{jobs}/done/status"), "merge", json!({"status": {"succeeded": 1}})).await.expect(200);
    let events = "/api/v1/namespaces/default/events";
    for (name, more) in [("old", json!({"source": {"component": "k"}})), ("newer", json!({"reportingComponent": "k"}))]
    {
        let mut event = more;
        event["metadata"] = json!({"name": name});
        event["involvedObject"] = json!({"namespace": "default"});
        h.call("a", &format!("create {events}"), event).await.expect(201);
    }
    for (path, selector, expected) in [
        (jobs, "status.successful=1", vec!["done"]),
        (jobs, "status.successful=0", vec!["new"]),
        (events, "source=k", vec!["newer", "old"]),
        (events, "source=", vec![]),
    ] {
        let list = h.call("a", &format!("list {path}?fieldSelector={selector}"), Value::Null).await.expect(200);
        assert_eq!(names(&list), expected, "{selector}");
    }
}

/// Reads all pages of a list. Returns the object names and each page's resource version.
async fn list_pages(h: &Harness, cluster: &str, path: &str, limit: usize) -> (Vec<String>, Vec<String>) {
    let (mut all, mut versions, mut token) = (Vec::new(), Vec::new(), String::new());
    loop {
        let list =
            h.call(cluster, &format!("list {path}?limit={limit}&continue={token}"), Value::Null).await.expect(200);
        let page = names(&list);
        assert!(page.len() <= limit);
        all.extend(page);
        versions.push(version(&list));
        match list["metadata"]["continue"].as_str() {
            Some(next) => token = next.to_owned(),
            None => return (all, versions),
        }
        // Objects created between pages must not appear.
        h.call(cluster, &format!("create {path}"), config_map(&format!("late{}", all.len()))).await.expect(201);
    }
}

#[tokio::test]
async fn pages_share_one_revision() {
    for page_entries in [1, 2, 1000] {
        let options = apiserver::registry::Options { page_entries, ..options() };
        let h = Harness::with(options, store::memory::Options::default()).await;
        // These names sort on both sides of the base layer's ConfigMap.
        for name in ["b", "c", "kube", "kube-root-ca.crt2", "z"] {
            h.call("a", &format!("create {MAPS}"), config_map(name)).await.expect(201);
        }
        let expected = ["b", "c", "kube", "kube-root-ca.crt", "kube-root-ca.crt2", "z"];
        for limit in [1, 2, 3, 5] {
            let cluster = if limit == 1 { "a" } else { "b" };
            if cluster == "b" {
                for name in ["b", "c", "kube", "kube-root-ca.crt2", "z"] {
                    h.call("b", &format!("create {MAPS}"), config_map(name)).await.expect(201);
                }
            }
            let (found, versions) = list_pages(&h, cluster, MAPS, limit).await;
            assert_eq!(found, expected, "page {page_entries} limit {limit}");
            assert!(versions.iter().all(|version| *version == versions[0]), "{versions:?}");
            let wipe = format!("deletecollection {MAPS}?fieldSelector=metadata.name!=kube-root-ca.crt");
            h.call(cluster, &wipe, Value::Null).await.expect(200);
        }
    }
}

#[tokio::test]
async fn continue_token_expires_after_compaction() {
    let h = Harness::new().await;
    for name in ["x", "y", "z"] {
        h.call("a", &format!("create {MAPS}"), config_map(name)).await.expect(201);
    }
    let list = h.call("a", &format!("list {MAPS}?limit=1"), Value::Null).await.expect(200);
    let token = list["metadata"]["continue"].as_str().unwrap().to_owned();
    h.call("a", &format!("create {MAPS}"), config_map("w")).await.expect(201);
    h.disk.compact(h.disk.revision()).await.unwrap();
    let expired = h.call("a", &format!("list {MAPS}?limit=1&continue={token}"), Value::Null).await.expect(410);
    assert_eq!(expired["reason"], "Expired");
    // The error includes a token that continues at the current revision.
    let token = expired["metadata"]["continue"].as_str().unwrap();
    let rest = h.call("a", &format!("list {MAPS}?limit=2&continue={token}"), Value::Null).await.expect(200);
    assert_eq!(names(&rest), ["x", "y"]);
    let token = rest["metadata"]["continue"].as_str().unwrap();
    let rest = h.call("a", &format!("list {MAPS}?continue={token}"), Value::Null).await.expect(200);
    assert_eq!(names(&rest), ["z"]);
    h.call("a", &format!("list {MAPS}?limit=1&continue=nonsense"), Value::Null).await.expect_error(400, "BadRequest");
    let other = h.call("b", &format!("list {MAPS}?limit=1&continue={token}"), Value::Null).await;
    other.expect_error(400, "BadRequest");
    let old = version(&list);
    let exact = format!("list {MAPS}?resourceVersion={old}&resourceVersionMatch=Exact");
    h.call("a", &exact, Value::Null).await.expect_error(410, "Expired");
}

#[tokio::test]
async fn resource_versions() {
    let h = Harness::new().await;
    let first = version(&h.call("a", &format!("create {MAPS}"), config_map("x")).await.expect(201));
    h.call("a", &format!("create {MAPS}"), config_map("y")).await.expect(201);
    let select = "labelSelector=!kubernetes.io/none&fieldSelector=metadata.name!=kube-root-ca.crt";
    for (query, expected) in [
        (format!("resourceVersion={first}&resourceVersionMatch=Exact"), vec!["x"]),
        (format!("resourceVersion={first}&resourceVersionMatch=NotOlderThan"), vec!["x", "y"]),
        (format!("resourceVersion={first}"), vec!["x", "y"]),
        (format!("resourceVersion={first}&limit=5"), vec!["x"]),
        ("resourceVersion=0".into(), vec!["x", "y"]),
    ] {
        let list = h.call("a", &format!("list {MAPS}?{select}&{query}"), Value::Null).await.expect(200);
        assert_eq!(names(&list), expected, "{query}");
    }
    for (query, code, reason) in [
        ("resourceVersionMatch=Exact", 422, "Invalid"),
        ("resourceVersion=0&resourceVersionMatch=Exact", 422, "Invalid"),
        ("resourceVersion=1&resourceVersionMatch=Sometimes", 422, "Invalid"),
        ("resourceVersion=abc", 400, "BadRequest"),
        ("resourceVersion=99999999", 504, "Timeout"),
    ] {
        h.call("a", &format!("list {MAPS}?{query}"), Value::Null).await.expect_error(code, reason);
    }
    h.call("a", &format!("get {MAPS}/x?resourceVersion=99999999"), Value::Null).await.expect_error(504, "Timeout");
    h.call("a", &format!("get {MAPS}/x?resourceVersion={first}"), Value::Null).await.expect(200);
}

#[tokio::test]
async fn non_numeric_parameters_are_rejected() {
    let h = Harness::new().await;
    let syntax = |function: &str| format!("strconv.{function}: parsing \"abc\": invalid syntax");
    let version = format!("invalid resource version: resourceVersion: Invalid value: \"abc\": {}", syntax("ParseUint"));
    for (line, message) in [
        (format!("list {MAPS}?timeoutSeconds=abc"), syntax("ParseInt")),
        (format!("watch {MAPS}?timeoutSeconds=abc"), syntax("ParseInt")),
        (format!("list {MAPS}?limit=abc"), syntax("ParseInt")),
        (format!("delete {MAPS}/kube-root-ca.crt?gracePeriodSeconds=abc"), syntax("ParseInt")),
        (
            format!("list {MAPS}?limit=99999999999999999999"),
            "strconv.ParseInt: parsing \"99999999999999999999\": value out of range".into(),
        ),
        (format!("list {MAPS}?resourceVersion=abc"), version.clone()),
        (format!("watch {MAPS}?resourceVersion=abc"), version.clone()),
        (format!("get {MAPS}/kube-root-ca.crt?resourceVersion=abc"), version),
    ] {
        assert_eq!(h.call("a", &line, Value::Null).await.expect_error(400, "BadRequest"), message, "{line}");
    }
}

#[tokio::test]
async fn page_reports_the_remaining_item_count() {
    let h = Harness::new().await;
    for name in ["x", "y", "z"] {
        h.call("a", &format!("create {MAPS}"), config_map(name)).await.expect(201);
    }
    for (query, remaining) in [
        ("limit=1", Some(3)),
        ("limit=3", Some(1)),
        ("limit=4", None),
        ("limit=1&labelSelector=!app", None),
        ("limit=1&fieldSelector=metadata.name!=x", None),
    ] {
        let list = h.call("a", &format!("list {MAPS}?{query}"), Value::Null).await.expect(200);
        assert_eq!(list["metadata"]["remainingItemCount"].as_u64(), remaining, "{query}");
    }
}
