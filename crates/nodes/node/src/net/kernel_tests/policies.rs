//! Tests NetworkPolicies with real packets.

use super::{DROP_TIMEOUT, Host, TestCluster};
use crate::net::link::{self, Links};
use crate::watch::Change;
use serde_json::{Value, json};
use std::net::{Ipv4Addr, UdpSocket};
use test_support::from_value;

/// Creates the Pods `web` (10.244.0.2, behind 10.96.0.7) and `near` (10.244.0.3) on one node, and `far` (10.244.1.2) and
/// `foreign` (10.244.1.3) on the other. Only `foreign` is in the namespace `other`.
fn four_pods() -> Option<(TestCluster, [Host; 4])> {
    let mut cluster = TestCluster::new()?;
    let admin_port = |number: u16| json!([{"name": "admin", "containerPort": number}]);
    let pods = [
        cluster.add_pod(0, "default", "web", admin_port(9090)),
        cluster.add_pod(0, "default", "near", admin_port(9090)),
        cluster.add_pod(1, "default", "far", admin_port(8080)),
        cluster.add_pod(1, "other", "foreign", json!([])),
    ];
    cluster.set_service("web", json!({"clusterIP": "10.96.0.7"}), &["10.244.0.2"]);
    let namespace = |name| from_value(json!({"metadata": {"name": name, "labels": {"name": name}}})).unwrap();
    cluster.update(|state| {
        state.namespaces.apply(Change::Listed(["default", "other", "kube-system"].map(namespace).into()))
    });
    Some((cluster, pods))
}

/// Replaces all policies with one that isolates `web` in `direction`, and one for each of `rules`.
fn isolate_web(cluster: &mut TestCluster, direction: &str, rules: &Value) {
    let rule_lists = rules.as_array().unwrap().iter().map(|rule| json!([rule])).chain([json!([])]);
    let policies = rule_lists.enumerate().map(|(index, rules)| {
        let spec = json!({"podSelector": app("web"), "policyTypes": [direction], direction.to_lowercase(): rules});
        from_value(json!({"metadata": {"namespace": "default", "name": index.to_string()}, "spec": spec})).unwrap()
    });
    cluster.update(|state| state.policies.apply(Change::Listed(policies.clone().collect())));
}

fn app(name: &str) -> Value {
    json!({"matchLabels": {"app": name}})
}

fn namespace(name: &str) -> Value {
    json!({"matchExpressions": [{"key": "name", "operator": "In", "values": [name]}]})
}

/// Tries the named connections concurrently, and returns the names of those that succeed.
fn allowed(cluster: &TestCluster, connections: &[(&str, &Host, &str)]) -> String {
    std::thread::scope(|scope| {
        let attempts: Vec<_> = connections
            .iter()
            .map(|(name, client, target)| {
                scope.spawn(|| cluster.probe(client, target).contains(" from ").then_some(*name))
            })
            .collect();
        attempts.into_iter().filter_map(|attempt| attempt.join().unwrap()).collect::<Vec<_>>().join(" ")
    })
}

#[test]
fn ingress_is_denied_unless_a_rule_allows_it() {
    let Some((mut cluster, [web, near, far, foreign])) = four_pods() else { return };
    let connections = [
        ("near", &near, "10.244.0.2:8080"),
        ("far", &far, "10.96.0.7:80"),
        ("far-admin", &far, "10.244.0.2:9090"),
        ("foreign", &foreign, "10.244.0.2:8080"),
    ];
    let everything = "near far far-admin foreign";
    for (rules, expected) in [
        (json!([{}]), everything),
        (json!([{"from": [{"podSelector": app("near")}]}]), "near"),
        (json!([{"from": [{"podSelector": {}}]}]), "near far far-admin"),
        (json!([{"from": [{"podSelector": app("foreign")}]}]), ""),
        (json!([{"from": [{"namespaceSelector": namespace("other")}, {"podSelector": app("near")}]}]), "near foreign"),
        (json!([{"from": [{"namespaceSelector": {}, "podSelector": app("foreign")}]}]), "foreign"),
        (json!([{"from": [{"ipBlock": {"cidr": "10.244.1.0/24", "except": ["10.244.1.2/32"]}}]}]), "foreign"),
        (json!([{"from": [{"ipBlock": {"cidr": "::/0"}}]}]), ""),
        (json!([{"from": [{"podSelector": app("far")}], "ports": [{"port": 8080}]}]), "far"),
        (json!([{"ports": [{"port": 8081, "endPort": 9090}]}]), "far-admin"),
        (json!([{"ports": [{"port": "admin"}]}, {"from": [{"podSelector": app("near")}]}]), "near far-admin"),
        (json!([{"ports": [{"port": "undefined"}, {"protocol": "UDP"}, {"protocol": "SCTP", "port": 8080}]}]), ""),
        (json!([{"ports": [{"protocol": "TCP"}]}]), everything),
        (json!([]), ""),
    ] {
        isolate_web(&mut cluster, "Ingress", &rules);
        assert_eq!(allowed(&cluster, &connections), expected, "{rules}");
    }
    let under_default_deny = [
        ("own-node", &cluster.nodes[0].host, "10.244.0.2:8080"),
        ("other-node", &cluster.nodes[1].host, "10.244.0.2:8080"),
        ("itself", &web, "10.96.0.7:80"),
        ("outgoing", &web, "10.244.1.2:8080"),
        ("unselected", &far, "10.244.0.3:8080"),
    ];
    assert_eq!(allowed(&cluster, &under_default_deny), "own-node itself outgoing unselected");
    cluster.update(|state| state.policies.apply(Change::Listed(Vec::new())));
    assert_eq!(allowed(&cluster, &connections), everything);
}

#[test]
fn egress_is_denied_unless_a_rule_allows_it() {
    let Some((mut cluster, [web, near, ..])) = four_pods() else { return };
    cluster.set_service("far", json!({"clusterIP": "10.96.0.8"}), &["10.244.1.2"]);
    let connections = [
        ("near", &web, "10.244.0.3:8080"),
        ("far", &web, "10.96.0.8:80"),
        ("foreign", &web, "10.244.1.3:8080"),
        ("dns", &web, "10.96.0.10:53"),
        ("api", &web, "10.96.0.1:443"),
    ];
    let dns_pods = json!({"matchLabels": {"k8s-app": "kube-dns"}});
    for (rules, expected) in [
        (json!([{}]), "near far foreign dns api"),
        (json!([{"to": [{"podSelector": {}}]}]), "near far"),
        (json!([{"to": [{"namespaceSelector": namespace("other")}]}]), "foreign"),
        (json!([{"to": [{"namespaceSelector": namespace("kube-system"), "podSelector": dns_pods}]}]), "dns"),
        (json!([{"to": [{"ipBlock": {"cidr": "10.96.0.1/32"}}]}]), "api"),
        (json!([{"to": [{"ipBlock": {"cidr": "0.0.0.0/0", "except": ["10.0.0.0/8", "192.0.2.0/24"]}}]}]), ""),
        (json!([{"ports": [{"port": "admin"}]}]), "far"),
        (json!([{"to": [{"ipBlock": {"cidr": "192.0.2.1/32"}}], "ports": [{"port": 8080}]}]), "api"),
        (json!([{"ports": [{"port": 53}, {"port": 443}]}]), "dns api"),
        (json!([]), ""),
    ] {
        isolate_web(&mut cluster, "Egress", &rules);
        assert_eq!(allowed(&cluster, &connections), expected, "{rules}");
    }
    let under_default_deny = [
        ("own-node", &web, "10.244.0.1:7000"),
        ("other-node", &web, "10.244.1.1:7000"),
        ("incoming", &near, "10.244.0.2:8080"),
    ];
    assert_eq!(allowed(&cluster, &under_default_deny), "own-node incoming");
}

#[test]
fn a_pod_can_send_only_from_its_own_address() {
    let Some((_cluster, [web, near, ..])) = four_pods() else { return };
    let server = web.enter(|| UdpSocket::bind("0.0.0.0:8080")).unwrap();
    server.set_read_timeout(Some(DROP_TIMEOUT)).unwrap();
    near.enter(|| {
        Links::open().unwrap().add_address(link::index("lo").unwrap(), Ipv4Addr::new(10, 244, 1, 2), 32).unwrap();
        for source in ["10.244.1.2:0", "10.244.0.3:0"] {
            UdpSocket::bind(source).unwrap().send_to(b"ping", "10.244.0.2:8080").unwrap();
        }
    });
    let sources: Vec<_> = std::iter::from_fn(|| Some(server.recv_from(&mut [0; 16]).ok()?.1.ip())).collect();
    assert_eq!(sources, [Ipv4Addr::new(10, 244, 0, 3)]);
}
