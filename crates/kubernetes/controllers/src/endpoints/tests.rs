//! Table and property tests for Endpoints and EndpointSlices.

use super::mirror::mirror;
use super::slices::{Plan, plan_slices};
use super::subsets::endpoints;
use super::*;
use k8s_openapi::api::core::v1::{Endpoints, Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use proptest::prelude::*;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;

fn service(spec: Value) -> Service {
    let mut service = json!({
        "metadata": {"name": "web", "namespace": "default", "uid": "s", "labels": {"tier": "front"}},
        "spec": {
            "clusterIP": "10.96.0.20", "selector": {"app": "web"},
            "ports": [{"name": "http", "port": 80, "targetPort": "http", "protocol": "TCP"}],
        },
    });
    for (key, value) in spec.as_object().unwrap() {
        service["spec"][key] = value.clone();
    }
    test_support::from_value(service).unwrap()
}

struct TestPod<'a> {
    name: &'a str,
    ip: &'a str,
    ready: bool,
    terminating: bool,
    phase: &'a str,
    port: i32,
}

fn pod(config: &TestPod<'_>) -> Arc<Pod> {
    let mut pod = json!({
        "metadata": {
            "name": config.name, "namespace": "default", "uid": format!("uid-{}", config.name),
            "labels": {"app": "web"},
        },
        "spec": {
            "nodeName": "n1",
            "containers": [{"name": "c", "ports": [{"name": "http", "containerPort": config.port}]}],
        },
        "status": {
            "phase": config.phase, "podIP": config.ip, "podIPs": [{"ip": config.ip}],
            "conditions": [{"type": "Ready", "status": if config.ready { "True" } else { "False" }}],
        },
    });
    if config.terminating {
        pod["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
    }
    Arc::new(test_support::from_value(pod).unwrap())
}

const DEFAULT_POD: TestPod<'_> =
    TestPod { name: "a", ip: "10.244.0.2", ready: true, terminating: false, phase: "Running", port: 8080 };

fn subsets(service: &Service, pods: &[Arc<Pod>]) -> Value {
    test_support::to_value(endpoints(service, pods, None).subsets).unwrap()
}

fn address(name: &str, ip: &str) -> Value {
    json!({
        "ip": ip, "nodeName": "n1",
        "targetRef": {"kind": "Pod", "namespace": "default", "name": name, "uid": format!("uid-{name}")},
    })
}

#[test]
fn addresses_are_split_by_readiness() {
    let pods = [
        pod(&DEFAULT_POD),
        pod(&TestPod { name: "b", ip: "10.244.0.10", ..DEFAULT_POD }),
        pod(&TestPod { name: "c", ip: "10.244.0.3", ready: false, ..DEFAULT_POD }),
        pod(&TestPod { name: "d", ip: "10.244.0.4", terminating: true, ..DEFAULT_POD }),
        pod(&TestPod { name: "e", ip: "10.244.0.5", phase: "Succeeded", ..DEFAULT_POD }),
        pod(&TestPod { name: "f", ip: "", ..DEFAULT_POD }),
    ];
    let expected = json!([{
        "addresses": [address("a", "10.244.0.2"), address("b", "10.244.0.10")],
        "notReadyAddresses": [address("c", "10.244.0.3")],
        "ports": [{"name": "http", "port": 8080, "protocol": "TCP"}],
    }]);
    assert_eq!(subsets(&service(json!({})), &pods), expected);
}

#[test]
fn labels_are_copied_from_the_service() {
    let created = endpoints(&service(json!({})), &[pod(&DEFAULT_POD)], None);
    let labels = json!({"tier": "front", "endpoints.kubernetes.io/managed-by": "endpoint-controller"});
    assert_eq!(test_support::to_value(created.metadata.labels).unwrap(), labels);
    assert_eq!((created.metadata.name.as_deref(), created.metadata.annotations), (Some("web"), None));
    let headless = endpoints(&service(json!({"clusterIP": "None"})), &[pod(&DEFAULT_POD)], None);
    assert_eq!(headless.metadata.labels.unwrap().get("service.kubernetes.io/headless"), Some(&String::new()));
    let existing: Endpoints = test_support::from_value(json!({"metadata": {"annotations": {"kept": "yes"}}})).unwrap();
    let kept = endpoints(&service(json!({})), &[pod(&DEFAULT_POD)], Some(&existing));
    assert_eq!(kept.metadata.annotations.unwrap().get("kept").unwrap(), "yes");
}

#[test]
fn unready_addresses_are_published_when_asked_for() {
    let web = service(json!({"publishNotReadyAddresses": true}));
    let pods = [pod(&TestPod { ready: false, terminating: true, ..DEFAULT_POD })];
    assert_eq!(subsets(&web, &pods)[0]["addresses"], json!([address("a", "10.244.0.2")]));
    let plan = plan_slices(&web, &pods, |_| None, &Vec::<Arc<EndpointSlice>>::new(), 100);
    let conditions = test_support::to_value(&plan.create[0].endpoints.as_ref().unwrap()[0].conditions).unwrap();
    assert_eq!(conditions, json!({"ready": true, "serving": false, "terminating": true}));
}

#[test]
fn target_ports_are_resolved() {
    let table = [
        (json!([{"port": 80}]), json!([{"port": 80, "protocol": "TCP"}])),
        (json!([{"port": 80, "targetPort": 81}]), json!([{"port": 81, "protocol": "TCP"}])),
        (json!([{"port": 80, "targetPort": "http"}]), json!([{"port": 8080, "protocol": "TCP"}])),
        (
            json!([{"name": "x", "port": 1, "appProtocol": "h2c"}, {"name": "y", "port": 2, "protocol": "UDP"}]),
            json!([
                {"name": "x", "port": 1, "protocol": "TCP", "appProtocol": "h2c"},
                {"name": "y", "port": 2, "protocol": "UDP"},
            ]),
        ),
    ];
    for (ports, expected) in table {
        let subsets = subsets(&service(json!({"ports": ports})), &[pod(&DEFAULT_POD)]);
        assert_eq!(subsets[0]["ports"], expected, "{ports}");
        assert_eq!(subsets.as_array().unwrap().len(), 1);
    }
    for unknown in
        [json!([{"port": 80, "targetPort": "nope"}]), json!([{"port": 80, "targetPort": "http", "protocol": "UDP"}])]
    {
        assert_eq!(subsets(&service(json!({"ports": unknown})), &[pod(&DEFAULT_POD)]), Value::Null);
    }
}

#[test]
fn a_headless_service_needs_no_ports() {
    let web = service(json!({"clusterIP": "None", "ports": []}));
    assert_eq!(subsets(&web, &[pod(&DEFAULT_POD)]), json!([{"addresses": [address("a", "10.244.0.2")]}]));
    assert_eq!(subsets(&service(json!({"ports": []})), &[pod(&DEFAULT_POD)]), Value::Null);
}

#[test]
fn hostname_requires_matching_subdomain() {
    let mut member = Pod::clone(&pod(&DEFAULT_POD));
    let spec = member.spec.as_mut().unwrap();
    (spec.hostname, spec.subdomain) = (Some("web-0".into()), Some("web".into()));
    let web = service(json!({"clusterIP": "None"}));
    assert_eq!(subsets(&web, &[Arc::new(member.clone())])[0]["addresses"][0]["hostname"], "web-0");
    member.spec.as_mut().unwrap().subdomain = Some("other".into());
    assert_eq!(subsets(&web, &[Arc::new(member)])[0]["addresses"][0].get("hostname"), None);
}

#[test]
fn different_ports_get_separate_subsets() {
    let pods = [pod(&DEFAULT_POD), pod(&TestPod { name: "b", ip: "10.244.0.3", port: 9090, ..DEFAULT_POD })];
    assert_eq!(
        subsets(&service(json!({})), &pods),
        json!([
            {"addresses": [address("a", "10.244.0.2")], "ports": [{"name": "http", "port": 8080, "protocol": "TCP"}]},
            {"addresses": [address("b", "10.244.0.3")], "ports": [{"name": "http", "port": 9090, "protocol": "TCP"}]},
        ])
    );
}

#[test]
fn services_without_a_selector_select_nothing() {
    for spec in [json!({"selector": {}}), json!({"type": "ExternalName"}), json!({"selector": {"app": "other"}})] {
        assert_eq!(subsets(&service(spec.clone()), &[pod(&DEFAULT_POD)]), Value::Null, "{spec}");
    }
}

#[test]
fn excess_addresses_are_truncated_and_annotated() {
    let pods: Vec<_> = (0..1010)
        .map(|index| {
            let (name, ip) = (format!("p{index}"), format!("10.244.{}.{}", index / 250, index % 250 + 1));
            pod(&TestPod { name: &name, ip: &ip, ready: index % 100 != 0, ..DEFAULT_POD })
        })
        .collect();
    let created = endpoints(&service(json!({})), &pods, None);
    assert_eq!(
        created.metadata.annotations.unwrap().get("endpoints.kubernetes.io/over-capacity").unwrap(),
        "truncated"
    );
    let subset = &created.subsets.unwrap()[0];
    assert_eq!(subset.addresses.as_ref().unwrap().len(), 999);
    assert_eq!(subset.not_ready_addresses.as_ref().unwrap().len(), 1);
}

#[test]
fn slice_has_all_fields() {
    let zone = |node: &str| (node == "n1").then(|| "z".to_owned());
    let no_slices = Vec::<Arc<EndpointSlice>>::new();
    let plan = plan_slices(&service(json!({"clusterIP": "None"})), &[pod(&DEFAULT_POD)], zone, &no_slices, 100);
    assert_eq!(plan.create.len(), 1);
    assert_eq!(
        test_support::to_value(&plan.create[0]).unwrap(),
        json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
            "metadata": {
                "generateName": "web-", "namespace": "default",
                "labels": {
                    "kubernetes.io/service-name": "web", "tier": "front", "service.kubernetes.io/headless": "",
                    "endpointslice.kubernetes.io/managed-by": "endpointslice-controller.k8s.io",
                },
                "ownerReferences": [{
                    "apiVersion": "v1", "kind": "Service", "name": "web", "uid": "s",
                    "controller": true, "blockOwnerDeletion": true,
                }],
            },
            "addressType": "IPv4",
            "endpoints": [{
                "addresses": ["10.244.0.2"], "nodeName": "n1", "zone": "z",
                "conditions": {"ready": true, "serving": true, "terminating": false},
                "targetRef": {"kind": "Pod", "namespace": "default", "name": "a", "uid": "uid-a"},
            }],
            "ports": [{"name": "http", "port": 8080, "protocol": "TCP"}],
        })
    );
}

/// Applies a plan as the API server would.
fn apply(mut existing: Vec<EndpointSlice>, plan: Plan, name_counter: &mut u32) -> Vec<EndpointSlice> {
    existing.retain(|slice| plan.delete.iter().all(|gone| gone.metadata.name != slice.metadata.name));
    for updated in plan.update {
        let index = existing.iter().position(|slice| slice.metadata.name == updated.metadata.name).unwrap();
        existing[index] = updated;
    }
    for mut created in plan.create {
        *name_counter += 1;
        created.metadata.name = Some(format!("web-{name_counter:05}"));
        existing.push(created);
    }
    existing
}

fn plan_for(existing: &[EndpointSlice], pods: &[Arc<Pod>], max_endpoints: usize) -> Plan {
    let existing: Vec<Arc<EndpointSlice>> = existing.iter().cloned().map(Arc::new).collect();
    plan_slices(&service(json!({})), pods, |_| None, &existing, max_endpoints)
}

#[test]
fn a_service_without_endpoints_has_one_empty_slice() {
    let mut name_counter = 0;
    let existing = apply(Vec::new(), plan_for(&[], &[], 100), &mut name_counter);
    assert_eq!(existing.len(), 1);
    assert!(plan_for(&existing, &[], 100).is_empty());
    let existing = apply(existing.clone(), plan_for(&existing, &[pod(&DEFAULT_POD)], 100), &mut name_counter);
    assert_eq!(existing.len(), 1);
    let existing = apply(existing.clone(), plan_for(&existing, &[], 100), &mut name_counter);
    assert_eq!((existing.len(), existing[0].endpoints.as_ref().unwrap().len()), (1, 0));
}

#[test]
fn one_change_touches_one_slice() {
    let names: Vec<_> = (0..9).map(|index| (format!("p{index}"), format!("10.244.0.{}", index + 2))).collect();
    let pods_with_unready = |unready: usize| -> Vec<Arc<Pod>> {
        names
            .iter()
            .enumerate()
            .map(|(index, (name, ip))| pod(&TestPod { name, ip, ready: index != unready, ..DEFAULT_POD }))
            .collect()
    };
    let mut name_counter = 0;
    // No Pod has index 99, so all nine are ready. Each slice holds three endpoints.
    let existing = apply(Vec::new(), plan_for(&[], &pods_with_unready(99), 3), &mut name_counter);
    assert_eq!(existing.len(), 3);
    let plan = plan_for(&existing, &pods_with_unready(4), 3);
    assert_eq!((plan.create.len(), plan.update.len(), plan.delete.len()), (0, 1, 0));
}

#[test]
fn slices_of_another_family_are_deleted() {
    let other: EndpointSlice = test_support::from_value(json!({
        "metadata": {"name": "old"}, "addressType": "IPv6", "endpoints": [],
    }))
    .unwrap();
    let plan = plan_for(std::slice::from_ref(&other), &[pod(&DEFAULT_POD)], 100);
    assert_eq!((plan.create.len(), plan.delete), (1, vec![other]));
}

fn any_pods() -> impl Strategy<Value = Vec<Arc<Pod>>> {
    let pod_state = (any::<bool>(), any::<bool>(), 0u8..4, prop_oneof![Just(8080), Just(9090)]);
    proptest::collection::btree_map(0u8..20, pod_state, 0..12).prop_map(|pods| {
        pods.into_iter()
            .map(|(index, (ready, terminating, phase, port))| {
                let (name, ip) = (format!("p{index}"), format!("10.244.0.{}", index + 2));
                let phase = if phase == 0 { "Failed" } else { "Running" };
                pod(&TestPod { name: &name, ip: &ip, ready, terminating, phase, port })
            })
            .collect()
    })
}

proptest! {
    /// After one plan, each endpoint is in exactly one slice of bounded size, and a second plan is empty.
    #[test]
    fn slices_converge(pod_sets in proptest::collection::vec(any_pods(), 1..5), max_endpoints in 1usize..5) {
        let mut name_counter = 0;
        let mut existing = Vec::new();
        for pods in &pod_sets {
            let plan = plan_for(&existing, pods, max_endpoints);
            existing = apply(existing, plan, &mut name_counter);
            prop_assert!(plan_for(&existing, pods, max_endpoints).is_empty());
            let actual: Vec<String> = existing
                .iter()
                .flat_map(|slice| slice.endpoints.iter().flatten())
                .map(|endpoint| endpoint.target_ref.as_ref().unwrap().name.clone().unwrap())
                .collect();
            let expected: BTreeSet<String> = pods
                .iter()
                .filter(|pod| pod.status.as_ref().unwrap().phase.as_deref() != Some("Failed"))
                .map(|pod| pod.metadata.name.clone().unwrap())
                .collect();
            prop_assert_eq!(actual.len(), expected.len());
            prop_assert_eq!(actual.into_iter().collect::<BTreeSet<_>>(), expected);
            prop_assert!(existing.iter().all(|slice| slice.endpoints.as_ref().unwrap().len() <= max_endpoints));
            prop_assert!(!existing.is_empty());
        }
    }

    /// Addresses are ready exactly when their Pods are, whatever the order of Pods.
    #[test]
    fn endpoints_follow_pods(pods in any_pods()) {
        let created = endpoints(&service(json!({})), &pods, None);
        let backwards: Vec<_> = pods.iter().rev().cloned().collect();
        prop_assert_eq!(&created.subsets, &endpoints(&service(json!({})), &backwards, None).subsets);
        let ready: BTreeSet<String> = created
            .subsets
            .iter()
            .flatten()
            .flat_map(|subset| subset.addresses.iter().flatten().map(|address| address.ip.clone()))
            .collect();
        let expected: BTreeSet<String> = pods
            .iter()
            .filter(|pod| pod.metadata.deletion_timestamp.is_none())
            .filter(|pod| {
                let status = pod.status.as_ref().unwrap();
                status.phase.as_deref() != Some("Failed") && status.conditions.as_ref().unwrap()[0].status == "True"
            })
            .map(|pod| pod.status.as_ref().unwrap().pod_ip.clone().unwrap())
            .collect();
        prop_assert_eq!(ready, expected);
    }
}

#[test]
fn a_service_with_many_ports_gets_fewer_pods() {
    let ports: Vec<Value> = (1..10_000).map(|port| json!({"port": port})).collect();
    let mut pods = vec![pod(&TestPod { ready: false, ..DEFAULT_POD }); 30];
    pods.push(pod(&DEFAULT_POD));
    assert!(!addresses::limit_pods(&service(json!({})), &mut pods));
    assert!(addresses::limit_pods(&service(json!({"ports": ports})), &mut pods));
    assert!(pods.len() == 20 && addresses::is_ready(&pods[0]));
}

#[test]
fn large_annotations_are_mirrored_to_few_slices() {
    let subset = |port: i32| json!({"addresses": [{"ip": "10.0.0.1"}], "ports": [{"port": port}]});
    let endpoints: Endpoints = test_support::from_value(json!({
        "metadata": {"name": "web", "annotations": {"a": "x".repeat(250_000)}},
        "subsets": (1..1000).map(subset).collect::<Vec<_>>(),
    }))
    .unwrap();
    let plan = mirror(&service(json!({"selector": null})), Some(&endpoints), &[] as &[Arc<EndpointSlice>]);
    assert_eq!(plan.create.len(), 67);
}
