//! `workspaces`: measures the rate at which workspaces with one default APIBinding are created, and their memory.
//!
//! A *workspace* is an isolated API in the server. Its WorkspaceType makes it bind an APIExport, which adds that
//! export's kind to it. Each create is durable and returns a Ready workspace, so the rate includes the binding.

use crate::server::{Server, Usage};
use anyhow::{Context, Result, ensure};
use api::account::{MAX_STORED_BYTES_ANNOTATION, MAX_WORKSPACES_ANNOTATION, ROOT};
use api::kcp::tenancy::phase;
use controller_runtime::{ApiKind, Client, DeleteOptions, ListOptions};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

/// How long controllers and the allocator get to settle before memory is sampled.
const SETTLE_TIME: Duration = Duration::from_secs(8);
const WAIT_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The account that contains the workspaces.
const ACCOUNT: &str = "bench";
const WIDGETS: &str = "/apis/example.com/v1/widgets";

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Numbers of workspaces to measure at, ascending
    #[arg(long, value_delimiter = ',', default_values_t = [1_000, 10_000])]
    workspaces: Vec<usize>,
    /// Requests in flight
    #[arg(long, default_value_t = 32)]
    concurrency: usize,
}

/// Creates workspaces up to each count and prints the server's resource usage. Then measures their deletion.
pub(crate) async fn run(program: &Path, options: &Options) -> Result<()> {
    let state_dir = tempfile::tempdir()?;
    let server = Server::start(program, state_dir.path()).await?;
    set_up(&server.client).await?;
    let parent = server.client.cluster(format!("{ROOT}:{ACCOUNT}"));
    // Warm up, so that one-time initialisation is part of the baseline.
    create_workspaces(&parent, 0..1, 1).await?;
    check_binding(&parent, 0).await?;
    let baseline = settled_usage(&server).await?;
    println!("baseline with one workspace: {baseline}");

    let (mut previous_count, mut previous_usage) = (1, baseline);
    for &count in &options.workspaces {
        ensure!(count > previous_count, "--workspaces must be in ascending order, starting above 1");
        let (elapsed, mut latencies) = create_workspaces(&parent, previous_count..count, options.concurrency).await?;
        latencies.sort();
        check_binding(&parent, count - 1).await?;
        let (usage, added) = (settled_usage(&server).await?, (count - previous_count) as f64);
        println!(
            "{count} workspaces: {:.0} creates/s, create p50 {:.2} ms, p99 {:.2} ms",
            added / elapsed.as_secs_f64(),
            latencies[latencies.len() / 2].as_secs_f64() * 1000.0,
            latencies[latencies.len() * 99 / 100].as_secs_f64() * 1000.0,
        );
        let kib_per_workspace = (usage.rss_kib as f64 - previous_usage.rss_kib as f64) / added;
        println!("{count} workspaces: {usage}; {kib_per_workspace:.1} KiB per added workspace");
        (previous_count, previous_usage) = (count, usage);
    }
    let growth_kib = previous_usage.rss_kib as f64 - baseline.rss_kib as f64;
    println!("from the baseline: {:.1} KiB per workspace", growth_kib / (previous_count - 1) as f64);

    let started = Instant::now();
    server.client.delete::<api::Workspace>("", ACCOUNT, &DeleteOptions::default()).await?;
    while !server.client.list::<api::Workspace>("", &ListOptions::default()).await?.is_empty() {
        ensure!(started.elapsed() < WAIT_TIMEOUT, "the workspaces are not deleted after {WAIT_TIMEOUT:?}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    println!("deleting their parent: {:.1} s", started.elapsed().as_secs_f64());
    println!("after deletion: {}", settled_usage(&server).await?);
    Ok(())
}

/// Creates an export, a type that binds it, and an account without practical limits.
async fn set_up(root: &Client) -> Result<()> {
    let schema = json!({"metadata": {"name": "v1.widgets.example.com"}, "spec": {
        "group": "example.com", "scope": "Cluster", "names": {"plural": "widgets", "singular": "widget", "kind": "Widget"},
        "versions": [{"name": "v1", "served": true, "storage": true,
            "schema": {"type": "object", "properties": {"size": {"type": "integer"}}}}],
    }});
    create(root, sharing_kind("v1alpha1", "APIResourceSchema"), schema).await?;
    let resource =
        json!({"name": "widgets", "group": "example.com", "schema": "v1.widgets.example.com", "storage": {"crd": {}}});
    let export = json!({"metadata": {"name": "widgets"}, "spec": {"resources": [resource]}});
    create(root, sharing_kind("v1alpha2", "APIExport"), export).await?;
    let workspace_type =
        json!({"metadata": {"name": "bound"}, "spec": {"defaultAPIBindings": [{"export": "widgets"}]}});
    create(root, ApiKind::of::<api::kcp::tenancy::WorkspaceType>(), workspace_type).await?;
    let limits = json!({MAX_WORKSPACES_ANNOTATION: "10000000", MAX_STORED_BYTES_ANNOTATION: "100Gi"});
    let account = json!({"metadata": {"name": ACCOUNT, "annotations": limits}});
    create(root, ApiKind::of::<api::Workspace>(), account).await.map(drop)
}

fn sharing_kind(version: &'static str, kind: &'static str) -> ApiKind {
    let plural = format!("{}s", kind.to_lowercase()).into();
    ApiKind {
        group: api::kcp::apis::GROUP.into(),
        version: version.into(),
        kind: kind.into(),
        plural,
        namespaced: false,
    }
}

async fn create(client: &Client, kind: ApiKind, object: Value) -> Result<Value> {
    let created = client.dynamic(kind).create("", &object).await;
    created.with_context(|| format!("cannot create {}", object["metadata"]["name"]))
}

/// Creates workspaces, and returns the total time and each request's latency.
async fn create_workspaces(
    parent: &Client,
    indexes: Range<usize>,
    concurrency: usize,
) -> Result<(Duration, Vec<Duration>)> {
    let started = Instant::now();
    let latencies = stream::iter(indexes)
        .map(|index| async move {
            let workspace =
                json!({"metadata": {"name": format!("w{index}")}, "spec": {"type": {"name": "bound", "path": ROOT}}});
            let started = Instant::now();
            let created = create(parent, ApiKind::of::<api::Workspace>(), workspace).await?;
            ensure!(created["status"]["phase"] == phase::READY, "workspace {index} is not Ready: {created}");
            Ok(started.elapsed())
        })
        .buffer_unordered(concurrency)
        .try_collect()
        .await?;
    Ok((started.elapsed(), latencies))
}

/// Fails unless a workspace serves the exported kind.
async fn check_binding(parent: &Client, index: usize) -> Result<()> {
    let workspace = parent.cluster(format!("{}:w{index}", parent.cluster_name()));
    let list: Value = workspace.get_json(WIDGETS).await.context("the workspace does not serve the bound kind")?;
    ensure!(list["kind"] == "WidgetList", "unexpected response: {list}");
    Ok(())
}

async fn settled_usage(server: &Server) -> Result<Usage> {
    tokio::time::sleep(SETTLE_TIME).await;
    server.usage().await
}
