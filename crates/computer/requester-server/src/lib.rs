//! The server that keeps the Infra objects and the rented VMs of one account, without a gateway.
//!
//! It adds an API server on loopback and the `infra` controllers to the [embedded requester](embedded_requester).
//! The account has a workspace, as on a gateway, but no clusters.

mod account;
mod calls;
mod doctor;
pub mod embedded_requester;
mod handler;
mod profile;
mod root;
mod state_file;

pub use self::calls::{Call, Connection, NotRunning, Servers, Status};
pub use self::doctor::check_offline;
pub use self::state_file::is_state_dir;

use self::account::Account;
use self::embedded_requester::EmbeddedRequester;
use self::handler::{CallHandler, Running};
use self::state_file::StateFile;
use anyhow::{Context, Result, ensure};
use applications::{Runtime, names};
use atproto::{AtIdentifier, Secret, Url};
use controller_runtime::{Client, InformerOptions, Informers, LogicalClusters};
use ingress_relay::RelayUrl;
use runtime::{Shutdown, TaskSet};
use server_base::api_profile::{controller_user, root_client};
use server_base::credential::{self, AdminKubeconfigIssuer};
use server_base::log::LogConfig;
use server_base::tasks::SHUTDOWN_TIMEOUT;
use server_base::{addresses, encryption, files, infra, kinds, ports, requester_root, stores};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use transport::tcp::Listener;
use vault::Vault;

/// Stands for a gateway's URL in the account's public index of Infra records. It does not reveal the host.
const WRITER_URL: &str = "urn:socialweb-computer:requester";

/// The configuration of a requester.
pub struct Config {
    /// The absolute path of the requester's own state directory.
    pub state_dir: PathBuf,
    /// The log.
    pub log: LogConfig,
    /// The file with the keys that encrypt the store. The default is generated in the state directory.
    pub key_file: Option<PathBuf>,
    /// The account that rents.
    pub account: AtIdentifier,
    /// Its password. Without one, its owner signs in with OAuth.
    pub password: Option<Secret>,
    /// The ingress relay that publishes the sign-in page, which makes the requester a confidential OAuth client.
    pub sign_in_relay: Option<RelayUrl>,
    /// The collections besides vouches to which a sign-in requests access, for AtprotoRecords.
    pub record_collections: Vec<atproto::Nsid>,
    /// The servers that commands use too.
    pub servers: Servers,
    /// The AT Protocol relays that list bidders and stream their records.
    pub relays: Vec<Url>,
    /// The Jetstream servers to stream records from, instead of the relays.
    pub jetstreams: Vec<Url>,
    /// The bidders to invite even if no relay lists them.
    pub bidders: Vec<AtIdentifier>,
    /// The iroh endpoint, at which VMs fetch their secrets.
    pub links: links::Options,
    /// The defaults and limits of rentals.
    pub rentals: rental::Options,
}

impl Config {
    /// Makes the checks that need no network. It writes no file.
    pub fn validate(&self) -> Result<()> {
        self.log.validate()?;
        infra::scopes(&self.record_collections)?;
        ensure!(
            !self.relays.is_empty() || !self.bidders.is_empty(),
            "a requester needs --market-preset, --market-relay or --market-bidder to find bidders"
        );
        StateFile::read(&self.state_dir).map(drop)
    }
}

/// Runs a requester until SIGINT or SIGTERM. Its VMs keep running, and the next start adopts them.
pub async fn run(config: Config) -> Result<()> {
    config.log.init()?;
    config.validate()?;
    let shutdown = Shutdown::new();
    shutdown.trigger_on_signals().context("cannot handle signals")?;
    let mut tasks = TaskSet::new(shutdown.clone());
    server_base::tasks::spawn_load_monitor(&mut tasks);
    let started = shutdown.unless_triggered(Box::pin(start(config, &mut tasks))).await.transpose();
    if matches!(started, Ok(Some(()))) {
        socket_handover::notify_ready();
        server_base::tasks::spawn_heap_trimming(&mut tasks);
        tracing::info!("the requester is ready");
    } else {
        shutdown.trigger();
    }
    let stopped = tasks.join(SHUTDOWN_TIMEOUT).await.context("the requester stopped");
    started.and(stopped)
}

async fn start(config: Config, tasks: &mut TaskSet) -> Result<()> {
    let state_dir = &config.state_dir;
    files::private_directory(state_dir)?;
    let mut state = StateFile::read(state_dir)?;
    // The file must precede the store, which would otherwise look like that of another server.
    state.save(state_dir)?;
    let store = encryption::open_store(state_dir, config.key_file.as_deref(), stores::small_store_options()).await?;
    let vault: Arc<dyn Vault> = Arc::new(vault::Embedded::new(store.clone()));
    let resolver = config.servers.resolver()?;
    let account = Account::open(&config, &mut state, &resolver, &vault, tasks).await?;
    let mut bidders = Vec::new();
    for bidder in &config.bidders {
        bidders.push(state.resolve(&resolver, bidder).await.context("invalid --market-bidder")?);
    }
    let listener = ports::bind_preferred(Ipv4Addr::LOCALHOST.into(), &mut state.api_port)?;
    let address = listener.local_addr()?;
    state.save(state_dir)?;

    let handler = Arc::new(CallHandler::default());
    let server = profile::open(store, address, handler.clone()).await?;
    let workspace = server.accounts().ensure(account.did().as_str(), None).await?;
    let application = Runtime::new(vec![root::declare(&config, &bidders)?], None);
    application.attach(root_client(&server), tasks).await;
    let component = root::component(&application)?;
    let checks = doctor::checks(&config, resolver.clone(), account.clone(), component.clone());
    let options = embedded_requester::Options {
        resolver,
        relays: config.relays,
        jetstreams: config.jetstreams,
        bidders,
        links: config.links,
    };
    let mut rental_options = config.rentals;
    rental_options.market_servers = Some(rental::MarketServers {
        plc_url: config.servers.plc_url.clone(),
        handle_resolver: config.servers.handle_resolver.clone(),
        // The contracts' network has the current values.
        relays: Vec::new(),
        jetstreams: Vec::new(),
        bidders: Vec::new(),
    });
    let link = component.link_to(names::REPOSITORY);
    let repository = account.repository.clone().with_guard(move || link.check().map_err(|denied| denied.to_string()));
    let vault = component.vault(vault);
    let EmbeddedRequester { rentals, endpoint } =
        EmbeddedRequester::start_on(root_client(&server), vault, repository, options, rental_options, tasks).await?;
    application.report_address(names::REQUESTER, endpoint.ticket());
    tasks.on_shutdown("link endpoint", async move { endpoint.close().await });
    requester_root::follow_sources(&application, rentals.contracts().network(), tasks).await;
    rentals.contracts().network().set_stun_server(config.servers.stun_server.clone());
    root::follow(&application, rentals.clone(), tasks)?;
    start_controllers(&server, &application, rentals.clone(), tasks).await;

    let kubeconfig = state_dir.join(files::ADMIN_KUBECONFIG);
    let issuer = AdminKubeconfigIssuer::new(&server, address);
    files::tolerate_full_disk(issuer.refresh(&kubeconfig).await)?;
    credential::spawn_renewal(tasks, issuer, kubeconfig);
    handler.start(Running {
        account,
        account_id: workspace.spec.cluster.context("the account's workspace has no logical cluster")?,
        rentals,
        servers: config.servers,
        server: server.clone(),
        api_url: addresses::local_url(address),
    });
    application.finish_startup();
    checks.serve(&server, tasks);
    server.spawn(Listener::from(listener), tasks);
    Ok(())
}

async fn start_controllers(
    server: &apiserver::Server,
    application: &Runtime,
    rentals: rental::Rentals,
    tasks: &mut TaskSet,
) {
    let client = Client::wildcard(Arc::new(server.local(controller_user())));
    let informers = Arc::new(Informers::new(&client, InformerOptions::default()));
    let controller = infra::start(&client, &informers, rentals, None, WRITER_URL.to_owned(), tasks);
    requester_root::follow_infra(application, controller, tasks).await;
    // A workspace needs the standard controllers for namespaces, CRDs and owner references.
    let ca_pem = server.administration().certificate_authority();
    controllers::run(&client, &informers, controllers::Options::new(kinds::definitions(), ca_pem), tasks);
    server.observe_controllers(&informers, tasks);
    informers.start(tasks);
    server.spawn_event_expiry(tasks);
}
