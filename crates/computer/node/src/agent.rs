//! The agent process: joins the cluster, registers the Node and runs the node's tasks.
//!
//! The agent runs in the node's VM, and does the work of the kubelet, kube-proxy and cluster DNS. It reads its
//! configuration from the *seed* drive (`cidata`), and exchanges the single-use secret on the *join* drive for a client
//! certificate.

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
use crate::net::link::{self, UplinkConfig};
use crate::net::nft::ClusterCidrs;
use crate::net::pods::PodNetworks;
use crate::net::services::{self, ServiceOptions};
use crate::node_object::{self, MachineInfo, NodeOptions};
use crate::pod::context::{Context, PodOptions};
use crate::pod::manager;
use crate::pod::node_engine::NodeEngine;
use crate::pod::persistent::PersistentVolumes;
use crate::pod::views::PodViews;
use crate::tunnel::{self, TunnelHandler, TunnelOptions};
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
    rejected_register_timeout: Duration,
    backoff: BackoffOptions,
    /// The upstream DNS server: the host's resolver in QEMU's user-mode network.
    resolver: SocketAddr,
    /// Service changes within this interval are applied together.
    service_debounce: Duration,
    /// Minimum interval between certificate renewals.
    min_renew_interval: Duration,
}

impl Default for AgentOptions {
    fn default() -> Self {
        Self {
            drive_timeout: Duration::from_secs(10),
            register_timeout: Duration::from_secs(120),
            rejected_register_timeout: Duration::from_secs(5),
            backoff: BackoffOptions {
                initial: Duration::from_millis(200),
                max: Duration::from_secs(5),
                ..BackoffOptions::default()
            },
            resolver: SocketAddr::from(([10, 0, 2, 3], 53)),
            service_debounce: Duration::from_millis(50),
            min_renew_interval: Duration::from_secs(60),
        }
    }
}

/// Runs the agent on a machine that [`init`] has prepared. Returns only on failure.
pub(crate) fn run() -> BoxError {
    // The node shuts down if this process dies, so the OOM killer must choose Pods first.
    let _ = std::fs::write("/proc/self/oom_score_adj", "-999");
    let tokio_runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    match tokio_runtime {
        Ok(runtime) => match runtime.block_on(run_tasks(AgentOptions::default())) {
            Ok(never) => match never {},
            Err(error) => error,
        },
        Err(error) => error.into(),
    }
}

async fn run_tasks(options: AgentOptions) -> Result<std::convert::Infallible, BoxError> {
    let uplink = UplinkConfig::default();
    link::set_up_uplink(&uplink).map_err(|error| format!("cannot set up the network: {error}"))?;
    let drive_paths = drives::wait_for_seed(options.drive_timeout)?;
    let drive_path =
        |name: &str| drive_paths.get(name).ok_or_else(|| format!("there is no drive with the serial number {name}"));
    let state_dir = PathBuf::from(init::STATE_DIR);
    let images = Images::open(&state_dir.join("images"), ImageOptions::default())?;
    let mut archives = drives::image_archives(&drive_paths);
    let secret = match drives::read_join_secret(drive_path("join")?)? {
        Some((_, secret)) => secret,
        None => {
            // A blank join drive means that the host will snapshot this VM as a template for later nodes. Do the work
            // that all of them share, then wait to be restored with a secret.
            import_all(images.clone(), std::mem::take(&mut archives)).await;
            ["pod", "nft", "nft-filter"].into_iter().try_for_each(|module_set| Modules::system().load(module_set))?;
            template::wait_for_restore(drive_path("join")?).await?
        }
    };
    let config = drives::read_boot_config(drive_path("cidata")?)?;
    rustix::system::sethostname(config.node_name.as_bytes())?;
    let pod_cidr: Cidr = config.pod_cidr.parse()?;
    let gateway = pod_cidr.nth(1).ok_or("the Pod range has no gateway")?;
    cluster::join(config.cluster_cidr.parse()?, gateway)
        .map_err(|error| format!("cannot join the cluster's network: {error}"))?;
    let cluster_dns: Ipv4Addr = config.cluster_dns.parse()?;

    let log_root = state_dir.join("logs");
    let runtime = Runtime::open(RuntimeOptions::new(state_dir.join("run"), &log_root, "/sys/fs/cgroup/pods"))?;
    let (images_imported_tx, images_imported) = watch::channel(false);

    let identity = join_with_retry(&config, &secret, &options).await?;
    drop(secret);
    let transport = Arc::new(NodeTransport::new(config.clone(), identity)?);
    let client_options = ClientOptions { user_agent: "socialweb-node", ..ClientOptions::default() };
    let client = Client::with_options(transport.clone(), config.cluster.as_str(), client_options);
    // All machines have the same uplink address, so the node advertises its Pod gateway address.
    let node_ip = gateway.to_string();
    let machine = MachineInfo::observe(node_ip.clone(), init::STATE_DIR);
    let node_options = NodeOptions::default();
    let node_uid = register_with_retry(&client, &config, &machine, &node_options, &options).await?;
    console::report_ready();

    let mut tasks: JoinSet<&'static str> = JoinSet::new();
    tasks.spawn(named_task("keep-alive", {
        node_object::send_heartbeats(
            client.clone(),
            config.clone(),
            machine.clone(),
            init::STATE_DIR,
            node_uid.clone(),
            node_options,
        )
    }));
    let import_store = images.clone();
    runtime::spawn(async move {
        import_all(import_store, archives).await;
        images_imported_tx.send_replace(true);
    });
    let (recorder, write_events) = recorder(client.clone(), config.node_name.clone(), EventOptions::default());
    tasks.spawn(named_task("events", write_events));
    recorder.node_event(&config.node_name, &node_uid, "Starting", "Starting kubelet.");

    let zone = SharedZone::default();
    let ranges = ClusterCidrs { pods: pod_cidr, services: config.service_cidr.parse()? };
    let service_options = ServiceOptions {
        cluster_domain: config.cluster_domain.clone(),
        host_endpoints: host_endpoints(&config),
        local_addresses: vec![cluster_dns],
    };
    let (services, sync_services) =
        services::start_sync(client.clone(), service_options, ranges, zone.clone(), options.service_debounce);
    tasks.spawn(named_task("services", sync_services));
    link::Links::open()?.add_address(link::index("lo")?, cluster_dns, 32)?;
    let udp = tokio::net::UdpSocket::bind((cluster_dns, 53)).await?;
    let tcp = tokio::net::TcpListener::bind((cluster_dns, 53)).await?;
    let dns_options = DnsOptions { resolver: Some(options.resolver), ..DnsOptions::default() };
    tasks.spawn(named_task("dns", async move {
        if let Err(error) = dns_server::serve(udp, tcp, zone, dns_options).await {
            tracing::error!(%error, "the DNS server failed");
        }
    }));

    let pod_views = PodViews::default();
    let tunnel_handler =
        TunnelHandler { runtime: runtime.clone(), pod_views: pod_views.clone(), log_root: log_root.clone() };
    tasks.spawn(named_task(
        "tunnel",
        tunnel::run(config.clone(), transport.clone(), tunnel_handler, TunnelOptions::default()),
    ));
    tasks.spawn(named_task(
        "certificate",
        async move { transport.renew_periodically(options.min_renew_interval).await },
    ));
    let control_plane = ControlPlane::new(client.clone(), &config.node_name);
    let images = Arc::new(ImageManager::new(config.clone(), control_plane, &state_dir, images));
    tasks.spawn(named_task("image-gc", images.clone().collect_garbage(runtime.clone())));
    let networks = Arc::new(PodNetworks::new(pod_cidr, "/run/netns"));
    let context = Context {
        persistent_volumes: Some(PersistentVolumes::start(
            ControlPlane::new(client.clone(), &config.node_name),
            recorder.clone(),
        )),
        client,
        engine: Arc::new(NodeEngine { runtime, images, images_imported }),
        pod_networks: Some(networks),
        services: Some(services),
        recorder,
        pod_views,
        options: PodOptions::default(),
        node_name: config.node_name.clone(),
        host_ip: node_ip,
        cluster_domain: config.cluster_domain.clone(),
        cluster_dns: config.cluster_dns.clone(),
        node_cpus: i64::try_from(machine.cpus).unwrap_or(1),
        node_memory_bytes: i64::try_from(machine.memory_kib.saturating_mul(1024)).unwrap_or(i64::MAX),
        pods_dir: state_dir.join("pods"),
        log_root,
    };
    tasks.spawn(named_task("pods", manager::run(Arc::new(context))));
    // The tasks run forever, so any exit is fatal.
    match tasks.join_next().await {
        Some(Ok(name)) => Err(format!("the task {name:?} ended").into()),
        Some(Err(error)) => Err(error.into()),
        None => Err("no tasks were started".into()),
    }
}

/// Makes a task return its name, so that the agent can report which task exited.
fn named_task(name: &'static str, task: impl Future<Output = ()> + Send + 'static) -> BoxFuture<'static, &'static str> {
    task.map(move |()| name).boxed()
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
    let host_registries = registries
        .filter_map(|endpoint| endpoint.parse().ok())
        .filter(|endpoint: &SocketAddrV4| endpoint.ip() == server.ip());
    std::iter::once(server).chain(host_registries).collect()
}

/// Imports preloaded images sequentially, because a node may have only one CPU.
async fn import_all(images: Images, archives: Vec<PathBuf>) {
    for path in archives {
        if let Err(error) = import_archive(&images, &path).await {
            tracing::warn!(path = %path.display(), error = runtime::error_chain(&*error), "cannot import images");
        }
    }
}

async fn import_archive(images: &Images, path: &Path) -> Result<(), BoxError> {
    images.import_archive(std::fs::File::open(path)?).await?;
    Ok(())
}

async fn join_with_retry(
    config: &BootConfig,
    secret: &JoinSecret,
    options: &AgentOptions,
) -> Result<Identity, IdentityError> {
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

/// Registers the Node and returns its UID.
async fn register_with_retry(
    client: &Client,
    config: &BootConfig,
    machine: &MachineInfo,
    node_options: &NodeOptions,
    options: &AgentOptions,
) -> Result<String, BoxError> {
    let started = tokio::time::Instant::now();
    let timeout = |error: &_| {
        if node_object::is_rejected(error) { options.rejected_register_timeout } else { options.register_timeout }
    };
    let mut backoff = Backoff::new(options.backoff);
    loop {
        match node_object::register(client, config, machine, node_options).await {
            Ok(node_uid) => return Ok(node_uid),
            Err(error) if started.elapsed() < timeout(&error) => {
                tracing::warn!(error = runtime::error_chain(&error), "cannot register the node yet");
                tokio::time::sleep(backoff.next_delay()).await;
            }
            Err(error) => return Err(format!("cannot register the node: {}", runtime::error_chain(&error)).into()),
        }
    }
}
