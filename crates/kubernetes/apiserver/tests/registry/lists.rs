//! Lists: selectors, pagination and resource versions.

use crate::support::*;
use serde_json::{Value, json};
use store::Store as _;

#[tokio::test]
async fn label_and_field_selectors_filter_lists() {
    let harness = Harness::new().await;
    harness.call("a", "create /api/v1/namespaces", serde_json::json!({"metadata": {"name": "team"}})).await.expect(201);
    for (name, app) in [("m1", "a"), ("m2", "b"), ("m3", "a")] {
        harness.call("a", &format!("create {CONFIG_MAPS}"), labelled_config_map(name, app)).await.expect(201);
    }
    harness.call("a", "create /api/v1/namespaces/team/configmaps", labelled_config_map("m1", "a")).await.expect(201);
    for (query, expected) in [
        ("labelSelector=app=a", vec!["m1", "m3"]),
        ("labelSelector=app in (a,b)", vec!["m1", "m2", "m3"]),
        ("labelSelector=!app", vec!["kube-root-ca.crt"]),
        ("labelSelector=app!=a", vec!["kube-root-ca.crt", "m2"]),
        ("fieldSelector=metadata.name=m2", vec!["m2"]),
        ("fieldSelector=metadata.name!=m2,metadata.namespace=default", vec!["kube-root-ca.crt", "m1", "m3"]),
        ("fieldSelector=metadata.name=m2&labelSelector=app=a", vec![]),
    ] {
        let list = harness.call("a", &format!("list {CONFIG_MAPS}?{query}"), Value::Null).await.expect(200);
        assert_eq!(names(&list), expected, "{query}");
        assert_eq!((list["kind"].as_str(), list["apiVersion"].as_str()), (Some("ConfigMapList"), Some("v1")));
    }
    let all = harness.call("a", "list /api/v1/configmaps?labelSelector=app=a", Value::Null).await.expect(200);
    assert_eq!(names(&all), ["m1", "m3", "m1"]);
    let in_namespace =
        harness.call("a", "list /api/v1/configmaps?fieldSelector=metadata.namespace=team", Value::Null).await;
    assert_eq!(names(&in_namespace.expect(200)), ["m1"]);
    let unknown = harness.call("a", &format!("list {CONFIG_MAPS}?fieldSelector=data.k=v"), Value::Null).await;
    assert_eq!(unknown.expect_error(400, "BadRequest"), "field label not supported: data.k");
    harness
        .call("a", &format!("list {CONFIG_MAPS}?labelSelector=a b"), Value::Null)
        .await
        .expect_error(400, "BadRequest");
    harness.call("a", &format!("list {CONFIG_MAPS}?limit=x"), Value::Null).await.expect_error(400, "BadRequest");
    let initial = harness.call("a", &format!("list {CONFIG_MAPS}?sendInitialEvents=true"), Value::Null).await;
    assert!(initial.expect_error(422, "Invalid").ends_with("sendInitialEvents is forbidden for list"));
}

#[tokio::test]
async fn pods_are_selected_by_spec_and_status_fields() {
    let harness = Harness::new().await;
    for name in ["p1", "p2"] {
        harness.call("a", &format!("create {PODS}"), pod(name)).await.expect(201);
    }
    let binding = serde_json::json!({"target": {"kind": "Node", "name": "n1"}});
    harness.call("a", &format!("create {PODS}/p1/binding"), binding).await.expect(201);
    for (selector, expected) in [
        ("spec.nodeName=n1", vec!["p1"]),
        ("spec.nodeName=", vec!["p2"]),
        ("spec.nodeName!=n1", vec!["p2"]),
        ("status.phase=Pending", vec!["p1", "p2"]),
        ("spec.hostNetwork=false", vec!["p1", "p2"]),
        ("spec.restartPolicy=Never", vec![]),
    ] {
        let list =
            harness.call("a", &format!("list /api/v1/pods?fieldSelector={selector}"), Value::Null).await.expect(200);
        assert_eq!(names(&list), expected, "{selector}");
    }
}

#[tokio::test]
async fn field_selector_aliases_are_resolved() {
    let harness = Harness::new().await;
    let jobs = "/apis/batch/v1/namespaces/default/jobs";
    for name in ["done", "new"] {
        let template = json!({"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}});
        let job = json!({"metadata": {"name": name}, "spec": {"template": template}});
        harness.call("a", &format!("create {jobs}"), job).await.expect(201);
    }
    harness.patch("a", &format!("{jobs}/done/status"), "merge", json!({"status": {"succeeded": 1}})).await.expect(200);
    let events = "/api/v1/namespaces/default/events";
    for (name, fields) in
        [("old", json!({"source": {"component": "k"}})), ("newer", json!({"reportingComponent": "k"}))]
    {
        let mut event = fields;
        event["metadata"] = json!({"name": name});
        event["involvedObject"] = json!({"namespace": "default"});
        harness.call("a", &format!("create {events}"), event).await.expect(201);
    }
    for (path, selector, expected) in [
        (jobs, "status.successful=1", vec!["done"]),
        (jobs, "status.successful=0", vec!["new"]),
        (events, "source=k", vec!["newer", "old"]),
        (events, "source=", vec![]),
    ] {
        let list = harness.call("a", &format!("list {path}?fieldSelector={selector}"), Value::Null).await.expect(200);
        assert_eq!(names(&list), expected, "{selector}");
    }
}

/// Reads all pages of a list. Returns the object names and each page's resource version.
async fn list_pages(harness: &Harness, cluster: &str, path: &str, limit: usize) -> (Vec<String>, Vec<String>) {
    let (mut all_names, mut versions, mut token) = (Vec::new(), Vec::new(), String::new());
    loop {
        let list = harness
            .call(cluster, &format!("list {path}?limit={limit}&continue={token}"), Value::Null)
            .await
            .expect(200);
        let page = names(&list);
        assert!(page.len() <= limit);
        all_names.extend(page);
        versions.push(resource_version(&list));
        match list["metadata"]["continue"].as_str() {
            Some(next) => token = next.to_owned(),
            None => return (all_names, versions),
        }
        // Objects created between pages must not appear.
        harness
            .call(cluster, &format!("create {path}"), config_map(&format!("late{}", all_names.len())))
            .await
            .expect(201);
    }
}

#[tokio::test]
async fn pages_share_one_revision() {
    for page_entries in [1, 2, 1000] {
        let options = apiserver::registry::Options { page_entries, ..options() };
        let harness = Harness::with(options, store::memory::Options::default()).await;
        // These names sort on both sides of `kube-root-ca.crt`, which is served from memory and merged into the pages.
        for name in ["b", "c", "kube", "kube-root-ca.crt2", "z"] {
            harness.call("a", &format!("create {CONFIG_MAPS}"), config_map(name)).await.expect(201);
        }
        let expected = ["b", "c", "kube", "kube-root-ca.crt", "kube-root-ca.crt2", "z"];
        for limit in [1, 2, 3, 5] {
            let cluster = if limit == 1 { "a" } else { "b" };
            if cluster == "b" {
                for name in ["b", "c", "kube", "kube-root-ca.crt2", "z"] {
                    harness.call("b", &format!("create {CONFIG_MAPS}"), config_map(name)).await.expect(201);
                }
            }
            let (found, versions) = list_pages(&harness, cluster, CONFIG_MAPS, limit).await;
            assert_eq!(found, expected, "page {page_entries} limit {limit}");
            assert!(versions.iter().all(|version| *version == versions[0]), "{versions:?}");
            let delete_all = format!("deletecollection {CONFIG_MAPS}?fieldSelector=metadata.name!=kube-root-ca.crt");
            harness.call(cluster, &delete_all, Value::Null).await.expect(200);
        }
    }
}

#[tokio::test]
async fn continue_token_expires_after_compaction() {
    let harness = Harness::new().await;
    for name in ["x", "y", "z"] {
        harness.call("a", &format!("create {CONFIG_MAPS}"), config_map(name)).await.expect(201);
    }
    let list = harness.call("a", &format!("list {CONFIG_MAPS}?limit=1"), Value::Null).await.expect(200);
    let token = list["metadata"]["continue"].as_str().unwrap().to_owned();
    harness.call("a", &format!("create {CONFIG_MAPS}"), config_map("w")).await.expect(201);
    harness.store.compact(harness.store.revision()).await.unwrap();
    let expired =
        harness.call("a", &format!("list {CONFIG_MAPS}?limit=1&continue={token}"), Value::Null).await.expect(410);
    assert_eq!(expired["reason"], "Expired");
    // The error includes a token that continues at the current revision.
    let token = expired["metadata"]["continue"].as_str().unwrap();
    let next_page =
        harness.call("a", &format!("list {CONFIG_MAPS}?limit=2&continue={token}"), Value::Null).await.expect(200);
    assert_eq!(names(&next_page), ["x", "y"]);
    let token = next_page["metadata"]["continue"].as_str().unwrap();
    let next_page = harness.call("a", &format!("list {CONFIG_MAPS}?continue={token}"), Value::Null).await.expect(200);
    assert_eq!(names(&next_page), ["z"]);
    harness
        .call("a", &format!("list {CONFIG_MAPS}?limit=1&continue=nonsense"), Value::Null)
        .await
        .expect_error(400, "BadRequest");
    let other = harness.call("b", &format!("list {CONFIG_MAPS}?limit=1&continue={token}"), Value::Null).await;
    other.expect_error(400, "BadRequest");
    let compacted_version = resource_version(&list);
    let exact = format!("list {CONFIG_MAPS}?resourceVersion={compacted_version}&resourceVersionMatch=Exact");
    harness.call("a", &exact, Value::Null).await.expect_error(410, "Expired");
}

#[tokio::test]
async fn resource_version_parameters_select_the_revision() {
    let harness = Harness::new().await;
    let first_version =
        resource_version(&harness.call("a", &format!("create {CONFIG_MAPS}"), config_map("x")).await.expect(201));
    harness.call("a", &format!("create {CONFIG_MAPS}"), config_map("y")).await.expect(201);
    let selectors = "labelSelector=!kubernetes.io/none&fieldSelector=metadata.name!=kube-root-ca.crt";
    for (query, expected) in [
        (format!("resourceVersion={first_version}&resourceVersionMatch=Exact"), vec!["x"]),
        (format!("resourceVersion={first_version}&resourceVersionMatch=NotOlderThan"), vec!["x", "y"]),
        (format!("resourceVersion={first_version}"), vec!["x", "y"]),
        (format!("resourceVersion={first_version}&limit=5"), vec!["x"]),
        ("resourceVersion=0".into(), vec!["x", "y"]),
    ] {
        let list = harness.call("a", &format!("list {CONFIG_MAPS}?{selectors}&{query}"), Value::Null).await.expect(200);
        assert_eq!(names(&list), expected, "{query}");
    }
    for (query, code, reason) in [
        ("resourceVersionMatch=Exact", 422, "Invalid"),
        ("resourceVersion=0&resourceVersionMatch=Exact", 422, "Invalid"),
        ("resourceVersion=1&resourceVersionMatch=Sometimes", 422, "Invalid"),
        ("resourceVersion=abc", 400, "BadRequest"),
        ("resourceVersion=99999999", 504, "Timeout"),
    ] {
        harness.call("a", &format!("list {CONFIG_MAPS}?{query}"), Value::Null).await.expect_error(code, reason);
    }
    harness
        .call("a", &format!("get {CONFIG_MAPS}/x?resourceVersion=99999999"), Value::Null)
        .await
        .expect_error(504, "Timeout");
    harness.call("a", &format!("get {CONFIG_MAPS}/x?resourceVersion={first_version}"), Value::Null).await.expect(200);
}

#[tokio::test]
async fn non_numeric_parameters_are_rejected() {
    let harness = Harness::new().await;
    let syntax_error = |function: &str| format!("strconv.{function}: parsing \"abc\": invalid syntax");
    let version_error =
        format!("invalid resource version: resourceVersion: Invalid value: \"abc\": {}", syntax_error("ParseUint"));
    for (request_line, message) in [
        (format!("list {CONFIG_MAPS}?timeoutSeconds=abc"), syntax_error("ParseInt")),
        (format!("watch {CONFIG_MAPS}?timeoutSeconds=abc"), syntax_error("ParseInt")),
        (format!("list {CONFIG_MAPS}?limit=abc"), syntax_error("ParseInt")),
        (format!("delete {CONFIG_MAPS}/kube-root-ca.crt?gracePeriodSeconds=abc"), syntax_error("ParseInt")),
        (
            format!("list {CONFIG_MAPS}?limit=99999999999999999999"),
            "strconv.ParseInt: parsing \"99999999999999999999\": value out of range".into(),
        ),
        (format!("list {CONFIG_MAPS}?resourceVersion=abc"), version_error.clone()),
        (format!("watch {CONFIG_MAPS}?resourceVersion=abc"), version_error.clone()),
        (format!("get {CONFIG_MAPS}/kube-root-ca.crt?resourceVersion=abc"), version_error),
    ] {
        assert_eq!(
            harness.call("a", &request_line, Value::Null).await.expect_error(400, "BadRequest"),
            message,
            "{request_line}"
        );
    }
}

#[tokio::test]
async fn page_reports_the_remaining_item_count() {
    let harness = Harness::new().await;
    for name in ["x", "y", "z"] {
        harness.call("a", &format!("create {CONFIG_MAPS}"), config_map(name)).await.expect(201);
    }
    // There are four ConfigMaps, including the default `kube-root-ca.crt`. A list with a selector has no count.
    for (query, remaining) in [
        ("limit=1", Some(3)),
        ("limit=3", Some(1)),
        ("limit=4", None),
        ("limit=1&labelSelector=!app", None),
        ("limit=1&fieldSelector=metadata.name!=x", None),
    ] {
        let list = harness.call("a", &format!("list {CONFIG_MAPS}?{query}"), Value::Null).await.expect(200);
        assert_eq!(list["metadata"]["remainingItemCount"].as_u64(), remaining, "{query}");
    }
}

#[tokio::test]
async fn later_pages_report_the_remaining_item_count_at_the_revision_of_the_list() {
    let harness = Harness::new().await;
    for name in ["x", "y", "z"] {
        harness.call("a", &format!("create {CONFIG_MAPS}"), config_map(name)).await.expect(201);
    }
    let mut query = "limit=1".to_owned();
    for (index, remaining) in [Some(3), Some(2), Some(1), None].into_iter().enumerate() {
        let list = harness.call("a", &format!("list {CONFIG_MAPS}?{query}"), Value::Null).await.expect(200);
        assert_eq!(list["metadata"]["remainingItemCount"].as_u64(), remaining);
        query = format!("limit=1&continue={}", list["metadata"]["continue"].as_str().unwrap_or_default());
        harness.call("a", &format!("create {CONFIG_MAPS}"), config_map(&format!("z{index}"))).await.expect(201);
    }
}
