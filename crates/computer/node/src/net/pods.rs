//! Creates a network namespace for each Pod and connects it to the node's bridge.

use super::address::{AddressPool, Cidr};
use super::link::{self, Links};
use crate::boot::modules::Modules;
use os_linux::namespace::{Namespace, within_new};
use rustix::mount::{UnmountFlags, mount_bind, unmount};
use std::fs::{self, File};
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

/// The name of the bridge to which all Pods are connected.
pub(crate) const BRIDGE: &str = "pods0";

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
    pod_cidr: Cidr,
    namespace_dir: PathBuf,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    pool: AddressPool,
    links_created: u64,
    bridge_index: Option<u32>,
}

impl PodNetworks {
    /// The bridge is created with the first Pod network.
    pub(crate) fn new(pod_cidr: Cidr, namespace_dir: impl Into<PathBuf>) -> Self {
        Self {
            pod_cidr,
            namespace_dir: namespace_dir.into(),
            state: Mutex::new(State { pool: AddressPool::new(pod_cidr), links_created: 0, bridge_index: None }),
        }
    }

    /// Returns the index of the bridge, creating it if necessary.
    fn ensure_bridge(&self, state: &mut State) -> io::Result<u32> {
        if let Some(bridge_index) = state.bridge_index {
            return Ok(bridge_index);
        }
        Modules::system().load("pod")?;
        fs::create_dir_all(&self.namespace_dir)?;
        let mut links = Links::open()?;
        links.add_bridge(BRIDGE)?;
        let bridge_index = link::index(BRIDGE)?;
        let gateway = state.pool.gateway().ok_or_else(|| io::Error::other("the Pod range has no gateway"))?;
        links.add_address(bridge_index, gateway, self.pod_cidr.prefix)?;
        fs::write("/proc/sys/net/ipv4/ip_forward", "1")?;
        state.bridge_index = Some(bridge_index);
        Ok(bridge_index)
    }

    /// Creates a Pod's network. Blocks.
    pub(crate) fn add(&self, uid: &str) -> io::Result<PodNetwork> {
        let (bridge_index, gateway, network) = {
            let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
            let bridge_index = self.ensure_bridge(&mut state)?;
            let gateway = state.pool.gateway().ok_or_else(|| io::Error::other("the Pod range has no gateway"))?;
            let address = state.pool.allocate().ok_or_else(|| io::Error::other("the node has no free Pod address"))?;
            state.links_created += 1;
            let veth_name = format!("pod{}", state.links_created);
            (bridge_index, gateway, PodNetwork { address, namespace: self.namespace_dir.join(uid), veth_name })
        };
        match create_namespace(&network, bridge_index, gateway, self.pod_cidr.prefix) {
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
        self.state.lock().unwrap_or_else(PoisonError::into_inner).pool.release(network.address);
    }
}

fn remove_namespace(namespace: &Path) {
    let _ = unmount(namespace, UnmountFlags::DETACH);
    let _ = fs::remove_file(namespace);
}

fn create_namespace(network: &PodNetwork, bridge_index: u32, gateway: Ipv4Addr, prefix: u8) -> io::Result<()> {
    let mut node_links = Links::open()?;
    within_new(Namespace::Network, move || {
        File::create(&network.namespace)?;
        mount_bind("/proc/thread-self/ns/net", &network.namespace)?;
        let namespace = File::open(&network.namespace)?;
        node_links.add_veth_pair(&network.veth_name, bridge_index, "eth0", namespace.as_raw_fd())?;
        // Images built for Docker and containerd bind low ports and ping without capabilities.
        fs::write("/proc/sys/net/ipv4/ip_unprivileged_port_start", "0")?;
        fs::write("/proc/sys/net/ipv4/ping_group_range", "0 2147483647")?;
        let mut pod_links = Links::open()?;
        pod_links.bring_up("lo")?;
        pod_links.add_address(link::index("eth0")?, network.address, prefix)?;
        pod_links.bring_up("eth0")?;
        pod_links.add_default_route(gateway)
    })
}
