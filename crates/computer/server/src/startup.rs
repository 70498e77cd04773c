//! Opens the store and the ports, starts the components, and waits for their end.

use crate::api_server::Listener;
use crate::components::Core;
use crate::gateway::{BoundGateway, bind_socket};
use crate::listen::SharedPorts;
use crate::replication::{Membership, Replication};
use crate::shutdown::{Lifecycle, Resources};
use crate::wiring::ShardWorkload;
use crate::{Config, doctor, renting};
use anyhow::{Context, Result};
use durable_files::AtomicFile;
use replicas::Shards;
use runtime::TaskSet;
use server_base::credential::{self, AdminKubeconfigIssuer};
use server_base::files::{self, tolerate_full_disk};
use server_base::stores::Storage;
use server_base::tasks::SHUTDOWN_TIMEOUT;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

/// The part of the process that a server may manage.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// The server is the process. Its locks end with the exit, and its ports belong to the service manager.
    Process,
    /// The server runs inside another program, possibly beside other servers.
    Embedded,
}

/// A control plane that serves. Dropping it aborts the tasks.
pub(crate) struct Started {
    pub(crate) address: SocketAddr,
    pub(crate) tasks: TaskSet,
    lifecycle: Arc<Lifecycle>,
    membership: Option<Membership>,
    resources: Resources,
}

/// Starts a control plane whose configuration is valid. Returns `None` if it is stopped before its store is open.
pub(crate) async fn start(
    mut config: Config,
    application: applications::Runtime,
    lifecycle: Arc<Lifecycle>,
    scope: Scope,
) -> Result<Option<Started>> {
    let started = Instant::now();
    let state_dir = config.state_dir.clone();
    files::private_directory(&state_dir)?;
    let shutdown = lifecycle.shutdown.clone();

    let Some(opened) = shutdown.unless_triggered(Box::pin(config.storage.open(&state_dir))).await else {
        return Ok(None);
    };
    let (vaults, mut state) = opened?;
    if scope == Scope::Process {
        state.keep_until_exit();
    }
    let store = state.store();
    if let Some(certificates) = &config.certificates {
        certificates.check_drill(&*store).await?;
    }
    if !config.allows_drill_nodes && transfers::backups::is_drill(&*store).await? {
        tracing::info!("this server is a drill copy, so it runs no Pods unless --max-local-nodes is given");
        config.max_local_nodes = 0;
    }
    let mut tasks = TaskSet::new(shutdown);
    server_base::tasks::spawn_load_monitor(&mut tasks);
    let (ports, listener) = SharedPorts::bind(&config, lifecycle.drain.clone(), &mut tasks).await?;
    let address = listener.local_addr().context("the listener has no address")?;
    let mut kubeconfig_address = address;
    if config.storage.url.is_some() {
        kubeconfig_address = config.replicas.control_plane_endpoint.unwrap_or(address);
        if scope == Scope::Process {
            // A replica opens its other ports only while it has a lease.
            socket_handover::track_later_binds();
        }
    }
    let socket = bind_socket(&state_dir)?;
    let gateway = BoundGateway::bind(&config, &ports, socket.clone(), kubeconfig_address)?;
    let (replication, mut membership) = Replication::join(&config, &store, &vaults, address).await?.unzip();
    if replication.is_some() {
        // A load balancer checks `/readyz` for all ports, and the API is the first to open.
        lifecycle.drain.withdraw();
    }
    let store = replication.as_ref().map_or(store, |replication| replication.replica.store());

    let listener = Listener { socket: listener, public_host: gateway.api_host() };
    let storage = Storage::new(store, vaults);
    let core = Core::start(config, application, storage, ports, listener, replication.as_ref(), &mut tasks).await?;
    if let Some(replication) = &replication {
        replication.check_pauses(&core.peers, &mut tasks);
    }
    if let Some(membership) = &mut membership {
        membership.finish_start(&core.config, &core.peers, &tasks).await?;
    }
    doctor::start(&core, &mut tasks);
    let admin_issuer = AdminKubeconfigIssuer::new(&core.api.server, address);
    match &replication {
        Some(replication) => {
            let workload =
                ShardWorkload::new(core.clone(), gateway, socket, replication.replica.options().stop_timeout);
            replication.supervise(Box::new(workload), state_dir.clone(), lifecycle.drain.clone(), &mut tasks).await?;
            lifecycle.drain.restore();
        }
        None => {
            let controllers = core.start_controllers(Shards::ALL, gateway, &mut tasks).await?;
            core.start_leader_tasks(&controllers, &mut tasks).await?;
        }
    }

    let kubeconfig = state_dir.join(files::ADMIN_KUBECONFIG);
    tolerate_full_disk(admin_issuer.refresh(&kubeconfig).await)?;
    let address_file = AtomicFile::new(state_dir.join(files::ADDRESS));
    tolerate_full_disk(address_file.write_if_changed(format!("https://{address}\n")))?;
    tracing::info!(address = %address, state = %state_dir.display(), ready_ms = started.elapsed().as_millis(), "serving");
    let last_moment = core.transfers.last_moment_saver();
    lifecycle.set_serving(core.api.tunnels.clone(), core.link_handover.clone(), replication.clone(), last_moment);
    renting::disks::spawn_finish_sharing(core.nodes.rented_disks.clone(), &tasks);
    credential::spawn_renewal(&mut tasks, admin_issuer, kubeconfig);
    // Only the tasks keep the other components alive.
    let resources = Resources::new(&core, state);
    Ok(Some(Started { address, tasks, lifecycle, membership, resources }))
}

impl Started {
    /// Waits until the tasks have stopped, and then leaves the replicas or hands over. Also returns the locks, unless a
    /// successor has taken them.
    pub(crate) async fn join(self) -> (Result<()>, Option<Resources>) {
        let Self { tasks, lifecycle, membership, resources, .. } = self;
        let stopped = tasks.join(SHUTDOWN_TIMEOUT).await.context("the control plane stopped");
        if stopped.is_ok() && lifecycle.drain.is_handed_over() {
            lifecycle.finish_handover(resources).await;
            return (stopped, None);
        }
        if let Some(membership) = &membership {
            membership.replica.leave().await;
        }
        (stopped, Some(resources))
    }
}
