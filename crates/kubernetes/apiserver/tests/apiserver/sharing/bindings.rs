//! The life cycle of schemas, exports and bindings.

use super::*;
use crate::support::post;
use store::{KeyRange, RangeOptions};

#[tokio::test]
async fn a_binding_serves_its_kinds_at_once_and_stays_while_it_has_objects() {
    let fixture = Fixture::start(json!([])).await;
    fixture.send("POST", "a", &format!("{BINDINGS}?dryRun=All"), binding("provider", json!([]))).await.expect(201);
    fixture.get("a", SHIRTS).await.expect(404);
    let bound = fixture.create("a", BINDINGS, binding("provider", json!([]))).await;
    let export = fixture.get("provider", &format!("{EXPORTS}/shirts")).await.expect(200);
    assert_eq!(bound["status"]["phase"], "Bound");
    assert_eq!(bound["status"]["boundResources"][0]["schema"]["identityHash"], export["status"]["identityHash"]);
    fixture.create("a", SHIRTS, named("one")).await;
    let large = json!({"metadata": {"name": "two"}, "spec": {"size": 10}});
    fixture.send("POST", "a", SHIRTS, large).await.expect_error(422, "too large");
    fixture.get("b", SHIRTS).await.expect(404);

    // A client cannot point the binding at another provider.
    let forged = json!({"status": {"apiExportClusterName": "b", "boundResources": []}});
    assert_eq!(fixture.patch("a", BINDINGS, "shirts/status", forged).await.expect(200)["status"], bound["status"]);
    fixture.patch("a", BINDINGS, "shirts", binding("b", json!([]))).await.expect_error(422, "immutable");

    fixture.delete("a", BINDINGS, "shirts").await.expect_error(403, "1 object(s) of shirts.shop.example remain");
    fixture.delete("a", SHIRTS, "one").await.expect(200);
    fixture.delete("a", BINDINGS, "shirts").await.expect(200);
    fixture.get("a", SHIRTS).await.expect(404);
}

#[tokio::test]
async fn binding_needs_the_verb_bind_in_the_provider() {
    let fixture = Fixture::start(json!([])).await;
    let mut clusters = Vec::new();
    for (did, name) in [("did:web:alice.test", "shop"), ("did:web:alice.test", "ci"), ("did:web:bob.test", "ci")] {
        let workspace = fixture.env.server.accounts().ensure(did, None).await.unwrap().spec.cluster.unwrap();
        let cluster = fixture.create(&workspace, &format!("/apis/{}/clusters", api::API_VERSION), named(name)).await;
        clusters.push(cluster["status"]["logicalCluster"].as_str().unwrap().to_owned());
    }
    let [shop, own, foreign] = &clusters[..] else { panic!() };
    fixture.export(shop, json!([]), "system:clusters:same-account").await;
    let path = api::account::cluster_path(&api::account::workspace_name("did:web:alice.test"), "shop");
    for (consumer, provider) in [(&**foreign, &*path), ("a", &**shop), ("a", "root:missing"), ("a", "b")] {
        fixture
            .send("POST", consumer, BINDINGS, binding(provider, json!([])))
            .await
            .expect_error(403, "cannot bind it");
    }
    fixture.create(own, BINDINGS, binding(&path, json!([]))).await;
    let mut missing = binding("provider", json!([]));
    missing["spec"]["reference"]["export"]["name"] = "hats".into();
    fixture.send("POST", "a", BINDINGS, missing).await.expect_error(400, "does not exist");

    // A suspended account is out of reach, both as a consumer and as a provider.
    fixture.create(foreign, BINDINGS, binding("provider", json!([]))).await;
    let (operator, alice) = (fixture.controller("provider").await, fixture.controller(shop).await);
    for (did, client, path) in [
        ("did:web:bob.test", &operator, virtual_path("provider", foreign, SHIRTS)),
        ("did:web:alice.test", &alice, virtual_path(shop, "*", SHIRTS)),
    ] {
        get(client, &path).await.expect(200);
        fixture.env.server.accounts().deny(did, api::account::Denial::Operator).await.unwrap();
        get(client, &path).await.expect_error(403, "revoked");
    }
}

#[tokio::test]
async fn a_user_can_accept_only_the_access_that_the_user_has() {
    let fixture = Fixture::start(json!([{"resource": "secrets", "verbs": ["*"]}])).await;
    let subject = || json!({"kind": "User", "name": "dev"});
    fixture
        .allow(
            "a",
            "bindings",
            subject(),
            json!({"apiGroups": ["apis.kcp.io"], "resources": ["apibindings"], "verbs": ["*"]}),
        )
        .await;
    fixture
        .allow("a", "secrets", subject(), json!({"apiGroups": [""], "resources": ["secrets"], "verbs": ["get"]}))
        .await;
    let user = fixture.env.user("a", "dev", &[]).await;
    let with_verbs = |verbs| binding("provider", json!([accepted("secrets", verbs)]));
    post(&user, BINDINGS, with_verbs(&["*"])).await.expect_error(403, "cannot accept a claim");
    post(&user, BINDINGS, with_verbs(&["get"])).await.expect(201);
    let widened = send(&user, "PATCH", &format!("{BINDINGS}/shirts"), with_verbs(&["get", "list"])).await;
    widened.expect_error(403, "cannot list resource \"secrets\"");
}

#[tokio::test]
async fn names_cannot_be_shadowed() {
    let fixture = Fixture::start(json!([])).await;
    fixture.create("a", CRDS, crd("tops", "Shirt")).await;
    let refused = fixture.send("POST", "a", BINDINGS, binding("provider", json!([]))).await;
    refused.expect_error(403, "\"tops.shop.example\" already uses the name");
    fixture.create("b", BINDINGS, binding("provider", json!([]))).await;
    fixture.send("POST", "b", CRDS, crd("shirts", "Top")).await.expect_error(403, "APIBinding \"shirts\" already uses");
    fixture.export("a", json!([]), "system:clusters").await;
    let mut second = binding("a", json!([]));
    second["metadata"]["name"] = "second".into();
    fixture.send("POST", "b", BINDINGS, second).await.expect_error(403, "APIBinding \"shirts\" already uses");

    for group in ["socialweb.computer", "market.socialweb.computer", "networking.k8s.io", "apis.kcp.io"] {
        let mut reserved = schema("r1", "shirts", "Shirt");
        (reserved["metadata"]["name"], reserved["spec"]["group"]) = (format!("r1.shirts.{group}").into(), group.into());
        fixture.send("POST", "provider", SCHEMAS, reserved).await.expect_error(422, "the server's own kinds");
    }
    for (group, resource, verb, message) in [
        ("rbac.authorization.k8s.io", "clusterrolebindings", "create", "only with the verbs get"),
        ("socialweb.computer", "clusters", "get", "cannot be claimed"),
        ("apis.kcp.io.internal.socialweb.computer", "apibindings", "get", "cannot be claimed"),
        ("other.example", "hats", "get", "identityHash"),
    ] {
        let patch = json!({"spec": {"permissionClaims": [{"group": group, "resource": resource, "verbs": [verb]}]}});
        fixture.patch("provider", EXPORTS, "shirts", patch).await.expect_error(422, message);
    }
}

#[tokio::test]
async fn changes_of_an_export_reach_its_bindings_and_lose_no_object() {
    let fixture = Fixture::start(json!([])).await;
    for cluster in ["a", "b"] {
        fixture.create(cluster, BINDINGS, binding("provider", json!([]))).await;
    }
    let shirt = fixture.create("a", SHIRTS, named("one")).await;
    fixture.create("b", CRDS, crd("hats", "Hat")).await;
    fixture.create("provider", SCHEMAS, schema("r1", "hats", "Hat")).await;
    fixture.create("provider", SCHEMAS, schema("r2", "shirts", "Top")).await;
    let export =
        |resources: Value| fixture.patch("provider", EXPORTS, "shirts", json!({"spec": {"resources": resources}}));
    export(json!([resource("r2", "shirts")])).await.expect_error(422, "must have the kind and scope");
    export(json!([resource("r3", "shirts")])).await.expect_error(422, "does not exist");
    fixture.delete("provider", SCHEMAS, "r1.shirts.shop.example").await.expect_error(403, "uses it");

    // Shirts are withdrawn, and Hats are added.
    export(json!([resource("r1", "hats")])).await.expect(200);
    fixture.until_binding("a", |binding| reason(binding, "BindingUpToDate") == "ResourcesWithdrawn").await;
    fixture.until_binding("b", |binding| reason(binding, "Ready") == "NamingConflicts").await;
    fixture.create("a", "/apis/shop.example/v1/namespaces/default/hats", named("one")).await;
    fixture.get("b", SHIRTS).await.expect(404);

    fixture.delete("provider", SCHEMAS, "r1.shirts.shop.example").await.expect(200);
    fixture.delete("provider", EXPORTS, "shirts").await.expect(200);
    fixture.until_binding("a", |binding| reason(binding, "Ready") == "APIExportNotFound").await;
    let export = json!({"metadata": {"name": "shirts"}, "spec": {"resources": [resource("r1", "hats")]}});
    fixture.create("provider", EXPORTS, export).await;
    fixture.until_binding("a", |binding| reason(binding, "Ready") == "Bound").await;
    let registry = fixture.env.server.registry();
    registry.purge_logical_cluster("provider").await.unwrap();
    fixture.until_binding("a", |binding| reason(binding, "Ready") == "APIExportNotFound").await;
    assert_eq!(fixture.get("a", &format!("{SHIRTS}/one")).await.expect(200), shirt);

    // Nothing remains after the last consumer.
    registry.purge_logical_cluster("a").await.unwrap();
    registry.purge_logical_cluster("b").await.unwrap();
    eventually("all keys to be deleted", || async {
        let all = registry.store().range(&KeyRange::prefix(""), RangeOptions::default()).await.unwrap();
        let keys = all.entries.iter().map(|entry| String::from_utf8_lossy(&entry.key).into_owned());
        let left: Vec<_> = keys.filter(|key| key.contains("apis") || key.contains("shop.example")).collect();
        if left.is_empty() { Ok(()) } else { Err(left) }
    })
    .await;
}

#[tokio::test]
async fn version_v1alpha1_is_served() {
    let fixture = Fixture::start(json!([])).await;
    let old = |path: &str| path.replace("v1alpha2", "v1alpha1");
    let claim = json!({"resource": "secrets", "all": true});
    let spec = json!({"latestResourceSchemas": ["r1.shirts.shop.example"], "permissionClaims": [claim]});
    let export = fixture.patch("provider", &old(EXPORTS), "shirts", json!({"spec": spec})).await.expect(200);
    assert_eq!(export["spec"], spec);
    let claims = json!([{"resource": "secrets", "all": true, "state": "Accepted"}]);
    let bound = fixture.create("a", &old(BINDINGS), binding("provider", claims)).await;
    assert_eq!(bound["status"]["appliedPermissionClaims"][0]["selector"], json!({"matchAll": true}));

    let restricted = json!([accepted("secrets", &["get"])]);
    fixture.create("b", BINDINGS, binding("provider", restricted.clone())).await;
    fixture.patch("b", &old(BINDINGS), "shirts", json!({"metadata": {"labels": {"a": "b"}}})).await.expect(200);
    assert_eq!(
        fixture.get("b", &format!("{BINDINGS}/shirts")).await.expect(200)["spec"]["permissionClaims"],
        restricted
    );

    let slice = json!({"metadata": {"name": "shirts"}, "spec": {"export": {"name": "shirts"}}});
    let slice = fixture.create("provider", "/apis/apis.kcp.io/v1alpha1/apiexportendpointslices", slice).await;
    assert_eq!(slice["status"]["endpoints"], json!([{"url": "/services/apiexport/provider/shirts"}]));
}

#[tokio::test]
async fn a_crd_in_the_group_that_was_stored_earlier_keeps_its_objects() {
    let store: Arc<dyn store::Store> = Arc::new(store::Memory::default());
    let start = async |sharing_kinds: Vec<_>| {
        let definitions = [apimachinery::builtin::definitions(), api::definitions(), sharing_kinds].concat();
        let builder = builder_on(Arc::clone(&store), definitions, Options::default(), registry::Options::default());
        Fixture { env: start_with(builder.await).await }
    };
    let mut own = crd("apibindings", "APIBinding");
    (own["metadata"]["name"], own["spec"]["group"]) = ("apibindings.apis.kcp.io".into(), "apis.kcp.io".into());
    (own["spec"]["scope"], own["spec"]["versions"][0]["name"]) = ("Cluster".into(), "v1alpha1".into());
    let path = "/apis/apis.kcp.io/v1alpha1/apibindings";
    let earlier = start(Vec::new()).await;
    earlier.env.create_cluster("a").await;
    let mut objects = Vec::new();
    for cluster in ["a", "root"] {
        earlier.create(cluster, CRDS, own.clone()).await;
        objects.push((
            cluster,
            earlier.create(cluster, path, json!({"metadata": {"name": "x"}, "spec": {"size": 1}})).await,
        ));
    }
    drop(earlier);

    let fixture = start(api::kcp::apis::definitions()).await;
    for (cluster, object) in objects {
        assert_eq!(fixture.get(cluster, &format!("{path}/x")).await.expect(200), object);
        fixture.patch(cluster, path, "x", json!({"spec": {"size": 2}})).await.expect(200);
        fixture.get(cluster, BINDINGS).await.expect(404);
        let discovery = fixture.get(cluster, "/apis/apis.kcp.io/v1alpha1").await.expect(200);
        let names = discovery["resources"].as_array().unwrap().iter().filter_map(|resource| resource["name"].as_str());
        assert_eq!(names.filter(|name| name.starts_with("apibindings")).count(), 1);
        fixture.get(cluster, "/openapi/v3/apis/apis.kcp.io/v1alpha1").await.expect(200);
    }
    fixture.env.create_cluster("b").await;
    fixture.export("b", json!([]), "system:clusters").await;
    fixture.create("b", BINDINGS, binding("", json!([]))).await;
    fixture.send("POST", "b", CRDS, own).await.expect_error(403, "would hide");
}
