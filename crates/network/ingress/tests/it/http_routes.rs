//! Tests Gateways and HTTPRoutes in the cluster `first`, whose CRDs have no schema.
//!
//! The fixture's Services have the empty namespace, and so do the objects here unless their name is `NAMESPACE/NAME`. A
//! Service responds with `first/SERVICE.`.

mod cors;
mod filters;
mod listeners;
mod matches;
mod status;

use crate::fixture::{Proxy, read_until};
use controller_runtime::{ApiKind, Patch};
use ingress::{Builder, Options};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use serde_json::{Value, json};
use test_support::eventually;

const GROUP: &str = "gateway.networking.k8s.io";

/// Starts a proxy with the CRDs, some Services, and the Gateway `main` with one HTTP listener for all hosts.
async fn start(services: &[&str]) -> Proxy {
    let proxy = Proxy::start_with(Options::default(), Builder::gateway_api).await;
    proxy.install_crds().await;
    for service in services {
        proxy.create_service("first", service, &[service]).await;
    }
    proxy.gateway("main", json!([listener("http", "HTTP", 80, "")])).await;
    proxy
}

fn listener(name: &str, protocol: &str, port: u16, hostname: &str) -> Value {
    let hostname = Some(hostname).filter(|hostname| !hostname.is_empty());
    json!({"name": name, "protocol": protocol, "port": port, "hostname": hostname})
}

fn service(name: &str) -> Value {
    json!({"name": name, "port": 80})
}

/// Returns a rule that sends a path prefix to a Service.
fn rule(prefix: &str, service_name: &str) -> Value {
    json!({"matches": [{"path": {"value": prefix}}], "backendRefs": [service(service_name)]})
}

fn api_kind(kind: &'static str) -> ApiKind {
    let plural = format!("{}{}", kind.to_lowercase(), if kind.ends_with('s') { "es" } else { "s" });
    ApiKind { group: GROUP.into(), version: "v1".into(), kind: kind.into(), plural: plural.into(), namespaced: true }
}

fn split_name(name: &str) -> (&str, &str) {
    name.split_once('/').unwrap_or(("", name))
}

/// Lists the conditions of a status as `TYPE=STATUS/REASON`.
fn summary(status: &Value) -> String {
    let describe = |condition: &Value| {
        format!("{}={}/{}", condition["type"], condition["status"], condition["reason"]).replace('"', "")
    };
    conditions::of_status(status).iter().map(describe).collect::<Vec<_>>().join(" ")
}

impl Proxy {
    pub(crate) async fn install_crds(&self) {
        for crd in ingress::watched_crds() {
            let name = crd["metadata"]["name"].as_str().expect("the CRD has a name").to_owned();
            self.create::<CustomResourceDefinition>("first", &name, crd).await;
        }
    }

    async fn create_custom(&self, kind: &'static str, name: &str, spec: Value) {
        let ((namespace, name), client) = (split_name(name), self.client("first"));
        let object = json!({"metadata": {"name": name}, "spec": spec});
        client.dynamic(api_kind(kind)).create(namespace, &object).await.expect("the name is unused");
    }

    async fn patch_custom(&self, kind: &'static str, name: &str, patch: Value) {
        let ((namespace, name), client) = (split_name(name), self.client("first"));
        client.dynamic(api_kind(kind)).patch(namespace, name, &Patch::Merge(patch)).await.expect("the object exists");
    }

    async fn get_custom(&self, kind: &'static str, name: &str) -> Value {
        let ((namespace, name), client) = (split_name(name), self.client("first"));
        client.dynamic(api_kind(kind)).get(namespace, name).await.expect("the API responds").unwrap_or_default()
    }

    /// Waits until `predicate` accepts the status of an object, and returns it.
    async fn wait_for_status(&self, kind: &'static str, name: &str, predicate: impl Fn(&Value) -> bool) -> Value {
        eventually(name, || async {
            let status = self.get_custom(kind, name).await["status"].take();
            if predicate(&status) { Ok(status) } else { Err(status) }
        })
        .await
    }

    /// Creates a Gateway of the built-in class, and returns its status.
    pub(crate) async fn gateway(&self, name: &str, listeners: Value) -> Value {
        self.create_custom("Gateway", name, json!({"gatewayClassName": "socialweb", "listeners": listeners})).await;
        self.wait_for_status("Gateway", name, Value::is_object).await
    }

    /// Creates an HTTPRoute, whose default parent is `main`. Returns the summary of its first parent's conditions.
    pub(crate) async fn route(&self, name: &str, mut spec: Value) -> String {
        if spec["parentRefs"].is_null() {
            spec["parentRefs"] = json!([{"name": "main"}]);
        }
        self.create_custom("HTTPRoute", name, spec).await;
        summary(&self.wait_for_status("HTTPRoute", name, Value::is_object).await["parents"][0])
    }

    async fn wait_for_route(&self, name: &str, expected: &str) {
        self.wait_for_status("HTTPRoute", name, |status| summary(&status["parents"][0]).contains(expected)).await;
    }

    /// Sends a request line and headers to `first.test`, and returns the response up to `expected`.
    async fn exchange(&self, line: &str, headers: &str, expected: &str) -> String {
        let request = format!("{line} HTTP/1.1\r\nHost: first.test\r\n{headers}\r\n");
        read_until(&mut self.send(&request).await, expected).await
    }
}
