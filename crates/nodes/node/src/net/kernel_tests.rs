//! Sends real packets through the node's routes and nftables rules. A test cluster has two nodes, each of which is a
//! private network namespace. The tests are skipped if the process may not create namespaces.

mod blocked_ranges;
mod firewall;
mod outbound;
mod policies;
mod services;

use super::link::{self, Links};
use super::pods::{PodNetwork, PodNetworks};
use super::state::{Firewall, LocalPod, NetworkState};
use super::tests::{node_config, set_service};
use super::{NetworkConfig, cluster};
use os_linux::namespace::{Namespace, within_new};
use serde_json::{Value, json};
use std::fs::File;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::fd::{AsFd, AsRawFd};
use std::time::{Duration, Instant};

/// A packet between namespaces arrives within microseconds, so after this time it has been dropped.
const DROP_TIMEOUT: Duration = Duration::from_millis(400);
const CLUSTER_MTU: Option<u32> = Some(15_000);

/// The network namespace of a node or a Pod.
struct Host(File);

impl Host {
    fn enter<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        std::thread::scope(|scope| {
            let thread = scope.spawn(|| {
                rustix::thread::move_into_link_name_space(self.0.as_fd(), None).unwrap();
                work()
            });
            thread.join().unwrap()
        })
    }
}

struct Node {
    host: Host,
    config: NetworkConfig,
    networks: PodNetworks,
    pods: Vec<PodNetwork>,
    state: NetworkState,
    firewall: Firewall,
}

struct TestCluster {
    nodes: [Node; 2],
    /// All TCP servers, with their names.
    listeners: Vec<(String, TcpListener)>,
    _namespace_dir: tempfile::TempDir,
}

impl TestCluster {
    /// Creates the nodes 10.244.0.1 and 10.244.1.1. Each has TCP servers named `node` (port 7000), `dns` and `api`.
    fn new() -> Option<Self> {
        Self::with_flow_deletion(true)
    }

    /// Like `new`. Without `can_delete_flows`, the nodes act as if the kernel lacked conntrack's netlink interface.
    fn with_flow_deletion(can_delete_flows: bool) -> Option<Self> {
        let new_host = || match within_new(Namespace::Network, || File::open("/proc/thread-self/ns/net")) {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                test_support::skip!("creating a network namespace needs root");
            }
            result => Some(Host(result.unwrap())),
        };
        let (first, second) = (new_host()?, new_host()?);
        first.enter(|| Links::open()?.add_veth_pair(cluster::LINK, cluster::LINK, second.0.as_raw_fd())).unwrap();
        let (namespace_dir, mut listeners) = (tempfile::tempdir().unwrap(), Vec::new());
        let nodes = [(node_config(0), first), (node_config(1), second)].map(|(config, host)| {
            let networks = host.enter(|| {
                let mut links = Links::open()?;
                links.bring_up("lo")?;
                links.add_address(link::index("lo")?, config.cluster_dns, 32)?;
                cluster::join(config.cluster_cidr, config.node_ip(), CLUSTER_MTU)?;
                // Service addresses need a default route. Nothing answers on this uplink.
                links.add_veth_pair("uplink", "unconnected", host.0.as_raw_fd())?;
                links.add_address(link::index("uplink")?, Ipv4Addr::new(10, 0, 2, 15), 24)?;
                links.add_default_route(Ipv4Addr::new(10, 0, 2, 2))?;
                for (name, address) in [("node", "0.0.0.0:7000"), ("dns", "10.96.0.10:53"), ("api", "127.0.0.1:6443")] {
                    listeners.push((name.to_owned(), TcpListener::bind(address)?));
                }
                PodNetworks::new(&config, CLUSTER_MTU, namespace_dir.path())
            });
            let ((pods, state), firewall) = (Default::default(), Firewall::new(can_delete_flows));
            Node { host, config, networks: networks.unwrap(), pods, state, firewall }
        });
        let mut cluster = Self { nodes, listeners, _namespace_dir: namespace_dir };
        cluster.set_service(
            "kubernetes",
            json!({"clusterIP": "10.96.0.1", "ports": [{"name": "http", "port": 443}]}),
            &["192.0.2.1"],
        );
        Some(cluster)
    }

    /// Adds a Pod with the label `app=<name>` and TCP servers on ports 8080 and 9090. Addresses start at `.2`.
    fn add_pod(&mut self, node_index: usize, namespace: &str, name: &str, ports: Value) -> Host {
        let node = &mut self.nodes[node_index];
        let network = node.host.enter(|| node.networks.add(name)).unwrap();
        let (address, host) = (network.address, Host(File::open(&network.namespace).unwrap()));
        node.pods.push(network);
        let metadata = json!({"namespace": namespace, "labels": {"app": name}});
        let pod = json!({"metadata": metadata, "spec": {"containers": [{"name": "c", "ports": ports}]}});
        let local_pod = LocalPod::new(&test_support::from_value(pod).unwrap(), address);
        let peer = local_pod.peer.clone();
        node.state.local_pods.insert(address, local_pod);
        self.update(|state| drop(state.peers.insert(name.to_owned(), peer.clone())));
        for port in [8080, 9090] {
            self.listeners.push((name.to_owned(), host.enter(|| TcpListener::bind((address, port))).unwrap()));
        }
        // The kernel activates a new link asynchronously.
        for node_address in ["10.244.0.1:7000", "10.244.1.1:7000"] {
            test_support::eventually_blocking("the Pod's link", || {
                self.probe(&host, node_address).starts_with("node").then_some(()).ok_or("down")
            });
        }
        host
    }

    fn set_service(&mut self, name: &str, spec: Value, endpoints: &[&str]) {
        let endpoints: Value = endpoints.iter().map(|address| json!({"addresses": [address]})).collect();
        self.update(|state| set_service(state, name, spec.clone(), endpoints.clone()));
    }

    /// Changes the state of both nodes, and writes their rules.
    fn update(&mut self, change: impl Fn(&mut NetworkState)) {
        for node in &mut self.nodes {
            change(&mut node.state);
            node.host.enter(|| node.firewall.apply(node.state.ruleset(&node.config))).unwrap();
        }
    }

    /// Opens a TCP connection that must be accepted or refused.
    fn connect(&self, client: &Host, target: &str) -> String {
        self.connect_within(client, target, test_support::WAIT_TIMEOUT)
    }

    /// Opens a TCP connection whose packets may be dropped.
    fn probe(&self, client: &Host, target: &str) -> String {
        self.connect_within(client, target, DROP_TIMEOUT)
    }

    /// Returns `<server> from <source address>`, `refused` or `dropped`.
    fn connect_within(&self, client: &Host, target: &str, timeout: Duration) -> String {
        let _stream = match client.enter(|| TcpStream::connect_timeout(&target.parse().unwrap(), timeout)) {
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => return "refused".into(),
            Err(error) if error.kind() == ErrorKind::TimedOut => return "dropped".into(),
            result => result.unwrap(),
        };
        let deadline = Instant::now() + test_support::WAIT_TIMEOUT;
        for (name, listener) in self.listeners.iter().cycle().take_while(|_| Instant::now() < deadline) {
            listener.set_nonblocking(true).unwrap();
            if let Ok((_, source)) = listener.accept() {
                return format!("{name} from {}", source.ip());
            }
        }
        panic!("no server accepted the connection to {target}");
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.host.enter(|| self.pods.iter().for_each(|pod| self.networks.remove(pod)));
    }
}
