//! Assembles the server that rents out this host's VMs on the compute market.
//!
//! It consists of the `bidder` crate, the local VM provider, an iroh endpoint at which renters call it, and a small API
//! server that stores its state.
//!
//! A *bidder* answers renters' requests for VMs. It publishes its bids in a *repository*, the public records of its AT
//! Protocol account. With [`Account::Local`], this process also hosts that repository.

mod admission_token;
mod api_profile;
mod component;
mod config;
mod control_plane;
mod doctor;
mod guest_image;
mod handle;
mod host;
mod identity;
mod local_repository;
mod monitoring;
mod ports;
mod public;
mod shutdown;
mod sign_in;
mod trust;

pub use admission_token::AdmissionToken;
pub use api_profile::definitions;
pub use config::Config;
pub use control_plane::OperatorAction;
pub use doctor::check_offline;
pub use guest_image::{GuestImageConfig, manifest_version};
pub use handle::Handle;
pub use identity::{Account, IdentityConfig};
pub use local_repository::{LocalRepository, LocalRepositoryConfig};
pub use public::PublicConfig;
pub use trust::change_trust;

use anyhow::{Context, Result};
use applications::{ComponentHandle, Runtime, names};
use bidder::{Bidder, Dependencies, ImageCacheOptions};
use control_plane::ControlPlane;
use durable_files::AtomicFile;
use host::Host;
use identity::Identity;
use market_protocol::bidder::WriteLimits;
use ports::Ports;
use public::Public;
use runtime::{Shutdown, TaskSet};
use server_base::addresses::address_from_guest;
use server_base::files::{self, private_directory, tolerate_full_disk};
use server_base::stores::OpenState;
use server_base::tasks::SHUTDOWN_TIMEOUT;
use server_base::{encryption, link_key, stores};
use shutdown::Lifecycle;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use transport::drain::Drain;
use vault::Vault;

/// How long the operations that the stopped tasks have started may take.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs a bidder until SIGINT, or until it has drained after SIGTERM. Its VMs keep running. The caller sets up the log,
/// because one process can run several bidders.
///
/// `parent` is the Component that represents the bidder in a MarketNetwork.
pub async fn run(config: &Config, parent: Option<ComponentHandle>) -> Result<()> {
    config.validate()?;
    let lifecycle = Lifecycle::default();
    lifecycle.handle_signals().context("cannot handle signals")?;
    let _stop_signal_task = lifecycle.interrupt.trigger_on_drop();
    let Some(mut started) = Started::new(config, parent, lifecycle).await? else { return Ok(()) };
    socket_handover::notify_ready();
    server_base::tasks::spawn_heap_trimming(&mut started.tasks);
    started.join().await
}

/// Starts a bidder on the current runtime, and returns once its components run.
///
/// Unlike [`run`], this handles no signal. Dropping the future stops the components that have started.
pub async fn start(config: &Config) -> Result<Handle> {
    config.validate()?;
    let lifecycle = Lifecycle::default();
    let started = Started::new(config, None, lifecycle.clone()).await?;
    let started = started.context("the bidder stopped while it was starting")?;
    Ok(Handle { lifecycle, task: runtime::spawn(started.join()) })
}

/// A bidder whose components run.
struct Started {
    tasks: TaskSet,
    connections: Connections,
    lifecycle: Lifecycle,
}

impl Started {
    /// Returns `None` if the bidder is stopped during the start.
    async fn new(config: &Config, parent: Option<ComponentHandle>, lifecycle: Lifecycle) -> Result<Option<Self>> {
        let shutdown = lifecycle.interrupt.child();
        let mut tasks = TaskSet::new(shutdown.clone());
        let mut connections = Connections::new();
        let starting = Box::pin(start_components(config, parent, &lifecycle.drain, &mut connections, &mut tasks));
        let starting = lifecycle.terminate.unless_triggered(starting);
        let outcome = shutdown.unless_triggered(starting).await.flatten();
        match outcome.transpose() {
            Ok(Some(())) => Ok(Some(Self { tasks, connections, lifecycle })),
            result => {
                // A task that still runs when the runtime shuts down can panic.
                shutdown.trigger();
                let _ = tasks.join(SHUTDOWN_TIMEOUT).await;
                connections.close().await;
                result.map(|_| None)
            }
        }
    }

    async fn join(mut self) -> Result<()> {
        let shutdown = self.tasks.shutdown().clone();
        let drain = async {
            // An interrupt cancels the open requests, which must not advance the drain.
            tokio::select! {
                biased;
                () = shutdown.triggered() => {}
                () = self.lifecycle.drain_on_request() => shutdown.trigger(),
            }
        };
        let (result, ()) = tokio::join!(self.tasks.join(SHUTDOWN_TIMEOUT), drain);
        if let Some(repository) = self.connections.local_repository.take() {
            self.lifecycle.stop_repository(repository).await;
        }
        self.connections.close().await;
        tracing::info!("the bidder has stopped; its VMs keep running, and the next start adopts them");
        result.context("the bidder stopped")
    }
}

/// The store and the servers, which must outlive the bidder's tasks. The start adds each one that it opens.
struct Connections {
    /// Closes the link endpoint.
    cleanups: TaskSet,
    local_repository: Option<atproto_server::LocalNetwork>,
    relay_clients: Vec<ingress_relay::Client>,
    state: Option<OpenState>,
}

impl Connections {
    fn new() -> Self {
        Self { cleanups: TaskSet::new(Shutdown::new()), local_repository: None, relay_clients: Vec::new(), state: None }
    }

    async fn close(self) {
        self.cleanups.shutdown().trigger();
        let _ = self.cleanups.join(SHUTDOWN_TIMEOUT).await;
        drop((self.relay_clients, self.local_repository));
        if let Some(mut state) = self.state
            && let Err(error) = state.unlock(OPERATION_TIMEOUT).await
        {
            tracing::warn!(error = format!("{error:#}"), "the state directory is still in use");
        }
    }
}

async fn start_components(
    config: &Config,
    parent: Option<ComponentHandle>,
    drain: &Drain,
    connections: &mut Connections,
    tasks: &mut TaskSet,
) -> Result<()> {
    let (state_dir, key_file, selection) = (&config.state_dir, config.key_file.as_deref(), config.vault_selection());
    private_directory(state_dir)?;
    let mut ports = Ports::load_or_create(state_dir)?;
    selection.wait_for_key(state_dir, key_file).await?;
    let store = encryption::open_store(state_dir, key_file, stores::small_store_options()).await?;
    let state = connections.state.insert(OpenState::new(store));
    let store = state.store();
    let vaults = state.open_vaults(&selection).await?;
    let vault: Arc<dyn Vault> = vaults.vault(&store);
    let control_plane = ControlPlane::open(store.clone(), vaults.definition(), drain.clone()).await?;
    let client = control_plane.client();
    let application = Runtime::new(vec![component::root(config, &client).await?], parent);
    if let Account::Local(LocalRepositoryConfig { relay: Some(relay), .. }) = &config.identity.account {
        application.add_relay_exposure(names::REPOSITORY_PUBLIC, names::REPOSITORY, relay);
    }
    if let Some(PublicConfig::Relay(relay)) = &config.public {
        application.add_relay_exposure(public::EXPOSURE, names::BIDDER, relay);
    }
    application.attach(client.clone(), tasks).await;
    let component = application.component(names::BIDDER).context("the MarketBidder has no bidder Component")?;
    let vault = component.vault(vault);
    vaults.report_health(&application, tasks);
    vaults.spawn_controller(&client, "bidder", tasks);

    let mut public = match &config.public {
        Some(public) => Some(Public::open(public, config.ingress_key.clone(), &*vault, &mut ports.public).await?),
        None => None,
    };
    let public_url = public.as_ref().map(|public| &public.url);
    let Identity { resolver, repository, handle, sign_in, local_repository, relay_client } =
        Identity::open(&config.identity, public_url, &client, store, &vault, &mut ports.repository).await?;
    let Host { provider, check_host, general_vms, has_vms } = Host::open(config, tasks).await?;
    let guest_listener = ports.bind_guest_port(has_vms)?;
    let api_listener = ports.bind_api_port()?;
    let status_listener = ports.bind_status_port(config.status_port)?;
    ports.save(state_dir)?;
    let status_url = format!("http://{}/\n", status_listener.local_addr()?);
    tolerate_full_disk(AtomicFile::new(state_dir.join(files::STATUS_URL)).write_if_changed(status_url))?;

    let endpoint = link_key::bind(&*vault, config.link.clone()).await?;
    let closing = endpoint.clone();
    connections.cleanups.on_shutdown("link endpoint", async move { closing.close().await });
    if let Some(client) = &relay_client {
        application.report_address(names::REPOSITORY_PUBLIC, atproto::http::origin(client.url()));
    }
    let public_relay_client = public.as_mut().and_then(|public| public.relay_client.take());
    if let Some(client) = &public_relay_client {
        application.report_address(public::EXPOSURE, atproto::http::origin(client.url()));
    }
    let public_relay_status = public_relay_client.as_ref().map(ingress_relay::Client::status);
    connections.local_repository = local_repository;
    connections.relay_clients.extend(relay_client.into_iter().chain(public_relay_client));
    let guest_url = format!("http://{}", address_from_guest(guest_listener.local_addr()?));
    let mut bidder_options = component::options(&component.spec(), guest_url)?;
    bidder_options.handle = handle;
    let pins = config.guest_tools.clone();
    bidder_options.guest_tools = runtime::spawn_blocking(move || bidder::GuestTools::verify(&pins)).await??;
    bidder_options.drain = drain.clone();
    let image_cache_bytes = u64::from(config.image_cache_mib.unwrap_or(ImageCacheOptions::DEFAULT_MIB)) << 20;
    bidder_options.image_cache = Some(ImageCacheOptions::new(state_dir.join("requested-images"), image_cache_bytes));
    bidder_options.public_url = public.as_ref().map(|public| public.url.clone());
    bidder_options.public_relay_status = public_relay_status;
    let is_local = matches!(config.identity.account, Account::Local(_));
    let default_write_limits = if is_local { WriteLimits::UNLIMITED } else { WriteLimits::REFERENCE };
    bidder_options.write_limits = config.write_limits.unwrap_or(default_write_limits);
    bidder_options.lifetimes = config.lifetimes;
    bidder_options.webrtc_address = config.webrtc_address;
    bidder_options.stun_server.clone_from(&config.stun_server);
    bidder_options.relays.clone_from(&config.relays);
    bidder_options.jetstreams.clone_from(&config.jetstreams);
    bidder_options.full_firehose = config.full_firehose;
    control_plane.write_kubeconfig(&api_listener, state_dir.join(files::ADMIN_KUBECONFIG), tasks).await?;
    application.report_address(names::API, api_listener.local_addr()?);
    application.report_address(names::GUEST, guest_listener.local_addr()?);
    application.report_address(names::BIDDER, endpoint.ticket());
    if let Some(sign_in) = &sign_in {
        application.report_address(names::SIGN_IN, sign_in.local_addr()?);
    }
    if let Account::Local(LocalRepositoryConfig { listen: address, .. }) = &config.identity.account {
        let port = if address.port() == 0 { ports.repository } else { address.port() };
        application.report_address(names::REPOSITORY, SocketAddr::new(address.ip(), port));
    }
    let link = component.link_to(names::REPOSITORY);
    let repository = repository.with_guard(move || link.check().map_err(|denied| denied.to_string()));
    let dependencies = Dependencies {
        repository,
        sign_in,
        resolver,
        endpoint,
        guest_listener,
        client,
        vault,
        provider,
        check_host,
        general_vms,
    };
    let bidder = Bidder::start(dependencies, bidder_options, tasks).await.context("cannot start the bidder")?;
    if let Some(public) = public {
        bidder.serve_public(public.listener, tasks);
    }
    bidder.serve_status_page(status_listener, tasks);
    component::connect(&component, &bidder, tasks);
    application.finish_startup();
    control_plane.serve_checks(&doctor::checks(config, &bidder), tasks);
    control_plane.serve(api_listener, bidder, application, tasks);
    Ok(())
}
