//! Creates Deployments, and times their Pods.

use super::CONCURRENT_REQUESTS;
use super::fleet::Fleet;
use anyhow::{Context, Result, ensure};
use controller_runtime::{ApiKind, Client, DeleteOptions, Propagation};
use futures_util::{StreamExt, TryStreamExt, stream};
use k8s_openapi::api::apps::v1;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::time::{Duration, Instant};

const NAMESPACE: &str = "default";
/// The label of a Pod that names its Deployment.
const APP_LABEL: &str = "app";
pub(super) const SMALL_CPU_REQUEST: &str = "10m";
/// More than half of a node, so that each Pod needs its own.
const WHOLE_NODE_CPU_REQUEST: &str = "3";
const DELETION_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct Deployment<'a> {
    pub(super) client: &'a Client,
    /// Unique across all clusters.
    pub(super) name: String,
    pub(super) replicas: usize,
    pub(super) cpu: &'static str,
    pub(super) has_service: bool,
}

impl Deployment<'_> {
    /// Returns the name, and the time at which the request was sent.
    async fn create(&self) -> Result<(String, Instant)> {
        let (metadata, labels) = (json!({"name": self.name}), json!({APP_LABEL: self.name}));
        if self.has_service {
            let service = json!({"metadata": metadata, "spec": {"selector": labels, "ports": [{"port": 80}]}});
            self.client.post_json::<Value>(&format!("/api/v1/namespaces/{NAMESPACE}/services"), &service).await?;
        }
        let resources = json!({"cpu": self.cpu, "memory": "32Mi", "ephemeral-storage": "32Mi"});
        let container = json!({
            "name": "main", "image": "registry.test/app:1", "ports": [{"containerPort": 80}],
            "resources": {"requests": resources, "limits": resources},
        });
        let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [container]}});
        let spec = json!({"replicas": self.replicas, "selector": {"matchLabels": labels}, "template": template});
        let (deployments, sent_at) = (self.client.dynamic(ApiKind::of::<v1::Deployment>()), Instant::now());
        let created = deployments.create(NAMESPACE, &json!({"metadata": metadata, "spec": spec})).await;
        created.with_context(|| format!("cannot create the Deployment {}", self.name))?;
        Ok((self.name.clone(), sent_at))
    }
}

/// The times of a set of Pods.
pub(super) struct Load {
    /// From the first request until a node has received the last Pod.
    pub(super) scheduled_after: Duration,
    /// From the first request until the last Pod's status is stored.
    pub(super) running_after: Duration,
    /// For each Pod, the time from the request for its Deployment until its status is stored.
    pub(super) latencies: Vec<Duration>,
}

/// Creates the Deployments, and waits until all their Pods run.
pub(super) async fn start(fleet: &mut Fleet, deployments: &[Deployment<'_>]) -> Result<Load> {
    let started = Instant::now();
    let creations = stream::iter(deployments).map(Deployment::create).buffer_unordered(CONCURRENT_REQUESTS);
    let created_at: HashMap<String, Instant> = creations.try_collect().await?;
    let expected: usize = deployments.iter().map(|deployment| deployment.replicas).sum();
    let mut load = Load { scheduled_after: Duration::ZERO, running_after: Duration::ZERO, latencies: Vec::new() };
    for count in 0..expected {
        let pod = fleet.next_start().await.with_context(|| format!("{count} of {expected} Pods have started"))?;
        let app = pod.labels.get(APP_LABEL).context("a Pod of no Deployment has started")?;
        let created = created_at.get(app).with_context(|| format!("{app} has started a further Pod"))?;
        load.scheduled_after = load.scheduled_after.max(pod.received_at - started);
        load.running_after = load.running_after.max(pod.running_at - started);
        load.latencies.push(pod.running_at - *created);
    }
    Ok(load)
}

/// Runs one Pod on each of `nodes` nodes, and deletes them again. This makes the scaler request the nodes, and shows on
/// both control planes that every node accepts Pods.
pub(super) async fn warm_up(client: &Client, fleet: &mut Fleet, nodes: usize) -> Result<()> {
    let name = "warm-up";
    let deployment =
        Deployment { client, name: name.into(), replicas: nodes, cpu: WHOLE_NODE_CPU_REQUEST, has_service: false };
    start(fleet, &[deployment]).await.context("not all nodes are ready")?;
    let options = DeleteOptions::default().with_propagation(Propagation::Background);
    client.delete::<v1::Deployment>(NAMESPACE, name, &options).await?;
    let started = Instant::now();
    loop {
        let pods: Value = client.get_json(&format!("/api/v1/namespaces/{NAMESPACE}/pods?limit=1")).await?;
        if pods["items"].as_array().is_none_or(Vec::is_empty) {
            return Ok(());
        }
        ensure!(started.elapsed() < DELETION_TIMEOUT, "Pods are left after {DELETION_TIMEOUT:?}");
        fleet.wait(POLL_INTERVAL).await?;
    }
}
