//! The network of a cluster's machines.
//!
//! A VMM has no network access of its own. Each of its two NICs is one end of a socket pair. The other ends belong to
//! the cluster's *network process*: a QEMU without a guest, which runs while the cluster has machines on this host.
//!
//! ```text
//! eth0 --- egress filter --- user-mode NAT (one per machine) --- the host's network
//! eth1 --------------------- hub (one per cluster) ------------- eth1 of the other machines
//! ```

pub(crate) mod egress;
mod legacy;
mod process;

use crate::monitor::Monitor;
use crate::{Error, HostOptions, files};
use egress::Rule;
use node_api::BootConfig;
use os_linux::process::ProcessId;
use os_linux::socket_filter::{self, Instruction};
use parking_lot::{Condvar, Mutex};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::{SocketAddr, SocketAddrV4, ToSocketAddrs};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Subdirectory of a network with one empty file per connected machine.
const MEMBERS_DIR: &str = "members";
const CLUSTER_HUB_ID: u32 = 0;

/// One end of each of a machine's two network links.
#[derive(Debug)]
pub(crate) struct Links {
    pub uplink: OwnedFd,
    pub cluster: OwnedFd,
}

impl Links {
    /// Creates both links. Returns the VMM's ends and the network process's ends.
    pub(crate) fn pair(rules: &[Rule]) -> io::Result<(Self, Self)> {
        let filtered_socket_pair = |filter: &[Instruction]| -> io::Result<(OwnedFd, OwnedFd)> {
            let (vmm_end, network_end) = UnixDatagram::pair()?;
            socket_filter::attach_locked(&network_end, filter)?;
            Ok((vmm_end.into(), network_end.into()))
        };
        let create =
            || Ok((filtered_socket_pair(&egress::compile(rules))?, filtered_socket_pair(&egress::ACCEPT_ALL)?));
        // A datagram socket can address the abstract sockets of the namespace in which it was created.
        let (uplink, cluster) = match crate::Confinement::probe()? {
            crate::Confinement::DedicatedUid => {
                os_linux::namespace::within_new(os_linux::namespace::Namespace::Network, create)?
            }
            _ => create()?,
        };
        Ok((Self { uplink: uplink.0, cluster: cluster.0 }, Self { uplink: uplink.1, cluster: cluster.1 }))
    }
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

/// Connects a machine to its cluster's network process, which is started if necessary. After an error the caller must
/// still call [`disconnect`].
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
    let id = process::ensure_running(&dir, cluster, options)?;
    let add_netdevs = || {
        let mut monitor = Monitor::connect(&dir, options.monitor_timeout)?;
        monitor.execute("getfd", &json!({"fdname": "uplink"}), Some(links.uplink))?;
        monitor.execute("getfd", &json!({"fdname": "cluster"}), Some(links.cluster))?;
        netdevs(machine_id).iter().try_for_each(|netdev| monitor.execute("netdev_add", netdev, None).map(drop))
    };
    add_netdevs().map_err(|error| process::error_with_log(&dir, &error))?;
    Ok(id)
}

/// Removes a machine from its network, and stops the network process after the last one.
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
            process::stop(&dir, options)?;
            return files::remove(&dir);
        }
        // The process may have exited, or may not have these devices. Any that remain are inert.
        if let Ok(mut monitor) = Monitor::connect(&dir, options.monitor_timeout) {
            for netdev in netdevs(machine_id) {
                let _ = monitor.execute("netdev_del", &json!({"id": netdev["id"]}), None);
            }
        }
        return files::remove(&members_dir.join(machine_id));
    }
    Ok(())
}

/// Returns the QMP definitions of a machine's devices in the network process. Backends come before their hub ports.
/// They must also be deleted in this order, because the frames that are queued in a backend refer to its port.
fn netdevs(machine_id: &str) -> [Value; 7] {
    let hash = files::sha256(machine_id.as_bytes());
    let id = |role: &str| format!("{role}-{}", &hash[..16]);
    let hub_id = 1 + u32::from_str_radix(&hash[..7], 16).expect("a hash is hexadecimal");
    let hub_port = |role: &str, hub_id: u32| json!({"type": "hubport", "id": id(&format!("{role}-port")), "hubid": hub_id, "netdev": id(role)});
    [
        json!({"type": "user", "id": id("nat"), "ipv6": false}),
        json!({"type": "socket", "id": id("uplink"), "fd": "uplink"}),
        json!({"type": "socket", "id": id("cluster"), "fd": "cluster"}),
        // An unconnected port is always ready. Without one, a hub stops reading when all other ports are busy.
        json!({"type": "hubport", "id": id("sink"), "hubid": hub_id}),
        hub_port("nat", hub_id),
        hub_port("uplink", hub_id),
        hub_port("cluster", CLUSTER_HUB_ID),
    ]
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
