//! Tests of address allocation, netlink encoding and the selection of Service endpoints.

use super::address::{AddressPool, parse_range, subtract};
use super::state::NetworkState;
use super::{NetworkConfig, netlink};
use crate::watch::Change;
use ipnet::Ipv4Net;
use serde_json::{Value, json};
use std::net::Ipv4Addr;
use test_support::from_value;

/// The configuration of the node whose Pods are in `10.244.<index>.0/24`.
pub(super) fn node_config(index: usize) -> NetworkConfig {
    NetworkConfig {
        node_name: format!("node{index}"),
        pod_cidr: format!("10.244.{index}.0/24").parse().unwrap(),
        cluster_cidr: "10.244.0.0/16".parse().unwrap(),
        service_cidr: "10.96.0.0/16".parse().unwrap(),
        cluster_domain: "cluster.local".into(),
        cluster_dns: Ipv4Addr::new(10, 96, 0, 10),
        api_server: Some("127.0.0.1:6443".parse().unwrap()),
        host_registries: Vec::new(),
        blocked_ranges: Vec::new(),
        nameservers: Vec::new(),
    }
}

/// Adds or replaces a Service in the namespace `default`. Its ports `http` and `udp` both map 80 to 8080.
pub(super) fn set_service(state: &mut NetworkState, name: &str, mut spec: Value, endpoints: Value) {
    let ports = |port: u16| json!([{"name": "http", "port": port}, {"name": "udp", "port": port, "protocol": "UDP"}]);
    spec.as_object_mut().unwrap().entry("ports").or_insert(ports(80));
    let metadata = json!({"namespace": "default", "name": name, "labels": {"kubernetes.io/service-name": name}});
    state.services.apply(Change::Applied(from_value(json!({"metadata": metadata, "spec": spec})).unwrap()));
    let slice = json!({"metadata": metadata, "addressType": "IPv4", "ports": ports(8080), "endpoints": endpoints});
    state.slices.apply(Change::Applied(from_value(slice).unwrap()));
}

/// Sets an annotation of a Service in the namespace `default`.
pub(super) fn annotate_service(state: &mut NetworkState, name: &str, key: &str, value: &str) {
    let service = state.services.objects.get_mut(&("default".into(), name.into())).unwrap();
    service.metadata.annotations.get_or_insert_default().insert(key.into(), value.into());
}

#[test]
fn cidrs_are_parsed_and_address_reuse_is_delayed() {
    let range = parse_range("10.244.3.9/29").unwrap();
    for bad in ["10.0.0.0", "10.0.0.0/33", "a/8", "::/8"] {
        assert!(parse_range(bad).unwrap_err().to_string().contains("is not an IPv4 range"), "{bad}");
    }
    let mut pool = AddressPool::new(range);
    assert_eq!(pool.gateway(), Some(Ipv4Addr::new(10, 244, 3, 9)));
    let allocated: Vec<_> = std::iter::from_fn(|| pool.allocate()).collect();
    assert_eq!(allocated.iter().map(|a| a.octets()[3]).collect::<Vec<_>>(), [10, 11, 12, 13, 14]);
    pool.release(allocated[1]);
    assert_eq!(pool.allocate(), Some(allocated[1]));
    assert_eq!(pool.allocate(), None);
    let mut pool = AddressPool::new(range);
    let first = pool.allocate().unwrap();
    pool.release(first);
    assert_ne!(pool.allocate(), Some(first));
    assert_eq!(AddressPool::new("10.0.0.0/31".parse().unwrap()).allocate(), None);
}

#[test]
fn messages_are_padded_nested_and_numbered() {
    // RTM_NEWLINK (16) with IFLA_IFNAME (3), and IFLA_INFO_KIND (1) nested in IFLA_LINKINFO (18).
    let mut message = netlink::Message::new(16, 0);
    message.string(3, "lo").nested(18, |inner| {
        inner.string(1, "veth");
    });
    let bytes = message.finish(7);
    assert_eq!(u32::from_ne_bytes(bytes[..4].try_into().unwrap()) as usize, bytes.len());
    assert_eq!(&bytes[8..12], 7u32.to_ne_bytes());
    assert_eq!(&bytes[16..24], [7, 0, 3, 0, b'l', b'o', 0, 0]);
    assert_eq!(&bytes[24..28], [16, 0, 18, 0x80]);
    assert_eq!(bytes.len(), 40);
}

#[test]
fn netlink_acks_match_by_sequence_number() {
    let reply = |sequence: u32, code: i32| {
        // A 36-byte NLMSG_ERROR message. Error code 0 is an acknowledgement.
        let mut bytes = vec![36, 0, 0, 0, 2, 0, 0, 0];
        bytes.extend_from_slice(&sequence.to_ne_bytes());
        bytes.extend_from_slice(&[0; 4]);
        bytes.extend_from_slice(&code.to_ne_bytes());
        bytes.resize(36, 0);
        bytes
    };
    assert!(netlink::parse_ack(&reply(6, 0), 7).is_none());
    assert!(netlink::parse_ack(&reply(7, 0), 7).unwrap().is_ok());
    let both = [reply(6, 0), reply(7, -17)].concat();
    assert_eq!(netlink::parse_ack(&both, 7).unwrap().unwrap_err().raw_os_error(), Some(17));
    assert!(netlink::parse_ack(&[0; 40], 7).is_none());
    assert!(netlink::parse_ack(&reply(7, 0)[..17], 7).is_none());
}

#[test]
fn subtracting_a_range_leaves_exactly_the_other_addresses() {
    let range: Ipv4Net = "10.0.0.64/26".parse().unwrap();
    for excluded in ["10.0.0.77/32", "10.0.0.96/28", "10.0.0.64/26", "0.0.0.0/0", "10.0.0.128/25"] {
        let excluded: Ipv4Net = excluded.parse().unwrap();
        for address in (0..=255).map(|last_octet| Ipv4Addr::new(10, 0, 0, last_octet)) {
            let remains = subtract(range, excluded).iter().any(|part| part.contains(&address));
            assert_eq!(remains, range.contains(&address) && !excluded.contains(&address), "{address} {excluded:?}");
        }
    }
}

#[test]
fn endpoints_are_selected_by_readiness_and_traffic_policy() {
    let local = json!({"addresses": ["10.244.0.2"]});
    let remote = json!({"addresses": ["10.244.1.2"], "conditions": {"ready": true}});
    let unready = json!({"addresses": ["10.244.0.3"], "conditions": {"ready": false, "terminating": true}});
    let draining =
        json!({"addresses": ["10.244.0.4"], "conditions": {"ready": false, "serving": true, "terminating": true}});
    let local_only = || json!({"internalTrafficPolicy": "Local"});
    let prefer_local = || json!({"trafficDistribution": "PreferSameNode"});
    for (mut spec, endpoints, expected) in [
        (json!({}), json!([remote, local, unready, draining]), "[10.244.0.2:8080, 10.244.1.2:8080]"),
        (json!({}), json!([unready, draining]), "[10.244.0.4:8080]"),
        (local_only(), json!([remote, local]), "[10.244.0.2:8080]"),
        (local_only(), json!([remote]), "[]"),
        (prefer_local(), json!([remote, local]), "[10.244.0.2:8080]"),
        (prefer_local(), json!([remote, draining]), "[10.244.1.2:8080]"),
    ] {
        spec["clusterIP"] = "10.96.0.7".into();
        let mut state = NetworkState::default();
        set_service(&mut state, "web", spec.clone(), endpoints);
        assert_eq!(format!("{:?}", state.ruleset(&node_config(0)).forwards[0].endpoints), expected, "{spec}");
    }
}

#[test]
fn all_ports_go_to_the_serving_pods() {
    let ready = json!({"addresses": ["10.244.1.2"]});
    let unready = json!({"addresses": ["10.244.0.3"], "conditions": {"ready": false}});
    let draining =
        json!({"addresses": ["10.244.0.4"], "conditions": {"ready": false, "serving": true, "terminating": true}});
    for (cluster_ip, endpoints, expected) in [
        ("10.96.0.7", json!([ready, unready, draining]), "{10.96.0.7: {10.244.1.2}}"),
        ("10.96.0.7", json!([unready, draining]), "{10.96.0.7: {10.244.0.4}}"),
        ("10.96.0.7", json!([{"addresses": ["127.0.0.1", "192.0.2.1"]}]), "{10.96.0.7: {}}"),
        ("10.96.0.10", json!([ready]), "{}"),
        ("None", json!([ready]), "{}"),
    ] {
        let mut state = NetworkState::default();
        set_service(&mut state, "web", json!({"clusterIP": cluster_ip}), endpoints);
        annotate_service(&mut state, "web", node_api::apps::ALL_PORTS_ANNOTATION, "true");
        assert_eq!(format!("{:?}", state.ruleset(&node_config(0)).address_forwards), expected);
    }
}
