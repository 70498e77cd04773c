//! `cluster sleep` and the sleep settings.

use super::backend::Backend;
use super::wake::get_running;
use super::{POLL_INTERVAL, READY_TIMEOUT, RELEASE_TIMEOUT, condition, release_hint};
use crate::output::{Format, Progress};
use crate::remote::{gateway_nsid, printable};
use anyhow::{Result, bail, ensure};
use api::Cluster;
use api::sleep::{CONDITION, KEPT_AWAKE, SLEEP_ANNOTATION, SLEEP_REFUSED, SleepSpec};
use atproto::xrpc::Call;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// How long `cluster update` waits for the server to look for objects that prevent sleep.
const CONDITION_TIMEOUT: Duration = Duration::from_secs(2);
const CONDITION_POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) async fn run(backend: &Backend, output: Format, name: &str, no_wait: bool) -> Result<()> {
    let mut cluster = request_sleep(backend, name).await?;
    let started = Instant::now();
    let mut progress = Progress::new();
    loop {
        if !cluster.is_asleep()
            && let Some(refusal) = condition(&cluster, SLEEP_REFUSED)
        {
            bail!("cluster {name:?} cannot sleep:{}", as_list(&refusal.message));
        }
        ensure!(cluster.is_asleep(), "cluster {name:?} was woken again; `cluster get {name}` shows its state");
        if no_wait || cluster.status.nodes == Some(0) {
            break;
        }
        ensure!(
            started.elapsed() < RELEASE_TIMEOUT,
            "cluster {name:?} still has nodes after {RELEASE_TIMEOUT:?}; {}",
            release_hint(&cluster)
        );
        let action = if cluster.suspension_step().is_some() { "suspending the nodes" } else { "stopping the Pods" };
        progress.update(&format!("{action} of {name}"));
        tokio::time::sleep(POLL_INTERVAL).await;
        cluster = get_running(backend, name).await?;
    }
    drop(progress);
    let state = if cluster.status.nodes == Some(0) { "asleep" } else { "falling asleep" };
    let suspension = condition(&cluster, api::suspension::CONDITION);
    let details = suspension.map(|suspension| format!("\n{}", printable(&suspension.message))).unwrap_or_default();
    output
        .print(&cluster, || format!("cluster {name} is {state}; a request or `cluster wake {name}` wakes it{details}"))
}

/// Returns the cluster once the server has accepted or refused the request.
async fn request_sleep(backend: &Backend, name: &str) -> Result<Cluster> {
    let phase = get_running(backend, name).await?.display_phase();
    ensure!(phase != api::SUSPENDED, "cluster {name:?} has no nodes, because its account is suspended");
    backend.session.call::<Value>(&Call::procedure(&gateway_nsid("sleepCluster")).json(&json!({"name": name}))).await?;
    let started = Instant::now();
    loop {
        let cluster = get_running(backend, name).await?;
        if !cluster.metadata.annotations.iter().any(|annotations| annotations.contains_key(SLEEP_ANNOTATION)) {
            return Ok(cluster);
        }
        ensure!(started.elapsed() < READY_TIMEOUT, "the server has not processed the request after {READY_TIMEOUT:?}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Prints the objects that keep a cluster awake, after its settings were changed to those of `updated`. The change has
/// succeeded, so a failure to read them is ignored.
pub(super) async fn warn_about_blockers(backend: &Backend, name: &str, updated: &Cluster) {
    if updated.spec.sleep.after_seconds.is_none() || !updated.is_running() {
        return;
    }
    let started = Instant::now();
    while started.elapsed() < CONDITION_TIMEOUT
        && let Ok(cluster) = backend.get(name).await
    {
        let asleep = condition(&cluster, CONDITION);
        if let Some(asleep) = asleep.filter(|asleep| asleep.observed_generation >= updated.metadata.generation) {
            if asleep.reason == KEPT_AWAKE {
                eprintln!("warning: cluster {name} cannot sleep yet:{}", as_list(&asleep.message));
            }
            return;
        }
        tokio::time::sleep(CONDITION_POLL_INTERVAL).await;
    }
}

/// Puts each object and each suggested fix of a condition's message on a line of its own.
fn as_list(message: &str) -> String {
    format!("\n  {}", printable(message).replace("; ", "\n  ").replace(". ", "\n"))
}

/// The settings other than the idle time, as flags.
pub(super) fn flags(settings: &SleepSpec) -> impl Iterator<Item = String> {
    let mode = settings.mode.map(|mode| format!("--sleep-mode {mode}"));
    let discard = settings.discard_empty_dirs.map(|discard| format!("--sleep-discard-empty-dirs={discard}"));
    let paths = settings.exempt_paths.iter().map(|path| format!("--sleep-exempt-path {path}"));
    let user_agents = settings.exempt_user_agents.iter().map(|text| format!("--sleep-exempt-user-agent {text:?}"));
    let writes = settings.wake_on_writes.map(|wakes| format!("--sleep-wake-on-writes={wakes}"));
    let schedule = settings.wake_schedule.as_ref().map(|schedule| format!("--sleep-wake-schedule {schedule:?}"));
    mode.into_iter().chain(discard).chain(paths).chain(user_agents).chain(writes).chain(schedule)
}
