//! Key rotation, with two servers that share a store. One of them rotates, and the other must follow.

use crate::support::{TestResponse, TestServer, get, post, send, start, start_pair};
use apimachinery::auth::GROUP_MASTERS;
use controller_runtime::{HttpOptions, HttpTransport, Transport};
use serde_json::{Value, json};
use std::sync::Arc;
use test_support::eventually_true;

const NAMESPACE: &str = "/clusters/a/api/v1/namespaces/default";

async fn start_servers() -> [TestServer; 2] {
    let servers = start_pair(&(Arc::new(store::Memory::default()) as Arc<dyn store::Store>)).await;
    servers[0].create_cluster("a").await;
    servers
}

async fn pki(env: &TestServer, path: &str) -> TestResponse {
    post(&env.local(&[GROUP_MASTERS]), &format!("/pki/{path}"), json!({})).await
}

async fn token(env: &TestServer) -> String {
    let path = format!("{NAMESPACE}/serviceaccounts/default/token");
    post(&env.local(&[GROUP_MASTERS]), &path, json!({})).await.json()["status"]["token"].as_str().unwrap().to_owned()
}

async fn status(client: &impl Transport) -> u16 {
    get(client, "/clusters/a/api").await.status
}

async fn published_key_ids(env: &TestServer) -> Value {
    let keys = get(&env.local(&[GROUP_MASTERS]), "/clusters/a/openid/v1/jwks").await.json();
    keys["keys"].as_array().unwrap().iter().map(|key| key["kid"].clone()).collect()
}

#[tokio::test]
async fn old_tokens_are_valid_until_their_key_is_retired() {
    let [first, second] = start_servers().await;
    let local = first.local(&[GROUP_MASTERS]);
    let secret = json!({
        "metadata": {"name": "robot", "annotations": {"kubernetes.io/service-account.name": "default"}},
        "type": "kubernetes.io/service-account-token",
    });
    assert_eq!(post(&local, &format!("{NAMESPACE}/secrets"), secret).await.status, 201);
    let old = second.with_token(&token(&first).await);
    assert_eq!(status(&old).await, 200);

    let rotated = pki(&first, "token-key/rotate").await.json();
    let new = second.with_token(&token(&first).await);
    assert_eq!((status(&new).await, status(&old).await), (200, 200));
    assert_eq!(published_key_ids(&second).await, rotated["trusted"]);
    assert_eq!(rotated["trusted"].as_array().unwrap().len(), 2);
    assert!(pki(&second, "token-key/rotate").await.text().contains("retire the old key first"));

    let refused = pki(&first, "token-key/retire").await;
    assert!(refused.status == 409 && refused.text().contains("Secret default/robot in a"), "{}", refused.text());
    send(&local, "PATCH", &format!("{NAMESPACE}/secrets/robot"), json!({"data": {"token": null}})).await;
    assert_eq!(pki(&first, "token-key/retire").await.status, 200);
    eventually_true("the old credential to be rejected", async || status(&old).await == 401).await;
    assert_eq!(status(&new).await, 200);
    assert_eq!(published_key_ids(&second).await, json!([rotated["signing"]]));
    assert!(pki(&first, "token-key/retire").await.text().contains("rotate the key first"));
}

#[tokio::test]
async fn the_old_serving_ca_signs_until_it_is_retired() {
    let [first, second] = start_servers().await;
    let can_connect = async |bundle: &str| {
        let client = HttpTransport::new(HttpOptions::new(format!("https://{}", second.address), bundle)).unwrap();
        client.send(http::Request::get("/livez").body(Default::default()).unwrap()).await.is_ok()
    };
    let published_bundle = async || {
        let path = format!("{NAMESPACE}/configmaps/kube-root-ca.crt");
        get(&second.local(&[GROUP_MASTERS]), &path).await.json()["data"]["ca.crt"].clone()
    };
    let old = first.ca_pem();
    assert_eq!(pki(&first, "serving-ca/rotate").await.status, 200);
    let both = first.ca_pem();
    let new = both.strip_prefix(&old).unwrap();
    eventually_true("a bundle with both CAs", async || published_bundle().await == both).await;
    assert!(can_connect(&old).await && can_connect(&both).await && !can_connect(new).await);

    assert_eq!(pki(&first, "serving-ca/retire").await.status, 200);
    eventually_true("a bundle with only the new CA", async || published_bundle().await == new).await;
    assert!(!can_connect(&old).await && can_connect(&both).await && can_connect(new).await);
}

#[tokio::test]
async fn retiring_a_client_ca_rejects_its_certificates_on_open_connections() {
    let [first, second] = start_servers().await;
    first.create_cluster("b").await;
    let (old, neighbour) = (second.admin("a").await, second.admin("b").await);
    let namespace_version = async || get(&old, NAMESPACE).await.json()["metadata"]["resourceVersion"].clone();
    let original_version = namespace_version().await;

    assert_eq!(pki(&first, "client-ca/a/rotate").await.status, 200);
    let new = second.admin("a").await;
    assert_eq!((status(&old).await, status(&new).await), (200, 200));
    // A watch that resumes from before the rotation must not be treated as older than the cluster.
    assert_eq!(namespace_version().await, original_version);
    let published = get(&new, "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication").await;
    assert_eq!(published.json()["data"]["client-ca-file"].as_str().unwrap().matches("BEGIN").count(), 2);

    assert_eq!(pki(&first, "client-ca/a/retire").await.status, 200);
    assert_eq!((status(&old).await, status(&new).await), (401, 200));
    assert_eq!(get(&neighbour, "/api").await.status, 200);
}

#[tokio::test]
async fn only_the_operator_rotates_keys() {
    let env = start().await;
    env.create_cluster("a").await;
    let (operator, tenant) = (env.admin("root").await, env.admin("a").await);
    let requests = [
        (&tenant, "/clusters/a/pki/token-key/rotate", 405),
        (&tenant, "/clusters/root/pki/token-key/rotate", 401),
        (&env.user("root", "bob", &[]).await, "/pki/token-key/rotate", 403),
        (&env.anonymous(), "/pki/token-key/rotate", 403),
        (&operator, "/pki/token-key/rotate?dryRun=All", 400),
        (&operator, "/pki/token-key", 404),
        (&operator, "/pki/unknown/rotate", 404),
        (&operator, "/pki/client-ca/missing/rotate", 404),
    ];
    for (client, path, expected) in requests {
        assert_eq!(post(client, path, json!({})).await.status, expected, "{path}");
    }
    assert_eq!(get(&operator, "/pki/token-key/rotate").await.status, 404);
    let status = get(&operator, "/pki/token-key").await.json();
    assert_eq!((&status["rotatingSince"], &status["trusted"]), (&Value::Null, &json!([status["signing"]])));
}
