//! The Endpoints and EndpointSlices of Services.

use super::*;
use k8s_openapi::api::core::v1::{Endpoints, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
const TRIGGER_TIME_ANNOTATION: &str = "endpoints.kubernetes.io/last-change-trigger-time";

impl TestEnv {
    /// The manager and addresses of each slice of the Service `db`.
    async fn slices(&self) -> Vec<(String, Vec<String>)> {
        let options = ListOptions::labels("kubernetes.io/service-name=db");
        let slices: Vec<EndpointSlice> = self.client.list("default", &options).await.unwrap();
        let addresses = |slice: &EndpointSlice| {
            slice.endpoints.iter().flatten().flat_map(|endpoint| endpoint.addresses.clone()).collect()
        };
        let manager = |slice: &EndpointSlice| slice.metadata.labels.as_ref().unwrap()[MANAGED_BY].clone();
        slices.iter().map(|slice| (manager(slice), addresses(slice))).collect()
    }
}

#[tokio::test]
async fn endpoints_have_trigger_time_annotation() {
    let env = TestEnv::start();
    let metadata = json!({"name": "db", "namespace": "default"});
    let spec = json!({"ports": [{"port": 5432}], "selector": {"app": "db"}});
    let service: Service = env.create(json!({"metadata": metadata, "spec": spec})).await;
    let created = service.metadata.creation_timestamp.map(|time| time.0.to_string());
    let trigger_time = |metadata: &ObjectMeta| metadata.annotations.as_ref()?.get(TRIGGER_TIME_ANNOTATION).cloned();
    eventually!("a slice", !env.slices().await.is_empty());
    let slices: Vec<EndpointSlice> = env.client.list("default", &ListOptions::default()).await.unwrap();
    let endpoints = env.client.get::<Endpoints>("default", "db").await.unwrap().unwrap();
    assert!(created.is_some());
    assert_eq!((trigger_time(&slices[0].metadata), trigger_time(&endpoints.metadata)), (created.clone(), created));
    env.stop().await;
}

/// Users create such Endpoints to point a Service at an external database.
#[tokio::test]
async fn user_managed_endpoints_are_mirrored() {
    let env = TestEnv::start();
    let client = &env.client;
    let mirrored = |ip: &str| vec![("endpointslicemirroring-controller.k8s.io".to_owned(), vec![ip.to_owned()])];
    let metadata = json!({"name": "db", "namespace": "default"});
    env.create::<Service>(json!({"metadata": metadata, "spec": {"ports": [{"port": 5432}]}})).await;
    let subsets = |ip: &str| json!([{"addresses": [{"ip": ip}], "ports": [{"port": 5432}]}]);
    env.create::<Endpoints>(json!({"metadata": metadata, "subsets": subsets("192.0.2.1")})).await;
    eventually!("a slice", env.slices().await == mirrored("192.0.2.1"));
    let change_address = Patch::Merge(json!({"subsets": subsets("192.0.2.2")}));
    client.patch::<Endpoints>("default", "db", &change_address).await.unwrap();
    eventually!("the slice follows", env.slices().await == mirrored("192.0.2.2"));

    let selector = |app: Value| Patch::Merge(json!({"spec": {"selector": {"app": app}}}));
    client.patch::<Service>("default", "db", &selector("db".into())).await.unwrap();
    let by_selector = vec![("endpointslice-controller.k8s.io".to_owned(), Vec::new())];
    eventually!("an empty slice replaces the mirror", env.slices().await == by_selector);
    client.patch::<Service>("default", "db", &selector(Value::Null)).await.unwrap();
    // The controller overwrites the Endpoints until its cache has the Service without a selector.
    eventually!("mirroring resumes", {
        client.patch::<Endpoints>("default", "db", &change_address).await.unwrap();
        env.slices().await == mirrored("192.0.2.2")
    });

    client.delete::<Endpoints>("default", "db", &DeleteOptions::default()).await.unwrap();
    eventually!("nothing is left", env.slices().await.is_empty());

    env.create::<Endpoints>(json!({"metadata": metadata, "subsets": subsets("192.0.2.3")})).await;
    eventually!("the recreated Endpoints are mirrored", env.slices().await == mirrored("192.0.2.3"));
    client.delete::<Service>("default", "db", &DeleteOptions::default()).await.unwrap();
    eventually!(
        "the Endpoints are deleted with the Service",
        client.get::<Endpoints>("default", "db").await.unwrap().is_none()
    );
    env.stop().await;
}
