//! `serve`: the whole control plane in one process.

mod accounts;
mod agent;
mod cluster_files;
mod credential;
pub(crate) mod encryption;
mod file_limit;
mod gateway;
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
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// How long tasks may take to stop.
const STOP_GRACE: Duration = Duration::from_secs(10);

/// Serves until SIGINT or SIGTERM. VMs keep running, and the next start adopts them.
pub(crate) async fn run(paths: &Paths, mut options: ServeOptions) -> Result<ExitCode> {
    let started = Instant::now();
    runtime::logging::init(options.log_format.parse()?, &runtime::logging::filter_from_env(options.log.as_deref()))?;
    file_limit::raise();
    let state = paths.state()?;
    private_directory(&state)?;
    let shutdown = Shutdown::new();
    shutdown.trigger_on_signals().context("cannot handle signals")?;

    let store = encryption::open_store(&state, options.encryption.encryption_key_file.as_deref()).await?;
    let listener = listen::bind(&paths.address()?, options.listen).await?;
    let address = listener.local_addr().context("the listener has no address")?;
    let gateway = gateway::BoundGateway::bind(paths, &options, address).await?;
    options.names.extend(gateway.as_ref().map(gateway::BoundGateway::api_host));
    let machines = host_options(paths, &options.machines)?;
    let plane = wiring::start(store, listener, gateway, machines, &options, shutdown.clone()).await?;

    let (kubeconfig, address_file) = (paths.admin_kubeconfig()?, paths.address()?);
    let written =
        plane.admin.refresh(&kubeconfig).await.and(write_private(&address_file, &format!("https://{address}\n")));
    match written {
        // Keep serving, because the operator may need the API to free space.
        Err(error) if is_disk_full(&error) => tracing::error!(error = format!("{error:#}"), "the disk is full"),
        written => written?,
    }
    tracing::info!(address = %address, state = %state.display(), ready_ms = started.elapsed().as_millis(), "serving");
    let mut tasks = plane.tasks;
    credential::spawn_renewal(&mut tasks, plane.admin, kubeconfig);
    tasks.join(STOP_GRACE).await.context("the control plane stopped")?;
    tracing::info!("stopped; nodes keep running, and the next start adopts them");
    Ok(ExitCode::SUCCESS)
}

/// The VM size of a node with default settings.
pub(crate) fn default_node_size() -> Size {
    let defaults = clusters::Options::default();
    Size { cpus: defaults.node_cpus, memory_mib: defaults.node_memory_mib }
}

/// Builds the options of the VM provider from the flags.
pub(crate) fn host_options(paths: &Paths, machines: &MachineOptions) -> Result<HostOptions> {
    let agent = agent::locate(machines.agent.as_deref(), &paths.cache()?)?;
    let mut options = HostOptions::new(paths.state()?, paths.cache()?, agent);
    options.kernel_source = machines.kernel.source();
    Ok(options)
}
