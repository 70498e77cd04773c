//! Addresses and node ports of Services.

use crate::support::*;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use store::{KeyRange, RangeOptions, Store as _};

const SERVICES: &str = "/api/v1/namespaces/default/services";

fn service(name: &str, more: Value) -> Value {
    let mut service = json!({"metadata": {"name": name}, "spec": {"ports": [{"port": 80}], "selector": {"app": "x"}}});
    for (key, value) in more.as_object().unwrap() {
        service["spec"][key] = value.clone();
    }
    service
}

async fn claims(h: &Harness) -> BTreeSet<String> {
    let mut keys = BTreeSet::new();
    for prefix in ["ip/a/", "port/a/"] {
        let range = h.disk.range(&KeyRange::prefix(prefix), RangeOptions::default()).await.unwrap();
        keys.extend(range.entries.iter().map(|entry| String::from_utf8_lossy(&entry.key).into_owned()));
    }
    keys
}

#[tokio::test]
async fn addresses_are_taken_and_given_back() {
    let h = Harness::new().await;
    let mut seen = BTreeSet::new();
    for n in 0..20 {
        let created =
            h.call("a", &format!("create {SERVICES}"), service(&format!("s{n}"), json!({}))).await.expect(201);
        let address: Ipv4Addr = created["spec"]["clusterIP"].as_str().unwrap().parse().unwrap();
        assert_eq!(address.octets()[..2], [10, 96]);
        assert_eq!(created["spec"]["clusterIPs"], json!([address.to_string()]));
        assert!(seen.insert(address));
    }
    assert_eq!(claims(&h).await.len(), 20);
    // Unchanged by an update that leaves it out.
    let updated =
        h.patch("a", &format!("{SERVICES}/s0"), "merge", json!({"spec": {"selector": {"app": "y"}}})).await.expect(200);
    assert!(seen.contains(&updated["spec"]["clusterIP"].as_str().unwrap().parse().unwrap()));
    for n in 0..20 {
        h.call("a", &format!("delete {SERVICES}/s{n}"), Value::Null).await.expect(200);
    }
    assert_eq!(claims(&h).await, BTreeSet::new());
}

#[tokio::test]
async fn chosen_addresses() {
    let h = Harness::new().await;
    let at = |address: &str| json!({"clusterIP": address});
    let create = format!("create {SERVICES}");
    h.call("a", &create, service("x", at("10.96.7.7"))).await.expect(201);
    // Another cluster has its own.
    h.call("b", &create, service("x", at("10.96.7.7"))).await.expect(201);
    for (address, why) in [
        ("10.96.7.7", "failed to allocate IP 10.96.7.7: provided IP is already allocated"),
        ("10.96.0.10", "failed to allocate IP 10.96.0.10: provided IP is already allocated"),
        ("10.97.0.1", "the provided IP (10.97.0.1) is not in the valid range. The range of valid IPs is 10.96.0.0/16"),
    ] {
        let message = h.call("a", &create, service("y", at(address))).await.refused(422, "Invalid");
        assert!(message.contains(why), "{message}");
    }
    let none = h.call("a", &create, service("none", at("None"))).await.expect(201);
    assert_eq!(none["spec"]["clusterIP"], "None");
    let external = json!({"type": "ExternalName", "externalName": "example.com"});
    let external = h.call("a", &create, service("external", external)).await.expect(201);
    assert!(external["spec"].get("clusterIP").is_none());
    assert_eq!(claims(&h).await, BTreeSet::from(["ip/a/10.96.7.7".to_owned()]));
    let back =
        json!({"spec": {"type": "ExternalName", "externalName": "example.com", "clusterIP": null, "clusterIPs": null}});
    h.patch("a", &format!("{SERVICES}/x"), "merge", back).await.expect(200);
    assert_eq!(claims(&h).await, BTreeSet::new());
}

#[tokio::test]
async fn a_name_may_begin_with_a_digit() {
    let h = Harness::new().await;
    h.call("a", &format!("create {SERVICES}"), service("2048-game", json!({}))).await.expect(201);
    h.call("a", &format!("create {SERVICES}"), service("a.b", json!({}))).await.refused(422, "Invalid");
    let backend = json!({"service": {"name": "2048-game", "port": {"number": 80}}});
    let ingress = json!({"metadata": {"name": "i"}, "spec": {"defaultBackend": backend}});
    h.call("a", "create /apis/networking.k8s.io/v1/namespaces/default/ingresses", ingress).await.expect(201);
}

#[tokio::test]
async fn node_ports() {
    let h = Harness::new().await;
    let create = format!("create {SERVICES}");
    let created = h.call("a", &create, service("x", json!({"type": "NodePort"}))).await.expect(201);
    let port = created["spec"]["ports"][0]["nodePort"].as_i64().unwrap();
    assert!((30_000..=32_767).contains(&port));
    let same = json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": port}]});
    let message = h.call("a", &create, service("y", same)).await.refused(422, "Invalid");
    assert!(message.contains("provided port is already allocated"), "{message}");
    let low = json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 80}]});
    h.call("a", &create, service("y", low)).await.refused(422, "Invalid");
    h.call("a", &format!("delete {SERVICES}/x"), Value::Null).await.expect(200);
    assert_eq!(claims(&h).await, BTreeSet::new());
}

/// The node port of each port, and that of its health.
fn on_nodes(service: &Value) -> (Vec<i64>, Option<i64>) {
    let ports = service["spec"]["ports"].as_array().unwrap();
    let ports = ports.iter().map(|port| port["nodePort"].as_i64().unwrap());
    (ports.collect(), service["spec"]["healthCheckNodePort"].as_i64())
}

#[tokio::test]
async fn every_port_has_a_node_port_of_its_own() {
    let options = apiserver::registry::Options { node_ports: (30_000, 30_004), ..options() };
    let h = Harness::with(options, store::memory::Options::default()).await;
    let create = format!("create {SERVICES}");
    let named = |ports: &[(&str, u16)]| -> Value {
        ports.iter().map(|(name, port)| json!({"name": name, "port": port})).collect()
    };
    // All that there are, so that two of them would be the same if they could.
    let all = json!({
        "type": "LoadBalancer", "externalTrafficPolicy": "Local",
        "ports": named(&[("a", 1), ("b", 2), ("c", 3), ("d", 4)]),
    });
    let created = h.call("a", &create, service("x", all)).await.expect(201);
    let (ports, health) = on_nodes(&created);
    let mut numbers = ports.clone();
    numbers.extend(health);
    assert_eq!(numbers.into_iter().collect::<BTreeSet<_>>(), (30_000..=30_004).collect());
    assert_eq!(claims(&h).await.len(), 6);

    // A client that knows nothing of them leaves them out.
    let changed = json!({
        "type": "LoadBalancer", "externalTrafficPolicy": "Local", "ports": named(&[("b", 5), ("a", 1)]),
    });
    let changed = h.call("a", &format!("update {SERVICES}/x"), service("x", changed)).await.expect(200);
    assert_eq!(on_nodes(&changed), (vec![ports[1], ports[0]], health));
    assert_eq!(claims(&h).await.len(), 4);

    let local = |port: i64| {
        json!({
            "type": "LoadBalancer", "externalTrafficPolicy": "Local", "healthCheckNodePort": port,
            "allocateLoadBalancerNodePorts": false,
        })
    };
    for (port, why) in [
        (health.unwrap(), "provided port is already allocated"),
        (80, "provided port is not in the valid range. The range of valid ports is 30000-30004"),
    ] {
        let message = h.call("a", &create, service("y", local(port))).await.refused(500, "InternalError");
        let expected =
            format!("Internal error occurred: failed to allocate requested HealthCheck NodePort {port}: {why}");
        assert_eq!(message, expected);
    }
    let cluster = json!({"spec": {"externalTrafficPolicy": "Cluster"}});
    h.patch("a", &format!("{SERVICES}/x"), "merge", cluster).await.expect(200);
    assert_eq!(claims(&h).await.len(), 3);
    h.call("a", &format!("delete {SERVICES}/x"), Value::Null).await.expect(200);
    assert_eq!(claims(&h).await, BTreeSet::new());
}

#[tokio::test]
async fn two_protocols_share_a_node_port() {
    let h = Harness::new().await;
    let ports =
        json!([{"name": "u", "port": 53, "protocol": "UDP"}, {"name": "t", "port": 53}, {"name": "x", "port": 80}]);
    let dns = service("dns", json!({"type": "NodePort", "ports": ports}));
    let (ports, _) = on_nodes(&h.call("a", &format!("create {SERVICES}"), dns).await.expect(201));
    assert_eq!(ports[0], ports[1]);
    assert_ne!(ports[0], ports[2]);
}

/// Whoever creates a Service does not manage what it left to the server, so others may apply that.
#[tokio::test]
async fn nobody_manages_what_is_allocated() {
    let h = Harness::new().await;
    let created = h.call("a", &format!("create {SERVICES}"), service("x", json!({}))).await.expect(201);
    assert_eq!(created["spec"]["ipFamilies"], json!(["IPv4"]));
    let managed = &created["metadata"]["managedFields"][0]["fieldsV1"]["f:spec"];
    let fields: Vec<_> = managed.as_object().unwrap().keys().map(String::as_str).collect();
    assert_eq!(fields, ["f:internalTrafficPolicy", "f:ports", "f:selector", "f:sessionAffinity", "f:type"]);
}

#[tokio::test]
async fn endpoints_are_not_what_is_elsewhere_on_every_node() {
    let h = Harness::new().await;
    for (address, code) in
        [("10.0.0.1", 201), ("127.0.0.1", 422), ("169.254.169.254", 422), ("::", 422), ("224.0.0.1", 422)]
    {
        let subsets = json!([{"addresses": [{"ip": address}], "ports": [{"port": 80}]}]);
        let endpoints = json!({"metadata": {"generateName": "e-"}, "subsets": subsets});
        h.call("a", "create /api/v1/namespaces/default/endpoints", endpoints).await.expect(code);
    }
}
