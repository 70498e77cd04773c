//! `admin drain`: moves the local replica's clusters and clients to the other replicas.

use super::status::read_replicas;
use crate::arguments::replicas::DrainOptions;
use crate::kubeconfig;
use crate::output::Format;
use crate::paths::Paths;
use anyhow::{Context, Result, bail, ensure};
use replicas::Phase;
use serde_json::json;
use server::ReplicaStatus;
use std::process::ExitCode;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the server may take to write its list of replicas after it has removed the request.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs the command.
pub(crate) async fn run(paths: &Paths, output: Format, options: DrainOptions) -> Result<ExitCode> {
    kubeconfig::check_permission(&paths.replicas()?)?;
    let probe = async { anyhow::Ok(kubeconfig::client(&paths.admin_kubeconfig()?)?.get_text("/livez").await?) };
    let state_dir = paths.state()?;
    probe.await.with_context(|| format!("no server is running on {}; check --state", state_dir.display()))?;
    check_successor(&read_replicas(paths)?)?;
    let request = state_dir.join(server_base::files::DRAIN_REQUEST);
    std::fs::write(&request, "").with_context(|| format!("cannot create {}", request.display()))?;
    let deadline = Instant::now() + Duration::from_secs(options.timeout.into());
    while request.exists() {
        if Instant::now() >= deadline {
            let _ = std::fs::remove_file(&request);
            bail!(
                "the replica has not drained within {} s. Check with `socialweb-computer admin status` that it is \
                 running, and that its release has this command",
                options.timeout
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let local = read_outcome(paths).await?;
    ensure!(
        local.phase == Phase::Leaving,
        "the drain was cancelled, because no other replica is left to take the clusters. Start one, and try again"
    );
    output.print(&json!({"replica": local.name, "remainingShards": local.shards}), || match local.shards.len() {
        0 => format!("{} is drained until its next restart", local.name),
        count => format!(
            "{} is drained until its next restart. It keeps {count} shards, whose VMs run on this host",
            local.name
        ),
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the status of the local replica once it shows a complete drain, or after [`LIST_TIMEOUT`].
async fn read_outcome(paths: &Paths) -> Result<ReplicaStatus> {
    let deadline = Instant::now() + LIST_TIMEOUT;
    loop {
        let local = read_replicas(paths)?.into_iter().find(|replica| replica.local);
        let local = local.context("the replica has lost its lease; see its log")?;
        let is_drained = local.phase == Phase::Leaving && local.shards.is_empty();
        if is_drained || Instant::now() >= deadline {
            return Ok(local);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn check_successor(replicas: &[ReplicaStatus]) -> Result<()> {
    ensure!(
        !replicas.is_empty(),
        "only a replica on an external store can be drained; `service upgrade` needs no drain"
    );
    ensure!(
        replicas.iter().any(|replica| !replica.local && replica.phase == Phase::Ready),
        "no other replica is ready to take the clusters. Start one, or restart one that is drained"
    );
    Ok(())
}
