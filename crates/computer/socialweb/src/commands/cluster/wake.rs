//! `cluster wake`: wakes a sleeping cluster.

use super::POLL_INTERVAL;
use super::backend::Backend;
use crate::output::{Format, Progress};
use crate::remote::{gateway_nsid, printable};
use anyhow::{Result, bail, ensure};
use api::Cluster;
use api::sleep::SleepPhase;
use api::suspension::{COLD_START, LAST_WAKE_CONDITION};
use atproto::xrpc::Call;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// The maximum wait. The server has its own wake timeout, and normally reports a failure much earlier.
const WAIT_TIMEOUT: Duration = Duration::from_secs(900);

pub(super) async fn run(backend: &Backend, output: Format, name: &str, no_wait: bool) -> Result<()> {
    let cluster = wake(backend, name, no_wait).await?;
    let state = if cluster.status.sleep.is_some() { "waking" } else { "awake" };
    output.print(&cluster, || format!("cluster {name} is {state}"))
}

pub(crate) async fn wake_and_wait(backend: &Backend, name: &str) -> Result<()> {
    wake(backend, name, false).await.map(drop)
}

async fn wake(backend: &Backend, name: &str, no_wait: bool) -> Result<Cluster> {
    // The status may still show the failure of an earlier wake. Its fingerprint (a checksum) changes once the server
    // has seen the new request, so save the old value to tell them apart.
    let mut before = get_running(backend, name).await?;
    if super::suspension_message(name, &before).is_some() {
        before = super::wait_until_ready(backend, name, before).await?;
    }
    let was_suspended = before.suspension_step().is_some();
    let old_fingerprint = before.status.sleep.map(|sleep| sleep.fingerprint);
    backend.session.call::<Value>(&Call::procedure(&gateway_nsid("wakeCluster")).json(&json!({"name": name}))).await?;
    let started = Instant::now();
    let mut progress = Progress::new();
    let mut cluster = get_running(backend, name).await?;
    while !no_wait && let Some(sleep) = &cluster.status.sleep {
        let message = printable(cluster.sleep_message());
        let has_failed = sleep.phase == SleepPhase::WakeFailed && old_fingerprint.as_ref() != Some(&sleep.fingerprint);
        if has_failed || started.elapsed() > WAIT_TIMEOUT {
            bail!("cluster {name:?} could not wake: {message}");
        }
        progress.update_with_detail(&format!("waking {name}"), &message);
        tokio::time::sleep(POLL_INTERVAL).await;
        cluster = get_running(backend, name).await?;
    }
    drop(progress);
    if was_suspended
        && cluster.status.sleep.is_none()
        && let Some(wake) = super::condition(&cluster, LAST_WAKE_CONDITION).filter(|wake| wake.reason == COLD_START)
    {
        eprintln!("warning: {}", printable(&wake.message));
    }
    Ok(cluster)
}

pub(super) async fn get_running(backend: &Backend, name: &str) -> Result<Cluster> {
    let cluster = backend.get(name).await?;
    ensure!(cluster.metadata.deletion_timestamp.is_none(), "cluster {name:?} is being deleted");
    ensure!(cluster.is_running(), "cluster {name:?} is stopped; start it with `cluster start`");
    super::ensure_online(&cluster)?;
    Ok(cluster)
}
