//! Property tests for the legacy scaling algorithm.
//!
//! Each test generates a cluster snapshot (`Observation`) and checks the node autoscaler's decision for it. A *claim*
//! is a request for one machine. `GiveUp` deletes failed claims, `Release` removes one idle node, and `Teardown`
//! removes all nodes.
//!
//! On a node, `closed` means unschedulable. On a workload, `wants` is the replica count and `each` is the requests per
//! Pod. `only_on` restricts Pods to the listed nodes.
//!
//! On a Pod, `names_node` is the node that it waits for. `follows_node` marks a DaemonSet or static Pod.

use super::*;
use proptest::prelude::*;

const NOW: i64 = 2000;
const NODE_NAMES: [&str; 4] = ["a", "b", "c", "d"];

fn name() -> impl Strategy<Value = String> {
    proptest::sample::select(&NODE_NAMES[..]).prop_map(str::to_owned)
}

fn nodes() -> impl Strategy<Value = Vec<Node>> {
    proptest::collection::btree_map(name(), (0..NOW, proptest::option::of(0..NOW), any::<bool>()), 0..4).prop_map(
        |nodes| {
            nodes
                .into_iter()
                .map(|(name, (created, not_ready_since, closed))| Node {
                    name,
                    ready: not_ready_since.is_none(),
                    created,
                    not_ready_since,
                    closed,
                    offers: Resources::default(),
                })
                .collect()
        },
    )
}

fn claims() -> impl Strategy<Value = Vec<Claim>> {
    use ClaimState::{Coming, Declined, Failed, Joined, Releasing};
    let states = proptest::sample::select(&[Coming, Joined, Declined, Failed, Releasing][..]);
    proptest::collection::btree_map(name(), states, 0..4).prop_map(|claims| {
        claims
            .into_iter()
            .map(|(node, state)| Claim {
                name: node.clone(),
                node,
                pod_range: None,
                state,
                message: String::new(),
                expiry: None,
            })
            .collect()
    })
}

fn only_on() -> impl Strategy<Value = Option<Vec<String>>> {
    proptest::option::of(proptest::collection::vec(name(), 0..3))
}

prop_compose! {
    fn pods()(pods in proptest::collection::vec(
        (proptest::option::of(name()), proptest::option::of(name()), any::<bool>(), any::<bool>(),
         proptest::option::of(0..NOW), only_on()), 0..6)) -> Vec<Pod> {
        pods.into_iter().map(|(node, names_node, follows_node, terminal, created, only_on)|
            Pod { node, names_node, follows_node, terminal, created, only_on, ..Pod::default() }).collect()
    }
}

prop_compose! {
    fn observations()(
        nodes in nodes(),
        claims in claims(),
        pods in pods(),
        only_on in only_on(),
        wants in proptest::collection::vec(
            (0..5_u32, 0..3000_u64, proptest::sample::select(&[WorkloadKind::Deployment, WorkloadKind::DaemonSet][..])),
            0..3),
    ) -> Observation {
        let workloads = wants.into_iter().enumerate().map(|(index, (wants, cpu_milli, kind))| Workload {
            key: WorkloadKey { kind, namespace: "default".to_owned(), name: index.to_string() },
            wants, each: Resources { cpu_milli, memory: 0 }, only_on: only_on.clone(), spec_hash: [0; 32],
        }).collect();
        Observation { nodes, claims, workloads, pods }
    }
}

/// Makes one decision with the default options at Unix time `now`.
fn decide_at(observation: &Observation, state: &State, now: i64) -> Decision {
    decide(observation, state, &Baseline::default(), now, &Options::default())
}

proptest! {
    #[test]
    fn target_is_bounded_and_zero_only_when_idle(observation in observations()) {
        let decision = decide_at(&observation, &State::default(), NOW);
        let node_exists = |node: &String| observation.nodes.iter().any(|known| known.name == *node);
        let has_eligible_node = |pinned_to: Option<&[String]>| pinned_to.is_none_or(|nodes| !nodes.is_empty());
        let pod_needs_node = |pod: &Pod| {
            let can_run = pod.node.as_ref().map_or_else(|| has_eligible_node(pod.pinned_to()), node_exists);
            can_run && !pod.is_daemon_or_static() && !pod.is_finished()
        };
        let workload_needs_node = |workload: &Workload| {
            workload.key.kind != WorkloadKind::DaemonSet
                && workload.desired_pods() > 0
                && workload.requests_per_pod().cpu_milli <= Options::default().machine.cpu_milli
                && has_eligible_node(workload.pinned_to())
        };
        let has_work =
            observation.pods.iter().any(pod_needs_node) || observation.workloads.iter().any(workload_needs_node);
        prop_assert_eq!(decision.target > 0, has_work);
        prop_assert!(decision.target <= Options::default().max_nodes);
    }

    #[test]
    fn busy_nodes_are_never_released(observation in observations()) {
        let idle_timers = NODE_NAMES.iter().map(|name| ((*name).to_owned(), 0)).collect();
        let long_idle = State { idle_since: Some(0), node_idle_since: idle_timers, backoff: None };
        match decide_at(&observation, &long_idle, 10_000).action {
            Action::Teardown => prop_assert_eq!(decide_at(&observation, &State::default(), 0).target, 0),
            Action::Release { node, .. } => {
                let load = load(&observation, &Baseline::default(), &node);
                prop_assert!(load.busy == 0 && !load.incoming);
            }
            _ => {}
        }
    }

    #[test]
    fn provisioning_respects_target_and_maximum(observation in observations()) {
        let decision = decide_at(&observation, &State::default(), NOW);
        if let Action::Provision(added) = decision.action {
            let is_not_releasing = |node: &&Node| !observation.claims.iter().any(
                |claim| claim.node == node.name && claim.state == ClaimState::Releasing);
            let total = observation.nodes.iter().filter(is_not_releasing).count();
            let schedulable = observation.nodes.iter().filter(is_not_releasing).filter(|node| !node.closed).count();
            prop_assert!(schedulable + added as usize <= decision.target as usize);
            prop_assert!(total + added as usize <= Options::default().max_nodes as usize);
            prop_assert!(added > 0);
        }
    }

    #[test]
    fn idle_cluster_scales_to_zero(observation in observations()) {
        let mut observation = observation;
        observation.pods.clear();
        observation.workloads.clear();
        observation.nodes.retain(|node| observation.claims.iter().any(|claim| claim.node == node.name));
        let (mut state, mut now) = (State::default(), NOW);
        for _ in 0..8 {
            let decision = decide_at(&observation, &state, now);
            let released: Vec<String> = match &decision.action {
                Action::Teardown => observation.claims.iter().map(|claim| claim.name.clone()).collect(),
                Action::GiveUp(claims) => claims.clone(),
                _ => Vec::new(),
            };
            observation.nodes.retain(|node| !released.contains(&node.name));
            observation.claims.retain(|claim| !released.contains(&claim.name) && claim.state != ClaimState::Releasing);
            observation.nodes.retain(|node| observation.claims.iter().any(|claim| claim.node == node.name));
            state = decision.state;
            now = decision.wake_at.unwrap_or(now + 1);
        }
        prop_assert!(observation.claims.is_empty() && observation.nodes.is_empty(), "left: {:?}", observation);
        prop_assert_eq!(decide_at(&observation, &state, now).state, State::default());
    }

    #[test]
    fn a_decision_that_does_nothing_is_stable(observation in observations()) {
        let decision = decide_at(&observation, &State::default(), NOW);
        if decision.action == Action::Nothing {
            prop_assert_eq!(&decide_at(&observation, &decision.state, NOW), &decision);
        }
    }
}
