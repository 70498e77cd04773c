//! From Services to EndpointSlices, which is where nodes look.

use super::*;
use k8s_openapi::api::core::v1::{Endpoints, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
const TRIGGER: &str = "endpoints.kubernetes.io/last-change-trigger-time";

impl Stack {
    /// Who manages the slices of the Service `db`, and their addresses.
    async fn slices(&self) -> Vec<(String, Vec<String>)> {
        let of = ListOptions::labels("kubernetes.io/service-name=db");
        let slices: Vec<EndpointSlice> = self.client.list("default", &of).await.unwrap();
        let addresses = |slice: &EndpointSlice| {
            slice.endpoints.iter().flatten().flat_map(|endpoint| endpoint.addresses.clone()).collect()
        };
        let manager = |slice: &EndpointSlice| slice.metadata.labels.as_ref().unwrap()[MANAGED_BY].clone();
        slices.iter().map(|slice| (manager(slice), addresses(slice))).collect()
    }
}

/// Clients measure with it for how long traffic goes elsewhere.
#[tokio::test]
async fn endpoints_say_what_triggered_them() {
    let stack = Stack::start();
    let metadata = json!({"name": "db", "namespace": "default"});
    let spec = json!({"ports": [{"port": 5432}], "selector": {"app": "db"}});
    let service: Service = stack.create(json!({"metadata": metadata, "spec": spec})).await;
    let created = service.metadata.creation_timestamp.map(|time| time.0.to_string());
    let said = |metadata: &ObjectMeta| metadata.annotations.as_ref()?.get(TRIGGER).cloned();
    eventually!("a slice", !stack.slices().await.is_empty());
    let slices: Vec<EndpointSlice> = stack.client.list("default", &ListOptions::default()).await.unwrap();
    let endpoints = stack.client.get::<Endpoints>("default", "db").await.unwrap().unwrap();
    assert!(created.is_some());
    assert_eq!((said(&slices[0].metadata), said(&endpoints.metadata)), (created.clone(), created));
    stack.stop().await;
}

/// This is how a cluster names a database that is outside.
#[tokio::test]
async fn endpoints_that_were_written_by_hand_are_endpoints() {
    let stack = Stack::start();
    let client = &stack.client;
    let mirrored = |ip: &str| vec![("endpointslicemirroring-controller.k8s.io".to_owned(), vec![ip.to_owned()])];
    let metadata = json!({"name": "db", "namespace": "default"});
    stack.create::<Service>(json!({"metadata": metadata, "spec": {"ports": [{"port": 5432}]}})).await;
    let subsets = |ip: &str| json!([{"addresses": [{"ip": ip}], "ports": [{"port": 5432}]}]);
    stack.create::<Endpoints>(json!({"metadata": metadata, "subsets": subsets("192.0.2.1")})).await;
    eventually!("a slice", stack.slices().await == mirrored("192.0.2.1"));
    let moved = Patch::Merge(json!({"subsets": subsets("192.0.2.2")}));
    client.patch::<Endpoints>("default", "db", &moved).await.unwrap();
    eventually!("the slice follows", stack.slices().await == mirrored("192.0.2.2"));

    let selector = |app: Value| Patch::Merge(json!({"spec": {"selector": {"app": app}}}));
    client.patch::<Service>("default", "db", &selector("db".into())).await.unwrap();
    let by_selector = vec![("endpointslice-controller.k8s.io".to_owned(), Vec::new())];
    eventually!("it selects Pods, of which there are none", stack.slices().await == by_selector);
    client.patch::<Service>("default", "db", &selector(Value::Null)).await.unwrap();
    // The controller overwrites the Endpoints until its cache has the Service without a selector.
    eventually!("by hand again", {
        client.patch::<Endpoints>("default", "db", &moved).await.unwrap();
        stack.slices().await == mirrored("192.0.2.2")
    });

    client.delete::<Endpoints>("default", "db", &DeleteOptions::default()).await.unwrap();
    eventually!("nothing is left", stack.slices().await.is_empty());

    stack.create::<Endpoints>(json!({"metadata": metadata, "subsets": subsets("192.0.2.3")})).await;
    eventually!("by hand once more", stack.slices().await == mirrored("192.0.2.3"));
    client.delete::<Service>("default", "db", &DeleteOptions::default()).await.unwrap();
    eventually!("they end with their Service", client.get::<Endpoints>("default", "db").await.unwrap().is_none());
    stack.stop().await;
}
