//! RBAC authorization, access reviews, escalation prevention and impersonation.

use crate::support::{get, post, send, send_with, start};
use bytes::Bytes;
use serde_json::{Value, json};
use test_support::WAIT_TIMEOUT;

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";

fn role(name: &str, verbs: &[&str], resources: &[&str]) -> Value {
    json!({"metadata": {"name": name}, "rules": [{"apiGroups": [""], "verbs": verbs, "resources": resources}]})
}

fn binding(name: &str, kind: &str, role: &str, user: &str) -> Value {
    json!({
        "metadata": {"name": name},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": kind, "name": role},
        "subjects": [{"kind": "User", "name": user}],
    })
}

#[tokio::test]
async fn role_binding_grants_access_until_deleted() {
    let env = start().await;
    env.create_cluster("a").await;
    let admin = env.admin("a").await;
    let ann = env.user("a", "ann", &[]).await;
    let pods = "/api/v1/namespaces/default/pods";
    let rejected = get(&ann, pods).await;
    assert_eq!(rejected.status, 403);
    assert_eq!(
        rejected.json()["message"],
        r#"pods is forbidden: User "ann" cannot list resource "pods" in API group "" in the namespace "default""#
    );
    let created =
        post(&admin, &format!("{RBAC}/namespaces/default/rolebindings"), binding("b", "ClusterRole", "view", "ann"))
            .await;
    assert_eq!(created.status, 201, "{}", created.text());
    let wait_for_status = async |status: u16| {
        tokio::time::timeout(WAIT_TIMEOUT, async {
            while get(&ann, pods).await.status != status {
                tokio::task::yield_now().await;
            }
        })
        .await
        .unwrap();
    };
    wait_for_status(200).await;
    assert_eq!(get(&ann, "/api/v1/namespaces/kube-system/pods").await.status, 403);
    assert_eq!(get(&ann, "/api/v1/namespaces/default/secrets").await.status, 403);
    assert_eq!(send(&ann, "DELETE", &format!("{pods}/x"), Value::Null).await.status, 403);
    let deleted = send(&admin, "DELETE", &format!("{RBAC}/namespaces/default/rolebindings/b"), Value::Null).await;
    assert_eq!(deleted.status, 200);
    wait_for_status(403).await;
}

#[tokio::test]
async fn access_reviews_report_the_users_permissions() {
    let env = start().await;
    let admin = env.admin("root").await;
    let ann = env.user("root", "ann", &["team"]).await;
    post(&admin, &format!("{RBAC}/namespaces/default/rolebindings"), binding("b", "ClusterRole", "edit", "ann")).await;
    let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    let table = [
        (json!({"verb": "create", "resource": "pods", "namespace": "default"}), true),
        (json!({"verb": "create", "resource": "pods", "namespace": "other"}), false),
        (
            json!({"verb": "update", "group": "apps", "resource": "deployments", "subresource": "scale", "namespace": "default"}),
            true,
        ),
        (json!({"verb": "get", "resource": "nodes"}), false),
    ];
    for (attributes, allowed) in table {
        let response = post(&ann, path, json!({"spec": {"resourceAttributes": attributes}})).await;
        assert_eq!(response.status, 201, "{}", response.text());
        assert_eq!(response.json()["status"]["allowed"], allowed, "{attributes}");
        let spec = json!({"resourceAttributes": attributes, "user": "ann"});
        let response = post(&admin, "/apis/authorization.k8s.io/v1/subjectaccessreviews", json!({"spec": spec})).await;
        assert_eq!(response.json()["status"]["allowed"], allowed, "{attributes}");
    }
    let selector = json!({"rawSelector": "a=b", "requirements": [{"key": "a", "operator": "Exists"}]});
    let attributes = json!({"verb": "list", "resource": "pods", "labelSelector": selector});
    let response = post(&ann, path, json!({"spec": {"resourceAttributes": attributes}})).await;
    assert_eq!(
        (response.status, response.json()["message"].as_str()),
        (
            422,
            Some(
                ".authorization.k8s.io \"\" is invalid: spec.resourceAttributes.labelSelector.rawSelector: Invalid value: \
                 \"a=b\": may not specified at the same time as requirements"
            )
        )
    );
    let path_review = json!({"spec": {"nonResourceAttributes": {"verb": "get", "path": "/healthz"}}});
    assert_eq!(post(&ann, path, path_review).await.json()["status"]["allowed"], true);
    assert_eq!(post(&ann, path, json!({"spec": {}})).await.status, 400);
    let subject = json!({"spec": {"user": "x", "nonResourceAttributes": {"verb": "get", "path": "/"}}});
    assert_eq!(post(&ann, "/apis/authorization.k8s.io/v1/subjectaccessreviews", subject).await.status, 403);
    let rules =
        post(&ann, "/apis/authorization.k8s.io/v1/selfsubjectrulesreviews", json!({"spec": {"namespace": "default"}}))
            .await
            .json();
    let covers = |resource: &str| {
        let rules = rules["status"]["resourceRules"].as_array().unwrap().iter();
        rules.flat_map(|r| r["resources"].as_array().unwrap()).any(|r| r == resource)
    };
    assert!(covers("pods") && covers("selfsubjectaccessreviews") && !covers("nodes"));
    let review = post(&ann, "/apis/authentication.k8s.io/v1/selfsubjectreviews", json!({})).await.json();
    let user = &review["status"]["userInfo"];
    assert_eq!((&user["username"], &user["groups"]), (&json!("ann"), &json!(["team", "system:authenticated"])));
    let credential = user["extra"]["authentication.kubernetes.io/credential-id"][0].as_str().unwrap();
    assert!(credential.starts_with("X509SHA256="), "{credential}");
}

#[tokio::test]
async fn privilege_escalation_is_prevented() {
    let env = start().await;
    let admin = env.admin("root").await;
    let ann = env.user("root", "ann", &[]).await;
    post(&admin, &format!("{RBAC}/namespaces/default/rolebindings"), binding("b", "ClusterRole", "admin", "ann")).await;
    let (roles, bindings) =
        (format!("{RBAC}/namespaces/default/roles"), format!("{RBAC}/namespaces/default/rolebindings"));
    let rejected = post(&ann, &roles, role("all", &["*"], &["*"])).await;
    assert_eq!(rejected.status, 403);
    assert!(rejected.text().contains("attempting to grant RBAC permissions not currently held"), "{}", rejected.text());
    assert_eq!(get(&admin, &format!("{roles}/all")).await.status, 404, "nothing was written");
    let created = post(&ann, &roles, role("pods", &["get"], &["pods"])).await;
    assert_eq!(created.status, 201, "{}", created.text());
    let wildcard_rules = json!({"rules": [{"apiGroups": ["*"], "verbs": ["*"], "resources": ["*"]}]});
    assert_eq!(send(&ann, "PATCH", &format!("{roles}/pods"), wildcard_rules).await.status, 403);
    let labels = json!({"metadata": {"labels": {"a": "b"}}});
    assert_eq!(send(&ann, "PATCH", &format!("{roles}/pods"), labels).await.status, 200);
    assert_eq!(post(&ann, &bindings, binding("c", "ClusterRole", "cluster-admin", "ann")).await.status, 403);
    assert_eq!(post(&ann, &bindings, binding("c", "Role", "pods", "bob")).await.status, 201);
    assert_eq!(post(&admin, &roles, role("all", &["*"], &["*"])).await.status, 201);

    let cluster_roles = format!("{RBAC}/clusterroles");
    let editor = json!({"metadata": {"name": "editor"}, "rules": [
        {"apiGroups": ["rbac.authorization.k8s.io"], "verbs": ["get", "patch"], "resources": ["clusterroles"]}]});
    assert_eq!(post(&admin, &cluster_roles, editor).await.status, 201);
    let bound =
        post(&admin, &format!("{RBAC}/clusterrolebindings"), binding("e", "ClusterRole", "editor", "ann")).await;
    assert_eq!(bound.status, 201, "{}", bound.text());
    let aggregated = json!({"metadata": {"labels": {"rbac.authorization.k8s.io/aggregate-to-view": "true"}}});
    let path = format!("{cluster_roles}/cluster-admin");
    assert_eq!(
        send(&ann, "PATCH", &path, aggregated).await.status,
        403,
        "an aggregation label would escalate the view role"
    );
    for role in ["view", "edit", "admin"] {
        let status = post(&ann, &bindings, binding(role, "ClusterRole", role, "bob")).await.status;
        assert_eq!(status, 201, "a user with all permissions of {role} may bind it");
    }
}

#[tokio::test]
async fn impersonation_requires_permission_and_replaces_the_user() {
    let env = start().await;
    let admin = env.admin("root").await;
    let ann = env.user("root", "ann", &[]).await;
    let account = "system:serviceaccount:default:default";
    let reviews = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    let body = || Bytes::from_static(b"{}");
    let review = send_with(&admin, "POST", reviews, &[("impersonate-user", account)], body()).await;
    assert_eq!(review.json()["status"]["userInfo"]["username"], account, "{}", review.text());
    let extra = [("impersonate-user", "bob"), ("impersonate-extra-example.com%2fscopes", "view")];
    let review = send_with(&admin, "POST", reviews, &extra, body()).await;
    assert_eq!(
        review.json()["status"]["userInfo"]["extra"],
        json!({"example.com/scopes": ["view"]}),
        "{}",
        review.text()
    );
    let pods = "/api/v1/namespaces/default/pods";
    let rejected = send_with(&admin, "GET", pods, &[("impersonate-user", account)], Bytes::new()).await;
    assert_eq!(rejected.status, 403, "only the impersonated user's permissions apply");
    for headers in [
        &[("impersonate-user", account)][..],
        &[("impersonate-user", "admin"), ("impersonate-group", "system:masters")],
    ] {
        let rejected = send_with(&ann, "GET", "/version", headers, Bytes::new()).await;
        assert_eq!(rejected.status, 403, "{}", rejected.text());
        let anonymous = send_with(&env.anonymous(), "GET", "/version", headers, Bytes::new()).await;
        assert_eq!(anonymous.status, 403, "{}", anonymous.text());
    }
    let without_user = send_with(&admin, "GET", "/version", &[("impersonate-group", "g")], Bytes::new()).await;
    assert_eq!(without_user.status, 400);
    post(&admin, &format!("{RBAC}/namespaces/default/rolebindings"), binding("b", "ClusterRole", "edit", "ann")).await;
    let allowed = async || send_with(&ann, "POST", reviews, &[("impersonate-user", account)], body()).await.status;
    tokio::time::timeout(WAIT_TIMEOUT, async {
        while allowed().await != 201 {
            tokio::task::yield_now().await;
        }
    })
    .await
    .unwrap();
}

#[tokio::test]
async fn create_by_apply_requires_the_create_verb() {
    let env = start().await;
    env.create_cluster("a").await;
    let admin = env.admin("a").await;
    let ann = env.user("a", "ann", &[]).await;
    post(&admin, &format!("{RBAC}/clusterroles"), role("patcher", &["patch", "get"], &["configmaps"])).await;
    post(&admin, &format!("{RBAC}/clusterrolebindings"), binding("b", "ClusterRole", "patcher", "ann")).await;
    let apply = async |name: &str| {
        let path = format!("/api/v1/namespaces/default/configmaps/{name}?fieldManager=ann");
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"k": "v"}});
        let body = Bytes::from(object.to_string());
        send_with(&ann, "PATCH", &path, &[("content-type", "application/apply-patch+yaml")], body).await
    };
    let path = "/api/v1/namespaces/default/configmaps";
    post(&admin, path, json!({"metadata": {"name": "there"}})).await;
    tokio::time::timeout(WAIT_TIMEOUT, async {
        while get(&ann, &format!("{path}/there")).await.status != 200 {
            tokio::task::yield_now().await;
        }
    })
    .await
    .unwrap();
    let applied = apply("there").await;
    assert_eq!((applied.status, &applied.json()["data"]["k"]), (200, &json!("v")), "{}", applied.text());
    let rejected = apply("absent").await;
    assert_eq!(rejected.status, 403);
    assert_eq!(
        rejected.json()["message"],
        "configmaps \"absent\" is forbidden: User \"ann\" cannot create resource \"configmaps\" in API group \"\" in \
         the namespace \"default\""
    );
    assert_eq!(get(&admin, &format!("{path}/absent")).await.status, 404);
}

#[tokio::test]
async fn create_by_update_requires_the_create_verb() {
    let env = start().await;
    env.create_cluster("a").await;
    let admin = env.admin("a").await;
    let ann = env.user("a", "ann", &[]).await;
    let path = "/api/v1/namespaces/default/limitranges";
    let object = |name: &str| json!({"metadata": {"name": name}, "spec": {"limits": []}});
    post(&admin, path, object("there")).await;
    post(&admin, &format!("{RBAC}/clusterroles"), role("updater", &["update", "get"], &["limitranges"])).await;
    post(&admin, &format!("{RBAC}/clusterrolebindings"), binding("b", "ClusterRole", "updater", "ann")).await;
    tokio::time::timeout(WAIT_TIMEOUT, async {
        while get(&ann, &format!("{path}/there")).await.status != 200 {
            tokio::task::yield_now().await;
        }
    })
    .await
    .unwrap();
    let update = async |name: &str| {
        let body = Bytes::from(object(name).to_string());
        send_with(&ann, "PUT", &format!("{path}/{name}"), &[("content-type", "application/json")], body).await
    };
    assert_eq!(update("there").await.status, 200);
    let rejected = update("absent").await;
    assert_eq!(rejected.status, 403);
    assert_eq!(
        rejected.json()["message"],
        "limitranges \"absent\" is forbidden: User \"ann\" cannot create resource \"limitranges\" in API group \"\" in \
         the namespace \"default\""
    );
    assert_eq!(get(&admin, &format!("{path}/absent")).await.status, 404);
}
