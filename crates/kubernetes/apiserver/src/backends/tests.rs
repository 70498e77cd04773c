//! Tests address resolution for Services, Pods and Nodes.

use super::is_unicast;
use super::resolve::{Port, addresses, endpoints, first_port, node, node_address, port_name};
use serde_json::{Value, json};

#[test]
fn service_ports_resolve_to_endpoint_slice_port_names() {
    let service = json!({"spec": {"ports": [{"port": 80}, {"port": 443, "name": "https"}]}});
    for (requested, expected) in
        [("80", Ok("")), ("443", Ok("https")), ("https", Ok("https")), ("", Ok("")), ("81", Err(()))]
    {
        let found = port_name(&service, "s", Port::parse(requested));
        assert_eq!(found.as_deref().map_err(|_| ()), expected, "{requested}");
    }
    let error = port_name(&service, "s", Port::Number(81)).unwrap_err();
    assert_eq!((error.code, error.message.as_str()), (503, "no service port 81 found for service \"s\""));
}

#[test]
fn only_ready_pods_are_endpoints() {
    let endpoint = |address: &str, pod: &str, ready: Value| json!({"addresses": [address], "conditions": {"ready": ready}, "targetRef": {"kind": "Pod", "name": pod}});
    let slices = [
        json!({
            "ports": [{"name": "http", "port": 8080}, {"name": "", "port": 81}],
            "endpoints": [
                endpoint("10.1.0.1", "a", json!(true)),
                endpoint("10.1.0.2", "b", json!(false)),
                endpoint("10.1.0.3", "c", Value::Null),
                {"addresses": ["10.1.0.4"]},
                endpoint("example.com", "d", json!(true)),
            ],
        }),
        json!({"ports": [{"name": "http", "port": 9090}], "endpoints": [endpoint("fd00::1", "e", json!(true))]}),
        json!({"ports": null, "endpoints": null}),
    ];
    let endpoints_for = |port: &str| -> Vec<String> {
        endpoints(&slices, port).iter().map(|found| format!("{} {}", found.pod, found.address)).collect()
    };
    assert_eq!(endpoints_for("http"), ["a 10.1.0.1:8080", "c 10.1.0.3:8080", "e [fd00::1]:9090"]);
    assert_eq!(endpoints_for(""), ["a 10.1.0.1:81", "c 10.1.0.3:81"]);
    assert!(endpoints_for("https").is_empty());
}

#[test]
fn reads_pod_and_node_addresses() {
    let pod = json!({
        "spec": {"nodeName": "n", "containers": [{"name": "a"}, {"name": "b", "ports": [{"containerPort": 8080}]}]},
        "status": {"podIP": "10.1.0.1", "podIPs": [{"ip": "10.1.0.1"}, {"ip": "fd00::1"}]},
    });
    assert_eq!((first_port(&pod), node(&pod)), (Some(8080), Some("n")));
    assert_eq!(addresses(&pod).map(|address| address.to_string()).collect::<Vec<_>>(), ["10.1.0.1", "fd00::1"]);
    assert_eq!(addresses(&json!({"status": {"podIP": "10.1.0.2"}})).count(), 1);
    let pending = json!({"spec": {"containers": [{"name": "a"}]}});
    assert_eq!((first_port(&pending), node(&pending), addresses(&pending).count()), (None, None, 0));

    let addresses = json!([{"type": "Hostname", "address": "n"}, {"type": "InternalIP", "address": "10.0.2.15"}]);
    let found = node_address(&json!({"status": {"addresses": addresses}}));
    assert_eq!(found.map(|address| address.to_string()).as_deref(), Some("10.0.2.15"));
}

#[test]
fn only_routable_unicast_addresses_are_allowed() {
    for (address, expected) in [
        ("10.1.0.1", true),
        ("fd00::1", true),
        ("127.0.0.1", false),
        ("169.254.169.254", false),
        ("0.0.0.0", false),
        ("224.0.0.1", false),
        ("255.255.255.255", false),
        ("::1", false),
        ("fe80::1", false),
    ] {
        assert_eq!(is_unicast(&address.parse().unwrap()), expected, "{address}");
    }
}
