//! `serve`: the whole control plane in one process.

mod agent;
mod cluster_files;
mod credential;
mod file_limit;
pub(crate) mod images;
mod listen;
mod node_services;
mod retained_logs;
mod volume_flush;
mod wiring;

use crate::arguments::{MachineOptions, ServeOptions};
use crate::paths::{Paths, is_disk_full, private_directory, write_private};
use anyhow::{Context, Result};
use microvm::{HostOptions, Size};
use runtime::Shutdown;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// How long tasks may take to stop.
const STOP_GRACE: Duration = Duration::from_secs(10);
/// How long a process that was killed may take to let go of its files.
const LEAVE: Duration = Duration::from_secs(2);

/// Serves until SIGINT or SIGTERM. Machines go on running: the next start adopts them.
pub(crate) async fn run(paths: &Paths, options: ServeOptions) -> Result<ExitCode> {
    let begin = Instant::now();
    runtime::logging::init(options.log_format.parse()?, &runtime::logging::filter_from_env(options.log.as_deref()))?;
    file_limit::raise();
    let state = paths.state()?;
    private_directory(&state)?;
    let shutdown = Shutdown::new();
    shutdown.trigger_on_signals().context("cannot handle signals")?;

    let store = open(&state).await.with_context(|| format!("cannot open the store in {}", state.display()))?;
    let listener = listen::bind(&paths.address()?, options.listen).await?;
    let address = listener.local_addr().context("the listener has no address")?;
    let machines = host_options(paths, &options.machines)?;
    let plane = wiring::start(store, listener, machines, &options, shutdown.clone()).await?;

    let (kubeconfig, place) = (paths.admin_kubeconfig()?, paths.address()?);
    let told = plane.admin.refresh(&kubeconfig).await.and(write_private(&place, &format!("https://{address}\n")));
    match told {
        // What is stored can still be read, which may be what it takes to make room.
        Err(error) if is_disk_full(&error) => tracing::error!(error = format!("{error:#}"), "the disk is full"),
        told => told?,
    }
    tracing::info!(address = %address, state = %state.display(), ready_ms = begin.elapsed().as_millis(), "serving");
    let mut tasks = plane.tasks;
    credential::keep_fresh(&mut tasks, plane.admin, kubeconfig);
    tasks.join(STOP_GRACE).await.context("the control plane stopped")?;
    tracing::info!("stopped; nodes that are up go on, and the next start adopts them");
    Ok(ExitCode::SUCCESS)
}

/// Opens the store. Who was killed a moment ago may still be about to leave it.
async fn open(state: &Path) -> Result<store::Embedded, store::Error> {
    let begin = Instant::now();
    loop {
        match store::Embedded::open(state.join("store"), store::embedded::Options::default()) {
            Err(store::Error::Locked { .. }) if begin.elapsed() < LEAVE => tokio::time::sleep(LEAVE / 20).await,
            result => return result,
        }
    }
}

/// The machine of a node for which a cluster does not say more.
pub(crate) fn usual_size() -> Size {
    let defaults = clusters::Options::default();
    Size { cpus: defaults.node_cpus, memory_mib: defaults.node_memory_mib }
}

/// How this host runs machines.
pub(crate) fn host_options(paths: &Paths, machines: &MachineOptions) -> Result<HostOptions> {
    let agent = agent::locate(machines.agent.as_deref(), &paths.cache()?)?;
    let mut options = HostOptions::new(paths.state()?, paths.cache()?, agent);
    options.kernel_source = machines.kernel.source();
    Ok(options)
}
