use crate::{GatewaySpec, Root, Runtime, names};
use async_trait::async_trait;
use bytes::Bytes;
use controller_runtime::{Body, BoxError, Client, Transport};
use http_body_util::{BodyExt, Full};
use runtime::{Shutdown, TaskSet};
use serde_json::{Value, json};
use std::sync::Arc;

/// An API server that rejects every write, and stores at most a Gateway. Without `can_read`, it rejects reads too.
struct FullDisk {
    can_read: bool,
    gateway_spec: Option<Value>,
}

#[async_trait]
impl Transport for FullDisk {
    async fn send(&self, request: http::Request<Bytes>) -> Result<http::Response<Body>, BoxError> {
        let status = if self.can_read && request.method() == http::Method::GET { 200 } else { 507 };
        let specs = self.gateway_spec.iter().filter(|_| request.uri().path().ends_with("/gateways"));
        let items: Vec<_> = specs.map(|spec| json!({"metadata": {"name": "gateway"}, "spec": spec})).collect();
        let body = Full::new(Bytes::from(json!({"metadata": {}, "items": items}).to_string()));
        Ok(http::Response::builder().status(status).body(body.map_err(BoxError::from).boxed_unsync())?)
    }
}

/// Starts a Gateway. Returns whether its nodes are suspended, and whether it may call the vault.
async fn start(server: FullDisk) -> (bool, bool) {
    let runtime = Runtime::new(vec![Root::Gateway(GatewaySpec::default())], None);
    runtime.attach(Client::new(Arc::new(server), "root"), &mut TaskSet::new(Shutdown::new())).await;
    let link = runtime.component(names::GATEWAY).unwrap().link_to(names::VAULT);
    (runtime.component(names::NODES).unwrap().spec().suspend, link.check().is_ok())
}

#[tokio::test]
async fn components_start_although_no_object_can_be_written() {
    assert_eq!(start(FullDisk { can_read: true, gateway_spec: None }).await, (false, true));
}

#[tokio::test]
async fn stored_edits_apply_although_no_object_can_be_written() {
    let spec = json!({"suspend": true, "disabledLinks": ["gateway-to-vault"], "profile": {}});
    assert_eq!(start(FullDisk { can_read: true, gateway_spec: Some(spec) }).await, (true, false));
}

#[tokio::test]
async fn components_stay_suspended_until_the_root_can_be_read() {
    assert_eq!(start(FullDisk { can_read: false, gateway_spec: None }).await, (true, true));
}
