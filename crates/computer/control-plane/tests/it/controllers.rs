//! The program's controllers, together with the standard ones.

use crate::{Widget, start_error, with_widgets};
use control_plane::k8s_openapi::api::batch::v1::Job;
use control_plane::k8s_openapi::api::core::v1::{ConfigMap, Namespace};
use control_plane::k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use control_plane::{
    Action, ApiResource, BoxError, Client, ClusterScoped, ControlPlane, Controller, DeleteOptions, Error, Object, Spec,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use test_support::eventually;

/// Owns a ConfigMap of its own name in a namespace.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
struct Tenant {
    namespace: String,
}

impl Spec for Tenant {
    const API_VERSION: &str = "example.com/v1alpha1";
    const KIND: &str = "Tenant";
    const PLURAL: &str = "tenants";
    type Scope = ClusterScoped;
    type Status = ();
}

async fn create_config_map(tenant: Object<Tenant>, client: Client) -> Result<Action, BoxError> {
    let metadata = ObjectMeta {
        owner_references: Some(vec![tenant.owner_reference()]),
        namespace: Some(tenant.spec.namespace),
        name: tenant.metadata.name,
        ..ObjectMeta::default()
    };
    match client.create(&ConfigMap { metadata, ..ConfigMap::default() }).await {
        Err(error) if !error.is_already_exists() => Err(error.into()),
        _ => Ok(Action::Done),
    }
}

async fn wait_for<K: ApiResource>(client: &Client, namespace: &str, name: &str, accept: impl Fn(Option<K>) -> bool) {
    let check = || async {
        accept(client.get(namespace, name).await.expect("a get succeeds")).then_some(()).ok_or("another state")
    };
    eventually(&format!("{} {namespace}/{name}", K::KIND), check).await;
}

#[tokio::test]
async fn an_owned_object_is_recreated_and_collected() {
    let controller = Controller::new(create_config_map).owns::<ConfigMap>();
    let plane = ControlPlane::builder().kind::<Tenant>().controller(controller).start().await.unwrap();
    let client = plane.client();
    client.create(&Object::new("", "a", Tenant { namespace: "default".to_owned() })).await.unwrap();
    // By the second deletion, only the watch of ConfigMaps can have caused the reconcile.
    for _ in 0..2 {
        wait_for::<ConfigMap>(&client, "default", "a", |found| found.is_some()).await;
        client.delete::<ConfigMap>("default", "a", &DeleteOptions::default()).await.unwrap();
    }
    wait_for::<ConfigMap>(&client, "default", "a", |found| found.is_some()).await;
    client.delete::<Object<Tenant>>("", "a", &DeleteOptions::default()).await.unwrap();
    wait_for::<ConfigMap>(&client, "default", "a", |found| found.is_none()).await;
    plane.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_finalizer_is_retried_until_the_namespace_is_gone() {
    let attempts = Arc::new(AtomicUsize::new(0));
    let counter = attempts.clone();
    let finalize = move |mut widget: Object<Widget>, client: Client| {
        let counter = counter.clone();
        async move {
            if widget.metadata.deletion_timestamp.is_some() {
                match counter.fetch_add(1, Ordering::SeqCst) {
                    0 => return Err("the first attempt fails".into()),
                    1 => panic!("the second attempt panics"),
                    _ => widget.metadata.finalizers = None,
                }
                client.update(&widget).await?;
            }
            Ok(Action::Done)
        }
    };
    let plane = with_widgets().controller(Controller::new(finalize)).start().await.unwrap();
    let client = plane.client();
    let metadata = ObjectMeta { name: Some("team".to_owned()), ..ObjectMeta::default() };
    client.create(&Namespace { metadata, ..Namespace::default() }).await.unwrap();
    let mut widget = Object::new("team", "a", Widget { size: 1 });
    widget.metadata.finalizers = Some(vec!["example.com/cleanup".to_owned()]);
    client.create(&widget).await.unwrap();
    client.delete::<Namespace>("", "team", &DeleteOptions::default()).await.unwrap();
    wait_for::<Namespace>(&client, "", "team", |found| found.is_none()).await;
    assert_eq!(client.get::<Object<Widget>>("team", "a").await.unwrap(), None);
    assert!(attempts.load(Ordering::SeqCst) >= 3);
    plane.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_controller_needs_its_kinds() {
    let controller = Controller::new(create_config_map).owns::<Object<Widget>>();
    let error = start_error(ControlPlane::builder().kind::<Tenant>().controller(controller)).await;
    assert!(matches!(&error, Error::UnknownKind(kind) if kind.kind == "Widget"), "{error:?}");
}

#[tokio::test]
async fn a_namespace_is_deleted_while_its_job_keeps_a_pod_for_the_replacement() {
    let plane = ControlPlane::builder().start().await.unwrap();
    let client = plane.client();
    let metadata = ObjectMeta { name: Some("team".to_owned()), ..ObjectMeta::default() };
    client.create(&Namespace { metadata, ..Namespace::default() }).await.unwrap();
    let job = serde_json::json!({"metadata": {"name": "work", "namespace": "team"}, "spec": {
        "completionMode": "Indexed", "completions": 1, "backoffLimitPerIndex": 3,
        "template": {"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}},
    }});
    client.create(&test_support::from_value::<Job>(job).unwrap()).await.unwrap();
    wait_for::<Job>(&client, "team", "work", |job| job.and_then(|job| job.status?.active) == Some(1)).await;
    client.delete::<Namespace>("", "team", &DeleteOptions::default()).await.unwrap();
    wait_for::<Namespace>(&client, "", "team", |namespace| namespace.is_none()).await;
    plane.shutdown().await.unwrap();
}
