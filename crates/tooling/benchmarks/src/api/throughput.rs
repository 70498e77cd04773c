//! Compares the CPU time per request and the request rates of the API server and of kube-apiserver with its etcd.
//!
//! Both get the same requests from the same client: 16 connections with one request in flight each, authenticated by
//! a ServiceAccount token and authorized by RBAC. Lists use `resourceVersion=0`, which lets kube-apiserver serve them
//! from its watch cache.

use super::latencies::Latencies;
use super::objects::{CUSTOM_GROUP, ObjectKind, custom_resource_definition};
use super::{PAYLOAD_BYTES, ROUNDS};
use crate::process::cpu_time;
use crate::targets::MissedTargets;
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use controller_runtime::{HttpOptions, HttpTransport, Transport};
use futures_util::future::try_join_all;
use http::{Method, Request, header};
use http_body_util::BodyExt;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use test_artifacts::{Bound, Figure};

const CONNECTIONS: usize = 16;
const LISTED_OBJECTS: usize = 2_000;
/// The number of values of the label `group`, so that each selects 20 of the listed objects.
const GROUPS: usize = 100;
/// The maximum ratio of the API server's CPU time per request to that of kube-apiserver and etcd. The rate has no target,
/// because the client shares the CPUs with the servers.
const TARGET_CPU_RATIO: f64 = 0.1;
/// How long a new RoleBinding or object may take to reach kube-apiserver's caches.
const CACHE_TIMEOUT: Duration = Duration::from_secs(30);
/// kube-apiserver delays the creates of a custom resource during the first five seconds of its CRD.
const NEW_CRD_DELAY: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The namespace that is read. Its content does not change during the measurements.
const LISTED: &str = "listed";
const CREATED: &str = "created";
const APPLIED: &str = "applied";

#[derive(Clone, Copy)]
enum Operation {
    Get,
    List,
    ListByLabel,
    Create,
    Apply,
}

impl Operation {
    const ALL: [Self; 5] = [Self::Get, Self::List, Self::ListByLabel, Self::Create, Self::Apply];

    fn name(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::List => "list of 2,000",
            Self::ListByLabel => "list of 20 of 2,000 by label",
            Self::Create => "create",
            Self::Apply => "apply",
        }
    }

    /// The number of objects in a response.
    fn objects(self) -> usize {
        match self {
            Self::List => LISTED_OBJECTS,
            Self::ListByLabel => LISTED_OBJECTS / GROUPS,
            Self::Get | Self::Create | Self::Apply => 1,
        }
    }

    /// Builds the request with this sequence number. Every write changes the stored data.
    fn request(self, kind: ObjectKind, number: usize) -> Result<Request<Bytes>> {
        let (listed, index) = (kind.collection(LISTED), number % LISTED_OBJECTS);
        match self {
            Self::Get => request(Method::GET, &format!("{listed}/object-{index}"), &Value::Null),
            Self::List => request(Method::GET, &format!("{listed}?resourceVersion=0"), &Value::Null),
            Self::ListByLabel => {
                let path = format!("{listed}?resourceVersion=0&labelSelector=group%3D{}", number % GROUPS);
                request(Method::GET, &path, &Value::Null)
            }
            Self::Create => request(Method::POST, &kind.collection(CREATED), &object(kind, number, number)),
            Self::Apply => {
                let path = format!("{}/object-{index}?fieldManager=benchmark&force=true", kind.collection(APPLIED));
                request(Method::PATCH, &path, &object(kind, index, number))
            }
        }
    }
}

/// One side of the comparison.
pub(super) struct Side {
    pub(super) admin: HttpOptions,
    /// The processes that serve the requests.
    pub(super) pids: Vec<u32>,
}

impl Side {
    fn cpu_time(&self) -> Result<Duration> {
        self.pids.iter().copied().map(cpu_time).sum()
    }

    /// Divides the CPU time since the sample `before` among `requests`.
    fn cpu_micros_per_request(&self, before: Duration, requests: &Latencies) -> Result<f64> {
        Ok((self.cpu_time()? - before).as_secs_f64() * 1e6 / requests.request_count() as f64)
    }
}

/// Measures each operation for `duration` per side, and prints the table. The first side is the API server.
pub(super) async fn run(
    sides: &[Side; 2],
    kind: ObjectKind,
    duration: Duration,
    missed: &mut MissedTargets,
) -> Result<()> {
    let mut clients = Vec::new();
    for side in sides {
        clients.push(Clients::prepare(side.admin.clone(), kind).await?);
    }
    let title = format!("{} ({CONNECTIONS} connections)", kind.plural());
    println!("{title:<30} {:>35} {:>35} {:>15}", "API server", "kube-apiserver and etcd", "ratios");
    let columns = format!("{:>8} {:>8} {:>8} {:>8}", "p50 ms", "p99 ms", "ops/s", "CPU µs");
    println!("{:<30} {columns} {columns} {:>7} {:>7}", "", "ops/s", "CPU");
    for operation in Operation::ALL {
        // The samples span the other side's turns too, so that they include deferred work such as checkpoints.
        let cpu_before = [sides[0].cpu_time()?, sides[1].cpu_time()?];
        let mut results = [Latencies::default(), Latencies::default()];
        for _ in 0..ROUNDS {
            for (clients, results) in clients.iter().zip(&mut results) {
                let started = Instant::now();
                let samples = clients.repeat(operation, started + duration / ROUNDS as u32).await?;
                results.add(samples, started.elapsed());
            }
        }
        let [ours, theirs] = results;
        let our_cpu = sides[0].cpu_micros_per_request(cpu_before[0], &ours)?;
        let their_cpu = sides[1].cpu_micros_per_request(cpu_before[1], &theirs)?;
        let cpu_ratio = our_cpu / their_cpu;
        let rate_ratio = ours.requests_per_second() / theirs.requests_per_second();
        let name = operation.name();
        println!("{name:<30} {ours} {our_cpu:>8.0} {theirs} {their_cpu:>8.0} {rate_ratio:>7.2} {cpu_ratio:>7.3}");

        let figure = |quantity, value| Figure::new(&format!("{}/{name}/{quantity}", kind.plural()), value);
        figure("rate", ours.requests_per_second()).with_peer(theirs.requests_per_second()).record()?;
        missed.check(&figure("cpu", our_cpu).with_peer(their_cpu).with_target(Bound::RatioAtMost(TARGET_CPU_RATIO)))?;
    }
    println!("target: at most {TARGET_CPU_RATIO} times the CPU time per request of kube-apiserver and etcd\n");
    Ok(())
}

/// The connections of a ServiceAccount to one server.
struct Clients {
    connections: Vec<HttpTransport>,
    kind: ObjectKind,
    sequence: AtomicUsize,
}

impl Clients {
    /// Creates the ServiceAccount and the objects, and checks the results of the lists.
    async fn prepare(admin: HttpOptions, kind: ObjectKind) -> Result<Self> {
        let token = create_account(&HttpTransport::new(admin.clone())?, kind).await?;
        let options = HttpOptions { token: Some(token), client_certificate: None, ..admin };
        let connections = (0..CONNECTIONS).map(|_| HttpTransport::new(options.clone())).collect::<Result<_, _>>()?;
        // Starting above the initial objects makes the first apply to each of them a change.
        let clients = Self { connections, kind, sequence: AtomicUsize::new(LISTED_OBJECTS) };
        clients.wait_for_items(Operation::List, 0).await?;
        if kind == ObjectKind::CustomResources {
            tokio::time::sleep(NEW_CRD_DELAY).await;
        }
        try_join_all(clients.connections.iter().enumerate().map(|(first, connection)| async move {
            for index in (first..LISTED_OBJECTS).step_by(CONNECTIONS) {
                send(connection, request(Method::POST, &kind.collection(LISTED), &object(kind, index, index))?).await?;
                send(connection, Operation::Apply.request(kind, index)?).await?;
            }
            anyhow::Ok(())
        }))
        .await?;
        for list in [Operation::List, Operation::ListByLabel] {
            clients.wait_for_items(list, list.objects()).await?;
        }
        Ok(clients)
    }

    /// Polls a list until it has `expected` of the benchmark's objects.
    async fn wait_for_items(&self, list: Operation, expected: usize) -> Result<()> {
        let started = Instant::now();
        loop {
            let count = send_json(&self.connections[0], list.request(self.kind, 0)?).await.map(|list| {
                let items = list["items"].as_array().into_iter().flatten();
                items.filter(|item| item["metadata"]["labels"]["app"] == "benchmark").count()
            });
            if count.as_ref().is_ok_and(|count| *count == expected) {
                return Ok(());
            }
            ensure!(started.elapsed() < CACHE_TIMEOUT, "{}: expected {expected} objects, got {count:?}", list.name());
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Sends requests on every connection until `deadline`, and returns their latencies.
    async fn repeat(&self, operation: Operation, deadline: Instant) -> Result<Vec<Duration>> {
        let samples = try_join_all(self.connections.iter().map(|connection| async move {
            let mut samples = Vec::new();
            while Instant::now() < deadline {
                let request = operation.request(self.kind, self.sequence.fetch_add(1, Ordering::Relaxed))?;
                let started = Instant::now();
                let bytes: usize = send(connection, request).await?.iter().map(Bytes::len).sum();
                samples.push(started.elapsed());
                ensure!(bytes >= operation.objects() * PAYLOAD_BYTES, "{}: only {bytes} bytes", operation.name());
            }
            Ok(samples)
        }));
        Ok(samples.await?.concat())
    }
}

/// Creates the namespaces, what else the kind needs, and a ServiceAccount that may use it. Returns its token.
async fn create_account(admin: &HttpTransport, kind: ObjectKind) -> Result<String> {
    const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
    let metadata = json!({"name": "benchmark"});
    let accounts = format!("/api/v1/namespaces/{LISTED}/serviceaccounts");
    let verbs = ["get", "list", "create", "patch"];
    let rule = json!({"apiGroups": ["", CUSTOM_GROUP], "resources": [kind.plural()], "verbs": verbs});
    let binding = json!({
        "metadata": metadata,
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "benchmark"},
        "subjects": [{"kind": "ServiceAccount", "namespace": LISTED, "name": "benchmark"}],
    });
    let namespaces =
        [LISTED, CREATED, APPLIED].map(|name| ("/api/v1/namespaces".to_owned(), json!({"metadata": {"name": name}})));
    let others = [
        (accounts.clone(), json!({"metadata": metadata})),
        (format!("{RBAC}/clusterroles"), json!({"metadata": metadata, "rules": [rule]})),
        (format!("{RBAC}/clusterrolebindings"), binding),
    ];
    for (path, object) in namespaces.into_iter().chain(others) {
        send(admin, request(Method::POST, &path, &object)?).await?;
    }
    match kind {
        ObjectKind::ConfigMaps => {}
        // Admission needs the default ServiceAccount, which kube-apiserver alone does not create.
        ObjectKind::Pods => {
            for namespace in [LISTED, CREATED, APPLIED] {
                let path = format!("/api/v1/namespaces/{namespace}/serviceaccounts/default?fieldManager=benchmark");
                let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}});
                send(admin, request(Method::PATCH, &path, &account)?).await?;
            }
        }
        ObjectKind::CustomResources => {
            let path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
            send(admin, request(Method::POST, path, &custom_resource_definition())?).await?;
        }
    }
    let token_request = request(Method::POST, &format!("{accounts}/benchmark/token"), &json!({"spec": {}}))?;
    let response = send_json(admin, token_request).await?;
    Ok(response["status"]["token"].as_str().context("the TokenRequest has no token")?.to_owned())
}

fn object(kind: ObjectKind, index: usize, write_number: usize) -> Value {
    let labels = json!({"app": "benchmark", "group": (index % GROUPS).to_string()});
    kind.object(json!({"name": format!("object-{index}"), "labels": labels}), write_number)
}

fn request(method: Method, path: &str, body: &Value) -> Result<Request<Bytes>> {
    let content_type = if method == Method::PATCH { "application/apply-patch+yaml" } else { "application/json" };
    let body = if body.is_null() { Bytes::new() } else { body.to_string().into() };
    let request = Request::builder().method(method).uri(path).header(header::ACCEPT, "application/json");
    Ok(request.header(header::CONTENT_TYPE, content_type).body(body)?)
}

/// Sends a request, requires success and returns the chunks of the response body.
async fn send(connection: &HttpTransport, request: Request<Bytes>) -> Result<Vec<Bytes>> {
    let uri = request.uri().clone();
    let (head, mut body) = connection.send(request).await.map_err(anyhow::Error::from_boxed)?.into_parts();
    let mut chunks = Vec::new();
    while let Some(frame) = body.frame().await {
        chunks.extend(frame.map_err(anyhow::Error::from_boxed)?.into_data().ok());
    }
    ensure!(head.status.is_success(), "{uri}: {}: {}", head.status, String::from_utf8_lossy(&chunks.concat()));
    Ok(chunks)
}

async fn send_json(connection: &HttpTransport, request: Request<Bytes>) -> Result<Value> {
    Ok(serde_json::from_slice(&send(connection, request).await?.concat())?)
}
