//! Creates a network namespace for each Pod and connects it to the node with a veth pair.
//!
//! Pods are routed, not bridged, so that the node's firewall also sees the traffic between its own Pods.

use super::NetworkConfig;
use super::address::{ALL_ADDRESSES, AddressPool};
use super::link::{self, Links};
use crate::boot::modules::Modules;
use ipnet::Ipv4Net;
use os_linux::namespace::{Namespace, within_new};
use parking_lot::Mutex;
use rustix::mount::{UnmountFlags, mount_bind, unmount};
use std::fs::{self, File};
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

/// The MTU of the path out of the cluster.
const UPLINK_MTU: u32 = 1500;

/// A Pod's network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PodNetwork {
    pub(crate) address: Ipv4Addr,
    /// The path of the namespace's bind mount.
    pub(crate) namespace: PathBuf,
    veth_name: String,
}

/// Creates and removes Pod networks.
#[derive(Debug)]
pub(crate) struct PodNetworks {
    gateway: Ipv4Addr,
    /// The MTU of the cluster network, if it is larger than the uplink's.
    cluster_mtu: Option<u32>,
    /// The Pod and Service ranges, to which `cluster_mtu` applies.
    cluster_ranges: [Ipv4Net; 2],
    namespace_dir: PathBuf,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    pool: AddressPool,
    links_created: u64,
}

impl PodNetworks {
    /// Makes the node the router of its Pod range.
    pub(crate) fn new(
        config: &NetworkConfig,
        cluster_mtu: Option<u32>,
        namespace_dir: impl Into<PathBuf>,
    ) -> io::Result<Self> {
        let (pod_cidr, cluster_ranges) = (config.pod_cidr, [config.cluster_cidr, config.service_cidr]);
        let (pool, namespace_dir) = (AddressPool::new(pod_cidr), namespace_dir.into());
        let gateway = pool.gateway().ok_or_else(|| io::Error::other("the Pod range has no gateway"))?;
        fs::create_dir_all(&namespace_dir)?;
        let mut links = Links::open()?;
        for result in [links.add_address(link::index("lo")?, gateway, 32), links.add_unreachable_route(pod_cidr)] {
            result.or_else(|error| if error.kind() == io::ErrorKind::AlreadyExists { Ok(()) } else { Err(error) })?;
        }
        fs::write("/proc/sys/net/ipv4/ip_forward", "1")?;
        // A global "loose" setting would override the strict setting of the Pods' interfaces.
        fs::write("/proc/sys/net/ipv4/conf/all/rp_filter", "0")?;
        Ok(Self {
            gateway,
            cluster_mtu,
            cluster_ranges,
            namespace_dir,
            state: Mutex::new(State { pool, links_created: 0 }),
        })
    }

    /// Creates a Pod's network. Blocks.
    pub(crate) fn add(&self, uid: &str) -> io::Result<PodNetwork> {
        Modules::system().load("pod")?;
        let network = {
            let mut state = self.state.lock();
            let address = state.pool.allocate().ok_or_else(|| io::Error::other("the node has no free Pod address"))?;
            state.links_created += 1;
            let veth_name = format!("pod{}", state.links_created);
            PodNetwork { address, namespace: self.namespace_dir.join(uid), veth_name }
        };
        match self.create_namespace(&network).and_then(|()| route_to_pod(&network, self.gateway)) {
            Ok(()) => Ok(network),
            Err(error) => {
                self.remove(&network);
                Err(error)
            }
        }
    }

    /// Removes a Pod's network. Idempotent. Blocks.
    pub(crate) fn remove(&self, network: &PodNetwork) {
        if let Ok(mut links) = Links::open() {
            let _ = links.remove(&network.veth_name);
        }
        remove_namespace(&network.namespace);
        self.state.lock().pool.release(network.address);
    }

    fn create_namespace(&self, network: &PodNetwork) -> io::Result<()> {
        let (mut node_links, gateway) = (Links::open()?, self.gateway);
        within_new(Namespace::Network, move || {
            File::create(&network.namespace)?;
            mount_bind("/proc/thread-self/ns/net", &network.namespace)?;
            let namespace = File::open(&network.namespace)?;
            node_links.add_veth_pair(&network.veth_name, "eth0", namespace.as_raw_fd())?;
            // Images built for Docker and containerd bind low ports and ping without capabilities.
            fs::write("/proc/sys/net/ipv4/ip_unprivileged_port_start", "0")?;
            fs::write("/proc/sys/net/ipv4/ping_group_range", "0 2147483647")?;
            let mut pod_links = Links::open()?;
            pod_links.bring_up("lo")?;
            let link_index = link::index("eth0")?;
            pod_links.add_address(link_index, network.address, 32)?;
            pod_links.bring_up("eth0")?;
            pod_links.add_link_route(link_index, gateway.into())?;
            let Some(mtu) = self.cluster_mtu else { return pod_links.add_default_route(gateway) };
            node_links.set_mtu(&network.veth_name, mtu)?;
            pod_links.set_mtu("eth0", mtu)?;
            for range in self.cluster_ranges {
                pod_links.add_gateway_route(range, gateway, None)?;
            }
            // Otherwise the first large datagram to each outside address would be lost to path MTU discovery.
            pod_links.add_gateway_route(ALL_ADDRESSES, gateway, Some(UPLINK_MTU))
        })
    }
}

fn remove_namespace(namespace: &Path) {
    let _ = unmount(namespace, UnmountFlags::DETACH);
    let _ = fs::remove_file(namespace);
}

/// Configures the node's end of a Pod's veth pair.
fn route_to_pod(network: &PodNetwork, gateway: Ipv4Addr) -> io::Result<()> {
    let name = &network.veth_name;
    // NetworkPolicies identify a Pod by its address, so drop packets that have another source.
    fs::write(format!("/proc/sys/net/ipv4/conf/{name}/rp_filter"), "1")?;
    // Host ports are also served on 127.0.0.1.
    fs::write(format!("/proc/sys/net/ipv4/conf/{name}/route_localnet"), "1")?;
    // The firewall covers only IPv4. The file is missing if the kernel has no IPv6.
    let _ = fs::write(format!("/proc/sys/net/ipv6/conf/{name}/disable_ipv6"), "1");
    let (mut links, link_index) = (Links::open()?, link::index(name)?);
    links.add_address(link_index, gateway, 32)?;
    links.add_link_route(link_index, network.address.into())
}
