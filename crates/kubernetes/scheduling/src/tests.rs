//! Table and property tests for Pod placement.

use super::*;
use k8s_openapi::api::core::v1::{Node, Pod};
use proptest::prelude::*;
use serde_json::{Value, json};
use std::sync::Arc;

fn merged(mut base: Value, overrides: Value) -> Value {
    fn merge(base: &mut Value, overrides: Value) {
        match (base, overrides) {
            (Value::Object(base), Value::Object(overrides)) => {
                for (key, value) in overrides {
                    merge(base.entry(key).or_insert(Value::Null), value);
                }
            }
            (base, overrides) => *base = overrides,
        }
    }
    merge(&mut base, overrides);
    base
}

fn node_json(name: &str, overrides: Value) -> Value {
    merged(
        json!({
            "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}},
            "spec": {},
            "status": {
                "allocatable": {"cpu": "2", "memory": "4Gi", "pods": "10"},
                "conditions": [{"type": "Ready", "status": "True"}],
            },
        }),
        overrides,
    )
}

pub(super) fn node(name: &str, overrides: Value) -> Arc<Node> {
    Arc::new(test_support::from_value(node_json(name, overrides)).unwrap())
}

pub(super) fn pod(name: &str, overrides: Value) -> Arc<Pod> {
    let base = json!({
        "metadata": {"name": name, "namespace": "default", "uid": name},
        "spec": {"containers": [{"name": "c", "image": "i"}]},
    });
    Arc::new(test_support::from_value(merged(base, overrides)).unwrap())
}

fn pod_requesting(name: &str, cpu: &str, memory: &str) -> Arc<Pod> {
    let resources = json!({"requests": {"cpu": cpu, "memory": memory}});
    pod(name, json!({"spec": {"containers": [{"name": "c", "resources": resources}]}}))
}

pub(super) fn pod_with_app_label(name: &str, app: &str) -> Arc<Pod> {
    pod(name, json!({"metadata": {"labels": {"app": app}}}))
}

/// The selected node, or the error message.
pub(super) fn placement(snapshot: &Snapshot, pod: &Pod) -> String {
    decide(snapshot, pod).map_or_else(|error| error.to_string(), str::to_owned)
}

#[test]
fn pod_is_unschedulable_without_nodes() {
    assert_eq!(placement(&Snapshot::default(), &pod("p", json!({}))), "no nodes available to schedule pods");
}

#[test]
fn reasons_are_counted_and_sorted() {
    let tainted = json!({"spec": {"taints": [{"key": "a", "value": "b", "effect": "NoSchedule"}]}});
    let snapshot = Snapshot::new([
        node("small", json!({"status": {"allocatable": {"cpu": "500m"}}})),
        node("t1", tainted.clone()),
        node("t2", tainted),
    ]);
    assert_eq!(
        placement(&snapshot, &pod_requesting("p", "1", "1Gi")),
        "0/3 nodes are available: 1 Insufficient cpu, 2 node(s) had untolerated taint(s)."
    );
}

#[test]
fn each_filter_reports_its_reason() {
    let taint = |effect: &str| json!({"spec": {"taints": [{"key": "k", "value": "v", "effect": effect}]}});
    let required = |expression: Value| {
        json!({"spec": {"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {
            "nodeSelectorTerms": [{"matchExpressions": [expression]}],
        }}}}})
    };
    let ssd_node = json!({"metadata": {"labels": {"disk": "ssd", "cores": "8"}}});
    let untolerated = "node(s) had untolerated taint(s)";
    let affinity_mismatch = "node(s) didn't match Pod's node affinity/selector";
    let table: Vec<(Value, Value, Option<&str>)> = vec![
        (json!({}), json!({}), None),
        (json!({"spec": {"unschedulable": true}}), json!({}), Some("node(s) were unschedulable")),
        (
            json!({"spec": {"unschedulable": true}}),
            json!({"spec": {"tolerations": [{"key": "node.kubernetes.io/unschedulable", "operator": "Exists"}]}}),
            None,
        ),
        (taint("NoSchedule"), json!({}), Some(untolerated)),
        (taint("NoExecute"), json!({}), Some(untolerated)),
        (taint("PreferNoSchedule"), json!({}), None),
        (taint("NoSchedule"), json!({"spec": {"tolerations": [{"key": "k", "value": "v"}]}}), None),
        (taint("NoSchedule"), json!({"spec": {"tolerations": [{"key": "k", "value": "w"}]}}), Some(untolerated)),
        (taint("NoSchedule"), json!({"spec": {"tolerations": [{"operator": "Exists"}]}}), None),
        (
            taint("NoExecute"),
            json!({"spec": {"tolerations": [{"key": "k", "operator": "Exists", "effect": "NoSchedule"}]}}),
            Some(untolerated),
        ),
        (json!({"status": {"conditions": [{"type": "Ready", "status": "False"}]}}), json!({}), Some(untolerated)),
        (json!({"status": {"conditions": []}}), json!({}), Some(untolerated)),
        (ssd_node.clone(), json!({"spec": {"nodeSelector": {"disk": "ssd"}}}), None),
        (ssd_node.clone(), json!({"spec": {"nodeSelector": {"disk": "hdd"}}}), Some(affinity_mismatch)),
        (ssd_node.clone(), required(json!({"key": "disk", "operator": "In", "values": ["ssd"]})), None),
        (
            ssd_node.clone(),
            required(json!({"key": "disk", "operator": "NotIn", "values": ["ssd"]})),
            Some(affinity_mismatch),
        ),
        (ssd_node.clone(), required(json!({"key": "other", "operator": "NotIn", "values": ["ssd"]})), None),
        (ssd_node.clone(), required(json!({"key": "disk", "operator": "Exists"})), None),
        (ssd_node.clone(), required(json!({"key": "disk", "operator": "DoesNotExist"})), Some(affinity_mismatch)),
        (ssd_node.clone(), required(json!({"key": "cores", "operator": "Gt", "values": ["7"]})), None),
        (
            ssd_node.clone(),
            required(json!({"key": "cores", "operator": "Gt", "values": ["8"]})),
            Some(affinity_mismatch),
        ),
        (ssd_node.clone(), required(json!({"key": "cores", "operator": "Lt", "values": ["9"]})), None),
        (ssd_node, required(json!({"key": "disk", "operator": "Lt", "values": ["9"]})), Some(affinity_mismatch)),
        (
            json!({}),
            json!({"spec": {"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {
                "nodeSelectorTerms": [{}, {"matchFields": [
                    {"key": "metadata.name", "operator": "In", "values": ["n"]},
                ]}],
            }}}}}),
            None,
        ),
        (json!({}), json!({"spec": {"nodeName": "other"}}), Some("node(s) didn't match the requested node name")),
        (json!({"status": {"allocatable": {"pods": "0"}}}), json!({}), Some("Too many pods")),
        (
            json!({}),
            json!({"spec": {"containers": [{"name": "c", "resources": {"requests": {"example.com/gpu": "1"}}}]}}),
            Some("Insufficient example.com/gpu"),
        ),
        (json!({}), json!({"spec": {"overhead": {"memory": "5Gi"}}}), Some("Insufficient memory")),
        (
            json!({}),
            json!({"spec": {"initContainers": [{"name": "i", "resources": {"requests": {"cpu": "3"}}}]}}),
            Some("Insufficient cpu"),
        ),
    ];
    for (node_overrides, pod_overrides, reason) in table {
        let snapshot = Snapshot::new([node("n", node_overrides.clone())]);
        let expected = reason.map_or_else(|| "n".to_owned(), |reason| format!("0/1 nodes are available: 1 {reason}."));
        assert_eq!(
            placement(&snapshot, &pod("p", pod_overrides.clone())),
            expected,
            "{node_overrides} {pod_overrides}"
        );
    }
}

#[test]
fn a_ready_node_is_used_before_its_old_taints_are_removed() {
    let taints = json!([
        {"key": "node.kubernetes.io/not-ready", "effect": "NoSchedule"},
        {"key": "node.kubernetes.io/unreachable", "effect": "NoExecute"},
    ]);
    let snapshot = Snapshot::new([node("n", json!({"spec": {"taints": taints}}))]);
    assert_eq!(placement(&snapshot, &pod("p", json!({}))), "n");
}

#[test]
fn all_insufficient_resources_are_reported() {
    let snapshot = Snapshot::new([node("n", json!({}))]);
    assert_eq!(
        placement(&snapshot, &pod_requesting("p", "3", "5Gi")),
        "0/1 nodes are available: 1 Insufficient cpu, 1 Insufficient memory."
    );
}

#[test]
fn requests_include_init_containers_sidecars_and_overhead() {
    let container = |cpu: &str, is_sidecar: bool| {
        let mut container = json!({"name": "c", "resources": {"requests": {"cpu": cpu}}});
        if is_sidecar {
            container["restartPolicy"] = json!("Always");
        }
        container
    };
    let table = [
        (json!({"containers": [container("1", false), container("500m", false)]}), 1500),
        (json!({"containers": [container("1", false)], "initContainers": [container("2", false)]}), 2000),
        (
            json!({
                "containers": [container("1", false)],
                "initContainers": [container("300m", true), container("900m", false)],
            }),
            1300,
        ),
        (
            json!({
                "containers": [container("100m", false)],
                "initContainers": [container("300m", true), container("900m", false)],
                "overhead": {"cpu": "50m"},
            }),
            1250,
        ),
        (json!({"containers": [container("1", false)], "resources": {"requests": {"cpu": "4"}}}), 4000),
    ];
    for (spec, millicores) in table {
        let spec = test_support::from_value(spec).unwrap();
        assert_eq!(requests(&spec).get("cpu"), millicores, "{spec:?}");
    }
    let no_requests = test_support::from_value(json!({"containers": [{"name": "c"}]})).unwrap();
    assert_eq!(requests(&no_requests), Resources::default());
    assert_eq!(
        (requests_with_defaults(&no_requests).get("cpu"), requests_with_defaults(&no_requests).get("memory")),
        (100, 200 << 20)
    );
}

#[test]
fn host_ports_collide() {
    let with_port =
        |name: &str, port: Value| pod(name, json!({"spec": {"containers": [{"name": "c", "ports": [port]}]}}));
    let taken = with_port("a", json!({"containerPort": 80, "hostPort": 8080, "hostIP": "127.0.0.1"}));
    let mut snapshot = Snapshot::new([node("n", json!({}))]);
    snapshot.place(taken, "n");
    let refused = "0/1 nodes are available: 1 node(s) didn't have free ports for the requested pod ports.";
    for (port, expected) in [
        (json!({"containerPort": 80, "hostPort": 8080}), refused),
        (json!({"containerPort": 80, "hostPort": 8080, "hostIP": "10.0.0.1"}), "n"),
        (json!({"containerPort": 80, "hostPort": 8080, "protocol": "UDP"}), "n"),
        (json!({"containerPort": 8080}), "n"),
    ] {
        assert_eq!(placement(&snapshot, &with_port("b", port.clone())), expected, "{port}");
    }
}

fn term(app: &str, key: &str) -> Value {
    json!({"labelSelector": {"matchLabels": {"app": app}}, "topologyKey": key})
}

fn pod_with_affinity(name: &str, app: &str, kind: &str, term: Value) -> Arc<Pod> {
    pod(
        name,
        json!({
            "metadata": {"labels": {"app": app}},
            "spec": {"affinity": {kind: {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}},
        }),
    )
}

fn two_zones() -> Snapshot {
    let zone = |zone: &str| json!({"metadata": {"labels": {"zone": zone}}});
    Snapshot::new([node("a1", zone("a")), node("a2", zone("a")), node("b1", zone("b"))])
}

#[test]
fn anti_affinity_excludes_domains_with_matching_pods() {
    let hostname_label = "kubernetes.io/hostname";
    let mut snapshot = two_zones();
    snapshot.place(pod_with_app_label("w", "web"), "a1");
    assert_eq!(placement(&snapshot, &pod_with_affinity("p", "x", "podAntiAffinity", term("web", "zone"))), "b1");
    assert_eq!(
        placement(&snapshot, &pod_with_affinity("p", "x", "podAntiAffinity", term("web", hostname_label))),
        "a2"
    );
    snapshot.place(pod_with_app_label("w2", "web"), "b1");
    assert_eq!(
        placement(&snapshot, &pod_with_affinity("p", "x", "podAntiAffinity", term("web", "zone"))),
        "0/3 nodes are available: 3 node(s) didn't match pod anti-affinity rules."
    );
}

#[test]
fn anti_affinity_of_existing_pods_is_respected() {
    let mut snapshot = two_zones();
    snapshot.place(pod_with_affinity("w", "web", "podAntiAffinity", term("web", "zone")), "a1");
    assert_eq!(placement(&snapshot, &pod_with_app_label("p", "web")), "b1");
    snapshot.place(pod_with_affinity("v", "web", "podAntiAffinity", term("web", "zone")), "b1");
    assert_eq!(
        placement(&snapshot, &pod_with_app_label("p", "web")),
        "0/3 nodes are available: 3 node(s) didn't satisfy existing pods anti-affinity rules."
    );
    // The term does not apply to other namespaces, so the result is not a "0/3 nodes are available" error.
    assert_ne!(
        placement(&snapshot, &pod("p", json!({"metadata": {"namespace": "other", "labels": {"app": "web"}}})))
            .chars()
            .next(),
        Some('0')
    );
}

#[test]
fn affinity_requires_a_domain_with_a_matching_pod() {
    let mut snapshot = two_zones();
    let with_affinity = pod_with_affinity("p", "x", "podAffinity", term("web", "zone"));
    assert_eq!(
        placement(&snapshot, &with_affinity),
        "0/3 nodes are available: 3 node(s) didn't match pod affinity rules."
    );
    snapshot.place(pod_with_app_label("w", "web"), "b1");
    assert_eq!(placement(&snapshot, &with_affinity), "b1");
    // The first Pod of a group may satisfy its own affinity.
    assert_eq!(placement(&two_zones(), &pod_with_affinity("p", "web", "podAffinity", term("web", "zone"))), "a1");
    let elsewhere = pod_with_affinity("p", "web", "podAffinity", term("web", "rack"));
    assert!(placement(&two_zones(), &elsewhere).contains("didn't match pod affinity rules"));
}

#[test]
fn other_namespaces_count_when_selected() {
    let mut snapshot = two_zones();
    snapshot.place(pod("w", json!({"metadata": {"namespace": "shop", "labels": {"app": "web"}}})), "b1");
    let with_affinity = |scope: Value| pod_with_affinity("p", "x", "podAffinity", merged(term("web", "zone"), scope));
    assert!(placement(&snapshot, &with_affinity(json!({}))).contains("affinity rules"));
    assert_eq!(placement(&snapshot, &with_affinity(json!({"namespaces": ["shop"]}))), "b1");
    assert_eq!(placement(&snapshot, &with_affinity(json!({"namespaceSelector": {}}))), "b1");
    let team = json!({"namespaceSelector": {"matchLabels": {"team": "one"}}});
    assert!(placement(&snapshot, &with_affinity(team.clone())).contains("affinity rules"));
    snapshot.add_namespace("shop", [("team".to_owned(), "one".to_owned())].into());
    assert_eq!(placement(&snapshot, &with_affinity(team)), "b1");
}

#[test]
fn preferred_affinity_ranks_feasible_nodes() {
    let preferring = |kind: &str, term: Value| pod("p", json!({"spec": {"affinity": {kind: term}}}));
    let mut snapshot = two_zones();
    let zone_b = json!({"preferredDuringSchedulingIgnoredDuringExecution": [{
        "weight": 10,
        "preference": {"matchExpressions": [{"key": "zone", "operator": "In", "values": ["b"]}]},
    }]});
    assert_eq!(placement(&snapshot, &preferring("nodeAffinity", zone_b)), "b1");
    snapshot.place(pod_with_app_label("w", "web"), "b1");
    let web = json!({"preferredDuringSchedulingIgnoredDuringExecution": [{
        "weight": 100, "podAffinityTerm": term("web", "zone"),
    }]});
    assert_eq!(placement(&snapshot, &preferring("podAffinity", web.clone())), "b1");
    assert_eq!(placement(&snapshot, &preferring("podAntiAffinity", web)), "a1");
}

#[test]
fn least_allocated_node_wins_and_ties_break_by_name() {
    let mut snapshot = Snapshot::new([node("b", json!({})), node("a", json!({}))]);
    assert_eq!(placement(&snapshot, &pod_requesting("p", "100m", "100Mi")), "a");
    snapshot.place(pod_requesting("q", "1", "1Gi"), "a");
    assert_eq!(placement(&snapshot, &pod_requesting("p", "100m", "100Mi")), "b");
    let soft = json!({"spec": {"taints": [{"key": "k", "effect": "PreferNoSchedule"}]}});
    assert_eq!(placement(&Snapshot::new([node("a", soft), node("b", json!({}))]), &pod("p", json!({}))), "b");
}

#[test]
fn image_locality_is_preferred() {
    let images = json!({"status": {"images": [{"names": ["docker.io/big:latest"], "sizeBytes": 900 << 20}]}});
    let snapshot = Snapshot::new([node("a", json!({})), node("b", images)]);
    assert_eq!(
        placement(&snapshot, &pod("p", json!({"spec": {"containers": [{"name": "c", "image": "docker.io/big"}]}}))),
        "b"
    );
}

#[test]
fn topology_spread_limits_skew() {
    let spread = |when: &str| {
        pod(
            "p",
            json!({
                "metadata": {"labels": {"app": "web"}},
                "spec": {"topologySpreadConstraints": [{
                    "maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": when,
                    "labelSelector": {"matchLabels": {"app": "web"}},
                }]},
            }),
        )
    };
    let mut snapshot = two_zones();
    snapshot.place(pod_with_app_label("w", "web"), "a1");
    assert_eq!(placement(&snapshot, &spread("DoNotSchedule")), "b1");
    assert_eq!(placement(&snapshot, &spread("ScheduleAnyway")), "b1");
    let unlabelled = Snapshot::new([node("n", json!({}))]);
    assert_eq!(
        placement(&unlabelled, &spread("DoNotSchedule")),
        "0/1 nodes are available: 1 node(s) didn't match pod topology spread constraints (missing required label)."
    );
    let full = Snapshot::new([
        node("a", json!({"metadata": {"labels": {"zone": "a"}}})),
        node("b", json!({"metadata": {"labels": {"zone": "b"}}, "status": {"allocatable": {"pods": "0"}}})),
    ]);
    let mut full = full;
    full.place(pod_with_app_label("w", "web"), "a");
    assert_eq!(
        placement(&full, &spread("DoNotSchedule")),
        "0/2 nodes are available: 1 Too many pods, 1 node(s) didn't match pod topology spread constraints."
    );
}

#[test]
fn finished_pods_use_no_resources() {
    let mut snapshot = Snapshot::new([node("n", json!({"status": {"allocatable": {"pods": "1"}}}))]);
    snapshot.place(pod("done", json!({"status": {"phase": "Succeeded"}})), "n");
    assert_eq!(placement(&snapshot, &pod("p", json!({}))), "n");
    snapshot.place(pod("runs", json!({"status": {"phase": "Running"}})), "n");
    assert_eq!(placement(&snapshot, &pod("p", json!({}))), "0/1 nodes are available: 1 Too many pods.");
}

proptest! {
    /// No node is overcommitted, and a Pod is unschedulable only if it fits no node.
    #[test]
    fn nodes_are_never_overfilled(
        sizes in proptest::collection::vec((1i64..4000, 1i64..8), 1..5),
        cpu_requests in proptest::collection::vec(1i64..2000, 0..40),
    ) {
        let mut snapshot = Snapshot::new(sizes.iter().enumerate().map(|(index, (cpu, pods))| {
            let allocatable = json!({"cpu": format!("{cpu}m"), "pods": pods.to_string()});
            node(&format!("n{index}"), json!({"status": {"allocatable": allocatable}}))
        }));
        let mut free = sizes.clone();
        for (index, millicores) in cpu_requests.into_iter().enumerate() {
            let pod = pod_requesting(&format!("p{index}"), &format!("{millicores}m"), "1Mi");
            let fits = free.iter().any(|(cpu, pods)| *cpu >= millicores && *pods > 0);
            match decide(&snapshot, &pod).map(str::to_owned) {
                Ok(name) => {
                    let chosen: usize = name[1..].parse().unwrap();
                    free[chosen].0 -= millicores;
                    free[chosen].1 -= 1;
                    prop_assert!(free[chosen].0 >= 0 && free[chosen].1 >= 0);
                    snapshot.place(pod, &name);
                }
                Err(error) => {
                    prop_assert!(!fits, "{error}");
                    let prefix = format!("0/{} nodes are available: ", sizes.len());
                    prop_assert!(error.to_string().starts_with(&prefix));
                }
            }
        }
    }

    /// Mutually anti-affine Pods never share a domain, and are unschedulable only if all domains are occupied.
    #[test]
    fn anti_affine_pods_never_share_a_domain(zones in proptest::collection::vec(0u8..4, 1..8), replicas in 1usize..8) {
        let mut snapshot = Snapshot::new(zones.iter().enumerate().map(|(index, zone)| {
            node(&format!("n{index}"), json!({"metadata": {"labels": {"zone": zone.to_string()}}}))
        }));
        let mut taken = std::collections::BTreeSet::new();
        let all_zones: std::collections::BTreeSet<u8> = zones.iter().copied().collect();
        for index in 0..replicas {
            let pod = pod_with_affinity(&format!("p{index}"), "rival", "podAntiAffinity", term("rival", "zone"));
            match decide(&snapshot, &pod).map(str::to_owned) {
                Ok(name) => {
                    let chosen: usize = name[1..].parse().unwrap();
                    prop_assert!(taken.insert(zones[chosen]));
                    snapshot.place(pod, &name);
                }
                Err(_) => prop_assert_eq!(&taken, &all_zones),
            }
        }
    }

    #[test]
    fn the_order_of_nodes_does_not_matter(cpus in proptest::collection::vec(100i64..4000, 1..8)) {
        let nodes: Vec<_> = cpus.iter().enumerate().map(|(index, cpu)| {
            node(&format!("n{index}"), json!({"status": {"allocatable": {"cpu": format!("{cpu}m")}}}))
        }).collect();
        let pod = pod_requesting("p", "50m", "1Mi");
        let forward = Snapshot::new(nodes.clone());
        let backward = Snapshot::new(nodes.into_iter().rev());
        prop_assert_eq!(placement(&forward, &pod), placement(&backward, &pod));
    }
}
