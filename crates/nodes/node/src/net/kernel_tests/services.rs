//! Tests Services and host ports with real packets.

use super::{Host, TestCluster};
use crate::net::conntrack::UDP_TIMEOUT_PATH;
use crate::net::tests::{annotate_service, set_service};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::{TcpListener, UdpSocket};
use std::time::Duration;

#[test]
fn cluster_ips_preserve_the_client_address() {
    let Some(mut cluster) = TestCluster::new() else { return };
    let [web, near, far] =
        [(0, "web"), (0, "near"), (1, "far")].map(|(node, name)| cluster.add_pod(node, "default", name, json!([])));
    cluster.set_service("web", json!({"clusterIP": "10.96.0.7", "externalIPs": ["192.0.2.7"]}), &["10.244.0.2"]);
    cluster.set_service("empty", json!({"clusterIP": "10.96.0.8", "externalIPs": ["192.0.2.8"]}), &[]);
    for (client, target, expected) in [
        (&near, "10.96.0.7:80", "web from 10.244.0.3"),
        (&far, "10.96.0.7:80", "web from 10.244.1.2"),
        (&far, "192.0.2.7:80", "web from 10.244.1.2"),
        (&web, "10.96.0.7:80", "web from 10.244.0.1"),
        (&cluster.nodes[1].host, "10.96.0.7:80", "web from 10.244.1.1"),
        (&near, "10.96.0.1:443", "api from 10.244.0.3"),
        (&near, "10.96.0.7:81", "refused"),
        (&near, "10.96.0.8:80", "refused"),
        (&near, "192.0.2.8:80", "refused"),
    ] {
        assert_eq!(cluster.connect(client, target), expected, "{target}");
    }
}

#[test]
fn only_the_cluster_has_the_large_mtu() {
    let Some(mut cluster) = TestCluster::new() else { return };
    let pod = cluster.add_pod(0, "default", "web", json!([]));
    for (destination, mtu) in [("10.244.1.2:9", 15_000), ("10.96.0.7:9", 15_000), ("192.0.2.7:9", 1500)] {
        let socket = pod.enter(|| UdpSocket::bind("0.0.0.0:0")).unwrap();
        socket.connect(destination).unwrap();
        assert_eq!(rustix::net::sockopt::ip_mtu(&socket), Ok(mtu), "{destination}");
    }
}

#[test]
fn every_node_forwards_node_ports() {
    let Some(mut cluster) = TestCluster::new() else { return };
    let [_, near, far] =
        [(0, "web"), (0, "near"), (1, "far")].map(|(node, name)| cluster.add_pod(node, "default", name, json!([])));
    for (policy, through_node_without_endpoint) in [("Cluster", "web from 10.244.1.1"), ("Local", "refused")] {
        let ports = json!([{"name": "http", "port": 80, "nodePort": 30080}]);
        let spec = json!({"clusterIP": "10.96.0.7", "externalTrafficPolicy": policy, "ports": ports});
        cluster.set_service("web", spec, &["10.244.0.2"]);
        for (client, target, expected) in [
            (&near, "10.244.0.1:30080", "web from 10.244.0.3"),
            (&far, "10.244.0.1:30080", "web from 10.244.1.2"),
            (&far, "10.244.1.1:30080", "web from 10.244.1.2"),
            (&cluster.nodes[1].host, "10.244.1.1:30080", "web from 10.244.1.1"),
            (&near, "10.244.1.1:30080", through_node_without_endpoint),
        ] {
            assert_eq!(cluster.connect(client, target), expected, "{policy} {target}");
        }
    }
}

#[test]
fn host_ports_are_forwarded_by_address_and_protocol() {
    let Some(mut cluster) = TestCluster::new() else { return };
    let port = |host_ip: &str, host_port: u16, protocol: &str| json!([{"hostIP": host_ip, "hostPort": host_port, "protocol": protocol, "containerPort": 8080}]);
    let udp = cluster.add_pod(0, "default", "udp", port("10.244.0.1", 5000, "UDP"));
    cluster.add_pod(0, "default", "loopback", port("127.0.0.1", 5000, "TCP"));
    cluster.add_pod(0, "default", "internal", port("10.244.0.1", 5000, "TCP"));
    let wildcard = cluster.add_pod(0, "default", "wildcard", port("", 5001, "TCP"));
    let far = cluster.add_pod(1, "default", "far", json!([]));
    let node = &cluster.nodes[0].host;
    for (client, target, expected) in [
        (node, "127.0.0.1:5000", "loopback from 10.244.0.1"),
        (node, "10.244.0.1:5000", "internal from 10.244.0.1"),
        (node, "127.0.0.1:5001", "wildcard from 10.244.0.1"),
        (&wildcard, "10.244.0.1:5001", "wildcard from 10.244.0.1"),
        (&far, "10.244.0.1:5001", "wildcard from 10.244.1.2"),
        (&far, "10.244.1.1:5001", "refused"),
    ] {
        assert_eq!(cluster.connect(client, target), expected, "{target}");
    }
    assert_datagram_arrives(&udp_socket(&far), "10.244.0.1:5000", &udp_socket(&udp));
}

#[test]
fn session_affinity_survives_updates_expires_and_can_be_disabled() {
    let Some(mut cluster) = TestCluster::new() else { return };
    let [_, _, client] =
        [(0, "a"), (1, "b"), (0, "client")].map(|(node, name)| cluster.add_pod(node, "default", name, json!([])));
    let configure = |cluster: &mut TestCluster, affinity: &str, timeout_seconds: u32| {
        let spec = json!({
            "clusterIP": "10.96.0.7", "ports": [{"name": "http", "port": 80, "nodePort": 30080}],
            "sessionAffinity": affinity, "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": timeout_seconds}},
        });
        cluster.set_service("web", spec, &["10.244.0.2", "10.244.1.2"]);
    };
    for (affinity, expected_backends) in [("ClientIP", 1), ("None", 2)] {
        let mut backends = BTreeSet::new();
        for _ in 0..16 {
            configure(&mut cluster, affinity, 600);
            backends.extend(["10.96.0.7:80", "10.244.0.1:30080"].map(|target| cluster.connect(&client, target)));
        }
        assert!(backends.iter().all(|backend| backend.ends_with("from 10.244.0.3")), "{backends:?}");
        assert_eq!(backends.len(), expected_backends, "{affinity}");
    }
    configure(&mut cluster, "ClientIP", 1);
    let first = cluster.connect(&client, "10.96.0.7:80");
    let is_reassigned = |_| {
        std::thread::sleep(Duration::from_millis(1100));
        cluster.connect(&client, "10.96.0.7:80") != first
    };
    assert!((0..30).any(is_reassigned), "the assignment does not expire");
}

#[test]
fn a_udp_flow_moves_to_the_replacement_endpoint() {
    let Some(mut cluster) = TestCluster::new() else { return };
    let [old, new, client] =
        ["old", "new", "client"].map(|name| udp_socket(&cluster.add_pod(0, "default", name, json!([]))));
    for (address, server) in [("10.244.0.2", &old), ("10.244.0.3", &new)] {
        cluster.set_service("statsd", json!({"clusterIP": "10.96.0.7"}), &[address]);
        assert_datagram_arrives(&client, "10.96.0.7:80", server);
    }
}

#[test]
fn a_udp_flow_moves_without_conntrack_netlink() {
    let Some(mut cluster) = TestCluster::with_flow_deletion(false) else { return };
    cluster.nodes[0].host.enter(|| std::fs::write(UDP_TIMEOUT_PATH, "1")).unwrap();
    let [old, new, pod_client] =
        ["old", "new", "client"].map(|name| udp_socket(&cluster.add_pod(0, "default", name, json!([]))));
    let clients = [pod_client, udp_socket(&cluster.nodes[0].host)];
    cluster.set_service("statsd", json!({"clusterIP": "10.96.0.7"}), &["10.244.0.2"]);
    for client in clients.iter().chain(&clients) {
        client.send_to(b"ping", "10.96.0.7:80").unwrap();
        old.set_read_timeout(Some(test_support::WAIT_TIMEOUT)).unwrap();
        old.send_to(b"pong", old.recv_from(&mut [0; 16]).unwrap().1).unwrap();
    }

    cluster.set_service("statsd", json!({"clusterIP": "10.96.0.7"}), &["10.244.0.3"]);
    // The clients send often enough to keep their entries from expiring.
    new.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
    let mut moved_clients = BTreeSet::new();
    test_support::eventually_blocking("both flows to move", || {
        // A socket of the node itself gets an error for a dropped datagram.
        clients.iter().for_each(|client| drop(client.send_to(b"ping", "10.96.0.7:80")));
        moved_clients.extend(std::iter::from_fn(|| Some(new.recv_from(&mut [0; 16]).ok()?.1)));
        (moved_clients.len() == clients.len()).then_some(()).ok_or("stale")
    });
}

#[test]
fn connections_are_spread_evenly() {
    let Some(mut cluster) = TestCluster::new() else { return };
    let [.., client] = ["a", "b", "c", "client"].map(|name| cluster.add_pod(0, "default", name, json!([])));
    cluster.set_service("web", json!({"clusterIP": "10.96.0.7"}), &["10.244.0.2", "10.244.0.3", "10.244.0.4"]);
    let answers: Vec<_> = (0..600).map(|_| cluster.connect(&client, "10.96.0.7:80")).collect();
    for backend in ["a ", "b ", "c "] {
        // The bounds are six standard deviations from the mean.
        let count = answers.iter().filter(|answer| answer.starts_with(backend)).count();
        assert!((130..=270).contains(&count), "{backend}got {count} of 600 connections");
    }
}

#[test]
fn a_ruleset_may_exceed_the_default_netlink_buffer() {
    let Some(mut cluster) = TestCluster::new() else { return };
    let web = cluster.add_pod(0, "default", "web", json!([]));
    let ports: Vec<_> = (1..=2000).map(|port| json!({"name": "http", "port": port})).collect();
    cluster.set_service("web", json!({"clusterIP": "10.96.0.7", "ports": ports}), &["10.244.0.2"]);
    assert_eq!(cluster.connect(&web, "10.96.0.7:2000"), "web from 10.244.0.1");
}

#[test]
fn unlisted_ports_are_forwarded_to_the_same_port() {
    let Some(mut cluster) = TestCluster::new() else { return };
    let [web, far] = [(0, "web"), (1, "far")].map(|(node, name)| cluster.add_pod(node, "default", name, json!([])));
    set_all_ports_service(&mut cluster, &["10.244.0.2"]);
    for (port, expected) in [(80, "web from 10.244.1.2"), (9090, "web from 10.244.1.2"), (81, "refused")] {
        assert_eq!(cluster.connect(&far, &format!("10.96.0.7:{port}")), expected, "{port}");
    }

    // The slice of a Pod that lacks the named target port has no ports.
    cluster.update(|state| state.slices.objects.values_mut().for_each(|slice| slice.ports = None));
    assert_eq!(cluster.connect(&far, "10.96.0.7:9090"), "web from 10.244.1.2");
    assert_eq!(cluster.connect(&web, "10.96.0.7:9090"), "web from 10.244.0.1");
    cluster.listeners.push(("listed".into(), web.enter(|| TcpListener::bind("10.244.0.2:80")).unwrap()));
    assert_eq!(cluster.connect(&far, "10.96.0.7:80"), "listed from 10.244.1.2");

    set_all_ports_service(&mut cluster, &["10.244.0.2", "10.244.1.2"]);
    let answers: BTreeSet<_> = (0..40).map(|_| cluster.connect(&far, "10.96.0.7:9090")).collect();
    assert_eq!(Vec::from_iter(answers), ["far from 10.244.1.1", "web from 10.244.1.2"]);
    set_all_ports_service(&mut cluster, &[]);
    assert_eq!(cluster.connect(&far, "10.96.0.7:9090"), "refused");
}

#[test]
fn a_udp_flow_to_an_unlisted_port_moves_to_the_replacement_endpoint() {
    let Some(mut cluster) = TestCluster::new() else { return };
    let [old, new, client] =
        ["old", "new", "client"].map(|name| udp_socket(&cluster.add_pod(0, "default", name, json!([]))));
    set_all_ports_service(&mut cluster, &[]);
    client.send_to(b"refused", "10.96.0.7:8080").unwrap();
    for (address, server) in [("10.244.0.2", &old), ("10.244.0.3", &new)] {
        set_all_ports_service(&mut cluster, &[address]);
        assert_datagram_arrives(&client, "10.96.0.7:8080", server);
    }
}

/// Sets a Service at 10.96.0.7 that lists only the TCP port 80.
fn set_all_ports_service(cluster: &mut TestCluster, addresses: &[&str]) {
    cluster.update(|state| {
        let endpoints: Value = addresses.iter().map(|address| json!({"addresses": [address]})).collect();
        let spec = json!({"clusterIP": "10.96.0.7", "ports": [{"name": "http", "port": 80}]});
        set_service(state, "app", spec, endpoints);
        annotate_service(state, "app", node_api::apps::ALL_PORTS_ANNOTATION, "true");
    });
}

fn udp_socket(host: &Host) -> UdpSocket {
    host.enter(|| UdpSocket::bind("0.0.0.0:8080")).unwrap()
}

fn assert_datagram_arrives(client: &UdpSocket, target: &str, server: &UdpSocket) {
    client.send_to(b"ping", target).unwrap();
    server.set_read_timeout(Some(test_support::WAIT_TIMEOUT)).unwrap();
    assert_eq!(server.recv(&mut [0; 16]).unwrap(), 4);
}
