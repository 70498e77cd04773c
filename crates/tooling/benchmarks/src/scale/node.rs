//! A simulated node. It makes the requests of the node agent, and runs no container.
//!
//! It registers its Node, renews its Lease, and watches the kinds that the agent's network needs. The same code runs
//! against both control planes.

use super::pods::{self, PodStart};
use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use controller_runtime::{ApiKind, Client, ClientError, Patch};
use futures_util::future::try_join_all;
use http_body_util::BodyExt;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use node_api::size::NodeSize;
use runtime::BackoffOptions;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

pub(super) const SIZE: NodeSize = NodeSize { cpus: 4, memory_mib: 8192, disk_mib: 102_400 };
const LEASE_INTERVAL: Duration = Duration::from_secs(10);
const LEASE_NAMESPACE: &str = "kube-node-lease";
/// How long a node repeats a request that fails. Then the benchmark fails.
const RETRY_TIMEOUT: Duration = Duration::from_secs(300);
const REWATCH_DELAY: Duration = Duration::from_millis(200);
/// The longest time between the starts of two Pods.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(180);

/// The collections that the agent watches in full. The simulated node discards their events.
const WATCHED_COLLECTIONS: [&str; 4] = [
    "/api/v1/nodes",
    "/api/v1/services",
    "/apis/discovery.k8s.io/v1/endpointslices",
    "/apis/networking.k8s.io/v1/networkpolicies",
];

/// Reports each started Pod. The number of Pods bounds the queue.
pub(super) type Reporter = mpsc::UnboundedSender<PodStart>;

/// The simulated nodes of one control plane. They stop on drop.
pub(super) struct Fleet {
    tasks: JoinSet<Result<Infallible>>,
    reporter: Reporter,
    starts: mpsc::UnboundedReceiver<PodStart>,
}

impl Fleet {
    pub(super) fn new() -> Self {
        let (reporter, starts) = mpsc::unbounded_channel();
        Self { tasks: JoinSet::new(), reporter, starts }
    }

    pub(super) fn reporter(&self) -> Reporter {
        self.reporter.clone()
    }

    /// Starts a task whose failure fails the benchmark.
    pub(super) fn spawn(&mut self, task: impl Future<Output = Result<Infallible>> + Send + 'static) {
        self.tasks.spawn(Box::pin(task));
    }

    /// Waits for the start of the next Pod.
    pub(super) async fn next_start(&mut self) -> Result<PodStart> {
        tokio::select! {
            Some(start) = self.starts.recv() => Ok(start),
            Some(ended) = self.tasks.join_next() => match ended?? {},
            () = tokio::time::sleep(PROGRESS_TIMEOUT) => bail!("no Pod has started for {PROGRESS_TIMEOUT:?}"),
        }
    }

    /// Waits for `duration`, unless a node fails.
    pub(super) async fn wait(&mut self, duration: Duration) -> Result<()> {
        tokio::select! {
            Some(ended) = self.tasks.join_next() => match ended?? {},
            () = tokio::time::sleep(duration) => Ok(()),
        }
    }
}

#[derive(Clone)]
pub(super) struct SimulatedNode {
    /// Has the node's own credential and connection.
    pub(super) client: Client,
    pub(super) name: String,
    /// The labels besides those that every node has.
    pub(super) labels: BTreeMap<String, String>,
    /// A /24.
    pub(super) pod_cidr: String,
    pub(super) reporter: Reporter,
}

impl SimulatedNode {
    /// Returns the address with this number in the node's Pod range. The node itself has number 1.
    pub(super) fn address(&self, number: u8) -> String {
        format!("{}{number}", self.pod_cidr.trim_end_matches("0/24"))
    }

    /// Runs the node. It returns only on failure.
    pub(super) async fn run(self) -> Result<Infallible> {
        let run = async {
            let (nodes, object) = (self.client.dynamic(ApiKind::of::<Node>()), self.to_object());
            let stored = retry(|| nodes.create("", &object)).await.context("cannot register")?;
            let discard = |path| watch(&self.client, path, "", |_| Ok(()));
            let watches: Vec<_> = WATCHED_COLLECTIONS.into_iter().map(discard).collect();
            let (never, ..) = tokio::try_join!(self.renew_lease(&stored), pods::run(&self), try_join_all(watches))?;
            anyhow::Ok(never)
        };
        run.await.with_context(|| format!("node {} has failed", self.name))
    }

    fn to_object(&self) -> Value {
        let mut labels = node_api::node_labels_for(&self.name, node_api::Architecture::NATIVE);
        labels.extend(self.labels.clone());
        let now = now();
        let condition = |type_: &str, status: &str| {
            json!({
                "type": type_, "status": status, "reason": "Simulated", "message": "the node is simulated",
                "lastHeartbeatTime": now, "lastTransitionTime": now,
            })
        };
        let pressures = ["MemoryPressure", "DiskPressure", "PIDPressure"].map(|type_| condition(type_, "False"));
        let conditions = [&pressures[..], &[condition("Ready", "True")]].concat();
        json!({
            "metadata": {"name": self.name, "labels": labels},
            "spec": {"podCIDR": self.pod_cidr, "podCIDRs": [self.pod_cidr]},
            "status": {
                "capacity": SIZE.allocatable(), "allocatable": SIZE.allocatable(), "conditions": conditions,
                "addresses": [{"type": "InternalIP", "address": self.address(1)}],
            },
        })
    }

    async fn renew_lease(&self, node: &Value) -> Result<Infallible> {
        let leases = self.client.dynamic(ApiKind::of::<Lease>());
        let spec = || {
            let renew_time = format!("{:.6}", jiff::Timestamp::now());
            json!({"holderIdentity": self.name, "leaseDurationSeconds": 40, "renewTime": renew_time})
        };
        let owner = json!({"apiVersion": "v1", "kind": "Node", "name": self.name, "uid": node["metadata"]["uid"]});
        let lease = json!({"metadata": {"name": self.name, "ownerReferences": [owner]}, "spec": spec()});
        retry(|| leases.create(LEASE_NAMESPACE, &lease)).await.context("cannot create the Lease")?;
        loop {
            tokio::time::sleep(LEASE_INTERVAL).await;
            let patch = Patch::Merge(json!({"spec": spec()}));
            retry(|| leases.patch(LEASE_NAMESPACE, &self.name, &patch)).await.context("cannot renew the Lease")?;
        }
    }
}

/// Returns the current time in whole seconds, in RFC 3339 format.
pub(super) fn now() -> String {
    format!("{:.0}", jiff::Timestamp::now())
}

/// Repeats a request after any error. kube-apiserver authorizes a node from caches, which may not have its Pod yet.
pub(super) async fn retry<T, F>(request: impl FnMut() -> F) -> Result<T, ClientError>
where
    F: Future<Output = Result<T, ClientError>>,
{
    let backoff = BackoffOptions { max: Duration::from_secs(1), ..BackoffOptions::default() };
    runtime::retry(backoff, request, |_, attempts| attempts.elapsed < RETRY_TIMEOUT).await
}

/// Passes each chunk of a watch to `on_data`. `query` is empty or starts with `&`. Each watch begins with all objects,
/// and an empty chunk precedes it.
pub(super) async fn watch(
    client: &Client,
    collection: &str,
    query: &str,
    mut on_data: impl FnMut(&[u8]) -> Result<()>,
) -> Result<Infallible> {
    // Version 0 lets kube-apiserver serve the initial objects from its cache.
    let path = format!("{collection}?watch=true&resourceVersion=0{query}");
    let mut last_success = tokio::time::Instant::now();
    loop {
        let response = retry(|| client.raw(http::Method::GET, &path, "application/json", Bytes::new())).await?;
        let status = response.status();
        if status.is_success() {
            on_data(&[])?;
            let mut body = response.into_body();
            while let Some(Ok(frame)) = body.frame().await {
                if let Some(data) = frame.data_ref().filter(|data| !data.is_empty()) {
                    on_data(data)?;
                }
            }
            last_success = tokio::time::Instant::now();
        }
        ensure!(last_success.elapsed() < RETRY_TIMEOUT, "cannot watch {collection}: {status}");
        tokio::time::sleep(REWATCH_DELAY).await;
    }
}
