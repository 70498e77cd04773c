//! Property tests that check that the scaler and the scheduler agree, for generated Pod constraints and cluster
//! settings.
//!
//! The scaler is the node autoscaler. The tests drive an in-memory `FakeCluster`. `step` runs the scheduler and one
//! scaling decision. `join_node(i)` turns the i-th starting machine into a Ready node, or returns `false` if none is
//! starting. `settle` repeats both until nothing changes.

use super::fake_cluster::*;
use super::*;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use serde_json::{Value, json};

#[derive(Clone, Debug)]
enum Constraint {
    None,
    AntiAffinity(usize),
    Affinity(usize),
    Spread(&'static str, u32),
    Selector(&'static str),
    Claim(&'static str),
    HostPort,
    MemoryLimit(&'static str),
    NoRequests,
}

#[derive(Clone, Debug)]
struct Case {
    node_settings: Value,
    /// The requests of the DaemonSet, if there is one: millicores and MiB.
    daemon_requests: Option<(u32, u32)>,
    /// For each workload: its replicas, its requests in millicores and MiB, and its constraints.
    workloads: Vec<(usize, u32, u32, Vec<Constraint>)>,
}

fn cases() -> impl Strategy<Value = Case> {
    let constraint = prop_oneof![
        4 => Just(Constraint::None),
        3 => (0..3_usize).prop_map(Constraint::AntiAffinity),
        2 => (0..3_usize).prop_map(Constraint::Affinity),
        2 => (select(vec![HOSTNAME, HOSTNAME, "zone"]), 1..4_u32).prop_map(|(key, min)| Constraint::Spread(key, min)),
        1 => select(vec!["linux", "windows"]).prop_map(Constraint::Selector),
        1 => select(vec!["disk", "disk", "local", "missing"]).prop_map(Constraint::Claim),
        1 => Just(Constraint::HostPort),
        2 => select(vec!["2Gi", "64Gi"]).prop_map(Constraint::MemoryLimit),
        2 => Just(Constraint::NoRequests),
    ];
    let cpu = select(vec![0, 0, 100, 250, 400, 600, 1000, 1500, 5000]);
    let memory = select(vec![0, 0, 64, 200, 421, 422, 1500]);
    let node_settings = (1..12, 1..9, proptest::option::of(1..3), select(vec![None, Some(512), Some(2048)])).prop_map(
        |(max, pods, cpus, memory)| json!({"max": max, "podsPerNode": pods, "cpus": cpus, "memoryMiB": memory}),
    );
    (
        node_settings,
        proptest::option::of((0..1200_u32, 0..300_u32)),
        vec((1..5_usize, cpu, memory, vec(constraint, 1..3)), 1..5),
    )
        .prop_map(|(node_settings, daemon_requests, workloads)| Case { node_settings, daemon_requests, workloads })
}

fn build_cluster(case: &Case) -> FakeCluster {
    let mut cluster = FakeCluster::new(case.node_settings.clone());
    if let Some((cpu, memory)) = case.daemon_requests {
        cluster.add_daemon_set(&spec(cpu, memory, json!({})));
    }
    let app = |index: usize| format!("app{}", index % case.workloads.len());
    for (index, (replicas, cpu, memory, constraints)) in case.workloads.iter().enumerate() {
        let mut spec = spec(*cpu, *memory, json!({}));
        for constraint in constraints {
            let fields = match constraint {
                Constraint::None => continue,
                Constraint::AntiAffinity(other) => affinity("podAntiAffinity", &app(*other)),
                Constraint::Affinity(other) => affinity("podAffinity", &app(*other)),
                Constraint::Spread(key, min_domains) => spread(key, &app(index), *min_domains),
                Constraint::Selector(os) => json!({"nodeSelector": {"kubernetes.io/os": os}}),
                Constraint::Claim(name) => pvc_volume(name),
                Constraint::MemoryLimit(limit) => {
                    spec["containers"][0]["resources"]["limits"] = json!({"memory": limit});
                    continue;
                }
                Constraint::NoRequests => {
                    spec["containers"][0]["resources"]["requests"] = json!({});
                    continue;
                }
                Constraint::HostPort => {
                    spec["containers"][0]["ports"] = json!([{"containerPort": 80, "hostPort": 80}]);
                    continue;
                }
            };
            spec.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        }
        cluster.deploy(&app(index), *replicas, &spec);
    }
    cluster
}

/// Whether one more node of any allowed size would let the scheduler bind a Pod that is now pending.
fn one_more_node_helps(cluster: &FakeCluster) -> bool {
    cluster.view.machines.len() < cluster.settings.max_nodes
        && cluster.settings.machine_types(Default::default()).any(|machine_type| {
            let mut larger = cluster.clone();
            larger.execute(&Step::Launch(vec![machine_type]));
            larger.join_node(0);
            larger.schedule();
            larger.pending_pod_count() < cluster.pending_pod_count()
        })
}

proptest! {
    // `PROPTEST_CASES` overrides the count.
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn the_scheduler_uses_every_launched_node_and_needs_no_other(case in cases()) {
        let mut cluster = build_cluster(&case);
        let planned = cluster.step().scale_out.types_to_launch;
        cluster.step();
        while cluster.join_node(0) {
            cluster.step();
        }
        cluster.schedule();
        prop_assert_eq!(cluster.launched.len(), planned.len(), "the first decision should launch all nodes");
        prop_assert!(!cluster.pods_per_node().contains(&0), "every node should have a Pod: {:?}", cluster.pods_per_node());
        prop_assert!(!one_more_node_helps(&cluster));
    }

    #[test]
    fn the_cluster_settles_after_any_join_order_and_deletions(
        case in cases(),
        joins in vec((0..12_usize, any::<bool>()), 12),
        survivors in vec(any::<bool>(), 16),
    ) {
        let mut cluster = build_cluster(&case);
        cluster.step();
        for (choice, simultaneous) in joins {
            if cluster.join_node(choice) && !simultaneous {
                cluster.step();
            }
        }
        // Keep all Pods in the first round, delete a random subset in the second, and delete the rest in the third.
        for survivors in [vec![true; 16], survivors, Vec::new()] {
            let mut survives = survivors.into_iter();
            cluster.view.pods.all_mut().retain(|pod| is_daemon(pod) || survives.next() == Some(true));
            let decision = cluster.settle();
            prop_assert!(!cluster.pods_per_node().contains(&0), "empty nodes should be removed: {:?}", cluster.pods_per_node());
            prop_assert!(!one_more_node_helps(&cluster));
            prop_assert_eq!(decision.scale_out.blocked.len(), cluster.pending_pod_count(), "every pending Pod should have an explanation");
        }
        prop_assert!(cluster.view.machines.is_empty());
        prop_assert_eq!(cluster.state, State::default());
    }
}
