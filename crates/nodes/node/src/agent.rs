//! The agent process: joins the cluster, registers the Node and runs the node's tasks.
//!
//! The agent runs in the node's VM, and does the work of the kubelet, kube-proxy and cluster DNS.

mod bootstrap;
mod join;
mod network;
mod pods;

pub(crate) use bootstrap::Platform;

use crate::boot::{clock, console, init};
use crate::container::Runtime;
use crate::container::memory::PodMemory;
use crate::events::{EventOptions, recorder};
use crate::identity::NodeTransport;
use crate::net::address::{nth_address, parse_range};
use crate::node_object::{self, MachineInfo, NodeOptions};
use crate::pod::pressure::MemoryMonitor;
use bootstrap::Bootstrap;
use controller_runtime::{Client, ClientOptions};
use futures_util::FutureExt;
use ipnet::Ipv4Net;
use node_api::BootConfig;
use runtime::BoxError;
use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// A node that has joined its cluster.
struct JoinedNode {
    config: BootConfig,
    transport: Arc<NodeTransport>,
    client: Client,
    machine: MachineInfo,
    ip: Ipv4Addr,
    pod_cidr: Ipv4Net,
    cluster_cidr: Ipv4Net,
    /// The MTU between local nodes, if it is larger than the uplink's.
    cluster_mtu: Option<u32>,
    /// The ranges that Pods must not reach outside their cluster.
    blocked_ranges: Vec<Ipv4Net>,
}

/// The agent's long-running tasks.
#[derive(Default)]
struct Tasks(JoinSet<&'static str>);

impl Tasks {
    fn spawn(&mut self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.0.spawn(task.map(move |()| name).boxed());
    }

    /// Waits for a task to exit. The tasks run forever, so any exit is fatal.
    async fn first_failure(mut self) -> BoxError {
        match self.0.join_next().await {
            Some(Ok(name)) => format!("the task {name:?} ended").into(),
            Some(Err(error)) => error.into(),
            None => "no tasks were started".into(),
        }
    }
}

/// Runs the agent. Returns only on failure.
pub(crate) fn run(platform: Platform) -> BoxError {
    // The node shuts down if this process dies, so the OOM killer must choose Pods first.
    let _ = std::fs::write("/proc/self/oom_score_adj", "-999");
    match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => {
            let error = runtime.block_on(async {
                tokio::select! {
                    Err(error) = run_tasks(platform) => error,
                    () = crate::link::contract_ended() => "the cluster no longer rents this machine".into(),
                }
            });
            // A blocked task must not delay the report of the error.
            runtime.shutdown_background();
            error
        }
        Err(error) => error.into(),
    }
}

async fn run_tasks(platform: Platform) -> Result<Infallible, BoxError> {
    let Bootstrap { config, secret, cluster_mtu, blocked_ranges, images, runtime_options } =
        bootstrap::run(platform).await?;
    rustix::system::sethostname(config.node_name.as_bytes())?;
    let pod_cidr = parse_range(&config.pod_cidr)?;
    // VMs behind QEMU's NAT all have the same `eth0` address, so the node advertises the gateway address of its Pods.
    let node_ip = nth_address(pod_cidr, 1).ok_or("the Pod range has no gateway")?;
    let cluster_cidr = parse_range(&config.cluster_cidr)?;
    network::join_cluster_network(cluster_cidr, node_ip, cluster_mtu)
        .map_err(|error| format!("cannot join the cluster's network: {error}"))?;
    let log_root = runtime_options.log_root.clone();
    let runtime = Runtime::open(runtime_options)?;

    let identity = join::obtain_certificate(&config, secret).await?;
    let transport = Arc::new(NodeTransport::new(config.clone(), identity)?);
    let client_options = ClientOptions { user_agent: "socialweb-node", ..ClientOptions::default() };
    let client = Client::new(transport.clone(), config.cluster.as_str()).with_limits(client_options);
    let machine = MachineInfo::observe(node_ip.to_string(), init::STATE_DIR);
    let node = JoinedNode {
        config,
        transport: transport.clone(),
        client,
        machine,
        ip: node_ip,
        pod_cidr,
        cluster_cidr,
        cluster_mtu,
        blocked_ranges,
    };
    let node_options = NodeOptions::default();
    let allocatable_bytes = node_object::allocatable_memory_bytes(&node.config, &node.machine, &node_options);
    let (memory_pressure_sender, memory_pressure) = watch::channel(false);
    let memory = MemoryMonitor::new(PodMemory::limit(runtime.options(), allocatable_bytes), memory_pressure_sender);
    let registration = join::register(&node, &node_options).await?;
    let node_uid = registration.uid.clone();
    let watched_node = registration.watched.clone();
    console::report_ready();

    let mut tasks = Tasks::default();
    let heartbeats = node_object::send_heartbeats(
        node.client.clone(),
        node.config.clone(),
        node.machine.clone(),
        init::STATE_DIR,
        registration,
        node_options,
        memory_pressure,
    );
    tasks.spawn("keep-alive", heartbeats);
    tasks.spawn("clock", clock::round_trip::correct_after_resumes(transport.clone(), node.config.cluster.clone()));
    tasks.spawn("certificate", async move { transport.renew_periodically().await });
    let (recorder, write_events) =
        recorder(node.client.clone(), node.config.node_name.clone(), EventOptions::default());
    tasks.spawn("events", write_events);
    recorder.node_event(&node.config.node_name, &node_uid, "Starting", "Starting kubelet.");
    // The mesh is the encrypted network that carries Pod traffic to nodes on other hosts.
    tasks.spawn("mesh", crate::mesh::sync_task(node.client.clone(), &node.config, watched_node)?);
    let (network, pod_networks) = network::start(&node, runtime.options().cgroup_root.clone(), &mut tasks).await?;
    pods::start(
        &node,
        &mut tasks,
        pods::Dependencies { runtime, log_root, images, network, pod_networks, recorder, memory },
    );
    Err(tasks.first_failure().await)
}
