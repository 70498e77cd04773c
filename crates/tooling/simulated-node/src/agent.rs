//! The simulated agent: joins the cluster, registers the Node and runs the node's tasks.

mod bidder;
mod exec;
mod heartbeat;
mod identity;
mod link;
pub(crate) mod loopback;
pub(crate) mod outbound;
mod requests;
mod tunnel;
pub(crate) mod watch;

use crate::container::network::Network;
use crate::machine::{Guest, Host};
use crate::pod::{self, PodStart, Pods};
use crate::volume::Volumes;
use controller_runtime::Client;
use futures_util::future::{BoxFuture, join_all};
use identity::NodeTransport;
use node_api::enrolment::Enrolment;
use node_api::size::{NodeSize, SIZE_LABEL};
use node_api::{BootConfig, GuestBoot, JoinSecret, LinkBoot};
use runtime::{BackoffOptions, BoxError};
use serde_json::Value;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::mpsc;

/// The size of a node whose labels specify none.
const DEFAULT_SIZE: NodeSize = NodeSize { cpus: 1, memory_mib: 512, disk_mib: 20_480 };
/// The collections that the agent watches for its network. The simulated node discards their events.
const WATCHED_COLLECTIONS: [&str; 4] = [
    "/api/v1/nodes",
    "/api/v1/services",
    "/apis/discovery.k8s.io/v1/endpointslices",
    "/apis/networking.k8s.io/v1/networkpolicies",
];

/// The delays between the attempts of a request or a connection.
pub(crate) fn backoff() -> BackoffOptions {
    BackoffOptions { max: Duration::from_secs(1), ..BackoffOptions::default() }
}

/// The content of a machine's request file.
pub(crate) enum Boot {
    Local(BootConfig, JoinSecret),
    /// The token is the bind secret.
    Rented(GuestBoot, JoinSecret),
    Cloud(LinkBoot, Enrolment),
}

impl Boot {
    pub(crate) fn parse(request: &[u8]) -> io::Result<Self> {
        if request.starts_with(b"#cloud-config") {
            let settings = node_api::cloud_config::parse_for_cloud(&String::from_utf8_lossy(request));
            let (boot, enrolment) = settings.ok_or_else(|| io::Error::other("this is not a cloud node's user data"))?;
            return Ok(Self::Cloud(boot, enrolment));
        }
        let (config, secret): (Value, JoinSecret) = serde_json::from_slice(request)?;
        if config.get("link").is_some() {
            return Ok(Self::Rented(serde_json::from_value(config)?, secret));
        }
        Ok(Self::Local(serde_json::from_value(config)?, secret))
    }

    pub(crate) fn contract(&self) -> Option<String> {
        match self {
            Self::Local(..) | Self::Cloud(..) => None,
            Self::Rented(boot, _) => Some(boot.link.contract.clone()),
        }
    }
}

/// The properties of a node.
#[derive(Clone, Debug)]
pub struct NodeOptions {
    /// The name of the Node.
    pub name: String,
    /// The addresses of the node and its Pods, a /24.
    pub pod_cidr: String,
    /// Determines the allocatable resources.
    pub size: NodeSize,
    /// The labels besides those that every node has.
    pub labels: BTreeMap<String, String>,
}

impl NodeOptions {
    /// Creates the options of a node without further labels.
    pub fn new(name: String, pod_cidr: String, size: NodeSize) -> Self {
        Self { name, pod_cidr, size, labels: BTreeMap::new() }
    }
}

/// A node that has a credential.
pub(crate) struct Node {
    pub(crate) options: NodeOptions,
    pub(crate) client: Client,
    pub(crate) guest: Arc<Guest>,
    pub(crate) network: Arc<Network>,
    pub(crate) pods: Pods,
    pub(crate) volumes: Volumes,
    first_address: Ipv4Addr,
}

impl Node {
    fn new(
        options: NodeOptions,
        client: Client,
        guest: Arc<Guest>,
        gateway: Option<links::Client>,
    ) -> Result<Arc<Self>, BoxError> {
        let first_address = options.pod_cidr.strip_suffix("/24").ok_or("the Pod range is not a /24")?.parse()?;
        let volumes = Volumes::new(client.clone(), &options.name, guest.clone(), gateway);
        let pods = Pods::default();
        Ok(Arc::new(Self { options, client, guest, network: Arc::default(), pods, volumes, first_address }))
    }

    /// Returns the address with this number in the node's Pod range.
    pub(crate) fn address(&self, number: u8) -> Ipv4Addr {
        Ipv4Addr::from(self.first_address.to_bits() + u32::from(number))
    }

    pub(crate) fn ip(&self) -> Ipv4Addr {
        self.address(1)
    }

    /// Returns only if the Node cannot be registered. Later failures are retried without a limit.
    async fn run(self: &Arc<Self>) -> Result<Infallible, BoxError> {
        let uid = heartbeat::register(self).await?;
        let watches = join_all(WATCHED_COLLECTIONS.map(|collection| watch::discard(self, collection)));
        let (never, ..) = tokio::join!(
            heartbeat::run(self, &uid),
            pod::run(self),
            self.volumes.sync_periodically(),
            outbound::run(self),
            watches
        );
        match never {}
    }
}

/// Runs a node that already has a credential, such as one of upstream's kube-apiserver. It opens no tunnel, and has no
/// persistent volumes. `pod_starts` is as in [`Options`](crate::Options).
pub async fn run_node(
    client: Client,
    options: NodeOptions,
    pod_starts: mpsc::UnboundedSender<PodStart>,
) -> Result<Infallible, BoxError> {
    let node = Node::new(options, client, Guest::new(Host::new(Some(pod_starts))), None)?;
    Box::pin(node.run()).await
}

/// Runs a machine. Returns when the agent would power it off.
pub(crate) async fn run(boot: Boot, guest: Arc<Guest>) -> Result<Infallible, BoxError> {
    match boot {
        Boot::Local(mut config, secret) => {
            config.server = loopback::host_url(&config.server)?;
            Box::pin(join_and_run(config, secret, guest, None)).await
        }
        Boot::Rented(boot, bind_secret) => {
            let link = link::Link::bind(boot.link.clone(), None).await?;
            run_remote(&link, Box::pin(link.bootstrap(boot, bind_secret)), guest).await
        }
        Boot::Cloud(boot, enrolment) => {
            let link = link::Link::bind(boot, Some(&enrolment.secret)).await?;
            run_remote(&link, Box::pin(link.enrol(&enrolment.secret)), guest).await
        }
    }
}

async fn run_remote(
    link: &link::Link,
    credentials: BoxFuture<'_, Result<(BootConfig, JoinSecret), BoxError>>,
    guest: Arc<Guest>,
) -> Result<Infallible, BoxError> {
    let contract_ended = link.contract_ended(guest.clone());
    let run = async {
        let (config, secret) = credentials.await?;
        guest.membership.get_or_init(|| (config.cluster.clone(), config.node_name.clone()));
        Box::pin(join_and_run(config, secret, guest, Some(link.gateway.clone()))).await
    };
    tokio::select! {
        result = run => result,
        () = contract_ended => Err("the cluster no longer rents this machine".into()),
    }
}

async fn join_and_run(
    config: BootConfig,
    secret: JoinSecret,
    guest: Arc<Guest>,
    gateway: Option<links::Client>,
) -> Result<Infallible, BoxError> {
    let is_rented = gateway.is_some();
    guest.outbound.is_blocked.store(config.blocks_outbound, Ordering::SeqCst);
    let transport = Arc::new(NodeTransport::join(config.clone(), secret, &guest).await?);
    let size = config.labels.get(SIZE_LABEL).and_then(|label| NodeSize::from_label(label)).unwrap_or(DEFAULT_SIZE);
    let options = NodeOptions { name: config.node_name, pod_cidr: config.pod_cidr, size, labels: config.labels };
    let node = Node::new(options, Client::new(transport.clone(), config.cluster), guest, gateway)?;
    tokio::select! {
        result = node.run() => result,
        never = tunnel::run(&node, &transport, is_rented) => match never {},
        never = transport.maintain() => match never {},
    }
}

/// Returns the current time in whole seconds, in RFC 3339 format.
pub(crate) fn now() -> String {
    format!("{:.0}", jiff::Timestamp::now())
}
