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

/// Runs the command.
pub(crate) async fn run(paths: &Paths, output: Format, options: DrainOptions) -> Result<ExitCode> {
    kubeconfig::check_permission(&paths.replicas()?)?;
    let probe = async { anyhow::Ok(kubeconfig::client(&paths.admin_kubeconfig()?)?.get_text("/livez").await?) };
    let state_dir = paths.state()?;
    probe.await.with_context(|| format!("no server is running on {}; check --state", state_dir.display()))?;
    check_successor(&read_replicas(paths)?)?;
    let request = state_dir.join(server::files::DRAIN_REQUEST);
    std::fs::write(&request, "").with_context(|| format!("cannot create {}", request.display()))?;
    let deadline = Instant::now() + Duration::from_secs(options.timeout.into());
    let mut is_done = false;
    // The server writes its list of replicas independently, so the list is read one interval after the request is done.
    while !is_done {
        is_done = !request.exists();
        if !is_done && Instant::now() >= deadline {
            let _ = std::fs::remove_file(&request);
            bail!(
                "the replica has not drained within {} s. Check with `socialweb-computer admin status` that it is \
                 running, and that its release has this command",
                options.timeout
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let local = read_replicas(paths)?.into_iter().find(|replica| replica.local);
    let local = local.context("the replica has lost its lease; see its log")?;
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
