//! The network of a cluster's machines.
//!
//! A VMM has no network access of its own. Each of its two NICs is one end of a socket pair. The other ends belong to
//! two helper processes, which run while the cluster has machines on this host: the *network process*, a QEMU without
//! a guest, and the [`switch`].
//!
//! ```text
//! eth0 --- egress filter --- user-mode NAT (one per machine) --- the host's network
//! eth1 --- switch --- eth1 of the other machines
//!            `------- hub --- eth1 of the machines that are not connected to the switch
//! ```
//!
//! The NAT and the hub are in the network process. The hub serves the machines without a Pod range, and those of a
//! program that cannot run the switch. With a bandwidth limit, `eth0` also passes through the switch.

pub(crate) mod egress;
mod nat;
mod process;
pub(crate) mod switch;

use crate::{Error, HostOptions, files};
use durable_files::Durability;
use egress::Rule;
use ipnet::Ipv4Net;
use node_api::BootConfig;
use os_linux::process::ProcessId;
use os_linux::socket_filter::{self, Instruction};
use parking_lot::{Condvar, Mutex};
use std::collections::BTreeSet;
use std::net::{SocketAddr, SocketAddrV4, ToSocketAddrs};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Subdirectory of a network with one empty file per connected machine.
const MEMBERS_DIR: &str = "members";
/// The file in a machine's directory with the addresses that the switch assigns to it.
pub(crate) const POD_CIDR_FILE: &str = "pod-cidr";

/// The MTU between a cluster's machines. The sockets offer no segmentation offload, so the cost per byte falls with the
/// size of a frame. A guest needs contiguous memory for each frame, which Linux provides reliably only up to 16 KiB.
pub(crate) const CLUSTER_MTU: usize = 15_000;
/// Includes the Ethernet header and a VLAN tag.
const MAX_FRAME_BYTES: usize = CLUSTER_MTU + 18;

/// One end of each of a machine's two network links.
#[derive(Debug)]
pub(crate) struct Links {
    pub uplink: OwnedFd,
    pub cluster: OwnedFd,
    /// The filter of the frames that this end of the uplink receives. Empty for the VMM's end.
    uplink_filter: Vec<Instruction>,
}

impl Links {
    /// Creates both links. Returns the VMM's ends and the network's ends.
    pub(crate) fn pair(rules: &[Rule]) -> io::Result<(Self, Self)> {
        let uplink_filter = egress::compile(rules);
        let uplink = filtered_socket_pair(&uplink_filter)?;
        let cluster = filtered_socket_pair(&egress::CLUSTER_FILTER)?;
        let vmm_ends = Self { uplink: uplink.0, cluster: cluster.0, uplink_filter: Vec::new() };
        Ok((vmm_ends, Self { uplink: uplink.1, cluster: cluster.1, uplink_filter }))
    }

    /// Returns the network's ends for a VMM whose only card is a TAP interface. `peer` has `uplink_filter`.
    pub(crate) fn from_tap(peer: OwnedFd, uplink_filter: Vec<Instruction>) -> io::Result<Self> {
        let (_, unused) = Self::pair(&[])?;
        Ok(Self { uplink: peer, cluster: unused.cluster, uplink_filter })
    }
}

/// Creates a datagram socket pair whose second end receives only the frames that pass `filter`.
fn filtered_socket_pair(filter: &[Instruction]) -> io::Result<(OwnedFd, OwnedFd)> {
    let (unfiltered_end, filtered_end) = crate::sandbox::datagram_pair()?;
    socket_filter::attach_locked(&filtered_end, filter)?;
    Ok((unfiltered_end.into(), filtered_end.into()))
}

/// Records the Pod range of the machine in `dir`, for [`connect`] at its start and at each resume. Only a suspension
/// makes the file durable.
pub(crate) fn store_pod_cidr(dir: &Path, pod_cidr: Ipv4Net) -> Result<(), Error> {
    files::write_with_durability(&dir.join(POD_CIDR_FILE), &[pod_cidr.to_string().as_bytes()], Durability::None)
}

/// Returns `None` for a VM that is rented out, and for a node that an earlier release has suspended.
fn read_pod_cidr(dir: &Path) -> Result<Option<Ipv4Net>, Error> {
    let path = dir.join(POD_CIDR_FILE);
    let read = || fs::read_to_string(&path)?.parse().map_err(io::Error::other);
    durable_files::ignore_not_found(read()).map_err(Error::file("read", &path))
}

/// The egress rules of a machine that needs the TCP endpoints `required`.
pub(crate) fn egress_rules(options: &HostOptions, required: &[SocketAddrV4]) -> Result<Vec<Rule>, Error> {
    let path = Path::new("/proc/thread-self/net/fib_trie");
    let routes = fs::read_to_string(path).map_err(Error::file("read the host's addresses from", path))?;
    let relays = options.egress.relays.iter().flat_map(|url| url_endpoints(url));
    let endpoints: Vec<_> = required.iter().copied().chain(relays).collect();
    Ok(egress::build_rules(&options.egress, &endpoints, &egress::local_addresses(&routes)))
}

/// Resolves an HTTP or HTTPS URL to the endpoints at which a guest reaches it. Empty if the URL does not resolve.
pub(crate) fn url_endpoints(url: &str) -> Vec<SocketAddrV4> {
    let addresses = url::Url::parse(url).ok().and_then(|url| url.socket_addrs(|| None).ok());
    let from_guest = |address| match address {
        SocketAddr::V4(address) if address.ip().is_loopback() => {
            Some(SocketAddrV4::new(egress::HOST_IP, address.port()))
        }
        SocketAddr::V4(address) => Some(address),
        SocketAddr::V6(_) => None,
    };
    addresses.into_iter().flatten().filter_map(from_guest).collect()
}

/// The API server and the registries that the operator has configured for a node.
pub(crate) fn required_endpoints(config: &BootConfig) -> Vec<SocketAddrV4> {
    let server = (config.server.trim_start_matches("https://"), 443);
    let insecure = config.insecure_registries.iter().map(|registry| (registry.as_str(), 80));
    let mirrors = config.registry_mirrors.values().map(|registry| (registry.as_str(), 443));
    let mut endpoints = BTreeSet::new();
    for (authority, default_port) in [server].into_iter().chain(insecure).chain(mirrors) {
        let resolved = if authority.contains(':') {
            authority.to_socket_addrs()
        } else {
            (authority, default_port).to_socket_addrs()
        };
        // Skip names that do not resolve. The node reports the error when it connects.
        endpoints.extend(resolved.into_iter().flatten().filter_map(|address| match address {
            SocketAddr::V4(address) if !address.ip().is_loopback() => Some(address),
            _ => None,
        }));
    }
    endpoints.into_iter().collect()
}

/// Connects a machine to its cluster's network, and starts the helper processes if necessary. Returns a process that
/// exits when the machine loses its network. After an error the caller must still call [`disconnect`].
pub(crate) fn connect(
    options: &HostOptions,
    cluster: &str,
    machine_id: &str,
    links: Links,
) -> Result<ProcessId, Error> {
    let dir = options.networks_dir().join(&files::sha256(cluster.as_bytes())[..16]);
    let _lock = NetworkLock::acquire(&dir);
    files::create_dir(&dir.join(MEMBERS_DIR))?;
    files::create(&dir.join(MEMBERS_DIR).join(machine_id), 0o600)?;
    let network_process = nat::ensure_running(&dir, options)?;
    let pod_cidr = read_pod_cidr(&options.machines_dir().join(machine_id))?.filter(|_| switch::is_available());
    let bytes_per_second = options.egress.bandwidth.network;
    if pod_cidr.is_none() && bytes_per_second.is_none() {
        nat::add_machine(&dir, machine_id, links.uplink, Some(links.cluster), options)?;
        return Ok(network_process);
    }
    // The switch exits with the network process.
    let switch_process = switch::ensure_running(&dir, network_process, options)?;
    let pod_cidr = pod_cidr.as_ref().map(Ipv4Net::to_string);
    let machine = switch::MachineSpec { id: machine_id.to_owned(), pod_cidr, bytes_per_second };
    let (uplink, hub_link) = switch::add_machine(&dir, machine, links, options)?;
    nat::add_machine(&dir, machine_id, uplink, hub_link, options)?;
    Ok(switch_process)
}

/// Removes a machine from its network, and stops the helper processes after the last one.
pub(crate) fn disconnect(options: &HostOptions, machine_id: &str) -> Result<(), Error> {
    let networks_dir = options.networks_dir();
    for entry in fs::read_dir(&networks_dir).map_err(Error::file("read", &networks_dir))? {
        let dir = entry.map_err(Error::file("read", &networks_dir))?.path();
        let members_dir = dir.join(MEMBERS_DIR);
        if !members_dir.join(machine_id).exists() {
            continue;
        }
        let _lock = NetworkLock::acquire(&dir);
        if fs::read_dir(&members_dir).map_err(Error::file("read", &members_dir))?.count() == 1 {
            switch::helper(&dir).stop(options)?;
            nat::helper(&dir).stop(options)?;
            return files::remove(&dir);
        }
        switch::remove_machine(&dir, machine_id, options);
        nat::remove_machine(&dir, machine_id, options);
        return files::remove(&members_dir.join(machine_id));
    }
    Ok(())
}

/// Serializes the changes to one network without blocking other networks.
struct NetworkLock(PathBuf);

static LOCKED_NETWORKS: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());
static NETWORK_UNLOCKED: Condvar = Condvar::new();

impl NetworkLock {
    fn acquire(dir: &Path) -> Self {
        NETWORK_UNLOCKED.wait_while(&mut LOCKED_NETWORKS.lock(), |locked| !locked.insert(dir.to_owned()));
        Self(dir.to_owned())
    }
}

impl Drop for NetworkLock {
    fn drop(&mut self) {
        LOCKED_NETWORKS.lock().remove(&self.0);
        NETWORK_UNLOCKED.notify_all();
    }
}
