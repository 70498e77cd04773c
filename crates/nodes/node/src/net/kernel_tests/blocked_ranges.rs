//! The ranges that the Pods of a cloud node must not reach.

use super::*;

/// Stands for a metadata service that is also the node's DNS server. It exists only in the test's namespaces.
const MOCK: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 2);
const PUBLIC_SERVER: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 130);

/// Connects a namespace with both servers to the first node.
pub(super) fn add_outside_host(cluster: &mut TestCluster) -> Host {
    let outside = Host(within_new(Namespace::Network, || File::open("/proc/thread-self/ns/net")).unwrap());
    let connected = cluster.nodes[0].host.enter(|| {
        let mut links = Links::open()?;
        links.add_veth_pair("outside", "eth0", outside.0.as_raw_fd())?;
        links.bring_up("outside")?;
        links.add_address(link::index("outside")?, Ipv4Addr::new(198, 51, 100, 1), 24)
    });
    connected.unwrap();
    let configured = outside.enter(|| {
        let mut links = Links::open()?;
        links.bring_up("eth0")?;
        links.add_address(link::index("eth0")?, MOCK, 24)?;
        links.add_address(link::index("eth0")?, PUBLIC_SERVER, 24)
    });
    configured.unwrap();
    for (name, address) in [("metadata", (MOCK, 80)), ("resolver", (MOCK, 53)), ("public", (PUBLIC_SERVER, 80))] {
        cluster.listeners.push((name.to_owned(), outside.enter(|| TcpListener::bind(address)).unwrap()));
    }
    outside
}

#[test]
fn a_pod_reaches_only_its_cluster_and_dns_in_a_blocked_range() {
    let Some(mut cluster) = TestCluster::new() else { return };
    let outside = add_outside_host(&mut cluster);
    let client = cluster.add_pod(0, "default", "client", json!([]));
    let _web = cluster.add_pod(1, "default", "web", json!([]));
    let service = json!({"clusterIP": "10.96.0.7", "ports": [{"name": "http", "port": 80}]});
    cluster.set_service("alias", service, &[&MOCK.to_string()]);
    let alias_listener = outside.enter(|| TcpListener::bind((MOCK, 8080))).unwrap();
    cluster.listeners.push(("metadata".to_owned(), alias_listener));
    let targets = ["198.51.100.2:80", "10.96.0.7:80", "198.51.100.2:53", "198.51.100.130:80", "10.244.1.2:8080"];
    let reached = |cluster: &TestCluster| {
        targets.map(|target| cluster.probe(&client, target).split(' ').next().unwrap().to_owned())
    };
    test_support::eventually_blocking("the outside host", || {
        let servers = reached(&cluster);
        if servers == ["metadata", "metadata", "resolver", "public", "web"] { Ok(()) } else { Err(servers.join(" ")) }
    });

    let config = &mut cluster.nodes[0].config;
    config.blocked_ranges = ["198.51.100.0/25", "10.0.0.0/8"].map(|range| range.parse().unwrap()).into();
    config.nameservers = vec![MOCK.into()];
    cluster.update(|_| {});
    assert_eq!(reached(&cluster), ["dropped", "dropped", "resolver", "public", "web"]);
    assert!(cluster.connect(&cluster.nodes[0].host, targets[0]).starts_with("metadata"), "the node needs its metadata");
}
