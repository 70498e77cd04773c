//! Authentication with client certificates and tokens, and their scope of one cluster.
//!
//! The server hosts several clusters, including the operator's cluster `root`. `/clusters/<name>` selects one, and
//! `/clusters/*` reads all of them, which only in-process controllers may do. Purging a cluster deletes it for good.

use crate::support::{create_policy, get, post, send, start};
use apimachinery::auth::GROUP_MASTERS;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use controller_runtime::LogicalClusters as _;
use serde_json::{Value, json};
use test_support::WAIT_TIMEOUT;

const PODS: &str = "/api/v1/pods";

async fn request_token(admin: &impl controller_runtime::Transport, cluster: &str, spec: Value) -> String {
    let path = format!("/clusters/{cluster}/api/v1/namespaces/default/serviceaccounts/default/token");
    let response = post(admin, &path, json!({"spec": spec})).await;
    assert_eq!(response.status, 201, "{}", response.text());
    response.json()["status"]["token"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn a_certificate_is_valid_in_its_cluster_only() {
    let env = start().await;
    env.create_cluster("a").await;
    env.create_cluster("b").await;
    let admin = env.admin("a").await;
    assert_eq!(get(&admin, &format!("/clusters/a{PODS}")).await.status, 200);
    assert_eq!(get(&admin, PODS).await.status, 200, "the path should default to the credential's cluster");
    for other_cluster in ["b", "root", "none"] {
        assert_eq!(get(&admin, &format!("/clusters/{other_cluster}{PODS}")).await.status, 401, "{other_cluster}");
    }
    assert_eq!(get(&admin, &format!("/clusters/*{PODS}")).await.status, 403);
    post(&admin, "/api/v1/namespaces", json!({"metadata": {"name": "only-in-a"}})).await;
    assert_eq!(get(&admin, "/api/v1/namespaces/only-in-a").await.status, 200);
    assert_eq!(get(&env.admin("b").await, "/api/v1/namespaces/only-in-a").await.status, 404);
}

#[tokio::test]
async fn another_servers_certificate_is_rejected() {
    let (env, other) = (start().await, start().await);
    let foreign = other.credential("root", "admin", &[GROUP_MASTERS]).await;
    let client = env.with_certificate(&foreign);
    let response = get(&client, PODS).await;
    assert_eq!((response.status, response.json()["reason"].as_str()), (401, Some("Unauthorized")));
}

#[tokio::test]
async fn certificate_cannot_grant_controller_access() {
    let env = start().await;
    let client = env.user("root", "eve", &[apiserver::GROUP_CONTROLLERS, GROUP_MASTERS]).await;
    assert_eq!(get(&client, &format!("/clusters/*{PODS}")).await.status, 403);
    let local = env.local(&[apiserver::GROUP_CONTROLLERS, GROUP_MASTERS]);
    assert_eq!(get(&local, &format!("/clusters/*{PODS}")).await.status, 200);
    let non_controller = env.local(&[GROUP_MASTERS]);
    assert_eq!(get(&non_controller, &format!("/clusters/*{PODS}")).await.status, 403);
}

#[tokio::test]
async fn anonymous_users_can_read_only_health_and_version() {
    let env = start().await;
    let anonymous = env.anonymous();
    for public_path in ["/healthz", "/livez", "/readyz?verbose", "/version"] {
        assert_eq!(get(&anonymous, public_path).await.status, 200, "{public_path}");
    }
    for private_path in [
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
        let response = get(&anonymous, private_path).await;
        assert_eq!((response.status, response.json()["kind"].as_str()), (403, Some("Status")), "{private_path}");
        assert!(response.json()["message"].as_str().unwrap().contains("system:anonymous"), "{}", response.text());
    }
    assert_eq!(get(&anonymous, &format!("/clusters/*{PODS}")).await.status, 401);
    assert_eq!(get(&env.with_token("invalid"), "/version").await.status, 401);
}

/// Anonymous access lets external systems verify a cluster's ServiceAccount tokens.
#[tokio::test]
async fn rbac_can_grant_anonymous_access() {
    const JWKS_PATH: &str = "/openid/v1/jwks";
    let env = start().await;
    env.create_cluster("a").await;
    env.create_cluster("b").await;
    let (anonymous, admin) = (env.anonymous(), env.admin("a").await);
    assert_eq!(get(&anonymous, &format!("/clusters/a{JWKS_PATH}")).await.status, 403);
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
    for path in [JWKS_PATH, "/.well-known/openid-configuration"] {
        let wait_for_access = async {
            while get(&anonymous, &format!("/clusters/a{path}")).await.status != 200 {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(WAIT_TIMEOUT, wait_for_access).await.unwrap();
        assert_eq!(get(&anonymous, &format!("/clusters/b{path}")).await.status, 403);
    }
    assert_eq!(get(&anonymous, &format!("/clusters/a{PODS}")).await.status, 403);

    // Read access does not allow exec.
    let rules = json!([{"apiGroups": [""], "resources": ["pods", "pods/exec"], "verbs": ["get", "list"]}]);
    let role = json!({"metadata": {"name": "reader"}, "rules": rules});
    assert_eq!(post(&admin, "/clusters/a/apis/rbac.authorization.k8s.io/v1/clusterroles", role).await.status, 201);
    let reader_binding = json!({
        "metadata": {"name": "reader"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "reader"},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": "system:anonymous"}],
    });
    assert_eq!(post(&admin, bindings, reader_binding).await.status, 201);
    let wait_for_access = async {
        while get(&anonymous, &format!("/clusters/a{PODS}")).await.status != 200 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, wait_for_access).await.unwrap();
    let exec = "/clusters/a/api/v1/namespaces/default/pods/x/exec?command=sh";
    assert_eq!(get(&anonymous, exec).await.status, 403);
}

#[tokio::test]
async fn service_account_tokens_are_bound_to_their_cluster_and_audience() {
    let env = start().await;
    env.create_cluster("a").await;
    env.create_cluster("b").await;
    let admin = env.admin("a").await;
    let bearer = request_token(&admin, "a", json!({"expirationSeconds": 600})).await;
    let client = env.with_token(&bearer);
    let review = post(&client, "/apis/authentication.k8s.io/v1/selfsubjectreviews", json!({})).await.json();
    assert_eq!(review["status"]["userInfo"]["username"], "system:serviceaccount:default:default");
    assert_eq!(
        get(&client, "/api/v1/namespaces/default/pods").await.status,
        403,
        "the ServiceAccount should have no permissions"
    );
    for other_cluster in ["b", "root"] {
        assert_eq!(get(&client, &format!("/clusters/{other_cluster}/version")).await.status, 401);
    }
    let path = "/clusters/a/api/v1/namespaces/default/serviceaccounts/default/token";
    for invalid_request in [
        json!({"kind": "Pod"}),
        json!({"spec": {"audiences": "vault"}}),
        json!({"spec": {"audiences": [1]}}),
        json!({"spec": "x"}),
    ] {
        assert_eq!(post(&admin, path, invalid_request.clone()).await.status, 400, "{invalid_request}");
    }
    let other = request_token(&admin, "a", json!({"audiences": ["vault"]})).await;
    assert_eq!(get(&env.with_token(&other), "/version").await.status, 401, "a token for another audience should fail");
    let reviews = "/apis/authentication.k8s.io/v1/tokenreviews";
    let review = post(&admin, reviews, json!({"spec": {"token": other, "audiences": ["vault", "x"]}})).await.json();
    assert_eq!((&review["status"]["authenticated"], &review["status"]["audiences"]), (&json!(true), &json!(["vault"])));
    let review = post(&env.admin("b").await, reviews, json!({"spec": {"token": bearer}})).await.json();
    assert_eq!(review["status"]["authenticated"], json!(false), "another cluster's token should fail");
    let too_short = json!({"spec": {"expirationSeconds": 5}});
    let rejected = post(&admin, "/api/v1/namespaces/default/serviceaccounts/default/token", too_short).await;
    assert_eq!(rejected.status, 422, "{}", rejected.text());
}

#[tokio::test]
async fn token_is_invalid_after_its_bound_object_is_deleted() {
    let env = start().await;
    let admin = env.admin("root").await;
    let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let pod = post(&admin, "/api/v1/namespaces/default/pods", pod).await;
    assert_eq!(pod.status, 201, "{}", pod.text());
    let uid = pod.json()["metadata"]["uid"].clone();
    let reference = json!({"kind": "Pod", "apiVersion": "v1", "name": "p", "uid": uid});
    let bound = env.with_token(&request_token(&admin, "root", json!({"boundObjectRef": reference})).await);
    let unbound = env.with_token(&request_token(&admin, "root", json!({})).await);
    assert_eq!((get(&bound, "/version").await.status, get(&unbound, "/version").await.status), (200, 200));
    let deleted = send(&admin, "DELETE", "/api/v1/namespaces/default/pods/p?gracePeriodSeconds=0", Value::Null).await;
    assert_eq!(deleted.status, 200, "{}", deleted.text());
    assert_eq!((get(&bound, "/version").await.status, get(&unbound, "/version").await.status), (401, 200));
    let deleted = send(&admin, "DELETE", "/api/v1/namespaces/default/serviceaccounts/default", Value::Null).await;
    assert_eq!(deleted.status, 200, "{}", deleted.text());
    assert_eq!(get(&unbound, "/version").await.status, 401);
}

#[tokio::test]
async fn a_purged_clusters_credentials_are_rejected() {
    let env = start().await;
    env.create_cluster("a").await;
    let admin = env.admin("a").await;
    let bearer = env.with_token(&request_token(&admin, "a", json!({})).await);
    assert_eq!((get(&admin, PODS).await.status, get(&bearer, "/version").await.status), (200, 200));
    let administration = env.server.administration();
    administration.purge("a").await.unwrap();
    assert_eq!((get(&admin, PODS).await.status, get(&bearer, "/version").await.status), (401, 401));
    assert_eq!(get(&env.anonymous(), "/clusters/a/version").await.status, 404);
    let error = administration.ready("a").await.unwrap_err();
    assert!(matches!(error, controller_runtime::LogicalClusterError::NotFound(_)), "{error}");
    administration.purge("a").await.unwrap();
    administration.purge("never-was").await.unwrap();
    assert_eq!(get(&env.admin("root").await, PODS).await.status, 200);
}

/// Admission policies apply to TokenRequests although they are not stored.
#[tokio::test]
async fn tokens_are_subject_to_admission() {
    let env = start().await;
    let admin = env.admin("root").await;
    let resources = ["serviceaccounts/token"];
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": resources});
    let spec = json!({
        "matchConstraints": {"resourceRules": [rule]},
        "validations": [{
            "expression": "object.spec.expirationSeconds <= 3600 || request.name != 'default'", "message": "too long",
        }],
    });
    create_policy(&admin, "short", spec, &["Deny"]).await;
    request_token(&admin, "root", json!({})).await;
    let path = "/api/v1/namespaces/default/serviceaccounts/default/token";
    let rejected = post(&admin, path, json!({"spec": {"expirationSeconds": 7200}})).await;
    let error_text = "serviceaccounts \"default\" is forbidden: ValidatingAdmissionPolicy 'short' with binding 'short' denied \
               request: too long";
    assert_eq!((rejected.status, rejected.json()["message"].as_str()), (422, Some(error_text)));
}

#[tokio::test]
async fn secret_token_is_valid_while_secret_and_service_account_exist() {
    let env = start().await;
    env.create_cluster("a").await;
    let admin = env.admin("a").await;
    let secrets = "/api/v1/namespaces/default/secrets";
    let account = json!({"metadata": {"name": "ci"}});
    assert_eq!(post(&admin, "/api/v1/namespaces/default/serviceaccounts", account).await.status, 201);
    let token_secret = |name: &str| {
        json!({"metadata": {"name": name, "annotations": {"kubernetes.io/service-account.name": "ci"}},
            "type": "kubernetes.io/service-account-token"})
    };
    let decoded_value = |secret: &Value, key: &str| {
        let bytes = STANDARD.decode(secret["data"][key].as_str().unwrap()).unwrap();
        String::from_utf8(bytes).unwrap()
    };
    let created = post(&admin, secrets, token_secret("one")).await;
    assert_eq!(created.status, 201, "{}", created.text());
    let (first_secret, second_secret) = (created.json(), post(&admin, secrets, token_secret("two")).await.json());
    assert_eq!(
        (decoded_value(&first_secret, "ca.crt"), decoded_value(&first_secret, "namespace")),
        (env.ca_pem(), "default".to_owned())
    );
    assert!(first_secret["metadata"]["annotations"]["kubernetes.io/service-account.uid"].is_string());
    let (first, second) = (
        env.with_token(&decoded_value(&first_secret, "token")),
        env.with_token(&decoded_value(&second_secret, "token")),
    );
    let review = post(&first, "/apis/authentication.k8s.io/v1/selfsubjectreviews", json!({})).await.json();
    assert_eq!(review["status"]["userInfo"]["username"], "system:serviceaccount:default:ci");

    // Removing the token from its Secret issues a new one and invalidates the old one.
    let path = format!("{secrets}/one");
    let renewed = send(&admin, "PATCH", &path, json!({"data": {"token": null}})).await.json();
    let renewed = env.with_token(&decoded_value(&renewed, "token"));
    assert_eq!((get(&first, "/version").await.status, get(&renewed, "/version").await.status), (401, 200));
    assert_eq!(send(&admin, "DELETE", &path, Value::Null).await.status, 200);
    assert_eq!((get(&renewed, "/version").await.status, get(&second, "/version").await.status), (401, 200));
    let deleted = send(&admin, "DELETE", "/api/v1/namespaces/default/serviceaccounts/ci", Value::Null).await;
    assert_eq!((deleted.status, get(&second, "/version").await.status), (200, 401));

    // Without the ServiceAccount, no token is filled in. A controller deletes such Secrets.
    assert!(post(&admin, secrets, token_secret("three")).await.json()["data"].is_null());
    let nameless = json!({"metadata": {"name": "four"}, "type": "kubernetes.io/service-account-token"});
    assert_eq!(post(&admin, secrets, nameless).await.status, 422);
}
