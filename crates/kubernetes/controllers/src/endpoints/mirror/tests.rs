//! Tests for mirroring Endpoints to EndpointSlices.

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

/// Names the created slices, as the API server would.
fn with_generated_names(plan: Plan) -> Vec<Arc<EndpointSlice>> {
    let named = |(index, mut slice): (usize, EndpointSlice)| {
        slice.metadata.name = Some(format!("db-{index}"));
        Arc::new(slice)
    };
    plan.create.into_iter().enumerate().map(named).collect()
}

fn initial_slices(source: &Endpoints) -> Vec<Arc<EndpointSlice>> {
    with_generated_names(mirror(&service(json!({})), Some(source), &Vec::<Arc<EndpointSlice>>::new()))
}

/// Family, ports, and addresses with their readiness.
fn summary(slices: &[Arc<EndpointSlice>]) -> Value {
    let summarize = |slice: &Arc<EndpointSlice>| {
        let ports: Vec<_> = slice.ports.iter().flatten().map(|port| port.port).collect();
        let entry = |endpoint: &Endpoint| json!([endpoint.addresses[0], endpoint.conditions.as_ref().unwrap().ready]);
        let endpoints: Vec<_> = slice.endpoints.iter().flatten().map(entry).collect();
        json!([slice.address_type, ports, endpoints])
    };
    slices.iter().map(summarize).collect()
}

#[test]
fn mirrored_slice_has_all_fields() {
    let source = endpoints(&json!([{"addresses": [{"ip": "192.0.2.1", "hostname": "a"}], "ports": [{"port": 5432}]}]));
    let plan = mirror(&service(json!({"ports": [{"port": 5432}]})), Some(&source), &Vec::<Arc<EndpointSlice>>::new());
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
    let addresses = |ips: &[&str]| -> Value { ips.iter().map(|ip| json!({"ip": ip})).collect() };
    let (one_port, two_ports) = (json!([{"port": 1}]), json!([{"name": "a", "port": 1}, {"name": "b", "port": 2}]));
    for (subsets, expected) in [
        (json!([]), json!([])),
        (
            json!([{"addresses": addresses(&["192.0.2.2"]), "notReadyAddresses": addresses(&["192.0.2.1"]), "ports": one_port}]),
            json!([["IPv4", [1], [["192.0.2.1", false], ["192.0.2.2", true]]]]),
        ),
        (
            json!([{"addresses": addresses(&["2001:db8::1", "192.0.2.1"]), "ports": one_port}]),
            json!([["IPv4", [1], [["192.0.2.1", true]]], ["IPv6", [1], [["2001:db8::1", true]]]]),
        ),
        (
            json!([{"addresses": addresses(&["192.0.2.1"]), "ports": one_port}, {"addresses": addresses(&["192.0.2.1"]), "ports": two_ports}]),
            json!([["IPv4", [1], [["192.0.2.1", true]]], ["IPv4", [1, 2], [["192.0.2.1", true]]]]),
        ),
        (json!([{"addresses": addresses(&["192.0.2.1"])}]), json!([["IPv4", [], [["192.0.2.1", true]]]])),
    ] {
        let slices = initial_slices(&endpoints(&subsets));
        assert_eq!(summary(&slices), expected, "{subsets}");
        let second_plan = mirror(&service(json!({})), Some(&endpoints(&subsets)), &slices);
        assert!(second_plan.is_empty(), "{subsets}: {second_plan:?}");
    }
}

#[test]
fn a_subset_has_a_thousand_addresses_at_most() {
    let addresses = |net: u8, count: usize| -> Value {
        (0..count).map(|index| json!({"ip": format!("10.{net}.{}.{}", index / 250, index % 250)})).collect()
    };
    let subset =
        json!({"addresses": addresses(1, 900), "notReadyAddresses": addresses(2, 900), "ports": [{"port": 1}]});
    let slices = initial_slices(&endpoints(&json!([subset])));
    let mirrored = slices[0].endpoints.as_ref().unwrap();
    let ready = mirrored.iter().filter(|endpoint| endpoint.conditions.as_ref().unwrap().ready == Some(true)).count();
    assert_eq!((slices.len(), mirrored.len(), ready), (1, 1000, 900));
}

#[test]
fn slices_are_deleted_when_endpoints_are_missing_or_opt_out() {
    let source = endpoints(&json!([{"addresses": [{"ip": "192.0.2.1"}], "ports": [{"port": 1}]}]));
    let slices = initial_slices(&source);
    let changed = |change: fn(&mut Endpoints)| {
        let mut source = source.clone();
        change(&mut source);
        Some(source)
    };
    let (plain, label) = (json!({}), "endpointslice.kubernetes.io/skip-mirror");
    let skipped =
        changed(|source| drop(source.metadata.labels.as_mut().unwrap().insert(SKIP_LABEL.into(), "true".into())));
    assert_eq!(skipped.as_ref().unwrap().metadata.labels.as_ref().unwrap()[label], "true");
    let mark_as_leader_lock = |source: &mut Endpoints| {
        drop(source.metadata.annotations.as_mut().unwrap().insert(LEADER_ANNOTATION.into(), "{}".into()))
    };
    for (spec, endpoints, deleted) in [
        (&plain, Some(source.clone()), 0),
        (&json!({"selector": {}}), Some(source.clone()), 0),
        (&json!({"selector": {"app": "db"}, "type": "ExternalName"}), Some(source.clone()), 0),
        (&plain, None, 1),
        (&plain, skipped, 1),
        (&plain, changed(mark_as_leader_lock), 1),
    ] {
        let plan = mirror(&service(spec.clone()), endpoints.as_ref(), &slices);
        assert_eq!((plan.create.len(), plan.update.len(), plan.delete.len()), (0, 0, deleted), "{spec} {endpoints:?}");
    }
}

#[test]
fn changes_update_the_existing_slice() {
    let with_ip = |ip: &str| endpoints(&json!([{"addresses": [{"ip": ip}], "ports": [{"port": 1}]}]));
    let slices = initial_slices(&with_ip("192.0.2.1"));
    let plan = mirror(&service(json!({})), Some(&with_ip("192.0.2.2")), &slices);
    assert_eq!((plan.create.len(), plan.update.len(), plan.delete.len()), (0, 1, 0));
    assert_eq!(plan.update[0].metadata.name, slices[0].metadata.name);
    assert_eq!(plan.update[0].endpoints.as_ref().unwrap()[0].addresses, ["192.0.2.2"]);
    let mut plain = with_ip("192.0.2.1");
    plain.metadata.annotations = None;
    let plan = mirror(&service(json!({})), Some(&plain), &slices);
    assert_eq!((plan.update.len(), &plan.update[0].metadata.annotations), (1, &None));
}
