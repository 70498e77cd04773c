//! Who a credential makes somebody, and where.

use crate::support::{PATIENCE, enforce, get, post, send, start};
use apimachinery::auth::GROUP_MASTERS;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use controller_runtime::LogicalClusters as _;
use serde_json::{Value, json};

const PODS: &str = "/api/v1/pods";

async fn token(admin: &impl controller_runtime::Transport, cluster: &str, spec: Value) -> String {
    let path = format!("/clusters/{cluster}/api/v1/namespaces/default/serviceaccounts/default/token");
    let answer = post(admin, &path, json!({"spec": spec})).await;
    assert_eq!(answer.status, 201, "{}", answer.text());
    answer.json()["status"]["token"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn a_certificate_is_valid_in_its_cluster_only() {
    let running = start().await;
    running.create_cluster("a").await;
    running.create_cluster("b").await;
    let admin = running.admin("a").await;
    assert_eq!(get(&admin, &format!("/clusters/a{PODS}")).await.status, 200);
    assert_eq!(get(&admin, PODS).await.status, 200, "without prefix it is the credential's cluster");
    for elsewhere in ["b", "root", "none"] {
        assert_eq!(get(&admin, &format!("/clusters/{elsewhere}{PODS}")).await.status, 401, "{elsewhere}");
    }
    assert_eq!(get(&admin, &format!("/clusters/*{PODS}")).await.status, 403);
    post(&admin, "/api/v1/namespaces", json!({"metadata": {"name": "only-in-a"}})).await;
    assert_eq!(get(&admin, "/api/v1/namespaces/only-in-a").await.status, 200);
    assert_eq!(get(&running.admin("b").await, "/api/v1/namespaces/only-in-a").await.status, 404);
}

#[tokio::test]
async fn another_servers_certificate_is_refused() {
    let (running, other) = (start().await, start().await);
    let foreign = other.credential("root", "admin", &[GROUP_MASTERS]).await;
    let client = running.with_certificate(&foreign);
    let answer = get(&client, PODS).await;
    assert_eq!((answer.status, answer.json()["reason"].as_str()), (401, Some("Unauthorized")));
}

#[tokio::test]
async fn nobody_is_a_controller_by_certificate() {
    let running = start().await;
    let client = running.user("root", "eve", &[apiserver::GROUP_CONTROLLERS, GROUP_MASTERS]).await;
    assert_eq!(get(&client, &format!("/clusters/*{PODS}")).await.status, 403);
    let local = running.local(&[apiserver::GROUP_CONTROLLERS, GROUP_MASTERS]);
    assert_eq!(get(&local, &format!("/clusters/*{PODS}")).await.status, 200);
    let plain = running.local(&[GROUP_MASTERS]);
    assert_eq!(get(&plain, &format!("/clusters/*{PODS}")).await.status, 403);
}

#[tokio::test]
async fn anonymous() {
    let running = start().await;
    let anonymous = running.anonymous();
    for open in ["/healthz", "/livez", "/readyz?verbose", "/version"] {
        assert_eq!(get(&anonymous, open).await.status, 200, "{open}");
    }
    for closed in [
        PODS,
        "/",
        "/api",
        "/apis",
        "/apis/apps/v1",
        "/openapi/v2",
        "/openapi/v3",
        "/metrics",
        "/apis/apps/v1/deployments",
    ] {
        let answer = get(&anonymous, closed).await;
        assert_eq!((answer.status, answer.json()["kind"].as_str()), (403, Some("Status")), "{closed}");
        assert!(answer.json()["message"].as_str().unwrap().contains("system:anonymous"), "{}", answer.text());
    }
    assert_eq!(get(&anonymous, &format!("/clusters/*{PODS}")).await.status, 401);
    assert_eq!(get(&running.with_token("rubbish"), "/version").await.status, 401);
}

/// As is done to have others verify the tokens of a cluster's ServiceAccounts.
#[tokio::test]
async fn strangers_may_do_what_is_granted_to_them() {
    const KEYS: &str = "/openid/v1/jwks";
    let running = start().await;
    running.create_cluster("a").await;
    running.create_cluster("b").await;
    let (anonymous, admin) = (running.anonymous(), running.admin("a").await);
    assert_eq!(get(&anonymous, &format!("/clusters/a{KEYS}")).await.status, 403);
    let binding = json!({
        "metadata": {"name": "issuer-for-everybody"},
        "roleRef": {
            "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole",
            "name": "system:service-account-issuer-discovery",
        },
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "Group", "name": "system:unauthenticated"}],
    });
    let bindings = "/clusters/a/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";
    assert_eq!(post(&admin, bindings, binding).await.status, 201);
    for path in [KEYS, "/.well-known/openid-configuration"] {
        let granted = async {
            while get(&anonymous, &format!("/clusters/a{path}")).await.status != 200 {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(PATIENCE, granted).await.unwrap();
        assert_eq!(get(&anonymous, &format!("/clusters/b{path}")).await.status, 403);
    }
    assert_eq!(get(&anonymous, &format!("/clusters/a{PODS}")).await.status, 403);

    // To read Pods is not to enter them.
    let rules = json!([{"apiGroups": [""], "resources": ["pods", "pods/exec"], "verbs": ["get", "list"]}]);
    let role = json!({"metadata": {"name": "look"}, "rules": rules});
    assert_eq!(post(&admin, "/clusters/a/apis/rbac.authorization.k8s.io/v1/clusterroles", role).await.status, 201);
    let look = json!({
        "metadata": {"name": "look"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "look"},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": "system:anonymous"}],
    });
    assert_eq!(post(&admin, bindings, look).await.status, 201);
    let seen = async {
        while get(&anonymous, &format!("/clusters/a{PODS}")).await.status != 200 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(PATIENCE, seen).await.unwrap();
    let exec = "/clusters/a/api/v1/namespaces/default/pods/x/exec?command=sh";
    assert_eq!(get(&anonymous, exec).await.status, 403);
}

#[tokio::test]
async fn service_account_tokens() {
    let running = start().await;
    running.create_cluster("a").await;
    running.create_cluster("b").await;
    let admin = running.admin("a").await;
    let bearer = token(&admin, "a", json!({"expirationSeconds": 600})).await;
    let client = running.with_token(&bearer);
    let review = post(&client, "/apis/authentication.k8s.io/v1/selfsubjectreviews", json!({})).await.json();
    assert_eq!(review["status"]["userInfo"]["username"], "system:serviceaccount:default:default");
    assert_eq!(get(&client, "/api/v1/namespaces/default/pods").await.status, 403, "it has no rights of its own");
    for elsewhere in ["b", "root"] {
        assert_eq!(get(&client, &format!("/clusters/{elsewhere}/version")).await.status, 401);
    }
    let path = "/clusters/a/api/v1/namespaces/default/serviceaccounts/default/token";
    for wrong in [
        json!({"kind": "Pod"}),
        json!({"spec": {"audiences": "vault"}}),
        json!({"spec": {"audiences": [1]}}),
        json!({"spec": "x"}),
    ] {
        assert_eq!(post(&admin, path, wrong.clone()).await.status, 400, "{wrong}");
    }
    let other = token(&admin, "a", json!({"audiences": ["vault"]})).await;
    assert_eq!(get(&running.with_token(&other), "/version").await.status, 401, "for another audience");
    let reviews = "/apis/authentication.k8s.io/v1/tokenreviews";
    let review = post(&admin, reviews, json!({"spec": {"token": other, "audiences": ["vault", "x"]}})).await.json();
    assert_eq!((&review["status"]["authenticated"], &review["status"]["audiences"]), (&json!(true), &json!(["vault"])));
    let review = post(&running.admin("b").await, reviews, json!({"spec": {"token": bearer}})).await.json();
    assert_eq!(review["status"]["authenticated"], json!(false), "of another cluster");
    let short = json!({"spec": {"expirationSeconds": 5}});
    let refused = post(&admin, "/api/v1/namespaces/default/serviceaccounts/default/token", short).await;
    assert_eq!(refused.status, 422, "{}", refused.text());
}

#[tokio::test]
async fn tokens_end_with_what_they_are_bound_to() {
    let running = start().await;
    let admin = running.admin("root").await;
    let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let pod = post(&admin, "/api/v1/namespaces/default/pods", pod).await;
    assert_eq!(pod.status, 201, "{}", pod.text());
    let uid = pod.json()["metadata"]["uid"].clone();
    let reference = json!({"kind": "Pod", "apiVersion": "v1", "name": "p", "uid": uid});
    let bound = running.with_token(&token(&admin, "root", json!({"boundObjectRef": reference})).await);
    let free = running.with_token(&token(&admin, "root", json!({})).await);
    assert_eq!((get(&bound, "/version").await.status, get(&free, "/version").await.status), (200, 200));
    let gone = send(&admin, "DELETE", "/api/v1/namespaces/default/pods/p?gracePeriodSeconds=0", Value::Null).await;
    assert_eq!(gone.status, 200, "{}", gone.text());
    assert_eq!((get(&bound, "/version").await.status, get(&free, "/version").await.status), (401, 200));
    let gone = send(&admin, "DELETE", "/api/v1/namespaces/default/serviceaccounts/default", Value::Null).await;
    assert_eq!(gone.status, 200, "{}", gone.text());
    assert_eq!(get(&free, "/version").await.status, 401);
}

#[tokio::test]
async fn a_purged_clusters_credentials_are_refused() {
    let running = start().await;
    running.create_cluster("a").await;
    let admin = running.admin("a").await;
    let bearer = running.with_token(&token(&admin, "a", json!({})).await);
    assert_eq!((get(&admin, PODS).await.status, get(&bearer, "/version").await.status), (200, 200));
    let administration = running.server.administration();
    administration.purge("a").await.unwrap();
    assert_eq!((get(&admin, PODS).await.status, get(&bearer, "/version").await.status), (401, 401));
    assert_eq!(get(&running.anonymous(), "/clusters/a/version").await.status, 404);
    assert!(administration.ready("a").await.is_err());
    administration.purge("a").await.unwrap();
    administration.purge("never-was").await.unwrap();
    assert_eq!(get(&running.admin("root").await, PODS).await.status, 200);
}

/// A token is made and not kept, which policies may refuse all the same.
#[tokio::test]
async fn tokens_are_subject_to_admission() {
    let running = start().await;
    let admin = running.admin("root").await;
    let resources = ["serviceaccounts/token"];
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": resources});
    let spec = json!({
        "matchConstraints": {"resourceRules": [rule]},
        "validations": [{
            "expression": "object.spec.expirationSeconds <= 3600 || request.name != 'default'", "message": "too long",
        }],
    });
    enforce(&admin, "short", spec, &["Deny"]).await;
    token(&admin, "root", json!({})).await;
    let path = "/api/v1/namespaces/default/serviceaccounts/default/token";
    let refused = post(&admin, path, json!({"spec": {"expirationSeconds": 7200}})).await;
    let why = "serviceaccounts \"default\" is forbidden: ValidatingAdmissionPolicy 'short' with binding 'short' denied \
               request: too long";
    assert_eq!((refused.status, refused.json()["message"].as_str()), (422, Some(why)));
}

#[tokio::test]
async fn a_secret_of_an_account_holds_a_token_for_as_long_as_both_are_there() {
    let running = start().await;
    running.create_cluster("a").await;
    let admin = running.admin("a").await;
    let secrets = "/api/v1/namespaces/default/secrets";
    let account = json!({"metadata": {"name": "ci"}});
    assert_eq!(post(&admin, "/api/v1/namespaces/default/serviceaccounts", account).await.status, 201);
    let wanted = |name: &str| {
        json!({"metadata": {"name": name, "annotations": {"kubernetes.io/service-account.name": "ci"}},
            "type": "kubernetes.io/service-account-token"})
    };
    let text = |secret: &Value, key: &str| {
        let bytes = STANDARD.decode(secret["data"][key].as_str().unwrap()).unwrap();
        String::from_utf8(bytes).unwrap()
    };
    let made = post(&admin, secrets, wanted("one")).await;
    assert_eq!(made.status, 201, "{}", made.text());
    let (one, two) = (made.json(), post(&admin, secrets, wanted("two")).await.json());
    assert_eq!((text(&one, "ca.crt"), text(&one, "namespace")), (running.authority(), "default".to_owned()));
    assert!(one["metadata"]["annotations"]["kubernetes.io/service-account.uid"].is_string());
    let (first, second) = (running.with_token(&text(&one, "token")), running.with_token(&text(&two, "token")));
    let review = post(&first, "/apis/authentication.k8s.io/v1/selfsubjectreviews", json!({})).await.json();
    assert_eq!(review["status"]["userInfo"]["username"], "system:serviceaccount:default:ci");

    // Whoever takes a token out of its Secret gets another, and the old one is worth nothing.
    let path = format!("{secrets}/one");
    let renewed = send(&admin, "PATCH", &path, json!({"data": {"token": null}})).await.json();
    let renewed = running.with_token(&text(&renewed, "token"));
    assert_eq!((get(&first, "/version").await.status, get(&renewed, "/version").await.status), (401, 200));
    assert_eq!(send(&admin, "DELETE", &path, Value::Null).await.status, 200);
    assert_eq!((get(&renewed, "/version").await.status, get(&second, "/version").await.status), (401, 200));
    let gone = send(&admin, "DELETE", "/api/v1/namespaces/default/serviceaccounts/ci", Value::Null).await;
    assert_eq!((gone.status, get(&second, "/version").await.status), (200, 401));

    // Without an account there is nothing to fill; a controller deletes it.
    assert!(post(&admin, secrets, wanted("three")).await.json()["data"].is_null());
    let nameless = json!({"metadata": {"name": "four"}, "type": "kubernetes.io/service-account-token"});
    assert_eq!(post(&admin, secrets, nameless).await.status, 422);
}
