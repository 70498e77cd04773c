//! The series of `/metrics`.

use crate::support::{TestServer, get, post, send, start};
use apimachinery::auth::GROUP_MASTERS;
use serde_json::{Value, json};

async fn series_names(env: &TestServer) -> Vec<String> {
    let text = get(&env.local(&[GROUP_MASTERS]), "/metrics").await.text();
    let mut names: Vec<String> = text.lines().filter_map(|line| Some(line.rsplit_once(' ')?.0.to_owned())).collect();
    names.sort();
    names
}

#[tokio::test]
async fn requests_and_store_operations_are_counted() {
    let env = start().await;
    env.create_cluster("a").await;
    let (admin, path) = (env.admin("a").await, "/api/v1/namespaces/default/configmaps");
    for expected in [201, 409, 409] {
        assert_eq!(post(&admin, path, json!({"metadata": {"name": "x"}})).await.status, expected);
    }
    assert_eq!(get(&env.anonymous(), "/clusters/a/apis/apps/v1/deployments").await.status, 403);
    let series = [
        (r#"socialweb_api_requests_total{origin="client",verb="create",resource="configmaps",code="201"}"#, 1.0),
        (r#"socialweb_api_requests_total{origin="client",verb="create",resource="configmaps",code="409"}"#, 2.0),
        (r#"socialweb_api_requests_total{origin="client",verb="list",resource="deployments.apps",code="403"}"#, 1.0),
        (r#"socialweb_api_request_duration_seconds_count{origin="client",verb="create"}"#, 3.0),
        // The scrape itself.
        ("socialweb_api_requests_in_flight", 1.0),
    ];
    for (series, value) in series {
        assert_eq!(env.metric(series).await, Some(value), "{series}");
    }
    assert!(env.metric(r#"socialweb_store_operation_duration_seconds_count{operation="commit"}"#).await >= Some(1.0));
}

#[tokio::test]
async fn names_that_tenants_choose_create_no_series() {
    let env = start().await;
    let mut rounds = Vec::new();
    for name in ["first", "second", "third"] {
        env.create_cluster(name).await;
        let admin = env.admin(name).await;
        let version = json!({
            "name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}},
        });
        let crd = json!({
            "metadata": {"name": format!("{name}s.{name}.example")},
            "spec": {
                "group": format!("{name}.example"), "scope": "Cluster", "versions": [version],
                "names": {"plural": format!("{name}s"), "kind": "Thing"},
            },
        });
        assert_eq!(post(&admin, "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", crd).await.status, 201);
        assert_eq!(get(&admin, &format!("/apis/{name}.example/v1/{name}s")).await.status, 200);
        for path in ["/api/v1/NAME", "/api/v1/nodes/NAME/NAME", "/NAME"] {
            assert_eq!(get(&admin, &path.replace("NAME", name)).await.status, 404);
        }
        send(&admin, &name.to_uppercase(), "/version", Value::Null).await;
        rounds.push(series_names(&env).await);
    }
    // The first scrape adds its own series.
    assert_eq!(rounds[1], rounds[2]);
    assert!(rounds[2].iter().any(|series| series.contains(r#"resource="other",code="200""#)));
}

#[tokio::test]
async fn a_cluster_reports_only_its_own_requests() {
    let env = start().await;
    for cluster in ["a", "b"] {
        env.create_cluster(cluster).await;
    }
    let (a, b) = (env.admin("a").await, env.admin("b").await);
    let path = "/api/v1/namespaces/default/configmaps";
    for expected in [201, 409, 409] {
        assert_eq!(post(&a, path, json!({"metadata": {"name": "x"}})).await.status, expected);
    }
    assert_eq!(get(&b, "/apis/apps/v1/deployments").await.status, 200);
    assert_eq!(get(&env.anonymous(), "/clusters/a/api/v1/secrets").await.status, 403);
    assert_eq!(get(&b, "/clusters/a/api/v1/secrets").await.status, 401);

    let text = get(&env.user("a", "prometheus", &["system:monitoring"]).await, "/metrics").await.text();
    let labels = r#"component="apiserver",group="",resource="configmaps",scope="resource",subresource="",verb="POST",version="v1""#;
    for line in [
        format!(r#"apiserver_request_total{{code="201",{labels}}} 1"#),
        format!(r#"apiserver_request_total{{code="409",{labels}}} 2"#),
        format!("apiserver_request_duration_seconds_count{{{labels}}} 3"),
        // The scrape itself.
        r#"apiserver_current_inflight_requests{request_kind="readOnly"} 1"#.to_owned(),
    ] {
        assert!(text.lines().any(|found| found == line), "{line} is not in:\n{text}");
    }
    for foreign in ["deployments", "secrets", "socialweb_", "process_"] {
        assert!(!text.contains(foreign), "{foreign} is in:\n{text}");
    }
    assert!(!get(&b, "/metrics").await.text().contains("configmaps"));
    assert_eq!(get(&env.user("a", "bob", &[]).await, "/metrics").await.status, 403);
    assert_eq!(get(&b, "/clusters/a/metrics").await.status, 401);
    assert_eq!(get(&b, "/clusters/root/metrics").await.status, 401);
}
