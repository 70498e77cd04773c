//! Tables of what becomes of Endpoints that were written by hand.

use super::*;
use serde_json::{Value, json};
use std::sync::Arc;

fn service(spec: Value) -> Service {
    test_support::from_value(json!({"metadata": {"name": "db", "namespace": "default"}, "spec": spec})).unwrap()
}

fn endpoints(subsets: &Value) -> Endpoints {
    test_support::from_value(json!({
        "metadata": {
            "name": "db", "namespace": "default", "uid": "e", "labels": {"tier": "data"},
            "annotations": {
                "note": "kept", "endpoints.kubernetes.io/last-change-trigger-time": "2026-01-01T00:00:00Z",
                "kubectl.kubernetes.io/last-applied-configuration": "{}",
            },
        },
        "subsets": subsets,
    }))
    .unwrap()
}

/// Slices as the server has them.
fn stored(plan: Plan) -> Vec<Arc<EndpointSlice>> {
    let named = |(at, mut slice): (usize, EndpointSlice)| {
        slice.metadata.name = Some(format!("db-{at}"));
        Arc::new(slice)
    };
    plan.create.into_iter().enumerate().map(named).collect()
}

fn fresh(of: &Endpoints) -> Vec<Arc<EndpointSlice>> {
    stored(mirror(&service(json!({})), Some(of), &Vec::<Arc<EndpointSlice>>::new()))
}

/// Family, ports, and addresses with their readiness.
fn shown(slices: &[Arc<EndpointSlice>]) -> Value {
    let one = |slice: &Arc<EndpointSlice>| {
        let ports: Vec<_> = slice.ports.iter().flatten().map(|port| port.port).collect();
        let of = |endpoint: &Endpoint| json!([endpoint.addresses[0], endpoint.conditions.as_ref().unwrap().ready]);
        let endpoints: Vec<_> = slice.endpoints.iter().flatten().map(of).collect();
        json!([slice.address_type, ports, endpoints])
    };
    slices.iter().map(one).collect()
}

#[test]
fn a_slice_says_everything() {
    let of = endpoints(&json!([{"addresses": [{"ip": "192.0.2.1", "hostname": "a"}], "ports": [{"port": 5432}]}]));
    let plan = mirror(&service(json!({"ports": [{"port": 5432}]})), Some(&of), &Vec::<Arc<EndpointSlice>>::new());
    assert_eq!((plan.create.len(), plan.update.len(), plan.delete.len()), (1, 0, 0));
    assert_eq!(
        test_support::to_value(&plan.create[0]).unwrap(),
        json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
            "metadata": {
                "generateName": "db-", "namespace": "default", "annotations": {"note": "kept"},
                "labels": {
                    "kubernetes.io/service-name": "db", "tier": "data",
                    "endpointslice.kubernetes.io/managed-by": "endpointslicemirroring-controller.k8s.io",
                },
                "ownerReferences": [{
                    "apiVersion": "v1", "kind": "Endpoints", "name": "db", "uid": "e",
                    "controller": true, "blockOwnerDeletion": true,
                }],
            },
            "addressType": "IPv4",
            "endpoints": [{"addresses": ["192.0.2.1"], "hostname": "a", "conditions": {"ready": true}}],
            "ports": [{"name": "", "port": 5432, "protocol": "TCP"}],
        })
    );
}

#[test]
fn subsets_become_slices_by_ports_and_family() {
    let of = |ips: &[&str]| -> Value { ips.iter().map(|ip| json!({"ip": ip})).collect() };
    let (one, two) = (json!([{"port": 1}]), json!([{"name": "a", "port": 1}, {"name": "b", "port": 2}]));
    for (subsets, expected) in [
        (json!([]), json!([])),
        (
            json!([{"addresses": of(&["192.0.2.2"]), "notReadyAddresses": of(&["192.0.2.1"]), "ports": one}]),
            json!([["IPv4", [1], [["192.0.2.1", false], ["192.0.2.2", true]]]]),
        ),
        (
            json!([{"addresses": of(&["2001:db8::1", "192.0.2.1"]), "ports": one}]),
            json!([["IPv4", [1], [["192.0.2.1", true]]], ["IPv6", [1], [["2001:db8::1", true]]]]),
        ),
        (
            json!([{"addresses": of(&["192.0.2.1"]), "ports": one}, {"addresses": of(&["192.0.2.1"]), "ports": two}]),
            json!([["IPv4", [1], [["192.0.2.1", true]]], ["IPv4", [1, 2], [["192.0.2.1", true]]]]),
        ),
        (json!([{"addresses": of(&["192.0.2.1"])}]), json!([["IPv4", [], [["192.0.2.1", true]]]])),
    ] {
        let slices = fresh(&endpoints(&subsets));
        assert_eq!(shown(&slices), expected, "{subsets}");
        let again = mirror(&service(json!({})), Some(&endpoints(&subsets)), &slices);
        assert!(again.is_empty(), "{subsets}: {again:?}");
    }
}

#[test]
fn a_subset_has_a_thousand_addresses_at_most() {
    let of = |net: u8, count: usize| -> Value {
        (0..count).map(|at| json!({"ip": format!("10.{net}.{}.{}", at / 250, at % 250)})).collect()
    };
    let subset = json!({"addresses": of(1, 900), "notReadyAddresses": of(2, 900), "ports": [{"port": 1}]});
    let slices = fresh(&endpoints(&json!([subset])));
    let all = slices[0].endpoints.as_ref().unwrap();
    let ready = all.iter().filter(|endpoint| endpoint.conditions.as_ref().unwrap().ready == Some(true)).count();
    assert_eq!((slices.len(), all.len(), ready), (1, 1000, 900));
}

#[test]
fn some_endpoints_are_not_mirrored() {
    let of = endpoints(&json!([{"addresses": [{"ip": "192.0.2.1"}], "ports": [{"port": 1}]}]));
    let slices = fresh(&of);
    let changed = |change: fn(&mut Endpoints)| {
        let mut of = of.clone();
        change(&mut of);
        Some(of)
    };
    let (plain, label) = (json!({}), "endpointslice.kubernetes.io/skip-mirror");
    let skipped = changed(|of| drop(of.metadata.labels.as_mut().unwrap().insert(SKIP_LABEL.into(), "true".into())));
    assert_eq!(skipped.as_ref().unwrap().metadata.labels.as_ref().unwrap()[label], "true");
    let leader =
        |of: &mut Endpoints| drop(of.metadata.annotations.as_mut().unwrap().insert(LEADER.into(), "{}".into()));
    for (spec, endpoints, deleted) in [
        (&plain, Some(of.clone()), 0),
        (&json!({"selector": {}}), Some(of.clone()), 0),
        (&json!({"selector": {"app": "db"}, "type": "ExternalName"}), Some(of.clone()), 0),
        (&plain, None, 1),
        (&plain, skipped, 1),
        (&plain, changed(leader), 1),
    ] {
        let plan = mirror(&service(spec.clone()), endpoints.as_ref(), &slices);
        assert_eq!((plan.create.len(), plan.update.len(), plan.delete.len()), (0, 0, deleted), "{spec} {endpoints:?}");
    }
}

#[test]
fn a_change_is_followed_in_place() {
    let at = |ip: &str| endpoints(&json!([{"addresses": [{"ip": ip}], "ports": [{"port": 1}]}]));
    let slices = fresh(&at("192.0.2.1"));
    let plan = mirror(&service(json!({})), Some(&at("192.0.2.2")), &slices);
    assert_eq!((plan.create.len(), plan.update.len(), plan.delete.len()), (0, 1, 0));
    assert_eq!(plan.update[0].metadata.name, slices[0].metadata.name);
    assert_eq!(plan.update[0].endpoints.as_ref().unwrap()[0].addresses, ["192.0.2.2"]);
    let mut plain = at("192.0.2.1");
    plain.metadata.annotations = None;
    let plan = mirror(&service(json!({})), Some(&plain), &slices);
    assert_eq!((plan.update.len(), &plan.update[0].metadata.annotations), (1, &None));
}
