//! Secrets that are credentials go when they have had their time.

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
async fn the_tokens_of_an_account_go_with_it() {
    let stack = Stack::start();
    let client = &stack.client;
    let account: ServiceAccount = stack.create(json!({"metadata": {"name": "ci", "namespace": "default"}})).await;
    let uid = account.metadata.uid.as_deref();
    stack.create::<Secret>(token("own", "ci", uid)).await;
    stack.create::<Secret>(token("nobodys", "none", None)).await;
    stack.create::<Secret>(token("predecessors", "ci", Some("another"))).await;
    stack.create::<Secret>(json!({"metadata": {"name": "plain", "namespace": "default"}, "type": "Opaque"})).await;
    let names = async || {
        let all: Vec<Secret> = client.list("default", &ListOptions::default()).await.unwrap();
        all.into_iter().filter_map(|secret| secret.metadata.name).collect::<Vec<_>>()
    };
    eventually!("those without account are gone", names().await == ["own", "plain"]);
    client.delete::<ServiceAccount>("default", "ci", &DeleteOptions::default()).await.unwrap();
    eventually!("its token is gone", names().await == ["plain"]);
    stack.stop().await;
}

#[tokio::test]
async fn bootstrap_tokens_go_when_they_expire() {
    let stack = Stack::start();
    let client = &stack.client;
    let soon = jiff::Timestamp::now() + Duration::from_secs(2);
    for (name, expiration) in
        [("long", "9999-12-31T23:59:59Z"), ("soon", &soon.to_string()), ("over", "2020-01-01T00:00:00Z")]
    {
        let expiration = k8s_openapi::ByteString(expiration.as_bytes().to_vec());
        stack
            .create::<Secret>(json!({"metadata": {"name": name, "namespace": "kube-system"},
                "type": "bootstrap.kubernetes.io/token", "data": {"expiration": expiration}}))
            .await;
    }
    let left = async |name: &str| client.get::<Secret>("kube-system", name).await.unwrap().is_some();
    eventually!("the old one is gone", !left("over").await);
    eventually!("the other is gone in its time", !left("soon").await);
    assert!(left("long").await && jiff::Timestamp::now() >= soon);
    stack.stop().await;
}
