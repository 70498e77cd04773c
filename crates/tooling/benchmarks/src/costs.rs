//! Counts the allocations and store reads per request, which do not depend on the hardware.
//!
//! The API server runs in process, on the embedded store. Only allocations on the request's thread are counted.

mod counting;
#[cfg(test)]
mod tests;

use allocation_counter::AllocationInfo;
use anyhow::{Context, Result, ensure};
use apimachinery::auth::{GROUP_MASTERS, UserInfo};
use apimachinery::builtin::{self, base};
use apiserver::{LocalTransport, ServerBuilder};
use bytes::Bytes;
use controller_runtime::Transport;
use counting::{CountingStore, Reads};
use http_body_util::BodyExt;
use serde_json::{Value, json};
use std::fmt;
use std::net::Ipv4Addr;
use std::sync::Arc;
use tokio::runtime::Runtime;

/// Small enough that the store reads the list on the calling thread, where allocations are counted.
const LIST_LENGTH: u64 = 200;
const COLLECTION_PATH: &str = "/clusters/root/api/v1/namespaces/default/configmaps";

/// The cost of one request, or of one item in a list.
pub(crate) struct Cost {
    pub(crate) operation: &'static str,
    pub(crate) allocations: u64,
    /// Bytes allocated, most of them copies.
    pub(crate) bytes: u64,
    pub(crate) reads: Reads,
}

impl fmt::Display for Cost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { operation, allocations, bytes, reads } = self;
        write!(f, "{operation:<36} {allocations:>5} allocations of {bytes:>6} bytes, {reads}")
    }
}

/// An API server in this process.
struct Api {
    runtime: Runtime,
    transport: LocalTransport,
    store: Arc<CountingStore>,
}

/// Measures each operation after a warm-up request.
///
/// # Errors
/// When a request fails.
pub(crate) fn measure() -> Result<Vec<Cost>> {
    let directory = tempfile::tempdir()?;
    let api = Api::open(directory.path())?;
    for number in 0..LIST_LENGTH {
        api.send("POST", COLLECTION_PATH, &config_map(number))?;
    }
    let one = format!("{COLLECTION_PATH}/object-1");
    let apply = format!("{one}?fieldManager=benchmark&force=true");
    let mut costs = Vec::new();
    let mut measure = |operation, method, path: &str, body: &dyn Fn(u64) -> Value| {
        api.send(method, path, &body(LIST_LENGTH))?;
        let cost = api.cost(operation, method, path, &body(LIST_LENGTH + 1))?;
        costs.push(cost);
        anyhow::Ok(())
    };
    measure("create", "POST", COLLECTION_PATH, &config_map)?;
    measure("get", "GET", &one, &|_| Value::Null)?;
    measure("update", "PUT", &one, &|number| changed(number, 1))?;
    measure("apply", "PATCH", &apply, &|number| changed(number, 1))?;
    // Subtracting a one-item list removes the fixed cost of a list request.
    let few = api.cost("list", "GET", &format!("{COLLECTION_PATH}?limit=1"), &Value::Null)?;
    let all = api.cost("list", "GET", COLLECTION_PATH, &Value::Null)?;
    costs.push(Cost {
        operation: "list, each object",
        allocations: all.allocations.saturating_sub(few.allocations).div_ceil(LIST_LENGTH),
        bytes: all.bytes.saturating_sub(few.bytes).div_ceil(LIST_LENGTH),
        reads: all.reads,
    });
    Ok(costs)
}

fn config_map(number: u64) -> Value {
    json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": format!("object-{number}"), "namespace": "default", "labels": {"app": "benchmark"}},
        "data": {"payload": "x".repeat(512)},
    })
}

fn changed(number: u64, object: u64) -> Value {
    let mut config_map = config_map(object);
    config_map["data"]["number"] = number.to_string().into();
    config_map
}

impl Api {
    fn open(directory: &std::path::Path) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let store =
            Arc::new(CountingStore::new(store::Embedded::open(directory, store::embedded::Options::default())?));
        let base = |root_ca_pem: &str| {
            base::objects(&base::BaseParams {
                root_ca_pem: root_ca_pem.to_owned(),
                kubernetes_ip: Ipv4Addr::new(10, 96, 0, 1),
                dns_ip: Ipv4Addr::new(10, 96, 0, 10),
                api_server: (Ipv4Addr::new(10, 0, 2, 2), 6443).into(),
                service_network: (Ipv4Addr::new(10, 96, 0, 0), 16),
            })
        };
        let server = runtime.block_on(ServerBuilder::open(
            store.clone(),
            builtin::definitions(),
            base,
            apiserver::Options::default(),
            apiserver::registry::Options::default(),
        ))?;
        let groups = vec![GROUP_MASTERS.to_owned()];
        let transport = server.build().local(UserInfo { name: "benchmark".into(), groups, ..UserInfo::default() });
        Ok(Self { runtime, transport, store })
    }

    fn send(&self, method: &str, path: &str, body: &Value) -> Result<()> {
        self.cost("", method, path, body).map(|_| ())
    }

    fn cost(&self, operation: &'static str, method: &str, path: &str, body: &Value) -> Result<Cost> {
        let body = if body.is_null() { Bytes::new() } else { Bytes::from(body.to_string()) };
        let kind = if method == "PATCH" { "application/apply-patch+yaml" } else { "application/json" };
        let request = http::Request::builder().method(method).uri(path).header("content-type", kind).body(body)?;
        self.store.take();
        let mut response = None;
        let AllocationInfo { count_total, bytes_total, .. } = allocation_counter::measure(|| {
            response = Some(self.runtime.block_on(async {
                let (head, body) = self.transport.send(request).await?.into_parts();
                body.collect().await.map(|body| (head.status, body.to_bytes()))
            }));
        });
        let (status, body) = response.context("no response")?.map_err(anyhow::Error::from_boxed)?;
        ensure!(status.is_success(), "{method} {path}: {}", String::from_utf8_lossy(&body));
        Ok(Cost { operation, allocations: count_total, bytes: bytes_total, reads: self.store.take() })
    }
}
