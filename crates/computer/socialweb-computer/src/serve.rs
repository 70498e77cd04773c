//! The `serve` command, which runs the whole control plane in one process.

mod accounts;
mod agent;
pub(crate) mod application;
mod audit;
pub(crate) mod bidder;
mod cluster_files;
mod cluster_secrets;
mod confinement;
mod credential;
pub(crate) mod embedded_requester;
pub(crate) mod encryption;
pub(crate) mod file_limit;
mod gateway;
pub(crate) mod guest_account;
pub(crate) mod images;
mod infra;
mod ingress;
pub(crate) mod link;
mod listen;
mod monitoring;
mod node_services;
mod pod_images;
mod relay_exposure;
mod rentals;
mod renting;
mod replication;
mod retained_logs;
#[cfg(test)]
mod schemas;
pub(crate) mod service;
pub(crate) mod ssh_gateway;
pub(crate) mod stores;
mod transfers;
pub(crate) mod vaults;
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
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves until SIGINT or SIGTERM. VMs keep running, and the next start adopts them.
pub(crate) async fn run(paths: &Paths, options: ServeOptions) -> Result<ExitCode> {
    let application = applications::Runtime::new(application::roots(&options), None);
    run_application(paths, options, application).await
}

/// Like [`run`], with a runtime that has at least the [roots](application::roots) of `options`.
pub(crate) async fn run_application(
    paths: &Paths,
    mut options: ServeOptions,
    application: applications::Runtime,
) -> Result<ExitCode> {
    let started = Instant::now();
    runtime::logging::init(options.log_format.parse()?, &runtime::logging::filter_from_env(options.log.as_deref()))?;
    renting::check_flags(&options)?;
    ssh_gateway::check_flags(&options)?;
    confinement::check_server(&options)?;
    file_limit::raise();
    let state_dir = paths.state()?;
    private_directory(&state_dir)?;
    let shutdown = Shutdown::new();
    shutdown.trigger_on_signals().context("cannot handle signals")?;

    let Some(opened) = shutdown.unless_triggered(Box::pin(vaults::open_for_server(&state_dir, &options))).await else {
        return Ok(ExitCode::SUCCESS);
    };
    let (store, vaults, _vault_guard) = opened?;
    let listener = listen::bind(&paths.address()?, options.listen).await?;
    let address = listener.local_addr().context("the listener has no address")?;
    let gateway = gateway::BoundGateway::bind(paths, &options, address).await?;
    options.names.extend(gateway.as_ref().map(gateway::BoundGateway::api_host));
    let vm_options = host_options(paths, &options.machines)?;
    let replication = replication::Replication::join(paths, &store, &vaults, address, &options).await?;
    let storage = (store, vaults.clone(), application);
    let control_plane =
        wiring::start(storage, replication.as_ref(), listener, gateway, vm_options, &options, shutdown.clone()).await?;

    let (kubeconfig, address_file) = (paths.admin_kubeconfig()?, paths.address()?);
    let write_result = control_plane
        .admin_issuer
        .refresh(&kubeconfig)
        .await
        .and(write_private(&address_file, &format!("https://{address}\n")));
    match write_result {
        // Keep serving, because the operator may need the API to free space.
        Err(error) if is_disk_full(&error) => tracing::error!(error = format!("{error:#}"), "the disk is full"),
        write_result => write_result?,
    }
    tracing::info!(address = %address, state = %state_dir.display(), ready_ms = started.elapsed().as_millis(), "serving");
    socket_handover::notify_ready();
    let mut tasks = control_plane.tasks;
    credential::spawn_renewal(&mut tasks, control_plane.admin_issuer, kubeconfig);
    let stopped = tasks.join(SHUTDOWN_TIMEOUT).await;
    if let Some(replication) = replication {
        replication.replica.leave().await;
    }
    stopped.context("the control plane stopped")?;
    tracing::info!("stopped; nodes keep running, and the next start adopts them");
    Ok(ExitCode::SUCCESS)
}

/// The VM size of a node with default settings.
pub(crate) fn default_node_size() -> Size {
    let defaults = clusters::Options::default();
    Size { cpus: defaults.node_cpus, memory_mib: defaults.node_memory_mib }
}

/// Builds the options of the VM provider from the flags.
pub(crate) fn host_options(paths: &Paths, vm_flags: &MachineOptions) -> Result<HostOptions> {
    let agent = agent::locate(vm_flags.agent.as_deref(), &paths.cache()?)?;
    let mut options = HostOptions::new(paths.state()?, paths.cache()?, agent);
    options.kernel_source = vm_flags.kernel.source();
    Ok(options)
}
