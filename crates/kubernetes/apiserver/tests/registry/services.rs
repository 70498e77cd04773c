//! Allocation of cluster IPs and node ports for Services.

use crate::support::*;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use store::{KeyRange, RangeOptions, Store as _};

const SERVICES: &str = "/api/v1/namespaces/default/services";

fn service(name: &str, spec_overrides: Value) -> Value {
    let mut service = json!({"metadata": {"name": name}, "spec": {"ports": [{"port": 80}], "selector": {"app": "x"}}});
    for (key, value) in spec_overrides.as_object().unwrap() {
        service["spec"][key] = value.clone();
    }
    service
}

/// Returns the store keys that reserve cluster IPs and node ports in cluster `a`.
async fn allocations(harness: &Harness) -> BTreeSet<String> {
    let mut keys = BTreeSet::new();
    for prefix in ["ip/a/", "port/a/"] {
        let range = harness.store.range(&KeyRange::prefix(prefix), RangeOptions::default()).await.unwrap();
        keys.extend(range.entries.iter().map(|entry| String::from_utf8_lossy(&entry.key).into_owned()));
    }
    keys
}

#[tokio::test]
async fn cluster_ips_are_allocated_and_released() {
    let harness = Harness::new().await;
    let mut seen = BTreeSet::new();
    for n in 0..20 {
        let created =
            harness.call("a", &format!("create {SERVICES}"), service(&format!("s{n}"), json!({}))).await.expect(201);
        let address: Ipv4Addr = created["spec"]["clusterIP"].as_str().unwrap().parse().unwrap();
        assert_eq!(address.octets()[..2], [10, 96]);
        assert_eq!(created["spec"]["clusterIPs"], json!([address.to_string()]));
        assert!(seen.insert(address));
    }
    assert_eq!(allocations(&harness).await.len(), 20);
    // An update that omits the cluster IP preserves it.
    let updated = harness
        .patch("a", &format!("{SERVICES}/s0"), "merge", json!({"spec": {"selector": {"app": "y"}}}))
        .await
        .expect(200);
    assert!(seen.contains(&updated["spec"]["clusterIP"].as_str().unwrap().parse().unwrap()));
    for n in 0..20 {
        harness.call("a", &format!("delete {SERVICES}/s{n}"), Value::Null).await.expect(200);
    }
    assert_eq!(allocations(&harness).await, BTreeSet::new());
}

#[tokio::test]
async fn requested_cluster_ips_must_be_free_and_in_range() {
    let harness = Harness::new().await;
    let with_cluster_ip = |address: &str| json!({"clusterIP": address});
    let create = format!("create {SERVICES}");
    harness.call("a", &create, service("x", with_cluster_ip("10.96.7.7"))).await.expect(201);
    // Each cluster allocates addresses independently.
    harness.call("b", &create, service("x", with_cluster_ip("10.96.7.7"))).await.expect(201);
    for (address, error_text) in [
        ("10.96.7.7", "failed to allocate IP 10.96.7.7: provided IP is already allocated"),
        // The default `kube-dns` Service has this address.
        ("10.96.0.10", "failed to allocate IP 10.96.0.10: provided IP is already allocated"),
        ("10.97.0.1", "the provided IP (10.97.0.1) is not in the valid range. The range of valid IPs is 10.96.0.0/16"),
    ] {
        let message =
            harness.call("a", &create, service("y", with_cluster_ip(address))).await.expect_error(422, "Invalid");
        assert!(message.contains(error_text), "{message}");
    }
    let headless = harness.call("a", &create, service("none", with_cluster_ip("None"))).await.expect(201);
    assert_eq!(headless["spec"]["clusterIP"], "None");
    let external = json!({"type": "ExternalName", "externalName": "example.com"});
    let external = harness.call("a", &create, service("external", external)).await.expect(201);
    assert!(external["spec"].get("clusterIP").is_none());
    assert_eq!(allocations(&harness).await, BTreeSet::from(["ip/a/10.96.7.7".to_owned()]));
    let to_external_name =
        json!({"spec": {"type": "ExternalName", "externalName": "example.com", "clusterIP": null, "clusterIPs": null}});
    harness.patch("a", &format!("{SERVICES}/x"), "merge", to_external_name).await.expect(200);
    assert_eq!(allocations(&harness).await, BTreeSet::new());
}

#[tokio::test]
async fn a_name_may_begin_with_a_digit() {
    let harness = Harness::new().await;
    harness.call("a", &format!("create {SERVICES}"), service("2048-game", json!({}))).await.expect(201);
    harness.call("a", &format!("create {SERVICES}"), service("a.b", json!({}))).await.expect_error(422, "Invalid");
    let backend = json!({"service": {"name": "2048-game", "port": {"number": 80}}});
    let ingress = json!({"metadata": {"name": "i"}, "spec": {"defaultBackend": backend}});
    harness.call("a", "create /apis/networking.k8s.io/v1/namespaces/default/ingresses", ingress).await.expect(201);
}

#[tokio::test]
async fn node_ports_are_allocated_and_released() {
    let harness = Harness::new().await;
    let create = format!("create {SERVICES}");
    let created = harness.call("a", &create, service("x", json!({"type": "NodePort"}))).await.expect(201);
    let port = created["spec"]["ports"][0]["nodePort"].as_i64().unwrap();
    assert!((30_000..=32_767).contains(&port));
    let duplicate_port = json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": port}]});
    let message = harness.call("a", &create, service("y", duplicate_port)).await.expect_error(422, "Invalid");
    assert!(message.contains("provided port is already allocated"), "{message}");
    let out_of_range = json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 80}]});
    harness.call("a", &create, service("y", out_of_range)).await.expect_error(422, "Invalid");
    harness.call("a", &format!("delete {SERVICES}/x"), Value::Null).await.expect(200);
    assert_eq!(allocations(&harness).await, BTreeSet::new());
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
    let harness = Harness::with(options, store::memory::Options::default()).await;
    let create = format!("create {SERVICES}");
    let named_ports = |ports: &[(&str, u16)]| -> Value {
        ports.iter().map(|(name, port)| json!({"name": name, "port": port})).collect()
    };
    // Use the whole range, so that a duplicate allocation would show.
    let spec = json!({
        "type": "LoadBalancer", "externalTrafficPolicy": "Local",
        "ports": named_ports(&[("a", 1), ("b", 2), ("c", 3), ("d", 4)]),
    });
    let created = harness.call("a", &create, service("x", spec)).await.expect(201);
    let (ports, health_port) = allocated_ports(&created);
    let mut numbers = ports.clone();
    numbers.extend(health_port);
    assert_eq!(numbers.into_iter().collect::<BTreeSet<_>>(), (30_000..=30_004).collect());
    assert_eq!(allocations(&harness).await.len(), 6);

    // An update that omits the node ports preserves them.
    let changed = json!({
        "type": "LoadBalancer", "externalTrafficPolicy": "Local", "ports": named_ports(&[("b", 5), ("a", 1)]),
    });
    let changed = harness.call("a", &format!("update {SERVICES}/x"), service("x", changed)).await.expect(200);
    assert_eq!(allocated_ports(&changed), (vec![ports[1], ports[0]], health_port));
    assert_eq!(allocations(&harness).await.len(), 4);

    let with_health_port = |port: i64| {
        json!({
            "type": "LoadBalancer", "externalTrafficPolicy": "Local", "healthCheckNodePort": port,
            "allocateLoadBalancerNodePorts": false,
        })
    };
    for (port, error_text) in [
        (health_port.unwrap(), "provided port is already allocated"),
        (80, "provided port is not in the valid range. The range of valid ports is 30000-30004"),
    ] {
        let message =
            harness.call("a", &create, service("y", with_health_port(port))).await.expect_error(500, "InternalError");
        let expected =
            format!("Internal error occurred: failed to allocate requested HealthCheck NodePort {port}: {error_text}");
        assert_eq!(message, expected);
    }
    let to_cluster_policy = json!({"spec": {"externalTrafficPolicy": "Cluster"}});
    harness.patch("a", &format!("{SERVICES}/x"), "merge", to_cluster_policy).await.expect(200);
    assert_eq!(allocations(&harness).await.len(), 3);
    harness.call("a", &format!("delete {SERVICES}/x"), Value::Null).await.expect(200);
    assert_eq!(allocations(&harness).await, BTreeSet::new());
}

#[tokio::test]
async fn two_protocols_share_a_node_port() {
    let harness = Harness::new().await;
    let ports =
        json!([{"name": "u", "port": 53, "protocol": "UDP"}, {"name": "t", "port": 53}, {"name": "x", "port": 80}]);
    let dns = service("dns", json!({"type": "NodePort", "ports": ports}));
    let (ports, _) = allocated_ports(&harness.call("a", &format!("create {SERVICES}"), dns).await.expect(201));
    assert_eq!(ports[0], ports[1]);
    assert_ne!(ports[0], ports[2]);
}

/// The creator does not own server-allocated fields, so other managers can apply them without a conflict.
#[tokio::test]
async fn allocated_fields_have_no_manager() {
    let harness = Harness::new().await;
    let created = harness.call("a", &format!("create {SERVICES}"), service("x", json!({}))).await.expect(201);
    assert_eq!(created["spec"]["ipFamilies"], json!(["IPv4"]));
    let managed = &created["metadata"]["managedFields"][0]["fieldsV1"]["f:spec"];
    let fields: Vec<_> = managed.as_object().unwrap().keys().map(String::as_str).collect();
    assert_eq!(fields, ["f:internalTrafficPolicy", "f:ports", "f:selector", "f:sessionAffinity", "f:type"]);
}

#[tokio::test]
async fn endpoints_reject_special_addresses() {
    let harness = Harness::new().await;
    for (address, code) in
        [("10.0.0.1", 201), ("127.0.0.1", 422), ("169.254.169.254", 422), ("::", 422), ("224.0.0.1", 422)]
    {
        let subsets = json!([{"addresses": [{"ip": address}], "ports": [{"port": 80}]}]);
        let endpoints = json!({"metadata": {"generateName": "e-"}, "subsets": subsets});
        harness.call("a", "create /api/v1/namespaces/default/endpoints", endpoints).await.expect(code);
    }
}
