//! Counts the allocations and store reads per request, which do not depend on the hardware.
//!
//! The API server runs in process, on the embedded store. Only allocations on the request's thread are counted.

mod counting;
mod pods;
#[cfg(test)]
mod tests;

use allocation_counter::AllocationInfo;
use anyhow::{Context, Result, ensure};
use apimachinery::auth::{GROUP_MASTERS, UserInfo};
use apimachinery::builtin::{self, base};
use apiserver::{LocalTransport, ServerBuilder};
use bytes::Bytes;
use controller_runtime::Transport;
use counting::{CountingStore, ReadCounts};
use http_body_util::BodyExt;
use serde_json::{Value, json};
use std::fmt;
use std::net::Ipv4Addr;
use std::sync::Arc;
use tokio::runtime::Runtime;

/// The number of listed objects. It is small enough that the store reads them on the calling thread, where allocations
/// are counted.
const LIST_LENGTH: u64 = 200;
/// The cheapest of this many requests counts. The first read after one of the store's checkpoints also opens a table.
const SAMPLES: u64 = 5;
const COLLECTION_PATH: &str = "/clusters/root/api/v1/namespaces/default/configmaps";

/// The cost of one request, or of one item in a list.
pub(crate) struct Cost {
    pub(crate) operation: &'static str,
    pub(crate) allocations: u64,
    /// The total size of the allocations.
    pub(crate) allocated_bytes: u64,
    pub(crate) store_reads: ReadCounts,
}

impl fmt::Display for Cost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { operation, allocations, allocated_bytes, store_reads } = self;
        write!(f, "{operation:<36} {allocations:>5} allocations, {allocated_bytes:>6} bytes, {store_reads}")
    }
}

/// An API server in this process.
struct InProcessServer {
    runtime: Runtime,
    transport: LocalTransport,
    store: Arc<CountingStore>,
}

/// Measures each operation after a warm-up request.
pub(crate) fn measure() -> Result<Vec<Cost>> {
    let directory = tempfile::tempdir()?;
    let server = InProcessServer::open(directory.path())?;
    for number in 0..LIST_LENGTH {
        server.send("POST", COLLECTION_PATH, &config_map(number))?;
    }
    let object_path = format!("{COLLECTION_PATH}/object-1");
    let apply_path = format!("{object_path}?fieldManager=benchmark&force=true");
    let mut costs = Vec::new();
    let mut measure_operation = |operation, method, path: &str, build_body: &dyn Fn(u64) -> Value| {
        // The bodies use different numbers, so that a measured write is neither a duplicate nor a no-op.
        server.send(method, path, &build_body(LIST_LENGTH))?;
        let sample = |number| server.measure_request(operation, method, path, &build_body(LIST_LENGTH + number));
        let samples: Vec<Cost> = (1..=SAMPLES).map(sample).collect::<Result<_>>()?;
        costs.extend(samples.into_iter().min_by_key(|cost| cost.allocated_bytes));
        anyhow::Ok(())
    };
    measure_operation("create", "POST", COLLECTION_PATH, &config_map)?;
    measure_operation("get", "GET", &object_path, &|_| Value::Null)?;
    measure_operation("update", "PUT", &object_path, &updated_config_map)?;
    measure_operation("apply", "PATCH", &apply_path, &updated_config_map)?;
    // Subtracting a one-item list removes the fixed cost of a list request.
    let one_item_list = server.measure_request("list", "GET", &format!("{COLLECTION_PATH}?limit=1"), &Value::Null)?;
    let full_list = server.measure_request("list", "GET", COLLECTION_PATH, &Value::Null)?;
    costs.push(Cost {
        operation: "list, per object",
        allocations: full_list.allocations.saturating_sub(one_item_list.allocations).div_ceil(LIST_LENGTH),
        allocated_bytes: full_list.allocated_bytes.saturating_sub(one_item_list.allocated_bytes).div_ceil(LIST_LENGTH),
        store_reads: full_list.store_reads,
    });
    costs.extend(pods::measure(&server)?);
    Ok(costs)
}

fn config_map(number: u64) -> Value {
    json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": format!("object-{number}"), "namespace": "default", "labels": {"app": "benchmark"}},
        "data": {"payload": "x".repeat(512)},
    })
}

/// Returns the ConfigMap `object-1` with `number` in its data.
fn updated_config_map(number: u64) -> Value {
    let mut config_map = config_map(1);
    config_map["data"]["number"] = number.to_string().into();
    config_map
}

impl InProcessServer {
    fn open(directory: &std::path::Path) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let store =
            Arc::new(CountingStore::new(store::Embedded::open(directory, store::embedded::Options::default())?));
        // The default objects that every cluster starts with, such as the `default` namespace.
        let base_objects = |root_ca_pem: &str| {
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
            base_objects,
            apiserver::Options::default(),
            apiserver::registry::Options::default(),
        ))?;
        let groups = vec![GROUP_MASTERS.to_owned()];
        let transport = server.build().local(UserInfo { name: "benchmark".into(), groups, ..UserInfo::default() });
        Ok(Self { runtime, transport, store })
    }

    fn send(&self, method: &str, path: &str, body: &Value) -> Result<()> {
        self.measure_request("", method, path, body).map(|_| ())
    }

    fn measure_request(&self, operation: &'static str, method: &str, path: &str, body: &Value) -> Result<Cost> {
        let body = if body.is_null() { Bytes::new() } else { Bytes::from(body.to_string()) };
        let content_type = match method {
            "PATCH" if path.ends_with("/status") => "application/strategic-merge-patch+json",
            "PATCH" => "application/apply-patch+yaml",
            _ => "application/json",
        };
        let request =
            http::Request::builder().method(method).uri(path).header("content-type", content_type).body(body)?;
        // Reset the counters.
        self.store.take_counts();
        let mut response = None;
        let AllocationInfo { count_total, bytes_total, .. } = allocation_counter::measure(|| {
            response = Some(self.runtime.block_on(async {
                let (head, body) = self.transport.send(request).await?.into_parts();
                body.collect().await.map(|body| (head.status, body.to_bytes()))
            }));
        });
        let (status, body) = response.context("no response")?.map_err(anyhow::Error::from_boxed)?;
        ensure!(status.is_success(), "{method} {path}: {}", String::from_utf8_lossy(&body));
        Ok(Cost {
            operation,
            allocations: count_total,
            allocated_bytes: bytes_total,
            store_reads: self.store.take_counts(),
        })
    }
}
