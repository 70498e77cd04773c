//! The servers of `socialweb-computer`, assembled from the component crates. The program converts its flags and
//! configuration files to a [`Config`] or a [`bidder::Config`]; this crate parses neither.
//!
//! | Role | Entry point |
//! | --- | --- |
//! | The control plane, with its optional gateway and SSH gateway | [`run`] |
//! | The bidder, which rents out this host's VMs | [`bidder::run`] |
//! | The requester of one account, without a gateway | [`embedded_requester`] |
//!
//! To add a component to the control plane, give it a module with its configuration and a `start` function, add the
//! configuration to [`Config`] and its checks to [`Config::validate`], and call `start` in `wiring.rs`.
//!
//! The program is the only user of this crate, and its interface changes with the program's flags. To embed an API
//! server in another program, use the crate `control-plane`.

mod accounts;
mod addresses;
mod agent;
mod api_server;
mod application;
mod audit;
pub mod backups;
pub mod bidder;
mod certificates;
mod claim_warnings;
mod cluster_files;
mod cluster_secrets;
pub mod config;
mod confinement;
mod credential;
pub mod doctor;
mod domain;
pub mod embedded_requester;
pub mod encryption;
pub mod file_limit;
pub mod files;
mod forwarding;
mod gateway;
pub mod images;
mod infra;
mod ingress;
mod ingress_warnings;
pub mod kubeconfig;
mod link;
mod listen;
mod machines;
mod monitoring;
mod node_hosts;
mod node_services;
mod node_suspension;
mod ownership;
mod peers;
mod pod_images;
pub mod registries;
pub mod relay_exposure;
mod relays;
mod rentals;
mod renting;
mod replication;
mod retained_logs;
#[cfg(test)]
mod schemas;
mod settings;
mod shutdown;
mod simulated_nodes;
mod ssh_gateway;
pub mod stores;
mod tasks;
mod transfers;
mod vaults;
mod volume_flush;
mod wiring;

pub use self::addresses::public_addresses;
pub use self::config::Config;
pub use self::machines::default_node_size;
pub use self::replication::ReplicaStatus;
pub use self::ssh_gateway::Endpoint as SshEndpoint;

use self::credential::AdminKubeconfigIssuer;
use self::files::{private_directory, tolerate_full_disk};
use self::gateway::BoundGateway;
use self::listen::SharedPorts;
use self::replication::Replication;
use self::shutdown::{Lifecycle, Resources};
use self::stores::Storage;
use self::wiring::Core;
use anyhow::{Context, Result};
use durable_files::AtomicFile;
use replicas::Shards;
use runtime::TaskSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use store::Store;

/// How long tasks may take to stop.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the control plane until SIGINT, SIGTERM or a handover. VMs keep running, and the next start adopts them.
///
/// `application` must have at least the [roots](Config::roots) of `config`.
pub async fn run(config: Config, application: applications::Runtime) -> Result<()> {
    let started = Instant::now();
    config.log.init()?;
    config.validate()?;
    file_limit::raise();
    let state_dir = config.state_dir.clone();
    private_directory(&state_dir)?;
    let lifecycle = Lifecycle::start(config.drain_timeout)?;
    let shutdown = lifecycle.shutdown.clone();

    let Some(opened) = shutdown.unless_triggered(Box::pin(config.storage.open(&state_dir))).await else {
        return Ok(());
    };
    let (store, vaults, vault_guard) = opened?;
    let embedded_store = config.storage.url.is_none().then(|| store.clone());
    let store: Arc<dyn Store> = store;
    if let Some(certificates) = &config.certificates {
        certificates.check_drill(&*store).await?;
    }
    let address_file = state_dir.join(files::ADDRESS);
    let mut tasks = TaskSet::new(shutdown);
    let (ports, listener) = SharedPorts::bind(&config, lifecycle.drain.clone(), &mut tasks).await?;
    let address = listener.local_addr().context("the listener has no address")?;
    let mut kubeconfig_address = address;
    if config.storage.url.is_some() {
        kubeconfig_address = config.replicas.control_plane_endpoint.unwrap_or(address);
        // A replica opens its other ports only while it has a lease.
        socket_handover::track_later_binds();
    }
    let gateway = BoundGateway::bind(&config, &ports, kubeconfig_address)?;
    let replication = Replication::join(&config, &store, &vaults, address).await?;
    if replication.is_some() {
        // A load balancer checks `/readyz` for all ports, and the API is the first to open.
        lifecycle.drain.withdraw();
    }
    let store = replication.as_ref().map_or(store, |replication| replication.replica.store());

    let listener = api_server::Listener { socket: listener, public_host: gateway.as_ref().map(BoundGateway::api_host) };
    let storage = Storage::new(store, vaults);
    let core = Core::start(config, application, storage, ports, listener, replication.as_ref(), &mut tasks).await?;
    doctor::start(&core, &mut tasks);
    let admin_issuer = AdminKubeconfigIssuer::new(&core.api.server, address);
    match &replication {
        Some(replication) => {
            replication.supervise(core.clone(), gateway, &mut tasks).await?;
            lifecycle.drain.restore();
        }
        None => {
            let controllers = core.start_controllers(Shards::ALL, gateway, &mut tasks).await?;
            core.start_leader_tasks(&controllers, &mut tasks).await?;
        }
    }

    let kubeconfig = state_dir.join(files::ADMIN_KUBECONFIG);
    tolerate_full_disk(admin_issuer.refresh(&kubeconfig).await)?;
    tolerate_full_disk(AtomicFile::new(&address_file).write_if_changed(format!("https://{address}\n")))?;
    tracing::info!(address = %address, state = %state_dir.display(), ready_ms = started.elapsed().as_millis(), "serving");
    lifecycle.set_serving(core.api.tunnels.clone(), replication.clone());
    socket_handover::notify_ready();
    renting::disks::spawn_finish_sharing(core.nodes.rented_disks.clone(), &tasks);
    credential::spawn_renewal(&mut tasks, admin_issuer, kubeconfig);
    let resources = Resources::new(&core, embedded_store, vault_guard);
    // From here on, only the tasks keep the components alive.
    drop(core);
    let stopped = tasks.join(SHUTDOWN_TIMEOUT).await;
    if stopped.is_ok() && lifecycle.drain.is_handed_over() {
        lifecycle.finish_handover(resources).await;
    } else if let Some(replication) = replication {
        replication.replica.leave().await;
    }
    stopped.context("the control plane stopped")?;
    tracing::info!("stopped; nodes keep running, and the next start adopts them");
    Ok(())
}
