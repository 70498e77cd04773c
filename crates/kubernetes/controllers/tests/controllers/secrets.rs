//! Cleanup of ServiceAccount tokens and bootstrap tokens.

use super::*;
use k8s_openapi::api::core::v1::Secret;

fn token(name: &str, account: &str, uid: Option<&str>) -> Value {
    let mut annotations = json!({"kubernetes.io/service-account.name": account});
    if let Some(uid) = uid {
        annotations["kubernetes.io/service-account.uid"] = uid.into();
    }
    let metadata = json!({"name": name, "namespace": "default", "annotations": annotations});
    json!({"metadata": metadata, "type": "kubernetes.io/service-account-token"})
}

#[tokio::test]
async fn tokens_are_deleted_with_their_account() {
    let env = TestEnv::start();
    let client = &env.client;
    let account: ServiceAccount = env.create(json!({"metadata": {"name": "ci", "namespace": "default"}})).await;
    let uid = account.metadata.uid.as_deref();
    env.create::<Secret>(token("own", "ci", uid)).await;
    env.create::<Secret>(token("no-account", "none", None)).await;
    env.create::<Secret>(token("stale-uid", "ci", Some("another"))).await;
    env.create::<Secret>(json!({"metadata": {"name": "plain", "namespace": "default"}, "type": "Opaque"})).await;
    let names = async || {
        let all: Vec<Secret> = client.list("default", &ListOptions::default()).await.unwrap();
        all.into_iter().filter_map(|secret| secret.metadata.name).collect::<Vec<_>>()
    };
    eventually!("orphaned tokens are deleted", names().await == ["own", "plain"]);
    client.delete::<ServiceAccount>("default", "ci", &DeleteOptions::default()).await.unwrap();
    eventually!("its token is gone", names().await == ["plain"]);
    env.stop().await;
}

#[tokio::test]
async fn expired_bootstrap_tokens_are_deleted() {
    let env = TestEnv::start();
    let client = &env.client;
    let soon = jiff::Timestamp::now() + Duration::from_secs(2);
    for (name, expiration) in
        [("long", "9999-12-31T23:59:59Z"), ("soon", &soon.to_string()), ("expired", "2020-01-01T00:00:00Z")]
    {
        let expiration = k8s_openapi::ByteString(expiration.as_bytes().to_vec());
        env.create::<Secret>(json!({"metadata": {"name": name, "namespace": "kube-system"},
                "type": "bootstrap.kubernetes.io/token", "data": {"expiration": expiration}}))
            .await;
    }
    let exists = async |name: &str| client.get::<Secret>("kube-system", name).await.unwrap().is_some();
    eventually!("the old one is gone", !exists("expired").await);
    eventually!("the second token expires", !exists("soon").await);
    assert!(exists("long").await && jiff::Timestamp::now() >= soon);
    env.stop().await;
}
