//! CRD deletion.

use super::*;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;

#[tokio::test]
async fn crd_is_terminating_until_its_objects_are_deleted() {
    let env = TestEnv::start();
    let client = &env.client;
    env.create::<CustomResourceDefinition>(json!({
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
    let crd = async || client.get::<CustomResourceDefinition>("", "herds.example.com").await.unwrap();
    let first_condition = async || {
        let conditions = crd().await?.status?.conditions?;
        Some((conditions.first()?.type_.clone(), conditions.len()))
    };
    eventually!("one Terminating condition", first_condition().await == Some(("Terminating".to_owned(), 1)));
    herds.patch("default", "x", &Patch::Merge(json!({"metadata": {"finalizers": null}}))).await.unwrap();
    eventually!("the CRD is deleted", crd().await.is_none());
    env.stop().await;
}
