//! `cluster create | update | list | get | kubeconfig | delete`.

use crate::arguments::{ClusterCommand, NodeFlags, Setting};
use crate::kubeconfig;
use crate::output::{Format, Progress, table};
use crate::paths::Paths;
use anyhow::{Context, Result, bail, ensure};
use api::{API_VERSION, Cluster, ClusterPhase, ClusterSpec, ClusterStorage, NodeScaling};
use controller_runtime::{ApiKind, Client, DeleteOptions, ListOptions, Patch};
use serde_json::json;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// How long to wait for a server that is still starting.
const START_TIMEOUT: Duration = Duration::from_secs(5);
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// Includes the time to release the cluster's VMs.
const DELETE_TIMEOUT: Duration = Duration::from_secs(120);
const READY_POLL_INTERVAL: Duration = Duration::from_millis(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Runs one of the commands.
pub(crate) async fn run(paths: &Paths, output: Format, command: ClusterCommand) -> Result<ExitCode> {
    let client = connect(paths).await?;
    match command {
        ClusterCommand::Create { name, nodes } => create(&client, output, &name, &nodes).await?,
        ClusterCommand::Update { name, nodes, reset } => update(&client, output, &name, &nodes, &reset).await?,
        ClusterCommand::List => {
            let clusters: Vec<Cluster> = client.list("", &ListOptions::default()).await?;
            output.print(&clusters, || match clusters.as_slice() {
                [] => "no clusters".to_owned(),
                some => rows(some),
            })?;
        }
        ClusterCommand::Get { name } => {
            let cluster = get(&client, &name).await?;
            output.print(&cluster, || describe(&cluster))?;
        }
        ClusterCommand::Kubeconfig { name, file, lifetime } => {
            let text = request_kubeconfig(&client, &name, lifetime).await?;
            match file {
                Some(file) => {
                    let context = kubeconfig::merge_into_file(&file, &text)?;
                    output.print(&json!({"file": file, "context": context}), || {
                        let (file, minutes) = (file.display(), lifetime.div_ceil(60));
                        format!("wrote {file}, valid for {minutes} minutes; its current context is {context}")
                    })?;
                }
                None => output.print(&json!({"kubeconfig": text}), || text.clone())?,
            }
        }
        ClusterCommand::Delete { name, no_wait } => delete(&client, output, &name, no_wait).await?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Waits until the server responds, and returns a client for the root workspace.
pub(super) async fn connect(paths: &Paths) -> Result<Client> {
    let (path, started, mut progress) = (paths.admin_kubeconfig()?, Instant::now(), Progress::new());
    loop {
        kubeconfig::check_permission(&path)?;
        let response = match kubeconfig::client(&path) {
            Ok(client) => client.get_text("/livez").await.map(|_| client).map_err(anyhow::Error::from),
            Err(error) => Err(error),
        };
        match response {
            Err(_) if started.elapsed() < START_TIMEOUT => {}
            response => {
                return response
                    .context("the control plane is not responding. Start it with `socialweb-computer serve`");
            }
        }
        progress.update("waiting for the control plane");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn create(client: &Client, output: Format, name: &str, nodes: &NodeFlags) -> Result<()> {
    let started = Instant::now();
    let new_cluster = Cluster {
        api_version: API_VERSION.to_owned(),
        kind: "Cluster".to_owned(),
        metadata: k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta {
            name: Some(name.to_owned()),
            ..Default::default()
        },
        spec: spec(nodes),
        ..Cluster::default()
    };
    let mut cluster = client.create(&new_cluster).await?;
    while cluster.status.phase != ClusterPhase::Ready {
        if started.elapsed() > READY_TIMEOUT {
            bail!("cluster {name:?} was created but is not Ready after {READY_TIMEOUT:?}; see the server's log");
        }
        tokio::time::sleep(READY_POLL_INTERVAL).await;
        cluster = get(client, name).await?;
    }
    let elapsed = started.elapsed();
    if let Some(limited) = cluster.status.conditions.iter().find(|condition| condition.type_ == "DiskLimited") {
        eprintln!("warning: {}", limited.message);
    }
    output.print(&cluster, || {
        format!(
            "cluster {name} is Ready with no nodes, after {:.1} ms\nnext: socialweb-computer cluster kubeconfig {name}",
            elapsed.as_secs_f64() * 1000.0
        )
    })
}

fn spec(flags: &NodeFlags) -> ClusterSpec {
    // The flags' parsers reject values above `i32::MAX`.
    let signed = |value: Option<u32>| value.map(u32::cast_signed);
    ClusterSpec {
        running: None,
        nodes: NodeScaling {
            max: flags.max_nodes,
            pods_per_node: flags.pods_per_node,
            hold_seconds: signed(flags.hold),
            cpus: flags.cpus,
            memory_mi_b: signed(flags.memory),
            disk_mi_b: signed(flags.disk),
        },
        storage: ClusterStorage { limit_mi_b: signed(flags.storage_limit) },
    }
}

async fn update(client: &Client, output: Format, name: &str, flags: &NodeFlags, reset: &[Setting]) -> Result<()> {
    let spec = spec(flags);
    ensure!(
        spec != ClusterSpec::default() || !reset.is_empty(),
        "nothing to update; give a setting such as `--memory 2Gi`, or `--reset memory`"
    );
    let mut patch = serde_json::to_value(spec)?;
    for setting in reset {
        let (section, field) = setting.field();
        ensure!(patch[section][field].is_null(), "cannot both set and reset spec.{section}.{field}");
        patch[section][field] = serde_json::Value::Null;
    }
    let before = get(client, name).await?;
    let cluster = client.patch::<Cluster>("", name, &Patch::Merge(json!({"spec": patch}))).await?;
    let size = |nodes: &NodeScaling| (nodes.cpus, nodes.memory_mi_b, nodes.disk_mi_b);
    output.print(&cluster, || {
        let mut text = format!("cluster {name} is updated: {}", settings(&cluster.spec));
        if size(&before.spec.nodes) != size(&cluster.spec.nodes) && cluster.status.nodes > Some(0) {
            text.push_str("\nrunning nodes keep their size; `kubectl drain` a node to replace it");
        }
        text
    })
}

/// The settings that the cluster specifies, as flags.
fn settings(spec: &ClusterSpec) -> String {
    let all = [
        ("max-nodes", spec.nodes.max, ""),
        ("pods-per-node", spec.nodes.pods_per_node, ""),
        ("hold", spec.nodes.hold_seconds, "s"),
        ("cpus", spec.nodes.cpus, ""),
        ("memory", spec.nodes.memory_mi_b, "Mi"),
        ("disk", spec.nodes.disk_mi_b, "Mi"),
        ("storage-limit", spec.storage.limit_mi_b, "Mi"),
    ];
    let set: Vec<_> =
        all.into_iter().filter_map(|(flag, value, unit)| Some(format!("--{flag} {}{unit}", value?))).collect();
    if set.is_empty() { "defaults".to_owned() } else { set.join(" ") }
}

async fn delete(client: &Client, output: Format, name: &str, no_wait: bool) -> Result<()> {
    let started = Instant::now();
    let uid = get(client, name).await?.metadata.uid;
    client.delete::<Cluster>("", name, &DeleteOptions::default()).await?;
    if no_wait {
        return output.print(&json!({"deleting": name}), || format!("cluster {name} is being deleted"));
    }
    let mut progress = Progress::new();
    while let Some(cluster) = client.get::<Cluster>("", name).await?.filter(|cluster| cluster.metadata.uid == uid) {
        let refused = cluster.status.conditions.iter().find(|c| c.reason == "TeardownRefused");
        if let Some(condition) = refused {
            bail!("cluster {name:?} cannot be deleted: {}", condition.message);
        }
        if started.elapsed() > DELETE_TIMEOUT {
            bail!("cluster {name:?} still exists after {DELETE_TIMEOUT:?}; see the server's log");
        }
        let has_nodes = cluster.status.nodes.is_some_and(|nodes| nodes > 0);
        progress.update(&format!("{} {name}", if has_nodes { "releasing the nodes of" } else { "removing" }));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    drop(progress);
    output.print(&json!({"deleted": name}), || format!("cluster {name} is deleted"))
}

async fn get(client: &Client, name: &str) -> Result<Cluster> {
    client
        .get::<Cluster>("", name)
        .await?
        .with_context(|| format!("there is no cluster {name:?}; `socialweb-computer cluster list` shows all clusters"))
}

/// Requests a kubeconfig with a new client certificate.
async fn request_kubeconfig(client: &Client, name: &str, lifetime: u32) -> Result<String> {
    let body = json!({
        "apiVersion": API_VERSION, "kind": "Kubeconfig", "spec": {"expirationSeconds": lifetime},
    });
    let response =
        client.dynamic(ApiKind::of::<Cluster>()).create_subresource("", name, api::KUBECONFIG, &body).await?;
    let text = response["status"]["kubeconfig"].as_str().context("the response contains no kubeconfig")?;
    Ok(text.to_owned())
}

fn rows(clusters: &[Cluster]) -> String {
    let now = jiff::Timestamp::now();
    let row = |cluster: &Cluster| {
        let created = cluster.metadata.creation_timestamp.as_ref();
        vec![
            cluster.metadata.name.clone().unwrap_or_default(),
            format!("{:?}", cluster.status.phase),
            cluster.status.nodes.unwrap_or(0).to_string(),
            created.map_or_else(String::new, |time| {
                apimachinery::table::human_duration(now.duration_since(time.0).unsigned_abs())
            }),
        ]
    };
    table(&["NAME", "PHASE", "NODES", "AGE"], &clusters.iter().map(row).collect::<Vec<_>>())
}

fn describe(cluster: &Cluster) -> String {
    let status = &cluster.status;
    let mut lines = vec![
        format!("name:             {}", cluster.metadata.name.as_deref().unwrap_or_default()),
        format!("phase:            {:?}", status.phase),
        format!("logical cluster:  {}", status.logical_cluster.as_deref().unwrap_or("-")),
        format!("url:              {}", status.url.as_deref().unwrap_or("-")),
        format!("nodes:            {}", status.nodes.unwrap_or(0)),
        format!("settings:         {}", settings(&cluster.spec)),
    ];
    for condition in &status.conditions {
        lines.push(format!(
            "condition:        {}={} ({}) {}",
            condition.type_, condition.status, condition.reason, condition.message
        ));
    }
    lines.join("\n")
}
