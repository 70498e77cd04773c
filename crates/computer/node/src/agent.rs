//! The agent process: joins the cluster, registers the Node and runs the node's tasks.

use crate::boot::modules::Modules;
use crate::boot::{console, drives, init, template};
use crate::container::{Runtime, RuntimeOptions};
use crate::control_plane::ControlPlane;
use crate::events::{EventOptions, recorder};
use crate::identity::{self, Identity, IdentityError, NodeTransport};
use crate::image::{ImageManager, ImageOptions, Images};
use crate::net::address::Cidr;
use crate::net::cluster;
use crate::net::dns_server::{self, DnsOptions, SharedZone};
use crate::net::link::{self, HostNetwork};
use crate::net::nft::Ranges;
use crate::net::pods::PodNetworks;
use crate::net::services::{self, ServiceOptions};
use crate::node_object::{self, Machine, NodeOptions};
use crate::pod::context::{Context, PodOptions};
use crate::pod::manager;
use crate::pod::node_engine::NodeEngine;
use crate::pod::persistent::PersistentVolumes;
use crate::pod::views::Views;
use crate::tunnel::{self, Streams, TunnelOptions};
use controller_runtime::{Client, ClientOptions};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use node_api::{BootConfig, JoinSecret};
use runtime::{Backoff, BackoffOptions, BoxError};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Timeouts and intervals of the agent.
#[derive(Clone, Copy, Debug)]
struct AgentOptions {
    /// How long to wait for the seed drive.
    drive_timeout: Duration,
    /// How long to retry joining and registering.
    register_timeout: Duration,
    /// How long registration is retried if admission control rejects the Node.
    register_rejected: Duration,
    backoff: BackoffOptions,
    /// The upstream DNS server: the host's resolver in QEMU's user-mode network.
    resolver: SocketAddr,
    /// Service changes within this interval are applied together.
    service_debounce: Duration,
    /// Minimum interval between certificate renewals.
    renew_retry: Duration,
}

impl Default for AgentOptions {
    fn default() -> Self {
        Self {
            drive_timeout: Duration::from_secs(10),
            register_timeout: Duration::from_secs(120),
            register_rejected: Duration::from_secs(5),
            backoff: BackoffOptions {
                initial: Duration::from_millis(200),
                max: Duration::from_secs(5),
                ..BackoffOptions::default()
            },
            resolver: SocketAddr::from(([10, 0, 2, 3], 53)),
            service_debounce: Duration::from_millis(50),
            renew_retry: Duration::from_secs(60),
        }
    }
}

/// Runs the agent on a machine that [`init`] has prepared. Returns only on failure.
pub(crate) fn run() -> BoxError {
    // The node shuts down if this process dies, so the OOM killer must choose Pods first.
    let _ = std::fs::write("/proc/self/oom_score_adj", "-999");
    let started = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    match started {
        Ok(runtime) => match runtime.block_on(run_tasks(AgentOptions::default())) {
            Ok(never) => match never {},
            Err(error) => error,
        },
        Err(error) => error.into(),
    }
}

async fn run_tasks(options: AgentOptions) -> Result<std::convert::Infallible, BoxError> {
    let network = HostNetwork::default();
    link::set_up_host(&network).map_err(|error| format!("cannot set up the network: {error}"))?;
    let found = drives::wait(options.drive_timeout)?;
    let drive = |name: &str| found.get(name).ok_or_else(|| format!("there is no drive with the serial number {name}"));
    let state = PathBuf::from(init::STATE);
    let images = Images::open(&state.join("images"), ImageOptions::default())?;
    let mut archives = drives::images(&found);
    let secret = match drives::join_secret(drive("join")?)? {
        Some((_, secret)) => secret,
        None => {
            // Do the work that all machines share before the snapshot is taken.
            import_all(images.clone(), std::mem::take(&mut archives)).await;
            ["pod", "nft", "nft-filter"].into_iter().try_for_each(|set| Modules::system().load(set))?;
            template::wait_for_restore(drive("join")?).await?
        }
    };
    let config = drives::boot_config(drive("cidata")?)?;
    rustix::system::sethostname(config.node_name.as_bytes())?;
    let pods: Cidr = config.pod_cidr.parse()?;
    let gateway = pods.nth(1).ok_or("the Pod range has no gateway")?;
    cluster::join(config.cluster_cidr.parse()?, gateway)
        .map_err(|error| format!("cannot join the cluster's network: {error}"))?;
    let dns: Ipv4Addr = config.cluster_dns.parse()?;

    let log_root = state.join("logs");
    let runtime = Runtime::open(RuntimeOptions::new(state.join("run"), &log_root, "/sys/fs/cgroup/pods"))?;
    let (imported, images_ready) = watch::channel(false);

    let identity = join(&config, &secret, &options).await?;
    drop(secret);
    let transport = Arc::new(NodeTransport::new(config.clone(), identity)?);
    let client_options = ClientOptions { user_agent: "socialweb-node", ..ClientOptions::default() };
    let client = Client::with_options(transport.clone(), config.cluster.as_str(), client_options);
    // All machines have the same uplink address, so the node advertises its Pod gateway address.
    let address = gateway.to_string();
    let machine = Machine::observe(address.clone(), init::STATE);
    let node_options = NodeOptions::default();
    let uid = register(&client, &config, &machine, &node_options, &options).await?;
    console::ready();

    let mut tasks: JoinSet<&'static str> = JoinSet::new();
    tasks.spawn(named("keep-alive", {
        node_object::keep_alive(client.clone(), config.clone(), machine.clone(), init::STATE, uid.clone(), node_options)
    }));
    let import = images.clone();
    runtime::spawn(async move {
        import_all(import, archives).await;
        imported.send_replace(true);
    });
    let (recorder, events) = recorder(client.clone(), config.node_name.clone(), EventOptions::default());
    tasks.spawn(named("events", events));
    recorder.node(&config.node_name, &uid, "Starting", "Starting kubelet.");

    let zone = SharedZone::default();
    let ranges = Ranges { pods, services: config.service_cidr.parse()? };
    let service_options = ServiceOptions {
        domain: config.cluster_domain.clone(),
        host_endpoints: host_endpoints(&config),
        local_addresses: vec![dns],
    };
    let (services, follow_services) =
        services::run(client.clone(), service_options, ranges, zone.clone(), options.service_debounce);
    tasks.spawn(named("services", follow_services));
    link::Links::open()?.add_address(link::index("lo")?, dns, 32)?;
    let udp = tokio::net::UdpSocket::bind((dns, 53)).await?;
    let tcp = tokio::net::TcpListener::bind((dns, 53)).await?;
    let dns_options = DnsOptions { resolver: Some(options.resolver), ..DnsOptions::default() };
    tasks.spawn(named("dns", async move {
        if let Err(error) = dns_server::serve(udp, tcp, zone, dns_options).await {
            tracing::error!(%error, "the DNS server failed");
        }
    }));

    let views = Views::default();
    let streams = Streams { runtime: runtime.clone(), views: views.clone(), log_root: log_root.clone() };
    tasks.spawn(named("tunnel", tunnel::run(config.clone(), transport.clone(), streams, TunnelOptions::default())));
    tasks.spawn(named("certificate", async move { transport.keep_valid(options.renew_retry).await }));
    let control_plane = ControlPlane::new(client.clone(), &config.node_name);
    let images = Arc::new(ImageManager::new(config.clone(), control_plane, &state, images));
    tasks.spawn(named("image-gc", images.clone().collect_garbage(runtime.clone())));
    let networks = Arc::new(PodNetworks::new(pods, "/run/netns"));
    let context = Context {
        persistent: Some(PersistentVolumes::start(
            ControlPlane::new(client.clone(), &config.node_name),
            recorder.clone(),
        )),
        client,
        engine: Arc::new(NodeEngine { runtime, images, imported: images_ready }),
        networks: Some(networks),
        services: Some(services),
        recorder,
        views,
        options: PodOptions::default(),
        node: config.node_name.clone(),
        host: address,
        domain: config.cluster_domain.clone(),
        dns: config.cluster_dns.clone(),
        cpus: i64::try_from(machine.cpus).unwrap_or(1),
        memory: i64::try_from(machine.memory_kib.saturating_mul(1024)).unwrap_or(i64::MAX),
        root: state.join("pods"),
        log_root,
    };
    tasks.spawn(named("pods", manager::run(Arc::new(context))));
    // The tasks run forever, so any exit is fatal.
    match tasks.join_next().await {
        Some(Ok(name)) => Err(format!("the task {name:?} ended").into()),
        Some(Err(error)) => Err(error.into()),
        None => Err("no tasks were started".into()),
    }
}

fn named(name: &'static str, run_tasks: impl Future<Output = ()> + Send + 'static) -> BoxFuture<'static, &'static str> {
    run_tasks.map(move |()| name).boxed()
}

/// Returns the API server's endpoint, followed by the registries on the same IP address. Empty if the server is not at
/// an IPv4 address.
fn host_endpoints(config: &BootConfig) -> Vec<SocketAddrV4> {
    let server = || {
        let uri: http::Uri = config.server.parse().ok()?;
        Some(SocketAddrV4::new(uri.host()?.parse().ok()?, uri.port_u16().unwrap_or(443)))
    };
    let Some(server) = server() else { return Vec::new() };
    let registries = config.insecure_registries.iter().chain(config.registry_mirrors.values());
    let on_host = registries
        .filter_map(|endpoint| endpoint.parse().ok())
        .filter(|endpoint: &SocketAddrV4| endpoint.ip() == server.ip());
    std::iter::once(server).chain(on_host).collect()
}

/// Imports preloaded images sequentially, because a node may have only one CPU.
async fn import_all(images: Images, archives: Vec<PathBuf>) {
    for path in archives {
        if let Err(error) = import(&images, &path).await {
            tracing::warn!(path = %path.display(), error = runtime::error_chain(&*error), "cannot import images");
        }
    }
}

async fn import(images: &Images, path: &Path) -> Result<(), BoxError> {
    images.import_archive(std::fs::File::open(path)?).await?;
    Ok(())
}

async fn join(config: &BootConfig, secret: &JoinSecret, options: &AgentOptions) -> Result<Identity, IdentityError> {
    let deadline = tokio::time::Instant::now() + options.register_timeout;
    let mut backoff = Backoff::new(options.backoff);
    loop {
        match identity::join(config, secret).await {
            Err(error) if error.is_retryable() && tokio::time::Instant::now() < deadline => {
                tracing::warn!(error = runtime::error_chain(&error), "cannot join yet");
                tokio::time::sleep(backoff.next_delay()).await;
            }
            other => return other,
        }
    }
}

async fn register(
    client: &Client,
    config: &BootConfig,
    machine: &Machine,
    node: &NodeOptions,
    options: &AgentOptions,
) -> Result<String, BoxError> {
    let started = tokio::time::Instant::now();
    let timeout =
        |error: &_| if node_object::is_rejected(error) { options.register_rejected } else { options.register_timeout };
    let mut backoff = Backoff::new(options.backoff);
    loop {
        match node_object::register(client, config, machine, node).await {
            Ok(uid) => return Ok(uid),
            Err(error) if started.elapsed() < timeout(&error) => {
                tracing::warn!(error = runtime::error_chain(&error), "cannot register the node yet");
                tokio::time::sleep(backoff.next_delay()).await;
            }
            Err(error) => return Err(format!("cannot register the node: {}", runtime::error_chain(&error)).into()),
        }
    }
}
