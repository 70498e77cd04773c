//! Changes and explains what keeps a copy from acting outside itself.

use super::backend::Backend;
use crate::arguments::access::CopyFlags;
use crate::program::PROGRAM;
use crate::remote::{gateway_nsid, printable};
use anyhow::{Result, ensure};
use api::Cluster;
use atproto::xrpc::Call;
use deploy::isolation::Change;
use serde_json::{Value, json};
use std::time::Duration;

/// A node reports a blocked connection within this time.
const REPORT_DELAY: Duration = Duration::from_secs(1);

/// Applies a change to an existing cluster, and returns the updated cluster.
pub(super) async fn update(backend: &Backend, name: &str, cluster: &Cluster, change: Change) -> Result<Cluster> {
    ensure!(
        change.suspend_cron_jobs.is_none() || cluster.is_running(),
        "cluster {name:?} is stopped; start it with `cluster start` before you change its CronJobs"
    );
    let mut input = json!(change);
    input["cluster"] = name.into();
    backend.session.call::<Value>(&Call::procedure(&gateway_nsid("updateClusterAccess")).json(&input)).await?;
    backend.get(name).await
}

/// Names the protections that a new copy has by default, and the command that lifts them.
pub(crate) fn print_copy_note(name: &str, flags: CopyFlags) {
    let change = flags.isolation.change();
    let protections = [
        (flags.access.is_none(), "is private", "--access public"),
        (change.outbound.is_none(), "opens no outside connections", "--outbound allow"),
        (change.suspend_cron_jobs.is_none(), "runs no CronJobs", "--cronjobs run"),
    ];
    for (is_default, state, flag) in protections {
        if is_default {
            eprintln!("note: the copy {state}; `{PROGRAM} cluster update {name} {flag}` changes that");
        }
    }
}

/// Names the connections that the nodes of a cluster have blocked, after a command that has run code in it. A failed
/// request only omits the message.
pub(crate) async fn print_blocked_connections(backend: &Backend, name: &str, has_failed: bool) {
    let Ok(Some(mut cluster)) = backend.find(name).await else { return };
    if has_failed && cluster.blocks_outbound() && cluster.status.nodes > Some(0) {
        tokio::time::sleep(REPORT_DELAY).await;
        cluster = backend.get(name).await.unwrap_or(cluster);
    }
    if let Some(message) = cluster.describe_blocked_connections() {
        eprintln!("note: {}", printable(&message));
    }
}
