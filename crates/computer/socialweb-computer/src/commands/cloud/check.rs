//! `cloud check`: gives a temporary cluster one cloud node, runs a Pod on it, and deletes both.

mod pod;

use super::{REPORT_PATH, list_through_server};
use crate::commands::root::{connect, connect_inside};
use crate::commands::signals::Signals;
use crate::output::{Format, Progress};
use crate::paths::Paths;
use crate::remote::printable;
use anyhow::{Context, Result, anyhow, bail, ensure};
use api::cloud::{BILL_ANNOTATION, CHECK_ANNOTATION};
use api::{API_VERSION, Cluster, ClusterPhase, NodeClaim, NodeClaimPhase};
use atproto::Url;
use compute_api::Architecture;
use compute_api::pricing::{Bill, format_micros};
use controller_runtime::{Client, DeleteOptions};
use jiff::{SignedDuration, Timestamp};
use serde::Deserialize as _;
use serde_json::json;
use std::time::{Duration, Instant};

/// The server deletes the cluster after this time, even if this command is interrupted.
const LIFETIME: SignedDuration = SignedDuration::from_mins(30);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const READY_TIMEOUT: Duration = Duration::from_secs(30);
const EVENT_TIMEOUT: Duration = Duration::from_secs(10);
/// It covers the wait for a VM whose request had no reply.
const DELETION_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) async fn run(paths: &Paths, output: Format, host_name: Option<String>) -> Result<()> {
    let client = connect(paths).await?;
    list_through_server(&client).await?;
    let settings: serde_json::Value = client.get_json(&format!("{REPORT_PATH}?settings")).await?;
    let host_name = host_name.or_else(|| gateway_host_name(paths));
    let writes_volume = settings["hasVolumes"].as_bool().context("the running server is too old; upgrade it")?;
    let steps = pod::Steps { writes_volume, host_name };
    let name = format!("cloud-check-{:x}", Timestamp::now().as_millisecond());
    let mut progress = Progress::new();
    progress.update("requesting a VM, and waiting until its node is Ready");
    let signals = Signals::new()?;
    let check = async {
        let joined = join_node(&client, &name).await?;
        progress.update("running a Pod on the node");
        let cluster = connect_inside(&client, &name).await?;
        pod::run(&client, &cluster, &name, &steps).await?;
        anyhow::Ok(joined)
    };
    let joined = match signals.unless_received(check).await {
        Ok(joined) => joined,
        Err(_) => Err(anyhow!("the check was interrupted")),
    };
    progress.update(if joined.is_ok() { "deleting the VM" } else { "deleting the cluster of the check" });
    let deleted = match signals.unless_received(delete_cluster(&client, &name)).await {
        Ok(deleted) => deleted,
        Err(_) => Err(anyhow!("the VM may still exist; the server deletes it with cluster {name}")),
    };
    if let (Err(_), Err(error)) = (&joined, &deleted) {
        drop(progress);
        eprintln!("warning: {error:#}");
        return joined.map(drop);
    }
    let (bill, join_time) = joined?;
    deleted?;
    drop(progress);

    let [hourly_price, cost] =
        [bill.price.micros_per_hour, bill.cost_micros(Timestamp::now().as_second())].map(format_micros);
    let Bill { machine_type, price, .. } = &bill;
    let currency = &price.currency;
    let seconds = join_time.as_secs_f64();
    let result = json!({
        "type": machine_type, "joinSeconds": seconds, "hourlyPrice": hourly_price, "cost": cost, "currency": currency,
        "wroteVolume": steps.writes_volume,
        "resolved": steps.host_name,
    });
    let pod_line = steps.describe();
    output.print(&result, || {
        format!(
            "a node of type {machine_type} was Ready after {seconds:.1} s, and its VM is deleted\n\
             {pod_line}\n\
             the type costs {hourly_price} {currency} per hour, and this check has cost {cost} {currency}"
        )
    })
}

/// Returns `None` if the gateway has only an address, or a name that no name server knows.
fn gateway_host_name(paths: &Paths) -> Option<String> {
    let url: Url = std::fs::read_to_string(paths.gateway_url().ok()?).ok()?.trim().parse().ok()?;
    let name = url.domain()?;
    let is_local = name == "localhost" || name.ends_with(".localhost");
    (!is_local).then(|| name.to_owned())
}

/// Returns the VM's bill, and the time from its claim until its node was Ready.
async fn join_node(client: &Client, name: &str) -> Result<(Bill, Duration)> {
    let logical_cluster = create_cluster(client, name).await?;
    // With a Pod instead of this claim, the scaler would buy another VM after each failure.
    let claim = NodeClaim::deserialize(json!({
        "apiVersion": API_VERSION,
        "kind": "NodeClaim",
        "metadata": {
            "name": name,
            "finalizers": [api::NODE_CLAIM_FINALIZER],
            "labels": {
                "socialweb.computer/cluster": name,
                "kubernetes.io/arch": Architecture::NATIVE,
                api::market::PROVIDER_LABEL: api::cloud::PROVIDER,
            },
        },
        "spec": {
            "clusterName": name, "logicalCluster": logical_cluster, "nodeName": name, "podCidr": "10.244.0.0/24",
            "cpus": 1, "memoryMiB": api::MIN_NODE_MEMORY_MIB, "diskMiB": api::MIN_NODE_DISK_MIB,
        },
    }))?;
    let started = Instant::now();
    client.create(&claim).await?;
    loop {
        let claim = working_claim(client, name).await?;
        if claim.status.phase == NodeClaimPhase::Joined {
            let bill = claim.metadata.annotations.unwrap_or_default().remove(BILL_ANNOTATION).unwrap_or_default();
            return Ok((serde_json::from_str(&bill).context("the node's claim has no price")?, started.elapsed()));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the node's claim, or the reason for which it has failed.
async fn working_claim(client: &Client, name: &str) -> Result<NodeClaim> {
    let Some(claim) = client.get::<NodeClaim>("", name).await? else {
        bail!("the check has failed: {}", printable(&find_failure(client, name).await?));
    };
    if let Some(message) = &claim.status.message {
        bail!("the check has failed: {}", printable(message));
    }
    Ok(claim)
}

/// Returns the name of the logical cluster.
async fn create_cluster(client: &Client, name: &str) -> Result<String> {
    let expiry = Timestamp::now() + LIFETIME;
    let cluster = Cluster::deserialize(json!({
        "apiVersion": API_VERSION,
        "kind": "Cluster",
        "metadata": {"name": name, "annotations": {CHECK_ANNOTATION: "true", api::expiry::EXPIRES_AT_ANNOTATION: expiry}},
        "spec": {"nodes": {"cloud": true, "holdSeconds": LIFETIME.as_secs()}},
    }))?;
    let mut cluster = client.create(&cluster).await?;
    let started = Instant::now();
    while cluster.status.phase != ClusterPhase::Ready {
        ensure!(started.elapsed() < READY_TIMEOUT, "cluster {name} is not Ready; see the server's log");
        tokio::time::sleep(POLL_INTERVAL).await;
        cluster = client.get("", name).await?.with_context(|| format!("cluster {name} was deleted"))?;
    }
    cluster.status.logical_cluster.with_context(|| format!("cluster {name} has no logical cluster"))
}

/// The scaler deletes a failed claim at once, and records the cause in an Event of the Cluster.
async fn find_failure(client: &Client, name: &str) -> Result<String> {
    let path = format!("/api/v1/events?fieldSelector=involvedObject.name%3D{name},type%3DWarning");
    let started = Instant::now();
    while started.elapsed() < EVENT_TIMEOUT {
        let events: serde_json::Value = client.get_json(&path).await?;
        if let Some(message) = events["items"][0]["message"].as_str() {
            return Ok(message.trim_start_matches(&format!("removing node {name}: ")).to_owned());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok("its claim was deleted; see the server's log".to_owned())
}

/// The cluster exists until the cloud no longer lists its VM.
async fn delete_cluster(client: &Client, name: &str) -> Result<()> {
    match client.delete::<Cluster>("", name, &DeleteOptions::default()).await {
        Err(error) if !error.is_not_found() => return Err(error).context(format!("cannot delete cluster {name}")),
        _ => {}
    }
    let started = Instant::now();
    while client.get::<Cluster>("", name).await?.is_some() {
        ensure!(
            started.elapsed() < DELETION_TIMEOUT,
            "the VM of cluster {name} is not deleted yet. The server keeps trying, and `doctor` shows the cause"
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
