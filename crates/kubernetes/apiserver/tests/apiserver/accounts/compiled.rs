//! Tests an account whose compiled CRDs exceed its memory budget.

use super::*;
use crate::support::get;

/// A CRD that is charged about 24 MiB, so that two fit into the budget. The estimate for each rule includes the largest
/// regular expression that it could keep.
fn crd(plural: &str) -> Value {
    let rules: Value = (0..500).map(|index| json!({"rule": format!("'matches' != '{index}'")})).collect();
    let schema = json!({"type": "object", "x-kubernetes-validations": rules});
    json!({
        "metadata": {"name": format!("{plural}.example.com")},
        "spec": {
            "group": "example.com", "scope": "Cluster", "names": {"plural": plural, "kind": plural.to_uppercase()},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}],
        },
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn an_account_above_its_budget_for_compiled_crds_can_discover_and_delete() {
    let env = start().await;
    let (heavy, quiet) = (create_cluster(&env, ALICE, "ci").await, create_cluster(&env, BOB, "ci").await);
    let (heavy, quiet) = (env.admin(&heavy).await, env.admin(&quiet).await);
    let objects = |plural: &str| format!("/apis/example.com/v1/{plural}");
    let plurals = ["as", "bs", "cs", "ds"];
    // Idle CRDs are evicted, so all of them can be used in turn.
    for plural in plurals {
        post(&heavy, CRDS, crd(plural)).await.expect(201);
        post(&heavy, &objects(plural), named("x")).await.expect(201);
    }
    let mut watches = Vec::new();
    for plural in ["as", "bs"] {
        let request = http::Request::get(format!("{}?watch=true", objects(plural)));
        let response = heavy.send(request.body(bytes::Bytes::new()).unwrap()).await.unwrap();
        assert_eq!(response.status(), 200);
        watches.push(response);
    }
    post(&heavy, &objects("cs"), named("y")).await.expect_error(429, "memory budget");
    let discovered = get(&heavy, "/apis/example.com/v1").await.expect(200);
    assert_eq!(discovered["resources"].as_array().unwrap().len(), plurals.len());
    delete(&heavy, &format!("{}/x", objects("cs"))).await;
    get(&heavy, &format!("{}/x", objects("cs"))).await.expect(404);
    post(&quiet, CRDS, crd("es")).await.expect(201);
    post(&quiet, &objects("es"), named("x")).await.expect(201);
}
