//! The end of definitions of custom resources.

use super::*;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;

#[tokio::test]
async fn a_definition_says_that_it_waits_for_its_objects() {
    let stack = Stack::start();
    let client = &stack.client;
    stack
        .create::<CustomResourceDefinition>(json!({
            "metadata": {"name": "herds.example.com", "finalizers": ["customresourcecleanup.apiextensions.k8s.io"]},
            "spec": {"group": "example.com", "scope": "Namespaced", "names": {"kind": "Herd", "plural": "herds"},
                "versions": [{"name": "v1", "served": true, "storage": true}]},
        }))
        .await;
    let kind = controller_runtime::ApiKind {
        group: "example.com".into(),
        version: "v1".into(),
        kind: "Herd".into(),
        plural: "herds".into(),
        namespaced: true,
    };
    let herds = client.dynamic(kind);
    herds.create("default", &json!({"metadata": {"name": "x", "finalizers": ["example.com/x"]}})).await.unwrap();
    client.delete::<CustomResourceDefinition>("", "herds.example.com", &DeleteOptions::default()).await.unwrap();
    let definition = async || client.get::<CustomResourceDefinition>("", "herds.example.com").await.unwrap();
    let told = async || {
        let conditions = definition().await?.status?.conditions?;
        Some((conditions.first()?.type_.clone(), conditions.len()))
    };
    eventually!("it says so once", told().await == Some(("Terminating".to_owned(), 1)));
    herds.patch("default", "x", &Patch::Merge(json!({"metadata": {"finalizers": null}}))).await.unwrap();
    eventually!("it ends", definition().await.is_none());
    stack.stop().await;
}
