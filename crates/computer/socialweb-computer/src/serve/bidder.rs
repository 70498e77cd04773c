//! `run bidder`: assembles the server that rents out this host's VMs on the compute market.
//!
//! It consists of the `bidder` crate, the local VM provider, an iroh endpoint at which renters call it, and a small API
//! server that stores its state.
//!
//! A *bidder* answers renters' requests for VMs. It publishes its bids in a *repository*, the public records of its AT
//! Protocol account. With the `--local-repository` flag, this process also hosts that repository.

mod component;
pub(super) mod control_plane;
pub(crate) mod guest_image;
mod host;
mod identity;
pub(super) mod local_repository;
mod ports;

pub(crate) use control_plane::OperatorAction;

use super::{SHUTDOWN_TIMEOUT, application, encryption, file_limit, link, wiring};
use crate::arguments::bidder::BidderOptions;
use crate::paths::{Paths, private_directory};
use anyhow::{Context, Result};
use applications::{ComponentHandle, Runtime, names};
use bidder::{Bidder, Dependencies};
use control_plane::ControlPlane;
use host::Host;
use identity::Identity;
use ports::Ports;
use runtime::{BackoffOptions, Shutdown, TaskPolicy, TaskSet};
use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::Arc;
use vault::Vault;

/// Runs the command until SIGINT or SIGTERM.
pub(crate) async fn run(paths: &Paths, options: BidderOptions) -> Result<ExitCode> {
    runtime::logging::init(options.log_format.parse()?, &runtime::logging::filter_from_env(options.log.as_deref()))?;
    file_limit::raise();
    serve(&options.state_dir.apply(paths)?, &options, None).await?;
    Ok(ExitCode::SUCCESS)
}

/// Runs a bidder in the state directory of `paths` until SIGINT or SIGTERM. Its VMs keep running.
///
/// `parent` is the Component that represents the bidder in a MarketNetwork.
pub(crate) async fn serve(paths: &Paths, options: &BidderOptions, parent: Option<ComponentHandle>) -> Result<()> {
    let shutdown = Shutdown::new();
    shutdown.trigger_on_signals().context("cannot handle signals")?;
    let mut tasks = TaskSet::new(shutdown.clone());
    let Some(started) = shutdown.unless_triggered(Box::pin(start(paths, options, parent, &mut tasks))).await else {
        return Ok(());
    };
    let Connections { endpoint, local_repository, relay_client, vault_guard: _vault_guard } = started?;
    socket_handover::notify_ready();
    tasks.spawn("memory", TaskPolicy::Restart(BackoffOptions::default()), move || {
        wiring::trim_heap_periodically(shutdown.clone())
    });
    let result = tasks.join(SHUTDOWN_TIMEOUT).await.context("the bidder stopped");
    endpoint.close().await;
    drop((relay_client, local_repository));
    tracing::info!("the bidder has stopped; its VMs keep running, and the next start adopts them");
    result
}

/// The servers that must outlive the bidder's tasks.
struct Connections {
    endpoint: links::Endpoint,
    local_repository: Option<atproto_server::LocalNetwork>,
    relay_client: Option<ingress_relay::Client>,
    vault_guard: super::vaults::VaultGuard,
}

/// The store's default buffers are sized for thousands of clusters and their watches, and a bidder has neither.
fn store_options() -> store::embedded::Options {
    let watch = store::WatchOptions { ring_bytes: 256 << 10, ..Default::default() };
    store::embedded::Options { watch, cache_bytes: 1 << 20, history_bytes: 4 << 20, ..Default::default() }
}

async fn start(
    paths: &Paths,
    options: &BidderOptions,
    parent: Option<ComponentHandle>,
    tasks: &mut TaskSet,
) -> Result<Connections> {
    let policy = market::policy::load(&options.policy).context("invalid --policy")?;
    let link_options = options.link.options(&options.identity.atproto_networks)?;
    if let Some(address) = options.webrtc_address {
        std::net::UdpSocket::bind((address, 0)).context("--webrtc-address must be an address of this host")?;
    }
    let vm_options = host::vm_options(paths, options)?;
    super::confinement::check_bidder(options)?;
    let state_dir = paths.state()?;
    private_directory(&state_dir)?;
    let mut ports = Ports::load_or_create(&state_dir)?;
    let key_file = options.encryption.encryption_key_file.as_deref();
    let selection = super::vaults::Selection::new(&options.vault, &state_dir, false)?;
    selection.wait_for_key(key_file).await?;
    let store = encryption::open_store_with(&state_dir, key_file, store_options()).await?;
    let (vaults, vault_guard) = selection.open(&store).await?;
    let vault: Arc<dyn Vault> = vaults.vault(&store);
    let control_plane = ControlPlane::open(store.clone(), vaults.definition()).await?;
    let client = control_plane.client();
    let application = Runtime::new(vec![component::root(options, &policy, &client).await?], parent);
    if let Some(relay) = &options.identity.local_repository_relay {
        application.add_relay_exposure(names::REPOSITORY_PUBLIC, names::REPOSITORY, relay);
    }
    application.attach(client.clone(), tasks).await;
    let component = application.component(names::BIDDER).context("the MarketBidder has no bidder Component")?;
    let vault = component.vault(vault);
    vaults.report_health(&application, tasks);
    vaults.spawn_controller(&client, ::host::Role::Bidder, tasks);

    let Identity { resolver, repository, handle, sign_in, local_repository, relay_client } =
        Identity::open(&options.identity, &client, store, &vault, &mut ports.repository).await?;
    let Host { provider, check_host, general_vms, has_vms } = Host::open(vm_options, options, tasks).await?;
    let guest_listener = ports.bind_guest_port(has_vms)?;
    let api_listener = ports.bind_api_port()?;
    ports.save(&state_dir)?;

    let endpoint = link::bind(&*vault, link_options).await?;
    if let Some(client) = &relay_client {
        application.report_address(names::REPOSITORY_PUBLIC, atproto::http::origin(client.url()));
    }
    let connections = Connections { endpoint: endpoint.clone(), local_repository, relay_client, vault_guard };
    let guest_url = format!("http://{}", wiring::address_from_guest(guest_listener.local_addr()?));
    let mut bidder_options = component::options(&component.spec(), guest_url)?;
    bidder_options.handle = handle;
    bidder_options.webrtc_address = options.webrtc_address;
    bidder_options.relays.clone_from(&options.relays);
    bidder_options.jetstreams.clone_from(&options.jetstreams);
    control_plane.write_kubeconfig(&api_listener, paths.admin_kubeconfig()?, tasks).await?;
    application.report_address(names::API, api_listener.local_addr()?);
    application.report_address(names::GUEST, guest_listener.local_addr()?);
    application.report_address(names::BIDDER, endpoint.ticket());
    if let Some(sign_in) = &sign_in {
        application.report_address(names::SIGN_IN, sign_in.local_addr()?);
    }
    if let Some(address) = options.identity.local_repository {
        let port = if address.port() == 0 { ports.repository } else { address.port() };
        application.report_address(names::REPOSITORY, SocketAddr::new(address.ip(), port));
    }
    let repository = application::linked_repository(repository, component.link_to(names::REPOSITORY));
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
        general_vms: Some(general_vms),
    };
    let bidder = Bidder::start(dependencies, bidder_options, tasks).await.context("cannot start the bidder")?;
    component::connect(&component, &bidder, tasks);
    application.finish_startup();
    control_plane.serve(api_listener, bidder, application, tasks);
    Ok(connections)
}
