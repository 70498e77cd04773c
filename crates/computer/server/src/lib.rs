//! The control plane of `socialweb-computer`, assembled from the component crates. The program converts its flags and
//! configuration files to a [`Config`]; this crate parses neither. [`run`] runs the control plane as a process, and
//! [`start`] inside another program.
//!
//! To add a component, give it a module with a `start` function, add its configuration to [`Config`], and call `start`
//! in `wiring.rs`.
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
mod drill;
pub mod ended_access;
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
mod outbound;
mod pod_images;
mod registries;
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

pub use self::config::Config;
pub use self::handle::Handle;
pub use self::replication::{ReplicaStatus, reserve_first_start};
pub use self::ssh_gateway::Endpoint as SshEndpoint;

use self::shutdown::Lifecycle;
use self::startup::Scope;
use anyhow::{Context, Result};

/// Runs the control plane until SIGINT, SIGTERM or a handover. VMs keep running, and the next start adopts them.
///
/// `application` must have at least the [roots](Config::roots) of `config`.
pub async fn run(config: Config, application: applications::Runtime) -> Result<()> {
    config.log.init()?;
    config.validate()?;
    server_base::file_limit::raise();
    let (lifecycle, requests) = Lifecycle::start(config.drain_timeout);
    shutdown::forward_signals(requests).context("cannot handle signals")?;
    let Some(mut started) = Box::pin(startup::start(config, application, lifecycle, Scope::Process)).await? else {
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
pub async fn start(config: Config) -> Result<Handle> {
    config.validate()?;
    let application = applications::Runtime::new(config.roots(), None);
    let (lifecycle, requests) = Lifecycle::start(config.drain_timeout);
    let started = Box::pin(startup::start(config, application, lifecycle, Scope::Embedded)).await?;
    Ok(Handle::spawn(started.context("the control plane stopped while it was starting")?, requests))
}
