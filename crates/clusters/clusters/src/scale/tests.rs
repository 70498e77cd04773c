//! Tests for the legacy node autoscaling algorithm. An idle node is kept for 120 seconds (the *hold time*), and a node
//! that is not Ready for 60. A *claim* is a request for one machine: it is `Coming` while the machine starts, and
//! `Declined` if it could not start. `GiveUp` deletes failed claims, and `Teardown` removes all nodes. The *baseline*
//! is the set of built-in workloads, which need no node.
//!
//! On a node, `closed` means unschedulable, and `offers` holds the allocatable resources.
//!
//! On a workload, `wants` is the replica count and `each` is the requests per Pod. `only_on` restricts Pods to the
//! listed nodes.
//!
//! On a Pod, `going` means terminating, and `names_node` is the node that it waits for. `follows_node` marks a
//! DaemonSet Pod.

use super::*;

const NOW: i64 = 1_000_000;

fn options() -> Options {
    Options { pods_per_node: 1, node: Resources { cpu_milli: 1000, memory: 1 << 30 }, ..Options::default() }
}

fn key(kind: WorkloadKind, name: &str) -> WorkloadKey {
    WorkloadKey { kind, namespace: "default".to_owned(), name: name.to_owned() }
}

fn workload(kind: WorkloadKind, name: &str, wants: u32) -> Workload {
    Workload { key: key(kind, name), wants, each: Resources::default(), only_on: None, spec_hash: [0; 32] }
}

fn pod(name: &str, node: Option<&str>) -> Pod {
    Pod { name: name.to_owned(), node: node.map(str::to_owned), created: Some(NOW - 500), ..Pod::default() }
}

fn node(name: &str) -> Node {
    Node { name: name.to_owned(), ready: true, created: NOW - 1000, ..Node::default() }
}

fn claim(node: &str, state: ClaimState) -> Claim {
    let name = format!("claim-{node}");
    Claim { name, node: node.to_owned(), pod_range: None, state, message: String::new(), expiry: None }
}

fn with_joined_nodes(nodes: &[&str]) -> Observation {
    Observation {
        nodes: nodes.iter().map(|n| node(n)).collect(),
        claims: nodes.iter().map(|n| claim(n, ClaimState::Joined)).collect(),
        ..Observation::default()
    }
}

fn decide_now(observation: &Observation, state: &State) -> Decision {
    decide(observation, state, &Baseline::default(), NOW, &options())
}

#[test]
fn target_follows_pod_count_up_to_the_maximum() {
    for (wants, per_node, max, target) in
        [(0, 1, 10, 0), (1, 1, 10, 1), (8, 8, 10, 1), (9, 8, 10, 2), (500, 1, 10, 10), (3, 1, 2, 2)]
    {
        let observation =
            Observation { workloads: vec![workload(WorkloadKind::Deployment, "d", wants)], ..Observation::default() };
        let options = Options { pods_per_node: per_node, max_nodes: max, ..options() };
        let decision = decide(&observation, &State::default(), &Baseline::default(), NOW, &options);
        assert_eq!(decision.target, target, "{wants} Pods at {per_node} a node, at most {max}");
        let action = if target == 0 { Action::Nothing } else { Action::Provision(target) };
        assert_eq!(decision.action, action);
    }
}

#[test]
fn requests_are_bin_packed() {
    let mut large = workload(WorkloadKind::Deployment, "d", 4);
    large.each = Resources { cpu_milli: 600, memory: 1 };
    let mut oversized = workload(WorkloadKind::Job, "j", 1);
    oversized.each = Resources { cpu_milli: 64_000, memory: 1 };
    let observation = Observation { workloads: vec![large, oversized], ..Observation::default() };
    let options = Options { pods_per_node: 100, ..options() };
    assert_eq!(decide(&observation, &State::default(), &Baseline::default(), NOW, &options).target, 4);
}

#[test]
fn oversized_pods_cause_no_scale_out() {
    let too_much = Resources { cpu_milli: 1001, memory: 0 };
    let mut observation = Observation { pods: vec![pod("p", None)], ..Observation::default() };
    observation.pods[0].requests = too_much;
    assert_eq!(decide_now(&observation, &State::default()).action, Action::Nothing);

    // The Pod does not keep a node either, unless an existing node is large enough for it.
    let mut observation = Observation { pods: observation.pods, ..with_joined_nodes(&["n"]) };
    let idle = State { idle_since: Some(NOW - 120), ..State::default() };
    assert_eq!(decide_now(&observation, &idle).action, Action::Teardown);
    observation.nodes[0].offers = too_much;
    assert_eq!(decide_now(&observation, &idle).target, 1);

    // Running Pods keep their node when their template becomes too large.
    let mut grown = workload(WorkloadKind::Deployment, "d", 1);
    grown.each = too_much;
    let mut old = pod("d-1", Some("n"));
    old.workload = Some(grown.key.clone());
    let observation = Observation { workloads: vec![grown], pods: vec![old], ..with_joined_nodes(&["n"]) };
    assert_eq!(decide_now(&observation, &idle).target, 1);
}

#[test]
fn pinned_pods_cause_no_scale_out() {
    let pinned_to = |nodes: &[&str]| Some(nodes.iter().map(|node| (*node).to_owned()).collect::<Vec<_>>());
    let observation_with = |nodes: &[&str], only_on: Option<Vec<String>>, wants| {
        let web = Workload { only_on, ..workload(WorkloadKind::Deployment, "web", wants) };
        Observation { workloads: vec![web], ..with_joined_nodes(nodes) }
    };
    // One Pod on each node.
    for (case, observation, target) in [
        ("no node fits", observation_with(&[], pinned_to(&[]), 5), 0),
        ("no existing node fits", observation_with(&["a"], pinned_to(&[]), 5), 0),
        ("pinned to one", observation_with(&["a", "b"], pinned_to(&["a"]), 5), 1),
        ("pinned to two", observation_with(&["a", "b", "c"], pinned_to(&["a", "b"]), 5), 2),
        ("any", observation_with(&["a"], None, 5), 5),
    ] {
        let decision = decide_now(&observation, &State::default());
        assert_eq!(decision.target, target, "{case}");
        assert_eq!(matches!(decision.action, Action::Provision(_)), target == 5, "{case}: {:?}", decision.action);
        let mut bare = Observation { workloads: Vec::new(), ..observation.clone() };
        let pod = Pod { only_on: observation.workloads[0].only_on.clone(), ..pod("p", None) };
        bare.pods = vec![pod; 5];
        assert_eq!(decide_now(&bare, &State::default()).target, target, "{case}, without a workload");
    }
    // Unpinned Pods still get a new node.
    let mut observation = observation_with(&["a"], pinned_to(&["a"]), 5);
    observation.workloads.push(workload(WorkloadKind::Job, "free", 1));
    assert_eq!(decide_now(&observation, &State::default()).action, Action::Provision(1));
    // A Pod that is pinned to a cordoned node keeps that node and causes no scale-out.
    let mut observation = observation_with(&["a"], pinned_to(&["a"]), 1);
    observation.nodes[0].closed = true;
    let decision = decide_now(&observation, &State::default());
    assert_eq!((decision.target, decision.action), (1, Action::Nothing));
    // A Pod that is bound to a deleted node is not rescheduled.
    let observation = Observation { pods: vec![pod("lost", Some("gone"))], ..Observation::default() };
    assert_eq!(decide_now(&observation, &State::default()).target, 0);
}

#[test]
fn workload_pods_are_not_counted_twice() {
    let mut deployment_pod = pod("d-1", None);
    deployment_pod.workload = Some(key(WorkloadKind::Deployment, "d"));
    let mut orphan = pod("x-1", None);
    orphan.workload = Some(key(WorkloadKind::ReplicaSet, "not-read"));
    let observation = Observation {
        workloads: vec![workload(WorkloadKind::Deployment, "d", 1)],
        pods: vec![deployment_pod, orphan, pod("bare", None)],
        ..Observation::default()
    };
    assert_eq!(decide_now(&observation, &State::default()).action, Action::Provision(3));
}

#[test]
fn daemon_sets_and_finished_pods_need_no_node() {
    let mut daemon_pod = pod("ds-1", None);
    daemon_pod.follows_node = true;
    let mut done = pod("done", None);
    done.terminal = true;
    let observation = Observation {
        workloads: vec![workload(WorkloadKind::DaemonSet, "ds", 3), workload(WorkloadKind::Job, "finished", 0)],
        pods: vec![daemon_pod, done],
        ..Observation::default()
    };
    assert_eq!(decide_now(&observation, &State::default()).action, Action::Nothing);
    let mut with_node = observation;
    with_node.nodes.push(node("a"));
    with_node.claims.push(claim("a", ClaimState::Joined));
    let state = State { idle_since: Some(NOW - 120), ..State::default() };
    assert_eq!(decide_now(&with_node, &state).action, Action::Teardown, "a DaemonSet does not hold a node");
}

#[test]
fn scales_to_zero_after_hold_time() {
    let observation = with_joined_nodes(&["a", "b"]);
    let first = decide_now(&observation, &State::default());
    assert_eq!((first.action, first.state.idle_since, first.wake_at), (Action::Nothing, Some(NOW), Some(NOW + 120)));
    let late = State { idle_since: Some(NOW - 119), ..State::default() };
    assert_eq!(decide_now(&observation, &late).action, Action::Nothing);
    let expired = State { idle_since: Some(NOW - 120), ..State::default() };
    assert_eq!(decide_now(&observation, &expired).action, Action::Teardown);
    let mut busy = observation;
    busy.pods.push(pod("bare", Some("a")));
    assert_eq!(decide_now(&busy, &expired).state.idle_since, None, "work resets the idle timer");
    assert_eq!(decide_now(&Observation::default(), &expired).state, State::default(), "an idle cluster has no state");
}

#[test]
fn claim_and_its_node_count_once() {
    let mut observation =
        Observation { workloads: vec![workload(WorkloadKind::Deployment, "d", 2)], ..Observation::default() };
    observation.claims = vec![claim("a", ClaimState::Coming)];
    assert_eq!(decide_now(&observation, &State::default()).action, Action::Provision(1));
    observation.nodes = vec![node("a")];
    assert_eq!(decide_now(&observation, &State::default()).action, Action::Provision(1), "not counted twice");
    observation.claims.push(claim("b", ClaimState::Coming));
    assert_eq!(decide_now(&observation, &State::default()).action, Action::Nothing);
    observation.claims[1].state = ClaimState::Releasing;
    assert_eq!(
        decide_now(&observation, &State::default()).action,
        Action::Provision(1),
        "a releasing machine does not count"
    );
}

#[test]
fn baseline_is_ignored_until_changed() {
    let built_in = workload(WorkloadKind::Deployment, "addon", 1);
    let baseline = Baseline::measure([&built_in]);
    let mut observation = Observation { workloads: vec![built_in], ..Observation::default() };
    let decide_for =
        |observation: &Observation| decide(observation, &State::default(), &baseline, NOW, &options()).action;
    assert_eq!(decide_for(&observation), Action::Nothing);
    observation.workloads[0].spec_hash = [1; 32];
    assert_eq!(decide_for(&observation), Action::Provision(1));
    observation.workloads[0] = workload(WorkloadKind::Deployment, "addon", 1);
    observation.workloads[0].key.namespace = "elsewhere".to_owned();
    assert_eq!(decide_for(&observation), Action::Provision(1));
}

#[test]
fn declines_back_off_exponentially() {
    let mut observation =
        Observation { workloads: vec![workload(WorkloadKind::Deployment, "d", 1)], ..Observation::default() };
    observation.claims = vec![claim("a", ClaimState::Declined), claim("b", ClaimState::Declined)];
    let mut state = State::default();
    for wait in [15, 30, 60, 120, 240, 300, 300] {
        let decision = decide_now(&observation, &state);
        assert_eq!(decision.action, Action::GiveUp(vec!["claim-a".to_owned(), "claim-b".to_owned()]));
        assert_eq!(decision.state.backoff.map(|b| b.until), Some(NOW + wait), "simultaneous declines count once");
        state = decision.state;
    }
    observation.claims.clear();
    let waiting = decide_now(&observation, &state);
    assert_eq!((waiting.action, waiting.wake_at), (Action::Nothing, Some(NOW + 300)));
    let after = decide(&observation, &state, &Baseline::default(), NOW + 300, &options());
    assert_eq!(after.action, Action::Provision(1));
    assert!(after.state.backoff.is_some(), "a retry keeps the backoff");
    observation.nodes = vec![node("a")];
    observation.claims = vec![claim("a", ClaimState::Joined)];
    assert_eq!(decide_now(&observation, &state).state.backoff, None, "a join resets the backoff");
    assert_eq!(decide_now(&Observation::default(), &state).state.backoff, None, "idleness resets the backoff");
}

#[test]
fn failed_claims_are_deleted_without_backoff() {
    let mut observation = with_joined_nodes(&["a"]);
    observation.pods.push(pod("bare", Some("a")));
    observation.claims[0].state = ClaimState::Failed;
    let decision = decide_now(&observation, &State::default());
    assert_eq!((decision.action, decision.state.backoff), (Action::GiveUp(vec!["claim-a".to_owned()]), None));
    observation.claims[0].state = ClaimState::Joined;
    observation.nodes[0].ready = false;
    observation.nodes[0].not_ready_since = Some(NOW - 59);
    let early = decide_now(&observation, &State::default());
    assert_eq!((early.action, early.wake_at), (Action::Nothing, Some(NOW + 1)));
    observation.nodes[0].not_ready_since = Some(NOW - 60);
    assert_eq!(decide_now(&observation, &State::default()).action, Action::GiveUp(vec!["claim-a".to_owned()]));
}

#[test]
fn deleting_a_node_releases_its_machine() {
    let mut observation = with_joined_nodes(&["a", "b"]);
    observation.pods = vec![pod("1", Some("a")), pod("2", Some("b"))];
    observation.nodes.remove(0);
    let decision = decide_now(&observation, &State::default());
    assert_eq!((decision.action, decision.state.backoff), (Action::GiveUp(vec!["claim-a".to_owned()]), None));
    assert!(decision.reason.contains("node a was deleted"), "{}", decision.reason);
    for state in [ClaimState::Coming, ClaimState::Releasing] {
        observation.claims[0].state = state;
        assert!(
            !matches!(decide_now(&observation, &State::default()).action, Action::GiveUp(_)),
            "a starting or releasing claim should not need a Node"
        );
    }
}

#[test]
fn releases_one_idle_node_per_hold_time() {
    let mut observation = with_joined_nodes(&["a", "b", "c"]);
    observation.pods.push(pod("bare", Some("a")));
    observation.nodes[2].created = NOW - 10;
    let idle = |since| State {
        node_idle_since: [("b".to_owned(), since), ("c".to_owned(), since)].into(),
        ..State::default()
    };
    assert_eq!(decide_now(&observation, &idle(NOW - 119)).action, Action::Nothing);
    let decision = decide_now(&observation, &idle(NOW - 120));
    assert_eq!(decision.action, Action::Release { claim: "claim-c".to_owned(), node: "c".to_owned() });
    assert_eq!(decision.state.node_idle_since, [("b".to_owned(), NOW)].into(), "the other timer restarts");

    let mut incoming = observation.clone();
    incoming.pods.push(Pod { names_node: Some("c".to_owned()), ..pod("named", None) });
    incoming.workloads.clear();
    let decision =
        decide(&incoming, &idle(NOW - 120), &Baseline::default(), NOW, &Options { pods_per_node: 8, ..options() });
    assert_eq!(decision.action, Action::Release { claim: "claim-b".to_owned(), node: "b".to_owned() });

    let mut with_new_pod = observation.clone();
    with_new_pod.pods.push(Pod { created: Some(NOW - 1), ..pod("young", None) });
    let decision =
        decide(&with_new_pod, &idle(NOW - 120), &Baseline::default(), NOW, &Options { pods_per_node: 8, ..options() });
    assert_eq!(decision.action, Action::Nothing, "a young Pod may be about to be placed");

    observation.claims.retain(|claim| claim.node == "a");
    assert_eq!(decide_now(&observation, &idle(NOW - 120)).action, Action::Nothing, "nodes without a claim are kept");
}

#[test]
fn unschedulable_node_offers_no_capacity() {
    let web_pod = |name: &str, node: Option<&str>, going: bool| Pod {
        workload: Some(key(WorkloadKind::Deployment, "web")),
        going,
        ..pod(name, node)
    };
    let mut observation = with_joined_nodes(&["a"]);
    observation.nodes[0].closed = true;
    observation.workloads = vec![workload(WorkloadKind::Deployment, "web", 2)];
    let options = Options { pods_per_node: 8, ..options() };
    let decide_for =
        |observation: &Observation| decide(observation, &State::default(), &Baseline::default(), NOW, &options).action;
    observation.pods = vec![web_pod("1", Some("a"), false), web_pod("2", Some("a"), false)];
    assert_eq!(decide_for(&observation), Action::Nothing, "running Pods need no new node");
    observation.pods[0].going = true;
    assert_eq!(decide_for(&observation), Action::Provision(1), "the replacement needs a node");
    observation.pods = vec![web_pod("3", None, false), web_pod("4", None, false)];
    assert_eq!(decide_for(&observation), Action::Provision(1), "drained");
    observation.claims.push(claim("b", ClaimState::Coming));
    assert_eq!(decide_for(&observation), Action::Nothing, "a node is starting");
    observation.nodes[0].closed = false;
    observation.claims.pop();
    assert_eq!(decide_for(&observation), Action::Nothing, "uncordoned");
    observation.pods = vec![pod("bare", Some("a"))];
    observation.workloads.clear();
    observation.nodes[0].closed = true;
    assert_eq!(decide_for(&observation), Action::Nothing, "a Pod without a controller");
}

#[test]
fn empty_unschedulable_node_is_replaced_after_hold_time() {
    let options = Options { max_nodes: 1, ..options() };
    let decide_for = |observation: &Observation, since| {
        let state = State { node_idle_since: [("a".to_owned(), since)].into(), ..State::default() };
        decide(observation, &state, &Baseline::default(), NOW, &options)
    };
    let mut observation = with_joined_nodes(&["a"]);
    observation.nodes[0].closed = true;
    observation.pods = vec![Pod { created: Some(NOW - 1), ..pod("waits", None) }];
    let early = decide_for(&observation, NOW - 119);
    assert_eq!((early.action, early.wake_at), (Action::Nothing, Some(NOW + 1)));
    assert!(early.reason.contains("no more are allowed"), "{}", early.reason);
    let release = Action::Release { claim: "claim-a".to_owned(), node: "a".to_owned() };
    assert_eq!(decide_for(&observation, NOW - 120).action, release);
    observation.claims[0].state = ClaimState::Releasing;
    assert_eq!(decide_for(&observation, NOW).action, Action::Provision(1));
    let mut replaced = with_joined_nodes(&["a", "b"]);
    replaced.nodes[0].closed = true;
    replaced.pods = vec![pod("moved", Some("b"))];
    assert_eq!(decide_for(&replaced, NOW - 120).action, release, "released even without a surplus");
}

#[test]
fn unknown_or_early_expiry_blocks_teardown() {
    let claims_expiring = |expiries: &[Option<NodeExpiry>]| -> Vec<Claim> {
        expiries.iter().map(|expiry| Claim { expiry: *expiry, ..claim("a", ClaimState::Joined) }).collect()
    };
    use compute_api::NodeExpiry::{self, At, Unlimited};
    assert_eq!(earliest_expiry(&claims_expiring(&[])), Some(Unlimited));
    assert_eq!(earliest_expiry(&claims_expiring(&[Some(Unlimited), Some(At(7)), Some(At(5))])), Some(At(5)));
    assert_eq!(earliest_expiry(&claims_expiring(&[Some(At(7)), None])), None);
    assert_eq!(earliest_expiry(&[claim("a", ClaimState::Coming)]), Some(Unlimited), "only joined claims count");
    assert!(check_teardown(None, NOW).unwrap_err().contains("nodeExpiry is absent"));
    assert_eq!(check_teardown(Some(Unlimited), NOW), Ok(()));
    assert_eq!(check_teardown(Some(At(NOW)), NOW), Ok(()));
    assert!(check_teardown(Some(At(NOW - 1)), NOW).unwrap_err().contains("before the teardown would end"));
}
