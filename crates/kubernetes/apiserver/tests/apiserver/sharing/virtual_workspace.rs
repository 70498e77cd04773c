//! The access of a provider to the clusters that bind its export.

use super::*;
use crate::support::{post, send_with};

fn shared(name: &str) -> Value {
    json!({"metadata": {"name": name, "labels": {"shared": "yes"}}})
}

fn with_claims(claims: Value) -> Value {
    json!({"spec": {"permissionClaims": claims}})
}

#[tokio::test]
async fn exports_with_the_same_resource_do_not_see_each_other() {
    let fixture = Fixture::start(json!([])).await;
    for cluster in ["a-1", "rival", "own"] {
        fixture.env.create_cluster(cluster).await;
    }
    fixture.export("rival", json!([]), "system:clusters").await;
    let (provider, rival) = (fixture.controller("provider").await, fixture.controller("rival").await);
    let mut watch = Watch::open(&rival, &virtual_path("rival", "*", &format!("{SHIRTS}?watch=1"))).await;
    fixture.create("own", CRDS, crd("shirts", "Shirt")).await;
    fixture.create("own", SHIRTS, named("x")).await;
    for (cluster, export) in [("a", "provider"), ("a-1", "provider"), ("b", "rival")] {
        fixture.create(cluster, BINDINGS, binding(export, json!([]))).await;
        fixture.create(cluster, SHIRTS, named("x")).await;
        fixture.create(cluster, SHIRTS, named("y")).await;
    }
    watch.expect(&["ADDED b/x", "ADDED b/y"]).await;
    assert_eq!(list(&rival, &virtual_path("rival", "*", SHIRTS)).await, ["b/x", "b/y"]);
    assert_eq!(list(&rival, &virtual_path("rival", "*", BINDINGS)).await, ["b/shirts"]);
    for consumer in ["a", "own", "missing"] {
        get(&rival, &virtual_path("rival", consumer, SHIRTS)).await.expect_error(403, "no APIBinding");
    }
    get(&rival, &virtual_path("provider", "*", SHIRTS)).await.expect(401);

    // All pages come from the first one's revision.
    let (mut pages, mut token) = (Vec::new(), String::new());
    while pages.is_empty() || !token.is_empty() {
        let path = virtual_path("provider", "*", &format!("{SHIRTS}?limit=1&continue={token}"));
        let page = get(&provider, &path).await.expect(200);
        pages.push(id(&page["items"][0]));
        token = page["metadata"]["continue"].as_str().unwrap_or_default().to_owned();
        fixture.delete("a", SHIRTS, "y").await;
    }
    assert_eq!(pages, ["a-1/x", "a-1/y", "a/x", "a/y"]);
}

#[tokio::test]
async fn a_watch_follows_claims_labels_and_bindings() {
    let fixture = Fixture::start(json!([{"resource": "secrets", "verbs": ["*"]}])).await;
    let provider = fixture.controller("provider").await;
    let early = fixture.create("a", SECRETS, shared("early")).await;
    fixture.create("a", SECRETS, named("private")).await;
    fixture.create("b", SECRETS, shared("unbound")).await;
    let bound = fixture.create("a", BINDINGS, binding("provider", json!([]))).await;
    assert_eq!(reason(&bound, "PermissionClaimsValid"), "UndecidedClaims");
    let all = virtual_path("provider", "*", "/api/v1/secrets");
    let empty = get(&provider, &all).await.expect(200);
    assert_eq!(empty["items"], json!([]));
    let path = format!("{all}?watch=1&resourceVersion={}", empty["metadata"]["resourceVersion"].as_str().unwrap());
    let mut live = Watch::open(&provider, &path).await;
    let mut bindings = Watch::open(&provider, &virtual_path("provider", "*", &format!("{BINDINGS}?watch=1"))).await;

    let mut claim = accepted("secrets", &["list", "watch"]);
    fixture.patch("a", BINDINGS, "shirts", with_claims(json!([claim]))).await.expect(200);
    let label = |value: &str| json!({"metadata": {"labels": {"shared": value}}});
    fixture.patch("a", SECRETS, "private", label("yes")).await.expect(200);
    fixture.patch("a", SECRETS, "private", label("no")).await.expect(200);
    fixture.patch("a", SECRETS, "early", json!({"stringData": {"a": "b"}})).await.expect(200);
    claim["state"] = "Rejected".into();
    fixture.patch("a", BINDINGS, "shirts", with_claims(json!([claim]))).await.expect(200);
    fixture.create("a", SECRETS, shared("late")).await;
    fixture.create("b", BINDINGS, binding("provider", json!([accepted("secrets", &["*"])]))).await;
    fixture.delete("b", BINDINGS, "shirts").await.expect(200);

    // A watch that resumes afterwards gets the same events.
    let mut resumed = Watch::open(&provider, &path).await;
    for watch in [&mut live, &mut resumed] {
        let added = watch.expect(&["ADDED a/early"]).await;
        assert_eq!(added["metadata"]["resourceVersion"], early["metadata"]["resourceVersion"]);
        let hidden = watch.expect(&["ADDED a/private", "DELETED a/private"]).await;
        assert_eq!(hidden["metadata"]["labels"]["shared"], "yes");
        watch.expect(&["MODIFIED a/early", "DELETED a/early", "ADDED b/unbound", "DELETED b/unbound"]).await;
    }
    bindings
        .expect(&["ADDED a/shirts", "MODIFIED a/shirts", "MODIFIED a/shirts", "ADDED b/shirts", "DELETED b/shirts"])
        .await;
    fixture.env.server.registry().purge_logical_cluster("a").await.unwrap();
    bindings.expect(&["DELETED a/shirts"]).await;
}

#[tokio::test]
async fn a_claim_limits_verbs_objects_and_subresources() {
    let claims = json!([
        {"resource": "secrets", "verbs": ["*"]},
        {"resource": "serviceaccounts", "verbs": ["*"]},
        {"resource": "configmaps", "verbs": ["get", "patch"]},
    ]);
    let fixture = Fixture::start(claims).await;
    let provider = fixture.controller("provider").await;
    let removed = fixture.create("a", SECRETS, shared("removed")).await;
    fixture.delete("a", SECRETS, "removed").await.expect(200);
    fixture.create("a", SECRETS, named("private")).await;
    let claims = ["secrets", "serviceaccounts", "configmaps"].map(|resource| accepted(resource, &["*"]));
    fixture.create("a", BINDINGS, binding("provider", json!(claims))).await;
    let in_a = |path: &str| virtual_path("provider", "a", path);
    let (secrets, private) = (in_a(SECRETS), in_a(&format!("{SECRETS}/private")));

    post(&provider, &secrets, shared("own")).await.expect(201);
    assert_eq!(list(&provider, &secrets).await, ["/own"]);
    assert!(list(&provider, &format!("{secrets}?labelSelector=!shared")).await.is_empty());
    for (method, body) in
        [("GET", Value::Null), ("PATCH", json!({})), ("PUT", shared("private")), ("DELETE", Value::Null)]
    {
        send(&provider, method, &private, body).await.expect_error(403, "outside the accepted permission claim");
    }
    post(&provider, &secrets, named("unlabelled")).await.expect_error(403, "labels must match");
    send(&provider, "PATCH", &format!("{secrets}/own"), json!({"metadata": {"labels": null}}))
        .await
        .expect_error(403, "labels must match");
    send(&provider, "DELETE", &secrets, Value::Null).await.expect(200);
    fixture.get("a", &format!("{SECRETS}/private")).await.expect(200);
    fixture.get("a", &format!("{SECRETS}/own")).await.expect(404);

    // The history before the acceptance is not readable.
    let version = removed["metadata"]["resourceVersion"].as_str().unwrap();
    get(&provider, &format!("{secrets}?resourceVersion={version}&resourceVersionMatch=Exact")).await.expect(410);
    let across = virtual_path("provider", "*", SECRETS);
    assert!(
        list(&provider, &format!("{across}?resourceVersion={version}&resourceVersionMatch=Exact")).await.is_empty()
    );
    let mut watch = Watch::open(&provider, &format!("{secrets}?watch=1&resourceVersion={version}")).await;
    assert_eq!(watch.next().await.unwrap()["object"]["code"], 410);

    // No claim yields a credential for the cluster.
    let accounts = in_a("/api/v1/namespaces/default/serviceaccounts");
    post(&provider, &accounts, shared("own")).await.expect(201);
    post(&provider, &format!("{accounts}/own/token"), json!({"spec": {}})).await.expect(404);
    let mut token = shared("token");
    token["type"] = "kubernetes.io/service-account-token".into();
    token["metadata"]["annotations"] = json!({"kubernetes.io/service-account.name": "default"});
    post(&provider, &format!("{secrets}?dryRun=All"), token).await.expect_error(403, "does not allow writing");

    let config_map = in_a("/api/v1/namespaces/default/configmaps/new?fieldManager=test");
    send(&provider, "DELETE", &config_map, Value::Null).await.expect_error(403, "does not claim the verb delete");
    let mut applied = shared("new");
    (applied["apiVersion"], applied["kind"]) = ("v1".into(), "ConfigMap".into());
    let apply = [("content-type", "application/apply-patch+yaml")];
    send_with(&provider, "PATCH", &config_map, &apply, applied.to_string().into())
        .await
        .expect_error(403, "verb create");
    send(&provider, "PATCH", &in_a(&format!("{BINDINGS}/shirts")), json!({})).await.expect(403);
    get(&provider, &in_a("/api/v1/pods")).await.expect(404);
    post(&provider, &across, shared("x")).await.expect(405);

    // Neither an administrator of the provider nor an impersonated one gets more.
    let admin = fixture.env.admin("provider").await;
    get(&admin, &private).await.expect(403);
    let masters = [("impersonate-user", "x"), ("impersonate-group", GROUP_MASTERS)];
    send_with(&admin, "GET", &private, &masters, "".into()).await.expect_error(403, "outside the accepted");
    send_with(&admin, "GET", &secrets, &masters[..1], "".into()).await.expect_error(403, "apiexports/content");
    get(&fixture.env.anonymous(), &secrets).await.expect(403);
}

#[tokio::test]
async fn a_watch_delivers_nothing_after_a_revocation() {
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    let role_bindings = format!("{RBAC}/clusterrolebindings");
    for (consumer, method, cluster, path, body) in [
        ("*", "DELETE", "provider", format!("{role_bindings}/content"), Value::Null),
        ("*", "DELETE", "provider", format!("{accounts}/controller"), Value::Null),
        ("*", "DELETE", "provider", format!("{EXPORTS}/shirts"), Value::Null),
        ("*", "PATCH", "provider", format!("{EXPORTS}/shirts"), with_claims(json!([]))),
        ("a", "PATCH", "a", format!("{BINDINGS}/shirts"), with_claims(json!([]))),
    ] {
        let fixture = Fixture::start(json!([{"resource": "secrets", "verbs": ["*"]}])).await;
        let provider = fixture.controller("provider").await;
        fixture.create("a", BINDINGS, binding("provider", json!([accepted("secrets", &["*"])]))).await;
        let secrets = virtual_path("provider", consumer, SECRETS);
        let mut watch = Watch::open(&provider, &format!("{secrets}?watch=1")).await;
        fixture.create("a", SECRETS, shared("before")).await;
        assert_eq!(watch.next().await.unwrap()["type"], "ADDED");
        fixture.send(method, cluster, &path, body).await.expect(200);
        eventually("the revocation", || async {
            let status = get(&provider, &secrets).await.status;
            if matches!(status, 401 | 403 | 404) { Ok(()) } else { Err(status) }
        })
        .await;
        fixture.create("a", SECRETS, shared("after")).await;
        assert_eq!(watch.next().await, None, "after {method} {path}");
    }
}

#[tokio::test]
async fn a_claim_can_name_a_resource_of_another_export() {
    let fixture = Fixture::start(json!([])).await;
    let identity =
        fixture.get("provider", &format!("{EXPORTS}/shirts")).await.expect(200)["status"]["identityHash"].take();
    let mut claim = json!({"group": "shop.example", "resource": "shirts", "verbs": ["list"], "identityHash": identity});
    fixture.create("b", EXPORTS, json!({"metadata": {"name": "shirts"}, "spec": {"permissionClaims": [claim]}})).await;
    let rule = json!({"apiGroups": ["apis.kcp.io"], "resources": ["apiexports"], "verbs": ["bind"]});
    fixture.allow("b", "bind", json!({"kind": "User", "name": "system:cluster:a"}), rule).await;
    (claim["selector"], claim["state"]) = (json!({"matchAll": true}), "Accepted".into());
    let mut audit = binding("b", json!([claim]));
    audit["metadata"]["name"] = "audit".into();
    fixture.create("a", BINDINGS, audit).await;
    fixture.create("a", BINDINGS, binding("provider", json!([]))).await;
    fixture.create("a", SHIRTS, named("one")).await;
    let auditor = fixture.controller("b").await;
    assert_eq!(list(&auditor, &virtual_path("b", "*", SHIRTS)).await, ["a/one"]);
    assert_eq!(list(&auditor, &virtual_path("b", "a", BINDINGS)).await, ["/audit"]);
}
