//! Validates the gateway's configuration, binds its sockets and starts it.
//!
//! The gateway is the public API and web console through which users manage their clusters. It has its own port,
//! or a part of a shared one. The commands on this host reach it through a Unix socket in the state directory.
//!
//! Startup has two steps. `bind` runs before the API server starts, because that server's certificate needs the public
//! host name. `start` runs once the API server is up.

mod control_plane;

use crate::accounts::UsageReader;
use crate::components::Core;
use crate::config::gateway::{GatewayConfig, host_of, resolve_api_url, resolve_public_url};
use crate::config::{CloudConfig, Config};
use crate::ingress::Ingress;
use crate::listen::stable_port::{Ipv6Reservation, PortRequest};
use crate::listen::{Service, SharedPorts};
use crate::renting::Market;
use crate::ssh_gateway::BoundSshGateway;
use anyhow::{Context, Result, bail};
use applications::names;
use atproto::Url;
use atproto::http::origin;
use control_plane::LocalControlPlane;
use controller_runtime::Informers;
use durable_files::AtomicFile;
use owner_webhooks::OwnerWebhooks;
use runtime::TaskSet;
use server_base::accounts::OwnedAccounts;
use server_base::files::{self, tolerate_full_disk};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::net::UnixListener;
use transport::tcp::Listener;

/// The file in the state directory that remembers the port that was chosen for port 0.
const PORT_FILE: &str = "gateway-port";

/// The operator's Unix socket. `None` if the disk had no room for its file.
pub(super) type OperatorSocket = Option<Arc<UnixListener>>;

/// Binds the operator's socket. The state directory must be locked. A command that connects before the gateway has
/// started waits for it.
pub(super) fn bind_socket(state_dir: &Path) -> Result<OperatorSocket> {
    let context = || format!("cannot listen on {}", state_dir.join(files::GATEWAY_SOCKET).display());
    match socket_handover::unix::bind_private(state_dir, files::GATEWAY_SOCKET).with_context(context) {
        Ok(socket) => Ok(Some(Arc::new(socket))),
        Err(error) => tolerate_full_disk(Err(error)).map(|()| None),
    }
}

/// Fails if the workloads that the operator's tokens have deployed in an earlier run would start unconfined.
pub(super) async fn check_stored_tokens(core: &Core) -> Result<()> {
    let Some(reason) = core.config.reason_to_refuse_tokens() else { return Ok(()) };
    match gateway::operator_has_tokens(core.storage.vault.clone()).await {
        Ok(true) => bail!("the operator account has a token: {reason}"),
        Ok(false) => {}
        // A sealed vault must not prevent the start. The gateway still refuses each request with a token.
        Err(error) => tracing::warn!(%error, "cannot check whether the operator account has a token"),
    }
    Ok(())
}

/// The components that start before the gateway, and that it calls.
pub(super) struct GatewayServices {
    pub(super) market: Option<Market>,
    /// The SSH gateway reaches its VMs through it.
    pub(super) endpoint: Option<links::Endpoint>,
    pub(super) webhooks: Arc<OwnerWebhooks>,
    pub(super) pod_sizes: clusters::PodSizeCheck,
}

/// A gateway whose sockets are bound.
pub(super) struct BoundGateway {
    listener: Listener,
    reservation: Ipv6Reservation,
    socket: OperatorSocket,
    /// Whether the gateway serves HTTPS, and not plain HTTP on loopback or to a proxy.
    terminates_tls: bool,
    ssh: Option<BoundSshGateway>,
    options: gateway::Options,
    /// The origin of the Kubernetes API in kubeconfigs.
    api_url: Url,
}

impl BoundGateway {
    /// Returns the hosts with which image names refer to an account's registry.
    pub(super) fn registry_hosts(&self) -> Vec<String> {
        gateway::registry_hosts(&self.options().public_url)
    }

    /// Binds the ports of the gateway and the SSH gateway.
    pub(super) fn bind(
        config: &Config,
        ports: &SharedPorts,
        socket: OperatorSocket,
        api_address: SocketAddr,
    ) -> Result<Self> {
        let gateway = &config.gateway;
        let last_url = std::fs::read_to_string(config.state_dir.join(files::GATEWAY_URL));
        let last_port = match gateway.public_url {
            Some(_) => None,
            None => last_url.ok().and_then(|url| Url::parse(url.trim()).ok()?.port()),
        };
        let shared = ports.open(Service::Gateway, gateway.listen);
        // Automatic certificates may be enabled only for the Ingresses, while a proxy serves the gateway.
        let is_behind_proxy = shared.is_none() && gateway.tls.is_none() && !gateway.trusted_proxies.is_empty();
        let terminates_tls = gateway.can_terminate_tls(config) && !is_behind_proxy;
        let address = gateway.listen;
        let has_own_url = gateway.public_url.as_ref().is_none_or(|url| origin(url) == format!("http://{address}"));
        let serves_localhost_names = shared.is_none() && has_own_url && address.ip() == Ipv4Addr::LOCALHOST;
        let (listener, reservation) = match shared {
            Some(shared) => (shared, Ipv6Reservation::default()),
            None => {
                let (listener, reservation) = ports.stable.bind(&PortRequest {
                    flag: "--gateway-listen",
                    address,
                    file: config.state_dir.join(PORT_FILE),
                    second_choice: last_port,
                    reserves_ipv6: serves_localhost_names,
                })?;
                (Listener::from(listener).with_drain(ports.drain.clone()), reservation)
            }
        };
        let mut options = gateway_options(gateway, resolve_public_url(gateway, listener.local_addr()?)?);
        options.serves_localhost_names = serves_localhost_names;
        if options.public_url.scheme() == "https" && !terminates_tls && gateway.trusted_proxies.is_empty() {
            tracing::warn!("all clients share the proxy's rate limit; pass its address as --gateway-trusted-proxy");
        }
        let api_url = resolve_api_url(gateway, api_address)?;
        let ssh =
            config.ssh.as_ref().map(|ssh| BoundSshGateway::bind(ssh, &ports.stable, &config.state_dir)).transpose()?;
        Ok(Self { listener, reservation, socket, terminates_tls, ssh, options, api_url })
    }

    /// The gateway's settings, without the services that [`start`](Self::start) adds.
    pub(super) fn options(&self) -> &gateway::Options {
        &self.options
    }

    /// Serves the node agents to cloud VMs, and lets the accounts in `config` choose the cloud.
    pub(super) fn enable_cloud(&mut self, config: &CloudConfig, agent_downloads: axum::Router) {
        self.options.agent_downloads = Some(agent_downloads);
        self.options.cloud_accounts.clone_from(&config.accounts);
        self.options.offers_cloud_to_all = config.allows_all_accounts;
    }

    /// Lets the gateway show and request the URLs of apps.
    pub(super) fn set_ingress(&mut self, ingress: &Ingress) {
        self.options.ingress_url = Some(ingress.url.clone());
        self.options.ingress_listener = ingress.listener;
    }

    /// The name or IP address that the API server's certificate must include.
    pub(super) fn api_host(&self) -> String {
        host_of(&self.api_url)
    }

    /// Starts the gateway, and the SSH gateway if it is enabled.
    pub(super) async fn start(
        self,
        core: &Core,
        informers: &Informers,
        services: GatewayServices,
        tasks: &mut TaskSet,
    ) -> Result<gateway::Admission> {
        let Self { listener, reservation, socket, terminates_tls, ssh, mut options, api_url } = self;
        let GatewayServices { market, endpoint, webhooks, pod_sizes } = services;
        reservation.keep_until(tasks.shutdown().clone());
        let (server, state_dir) = (&core.api.server, &core.config.state_dir);
        let component = core.application.component(names::GATEWAY).expect("a Gateway has this Component");
        component.report_address(names::GATEWAY, listener.local_addr()?);
        let vault = component.vault(core.storage.vault.clone());
        let control_plane = Arc::new(LocalControlPlane {
            server: server.clone(),
            accounts: server.accounts(),
            owned_accounts: OwnedAccounts::new(informers),
            root: core.api.client.cluster(api::account::ROOT),
            vault: core.storage.vault.clone(),
            usage: UsageReader { registry: server.registry(), state_dir: state_dir.clone() },
            pod_sizes,
            api_origin: origin(&api_url),
            local_api_origin: server_base::addresses::local_url(core.api.advertised),
            ca_pem: server.key_updates().ca_bundle(),
        });
        let rentals = market.as_ref().map(|market| market.rentals.clone());
        let ssh = match ssh {
            Some(ssh) => Some(ssh.prepare(rentals, endpoint, &*vault, &options).await?),
            None => None,
        };
        // `gateway::Options` is non-exhaustive, so its services cannot be set in a struct expression.
        options.certificates = core.certificates.clone().filter(|_| terminates_tls);
        options.is_shared = core.config.is_shared();
        options.reason_to_refuse_tokens = core.config.reason_to_refuse_tokens();
        options.issuers = core.config.issuers.clone();
        options.operator_info = core.config.operator_info.clone();
        options.atproto_relay = core.atproto_relay.as_ref().map(|relay| relay.router.subscribe());
        options.download_dirs = download_dirs(state_dir);
        options.owners = core.peers.owners();
        options.access_updates = Some(core.api.settings.gateway_access());
        options.transfers = Some(Arc::new(core.transfers.clone()));
        options.secrets = Some(Arc::new(core.api.secrets.clone()));
        options.registries = Some(crate::registries::start(core, gateway::registry_hosts(&options.public_url), tasks));
        options.webhooks = Some(webhooks);
        options.renting = market.map(|market| market.gateway_service);
        options.ssh = ssh.as_ref().map(|ssh| ssh.key_routes.clone());
        let url = origin(&options.public_url);
        let admission = gateway::start(listener, socket, control_plane, vault, options, tasks)
            .await
            .context("cannot start the gateway")?;
        if let Some(ssh) = ssh {
            ssh.start(core, admission.clone(), tasks)?;
        }
        tolerate_full_disk(AtomicFile::new(state_dir.join(files::GATEWAY_URL)).write_if_changed(format!("{url}\n")))?;
        tracing::info!("the web console is at {url}; run `socialweb-computer console` to sign in");
        Ok(admission)
    }
}

/// Returns the directories with the client's archives: the operator's, and the one that came with this program.
fn download_dirs(state_dir: &Path) -> Vec<PathBuf> {
    let mut directories = vec![state_dir.join("downloads")];
    if let Ok(program) = std::env::current_exe()
        && let Some(program_dir) = program.parent()
    {
        if program_dir.ends_with("bin") {
            directories.push(program_dir.join("../share/socialweb-computer/downloads"));
        } else {
            // `service install` and `service upgrade` copy the package's archives here.
            directories.push(program_dir.join("client-downloads"));
        }
    }
    directories
}

fn gateway_options(config: &GatewayConfig, public_url: Url) -> gateway::Options {
    let mut options = gateway::Options::new(public_url, config.resolver.clone());
    options.tls.clone_from(&config.tls);
    options.trusted_proxies.clone_from(&config.trusted_proxies);
    options.audiences.clone_from(&config.audiences);
    options.http.clone_from(&config.http);
    options.sweep_interval = config.sweep_interval;
    options.limits.clone_from(&config.limits);
    options.limits.connections = config.limits.connections.min(server_base::file_limit::soft_limit() / 8);
    options
}
