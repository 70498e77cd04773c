//! The servers of `socialweb-computer`, assembled from the component crates. The program converts its flags and
//! configuration files to a [`Config`] or a [`bidder::Config`]; this crate parses neither.
//!
//! | Role | Entry point |
//! | --- | --- |
//! | The control plane, with its optional gateway and SSH gateway | [`run`] as a process, [`start`] inside another program |
//! | The bidder, which rents out this host's VMs | [`bidder::run`], [`bidder::start`] |
//! | The requester of one account, without a gateway | [`requester_server::run`] as a process, [`embedded_requester`] inside a command |
//!
//! To add a component to the control plane, give it a module with a `start` function, add its
//! configuration to [`Options`], and call `start` in `wiring.rs`.
//!
//! The program and its tests are the only users of this crate, and its interface changes with the program's flags. To embed an API
//! server in another program, use the crate `control-plane`.

mod accounts;
pub mod admitted_bidders;
mod api_server;
mod application;
mod atproto_relay;
mod audit;
mod certificates;
mod claim_warnings;
mod cloud_account;
mod cloud_nodes;
mod cloud_warnings;
mod cluster_files;
mod cluster_secrets;
mod components;
pub mod config;
pub mod doctor;
mod exhausted_accounts;
mod gateway;
mod handle;
pub mod images;
mod ingress;
mod ingress_warnings;
mod inventory;
mod kept_values;
mod link;
mod link_endpoint;
mod listen;
mod local_host;
mod monitoring;
mod node_hosts;
mod node_services;
mod node_suspension;
mod pod_images;
mod reexports;
pub mod registries;
mod relays;
mod releases;
mod rentals;
mod renting;
mod replication;
mod retained_logs;
#[cfg(test)]
mod schemas;
mod settings;
mod shutdown;
mod sleep_warnings;
mod ssh_gateway;
mod startup;
mod takedowns;
mod usage;
mod validation;
mod volume_flush;
mod volume_sizes;
mod wiring;

pub use self::config::{Config, Options};
pub use self::handle::Handle;
pub use self::reexports::{
    backups, bidder, embedded_requester, encryption, file_limit, files, kubeconfig, relay_exposure, requester_server,
    stores,
};
pub use self::replication::ReplicaStatus;
pub use self::ssh_gateway::Endpoint as SshEndpoint;
pub use server_base::addresses::public_addresses;
pub use server_base::machines::default_node_size;
pub use server_base::providers::{NodeHost, Providers};

use self::shutdown::Lifecycle;
use self::startup::Scope;
use anyhow::{Context, Result};

/// Runs the control plane until SIGINT, SIGTERM or a handover. VMs keep running, and the next start adopts them.
///
/// `application` must have at least the [roots](Config::roots) of `config`.
pub async fn run(config: Config, application: applications::Runtime) -> Result<()> {
    run_with(config, Options::default(), application).await
}

/// Like [`run`], with further settings.
pub async fn run_with(config: Config, options: Options, application: applications::Runtime) -> Result<()> {
    config.log.init()?;
    config.validate()?;
    file_limit::raise();
    let (lifecycle, requests) = Lifecycle::start(config.drain_timeout);
    shutdown::forward_signals(requests).context("cannot handle signals")?;
    let providers = config.complete(Providers::default());
    let Some(mut started) =
        Box::pin(startup::start(config, options, application, providers, lifecycle, Scope::Process)).await?
    else {
        return Ok(());
    };
    socket_handover::notify_ready();
    server_base::tasks::spawn_heap_trimming(&mut started.tasks);
    // The exit of the process releases the locks.
    let (stopped, _resources) = started.join().await;
    stopped?;
    tracing::info!("stopped; nodes keep running, and the next start adopts them");
    Ok(())
}

/// Starts the control plane on the current runtime, and returns once it serves.
///
/// Unlike [`run`], this sets no logger, handles no signal and changes no limit of the process, so one process can hold
/// several servers. Dropping the future stops the components that have started.
pub async fn start(config: Config, providers: Providers) -> Result<Handle> {
    start_with(config, Options::default(), providers).await
}

/// Like [`start`], with further settings.
pub async fn start_with(config: Config, options: Options, providers: Providers) -> Result<Handle> {
    let providers = config.complete(providers);
    config.validate_for(&providers)?;
    let application = applications::Runtime::from_specs(config.roots(), None);
    let (lifecycle, requests) = Lifecycle::start(config.drain_timeout);
    let started = Box::pin(startup::start(config, options, application, providers, lifecycle, Scope::Embedded)).await?;
    Ok(Handle::spawn(started.context("the control plane stopped while it was starting")?, requests))
}
