//! Allocation of cluster IPs and node ports for Services.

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

async fn allocations(h: &Harness) -> BTreeSet<String> {
    let mut keys = BTreeSet::new();
    for prefix in ["ip/a/", "port/a/"] {
        let range = h.disk.range(&KeyRange::prefix(prefix), RangeOptions::default()).await.unwrap();
        keys.extend(range.entries.iter().map(|entry| String::from_utf8_lossy(&entry.key).into_owned()));
    }
    keys
}

#[tokio::test]
async fn cluster_ips_are_allocated_and_released() {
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
    assert_eq!(allocations(&h).await.len(), 20);
    // An update that omits the cluster IP preserves it.
    let updated =
        h.patch("a", &format!("{SERVICES}/s0"), "merge", json!({"spec": {"selector": {"app": "y"}}})).await.expect(200);
    assert!(seen.contains(&updated["spec"]["clusterIP"].as_str().unwrap().parse().unwrap()));
    for n in 0..20 {
        h.call("a", &format!("delete {SERVICES}/s{n}"), Value::Null).await.expect(200);
    }
    assert_eq!(allocations(&h).await, BTreeSet::new());
}

#[tokio::test]
async fn explicit_cluster_ips() {
    let h = Harness::new().await;
    let at = |address: &str| json!({"clusterIP": address});
    let create = format!("create {SERVICES}");
    h.call("a", &create, service("x", at("10.96.7.7"))).await.expect(201);
    // Each cluster allocates addresses independently.
    h.call("b", &create, service("x", at("10.96.7.7"))).await.expect(201);
    for (address, error_text) in [
        ("10.96.7.7", "failed to allocate IP 10.96.7.7: provided IP is already allocated"),
        ("10.96.0.10", "failed to allocate IP 10.96.0.10: provided IP is already allocated"),
        ("10.97.0.1", "the provided IP (10.97.0.1) is not in the valid range. The range of valid IPs is 10.96.0.0/16"),
    ] {
        let message = h.call("a", &create, service("y", at(address))).await.expect_error(422, "Invalid");
        assert!(message.contains(error_text), "{message}");
    }
    let none = h.call("a", &create, service("none", at("None"))).await.expect(201);
    assert_eq!(none["spec"]["clusterIP"], "None");
    let external = json!({"type": "ExternalName", "externalName": "example.com"});
    let external = h.call("a", &create, service("external", external)).await.expect(201);
    assert!(external["spec"].get("clusterIP").is_none());
    assert_eq!(allocations(&h).await, BTreeSet::from(["ip/a/10.96.7.7".to_owned()]));
    let back =
        json!({"spec": {"type": "ExternalName", "externalName": "example.com", "clusterIP": null, "clusterIPs": null}});
    h.patch("a", &format!("{SERVICES}/x"), "merge", back).await.expect(200);
    assert_eq!(allocations(&h).await, BTreeSet::new());
}

#[tokio::test]
async fn a_name_may_begin_with_a_digit() {
    let h = Harness::new().await;
    h.call("a", &format!("create {SERVICES}"), service("2048-game", json!({}))).await.expect(201);
    h.call("a", &format!("create {SERVICES}"), service("a.b", json!({}))).await.expect_error(422, "Invalid");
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
    let message = h.call("a", &create, service("y", same)).await.expect_error(422, "Invalid");
    assert!(message.contains("provided port is already allocated"), "{message}");
    let low = json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 80}]});
    h.call("a", &create, service("y", low)).await.expect_error(422, "Invalid");
    h.call("a", &format!("delete {SERVICES}/x"), Value::Null).await.expect(200);
    assert_eq!(allocations(&h).await, BTreeSet::new());
}

/// Returns a Service's node ports and its health check node port.
fn allocated_ports(service: &Value) -> (Vec<i64>, Option<i64>) {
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
    // Use the whole range, so that a duplicate allocation would show.
    let all = json!({
        "type": "LoadBalancer", "externalTrafficPolicy": "Local",
        "ports": named(&[("a", 1), ("b", 2), ("c", 3), ("d", 4)]),
    });
    let created = h.call("a", &create, service("x", all)).await.expect(201);
    let (ports, health) = allocated_ports(&created);
    let mut numbers = ports.clone();
    numbers.extend(health);
    assert_eq!(numbers.into_iter().collect::<BTreeSet<_>>(), (30_000..=30_004).collect());
    assert_eq!(allocations(&h).await.len(), 6);

    // An update that omits the node ports preserves them.
    let changed = json!({
        "type": "LoadBalancer", "externalTrafficPolicy": "Local", "ports": named(&[("b", 5), ("a", 1)]),
    });
    let changed = h.call("a", &format!("update {SERVICES}/x"), service("x", changed)).await.expect(200);
    assert_eq!(allocated_ports(&changed), (vec![ports[1], ports[0]], health));
    assert_eq!(allocations(&h).await.len(), 4);

    let local = |port: i64| {
        json!({
            "type": "LoadBalancer", "externalTrafficPolicy": "Local", "healthCheckNodePort": port,
            "allocateLoadBalancerNodePorts": false,
        })
    };
    for (port, error_text) in [
        (health.unwrap(), "provided port is already allocated"),
        (80, "provided port is not in the valid range. The range of valid ports is 30000-30004"),
    ] {
        let message = h.call("a", &create, service("y", local(port))).await.expect_error(500, "InternalError");
        let expected =
            format!("Internal error occurred: failed to allocate requested HealthCheck NodePort {port}: {error_text}");
        assert_eq!(message, expected);
    }
    let cluster = json!({"spec": {"externalTrafficPolicy": "Cluster"}});
    h.patch("a", &format!("{SERVICES}/x"), "merge", cluster).await.expect(200);
    assert_eq!(allocations(&h).await.len(), 3);
    h.call("a", &format!("delete {SERVICES}/x"), Value::Null).await.expect(200);
    assert_eq!(allocations(&h).await, BTreeSet::new());
}

#[tokio::test]
async fn two_protocols_share_a_node_port() {
    let h = Harness::new().await;
    let ports =
        json!([{"name": "u", "port": 53, "protocol": "UDP"}, {"name": "t", "port": 53}, {"name": "x", "port": 80}]);
    let dns = service("dns", json!({"type": "NodePort", "ports": ports}));
    let (ports, _) = allocated_ports(&h.call("a", &format!("create {SERVICES}"), dns).await.expect(201));
    assert_eq!(ports[0], ports[1]);
    assert_ne!(ports[0], ports[2]);
}

/// The creator does not own server-allocated fields, so other managers can apply them without a conflict.
#[tokio::test]
async fn allocated_fields_have_no_manager() {
    let h = Harness::new().await;
    let created = h.call("a", &format!("create {SERVICES}"), service("x", json!({}))).await.expect(201);
    assert_eq!(created["spec"]["ipFamilies"], json!(["IPv4"]));
    let managed = &created["metadata"]["managedFields"][0]["fieldsV1"]["f:spec"];
    let fields: Vec<_> = managed.as_object().unwrap().keys().map(String::as_str).collect();
    assert_eq!(fields, ["f:internalTrafficPolicy", "f:ports", "f:selector", "f:sessionAffinity", "f:type"]);
}

#[tokio::test]
async fn endpoints_reject_special_addresses() {
    let h = Harness::new().await;
    for (address, code) in
        [("10.0.0.1", 201), ("127.0.0.1", 422), ("169.254.169.254", 422), ("::", 422), ("224.0.0.1", 422)]
    {
        let subsets = json!([{"addresses": [{"ip": address}], "ports": [{"port": 80}]}]);
        let endpoints = json!({"metadata": {"generateName": "e-"}, "subsets": subsets});
        h.call("a", "create /api/v1/namespaces/default/endpoints", endpoints).await.expect(code);
    }
}
