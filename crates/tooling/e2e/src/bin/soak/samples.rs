//! Measures what a deployment holds while it has no cluster.

use crate::atproto_network;
use crate::deployment::{BIDDER_HANDLES, Deployment, Host};
use crate::gateway::{REQUEST_TIMEOUT, with_timeout};
use crate::growth::{BIDDERS, Gauge, Kind, Sample};
use anyhow::{Context, Result, ensure};
use e2e::gateway::block_on;
use rustix::process::Signal;
use std::path::Path;
use std::process::Command;
use store::{KeyRange, RangeOptions, Store};

const PROCESS_METRICS: [(Kind, &str); 3] =
    [(Kind::Tasks, "tokio_alive_tasks"), (Kind::Threads, "process_threads"), (Kind::Descriptors, "process_open_fds")];

/// `contracts` is the number of contracts so far.
pub(crate) fn take(deployment: &Deployment, contracts: u64) -> Result<Sample> {
    let mut sample = Sample::new(contracts);
    sample.accounts = deployment.user_handles().count() as u64;
    sample.leader = owner_of(&deployment.replicas[deployment.leader()]);
    for host in deployment.hosts() {
        let name = &host.process.name;
        let owner = owner_of(host);
        let metrics = with_timeout(REQUEST_TIMEOUT, host.operator()?.get_text("/metrics"))?;
        for (kind, metric) in PROCESS_METRICS {
            let value = metrics.lines().find_map(|line| line.strip_prefix(metric)?.trim().parse().ok());
            let value = value.with_context(|| format!("{name} has no metric {metric}"))?;
            sample.add(Gauge { kind, owner: owner.clone(), group: String::new() }, value);
        }
        sample.add(Gauge { kind: Kind::MemoryBytes, owner, group: String::new() }, host.process.anonymous_bytes()?);
        count_files(&mut sample, name, &host.disk.path)?;
        if server_base::stores::store_path(&host.disk.path).is_dir() {
            count_embedded_keys(&mut sample, host)?;
        }
    }
    count_files(&mut sample, "volumes", &deployment.volumes.path)?;
    if let Some(postgres) = &deployment.postgres {
        let url = postgres.lock().url();
        let store = block_on(store_drivers::open(&url, store_drivers::Options::default()))?;
        count_keys(&mut sample, "postgres", &*store)?;
    }
    for handle in deployment.user_handles().chain(BIDDER_HANDLES) {
        let owner = if BIDDER_HANDLES.contains(&handle) { BIDDERS } else { "tenants" };
        for (collection, count) in atproto_network::count_records(handle)? {
            sample.add(Gauge { kind: Kind::Records, owner: owner.to_owned(), group: collection }, count);
        }
    }
    Ok(sample)
}

/// Names the current run of a host's process.
fn owner_of(host: &Host) -> String {
    format!("{}, run {}", host.process.name, host.process.run_number())
}

/// Counts the files and the directories below `path`.
fn count_files(sample: &mut Sample, owner: &str, path: &Path) -> Result<()> {
    let gauge = Gauge { kind: Kind::Files, owner: owner.to_owned(), group: String::new() };
    sample.add(gauge.clone(), 0);
    for entry in std::fs::read_dir(path)? {
        let entry = entry?;
        sample.add(gauge.clone(), 1);
        if entry.file_type()?.is_dir() {
            count_files(sample, owner, &entry.path())?;
        }
    }
    Ok(())
}

/// Only one process can open an embedded store, so this reads a copy that it makes while the process is frozen.
fn count_embedded_keys(sample: &mut Sample, host: &Host) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let copy = directory.path().join("store");
    host.process.signal_all(Signal::STOP)?;
    let copied = Command::new("cp").arg("-r").arg(server_base::stores::store_path(&host.disk.path)).arg(&copy).status();
    host.process.signal_all(Signal::CONT)?;
    ensure!(copied?.success(), "cannot copy the store of {}", host.process.name);
    count_keys(sample, &host.process.name, &store::Embedded::open(&copy, store::embedded::Options::default())?)
}

/// Groups the keys of objects by their resource, and the others by their prefix.
fn count_keys(sample: &mut Sample, owner: &str, store: &dyn Store) -> Result<()> {
    let range = block_on(store.range(&KeyRange::prefix(""), RangeOptions::default()))?;
    for entry in range.entries {
        let key = String::from_utf8_lossy(&entry.key);
        let segment_count = match key.split('/').next() {
            Some("r") => 3,
            Some("replicas") => 2,
            Some("tenancy") if key.starts_with("tenancy/usage/") => 2,
            _ => 1,
        };
        let group = Vec::from_iter(key.split('/').take(segment_count)).join("/");
        sample.add(Gauge { kind: Kind::StoreKeys, owner: owner.to_owned(), group }, 1);
    }
    Ok(())
}
