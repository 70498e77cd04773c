//! The rules of a cluster that blocks outbound connections.

use super::blocked_ranges::add_outside_host;
use super::*;
use crate::net::outbound::rules::Rules;

#[test]
fn a_blocked_pod_reaches_only_its_cluster_and_its_attempts_are_listed() {
    let Some(mut cluster) = TestCluster::new() else { return };
    let outside = add_outside_host(&mut cluster);
    let client = cluster.add_pod(0, "default", "client", json!([]));
    let _web = cluster.add_pod(1, "default", "web", json!([]));
    let service = json!({"clusterIP": "10.96.0.7", "ports": [{"name": "http", "port": 80}]});
    cluster.set_service("alias", service, &["198.51.100.130"]);
    for (name, address) in [("alias", "198.51.100.130:8080"), ("api", "198.51.100.2:6443")] {
        cluster.listeners.push((name.to_owned(), outside.enter(|| TcpListener::bind(address)).unwrap()));
    }
    cluster.nodes[0].config.api_server = "198.51.100.2:6443".parse().ok();
    cluster.nodes[0].config.nameservers = vec!["198.51.100.2".parse().unwrap()];
    cluster.update(|_| {});

    let reached = |targets: [&str; 3]| {
        targets.map(|target| cluster.probe(&client, target).split(' ').next().unwrap().to_owned()).join(" ")
    };
    let outside_targets = ["198.51.100.130:80", "10.96.0.7:80", "198.51.100.2:6443"];
    test_support::eventually_blocking("the outside host", || {
        let servers = reached(outside_targets);
        if servers == "public alias api" { Ok(()) } else { Err(servers) }
    });

    let Node { host, config, .. } = &cluster.nodes[0];
    let rules = host.enter(|| Rules::block(config, None)).unwrap();
    assert_eq!(outside_targets.map(|target| cluster.connect(&client, target)), ["refused"; 3]);
    assert_eq!(reached(["10.244.1.2:8080", "10.96.0.1:443", "198.51.100.2:53"]), "web api resolver");
    assert!(cluster.connect(host, outside_targets[0]).starts_with("public"), "the agent pulls images");
    let mut refused = host.enter(|| rules.refused_connections()).unwrap();
    refused.sort();
    let refused: Vec<String> = refused.iter().map(|(source, destination)| format!("{source} {destination}")).collect();
    assert_eq!(
        refused,
        ["10.244.0.2 198.51.100.2:6443", "10.244.0.2 198.51.100.130:80", "10.244.0.2 198.51.100.130:8080"]
    );

    host.enter(Rules::allow).unwrap();
    assert_eq!(reached(outside_targets), "public alias api");
}
