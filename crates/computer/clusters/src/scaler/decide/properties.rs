//! The scaler and the scheduler agree, for generated Pod constraints and cluster settings.

use super::world::*;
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
}

#[derive(Clone, Debug)]
struct Case {
    nodes: Value,
    /// CPU and memory.
    daemon: Option<(u32, u32)>,
    /// Replicas, CPU, memory and constraints.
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
    ];
    let cpu = select(vec![0, 0, 100, 250, 400, 600, 1000, 1500, 5000]);
    let memory = select(vec![0, 0, 64, 200, 421, 422, 1500]);
    let nodes = (1..12, 1..9, proptest::option::of(1..3), select(vec![None, Some(512), Some(2048)])).prop_map(
        |(max, pods, cpus, memory)| json!({"max": max, "podsPerNode": pods, "cpus": cpus, "memoryMiB": memory}),
    );
    (
        nodes,
        proptest::option::of((0..1200_u32, 0..300_u32)),
        vec((1..5_usize, cpu, memory, vec(constraint, 1..3)), 1..5),
    )
        .prop_map(|(nodes, daemon, workloads)| Case { nodes, daemon, workloads })
}

fn world(case: &Case) -> World {
    let mut world = World::new(case.nodes.clone());
    if let Some((cpu, memory)) = case.daemon {
        world.add_daemon_set(&spec(cpu, memory, json!({})));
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
                Constraint::Claim(name) => claim(name),
                Constraint::HostPort => {
                    spec["containers"][0]["ports"] = json!([{"containerPort": 80, "hostPort": 80}]);
                    continue;
                }
            };
            spec.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        }
        world.deploy(&app(index), *replicas, &spec);
    }
    world
}

/// Adds a node of each size to a copy of the cluster and runs the scheduler.
fn one_more_node_helps(world: &World) -> bool {
    world.view.machines.len() < world.settings.max_nodes
        && world.settings.sizes.iter().any(|size| {
            let mut larger = world.clone();
            larger.execute(&Step::Launch(vec![*size]));
            larger.join(0);
            larger.schedule();
            larger.pending() < world.pending()
        })
}

proptest! {
    #[test]
    fn the_scheduler_uses_every_launched_node_and_needs_no_other(case in cases()) {
        let mut world = world(&case);
        let planned = world.step().scale_out.launch;
        world.step();
        while world.join(0) {
            world.step();
        }
        world.schedule();
        prop_assert_eq!(world.launched.len(), planned.len(), "the first decision launches all nodes");
        prop_assert!(!world.loads().contains(&0), "a node is unused: {:?}", world.loads());
        prop_assert!(!one_more_node_helps(&world));
    }

    #[test]
    fn the_cluster_settles_after_any_join_order_and_deletions(
        case in cases(),
        joins in vec((0..12_usize, any::<bool>()), 12),
        survivors in vec(any::<bool>(), 16),
    ) {
        let mut world = world(&case);
        world.step();
        for (choice, simultaneous) in joins {
            if world.join(choice) && !simultaneous {
                world.step();
            }
        }
        for survivors in [vec![true; 16], survivors, Vec::new()] {
            let mut survives = survivors.into_iter();
            world.view.pods.retain(|pod| is_daemon(pod) || survives.next() == Some(true));
            let decision = world.settle();
            prop_assert!(!world.loads().contains(&0), "an empty node stays: {:?}", world.loads());
            prop_assert!(!one_more_node_helps(&world));
            prop_assert_eq!(decision.scale_out.blocked.len(), world.pending(), "every pending Pod has an explanation");
        }
        prop_assert!(world.view.machines.is_empty());
        prop_assert_eq!(world.state, State::default());
    }
}
