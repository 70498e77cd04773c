//! The rules of the scale decision, as tables. Times are seconds; the hold is 120, the loss grace 60.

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

fn joined(nodes: &[&str]) -> Observation {
    Observation {
        nodes: nodes.iter().map(|n| node(n)).collect(),
        claims: nodes.iter().map(|n| claim(n, ClaimState::Joined)).collect(),
        ..Observation::default()
    }
}

fn run(seen: &Observation, state: &State) -> Decision {
    decide(seen, state, &Baseline::default(), NOW, &options())
}

#[test]
fn target_is_demand_by_pods_per_node_within_the_ceiling() {
    for (wants, per_node, max, target) in
        [(0, 1, 10, 0), (1, 1, 10, 1), (8, 8, 10, 1), (9, 8, 10, 2), (500, 1, 10, 10), (3, 1, 2, 2)]
    {
        let seen =
            Observation { workloads: vec![workload(WorkloadKind::Deployment, "d", wants)], ..Observation::default() };
        let options = Options { pods_per_node: per_node, max_nodes: max, ..options() };
        let got = decide(&seen, &State::default(), &Baseline::default(), NOW, &options);
        assert_eq!(got.target, target, "{wants} Pods at {per_node} a node, at most {max}");
        let action = if target == 0 { Action::Nothing } else { Action::Provision(target) };
        assert_eq!(got.action, action);
    }
}

#[test]
fn requests_ask_for_nodes_that_hold_them() {
    let mut large = workload(WorkloadKind::Deployment, "d", 4);
    large.each = Resources { cpu_milli: 600, memory: 1 };
    let mut never = workload(WorkloadKind::Job, "j", 1);
    never.each = Resources { cpu_milli: 64_000, memory: 1 };
    let seen = Observation { workloads: vec![large, never], ..Observation::default() };
    let options = Options { pods_per_node: 100, ..options() };
    assert_eq!(decide(&seen, &State::default(), &Baseline::default(), NOW, &options).target, 4);
}

#[test]
fn what_no_machine_could_hold_asks_for_none() {
    let too_much = Resources { cpu_milli: 1001, memory: 0 };
    let mut seen = Observation { pods: vec![pod("p", None)], ..Observation::default() };
    seen.pods[0].requests = too_much;
    assert_eq!(run(&seen, &State::default()).action, Action::Nothing);

    // Neither is a node kept for it, unless one is larger than what would be claimed now.
    let mut seen = Observation { pods: seen.pods, ..joined(&["n"]) };
    let idle = State { idle_since: Some(NOW - 120), ..State::default() };
    assert_eq!(run(&seen, &idle).action, Action::Teardown);
    seen.nodes[0].offers = too_much;
    assert_eq!(run(&seen, &idle).target, 1);

    // A template that became too large does not take the node from the Pods that run.
    let mut grown = workload(WorkloadKind::Deployment, "d", 1);
    grown.each = too_much;
    let mut old = pod("d-1", Some("n"));
    old.workload = Some(grown.key.clone());
    let seen = Observation { workloads: vec![grown], pods: vec![old], ..joined(&["n"]) };
    assert_eq!(run(&seen, &idle).target, 1);
}

#[test]
fn what_no_new_node_could_hold_asks_for_none() {
    let only = |nodes: &[&str]| Some(nodes.iter().map(|node| (*node).to_owned()).collect::<Vec<_>>());
    let with = |nodes: &[&str], only_on: Option<Vec<String>>, wants| {
        let web = Workload { only_on, ..workload(WorkloadKind::Deployment, "web", wants) };
        Observation { workloads: vec![web], ..joined(nodes) }
    };
    // One Pod on each node.
    for (what, seen, target) in [
        ("no node fits", with(&[], only(&[]), 5), 0),
        ("none of those that there are", with(&["a"], only(&[]), 5), 0),
        ("pinned to one", with(&["a", "b"], only(&["a"]), 5), 1),
        ("pinned to two", with(&["a", "b", "c"], only(&["a", "b"]), 5), 2),
        ("any", with(&["a"], None, 5), 5),
    ] {
        let got = run(&seen, &State::default());
        assert_eq!(got.target, target, "{what}");
        assert_eq!(matches!(got.action, Action::Provision(_)), target == 5, "{what}: {:?}", got.action);
        let mut bare = Observation { workloads: Vec::new(), ..seen.clone() };
        let pod = Pod { only_on: seen.workloads[0].only_on.clone(), ..pod("p", None) };
        bare.pods = vec![pod; 5];
        assert_eq!(run(&bare, &State::default()).target, target, "{what}, without a workload");
    }
    // What is pinned leaves room for what is not.
    let mut seen = with(&["a"], only(&["a"]), 5);
    seen.workloads.push(workload(WorkloadKind::Job, "free", 1));
    assert_eq!(run(&seen, &State::default()).action, Action::Provision(1));
    // A new node is no place for what waits for one that is cordoned, which stays for it.
    let mut seen = with(&["a"], only(&["a"]), 1);
    seen.nodes[0].closed = true;
    let got = run(&seen, &State::default());
    assert_eq!((got.target, got.action), (1, Action::Nothing));
    // A Pod on a node that is not there goes, and comes back nowhere.
    let seen = Observation { pods: vec![pod("lost", Some("gone"))], ..Observation::default() };
    assert_eq!(run(&seen, &State::default()).target, 0);
}

#[test]
fn a_pod_and_its_workload_are_one_unit() {
    let mut of_deployment = pod("d-1", None);
    of_deployment.workload = Some(key(WorkloadKind::Deployment, "d"));
    let mut orphan = pod("x-1", None);
    orphan.workload = Some(key(WorkloadKind::ReplicaSet, "not-read"));
    let seen = Observation {
        workloads: vec![workload(WorkloadKind::Deployment, "d", 1)],
        pods: vec![of_deployment, orphan, pod("bare", None)],
        ..Observation::default()
    };
    assert_eq!(run(&seen, &State::default()).action, Action::Provision(3));
}

#[test]
fn what_follows_nodes_and_what_has_ended_never_asks() {
    let mut of_daemon_set = pod("ds-1", None);
    of_daemon_set.follows_node = true;
    let mut done = pod("done", None);
    done.terminal = true;
    let seen = Observation {
        workloads: vec![workload(WorkloadKind::DaemonSet, "ds", 3), workload(WorkloadKind::Job, "finished", 0)],
        pods: vec![of_daemon_set, done],
        ..Observation::default()
    };
    assert_eq!(run(&seen, &State::default()).action, Action::Nothing);
    let mut with_node = seen;
    with_node.nodes.push(node("a"));
    with_node.claims.push(claim("a", ClaimState::Joined));
    let state = State { idle_since: Some(NOW - 120), ..State::default() };
    assert_eq!(run(&with_node, &state).action, Action::Teardown, "a DaemonSet does not hold a node");
}

#[test]
fn zero_comes_after_the_whole_hold() {
    let seen = joined(&["a", "b"]);
    let first = run(&seen, &State::default());
    assert_eq!((first.action, first.state.idle_since, first.wake_at), (Action::Nothing, Some(NOW), Some(NOW + 120)));
    let late = State { idle_since: Some(NOW - 119), ..State::default() };
    assert_eq!(run(&seen, &late).action, Action::Nothing);
    let over = State { idle_since: Some(NOW - 120), ..State::default() };
    assert_eq!(run(&seen, &over).action, Action::Teardown);
    let mut busy = seen;
    busy.pods.push(pod("bare", Some("a")));
    assert_eq!(run(&busy, &over).state.idle_since, None, "work starts the hold again");
    assert_eq!(run(&Observation::default(), &over).state, State::default(), "an idle cluster remembers nothing");
}

#[test]
fn a_claim_counts_until_its_node_does() {
    let mut seen =
        Observation { workloads: vec![workload(WorkloadKind::Deployment, "d", 2)], ..Observation::default() };
    seen.claims = vec![claim("a", ClaimState::Coming)];
    assert_eq!(run(&seen, &State::default()).action, Action::Provision(1));
    seen.nodes = vec![node("a")];
    assert_eq!(run(&seen, &State::default()).action, Action::Provision(1), "not counted twice");
    seen.claims.push(claim("b", ClaimState::Coming));
    assert_eq!(run(&seen, &State::default()).action, Action::Nothing);
    seen.claims[1].state = ClaimState::Releasing;
    assert_eq!(run(&seen, &State::default()).action, Action::Provision(1), "a machine that goes is not there");
}

#[test]
fn the_baseline_asks_for_nothing_until_it_is_changed() {
    let ours = workload(WorkloadKind::Deployment, "addon", 1);
    let baseline = Baseline::measure([&ours]);
    let mut seen = Observation { workloads: vec![ours], ..Observation::default() };
    let decided = |seen: &Observation| decide(seen, &State::default(), &baseline, NOW, &options()).action;
    assert_eq!(decided(&seen), Action::Nothing);
    seen.workloads[0].spec_hash = [1; 32];
    assert_eq!(decided(&seen), Action::Provision(1));
    seen.workloads[0] = workload(WorkloadKind::Deployment, "addon", 1);
    seen.workloads[0].key.namespace = "elsewhere".to_owned();
    assert_eq!(decided(&seen), Action::Provision(1));
}

#[test]
fn declines_back_off_twice_as_long_each_time_up_to_the_cap() {
    let mut seen =
        Observation { workloads: vec![workload(WorkloadKind::Deployment, "d", 1)], ..Observation::default() };
    seen.claims = vec![claim("a", ClaimState::Declined), claim("b", ClaimState::Declined)];
    let mut state = State::default();
    for wait in [15, 30, 60, 120, 240, 300, 300] {
        let got = run(&seen, &state);
        assert_eq!(got.action, Action::GiveUp(vec!["claim-a".to_owned(), "claim-b".to_owned()]));
        assert_eq!(got.state.backoff.map(|b| b.until), Some(NOW + wait), "several declines are one answer");
        state = got.state;
    }
    seen.claims.clear();
    let waiting = run(&seen, &state);
    assert_eq!((waiting.action, waiting.wake_at), (Action::Nothing, Some(NOW + 300)));
    let after = decide(&seen, &state, &Baseline::default(), NOW + 300, &options());
    assert_eq!(after.action, Action::Provision(1));
    assert!(after.state.backoff.is_some(), "asking again does not forget");
    seen.nodes = vec![node("a")];
    seen.claims = vec![claim("a", ClaimState::Joined)];
    assert_eq!(run(&seen, &state).state.backoff, None, "a node that joins does");
    assert_eq!(run(&Observation::default(), &state).state.backoff, None, "and so does having nothing to run");
}

#[test]
fn failed_claims_and_lost_nodes_are_given_up_without_a_wait() {
    let mut seen = joined(&["a"]);
    seen.pods.push(pod("bare", Some("a")));
    seen.claims[0].state = ClaimState::Failed;
    let got = run(&seen, &State::default());
    assert_eq!((got.action, got.state.backoff), (Action::GiveUp(vec!["claim-a".to_owned()]), None));
    seen.claims[0].state = ClaimState::Joined;
    seen.nodes[0].ready = false;
    seen.nodes[0].not_ready_since = Some(NOW - 59);
    let early = run(&seen, &State::default());
    assert_eq!((early.action, early.wake_at), (Action::Nothing, Some(NOW + 1)));
    seen.nodes[0].not_ready_since = Some(NOW - 60);
    assert_eq!(run(&seen, &State::default()).action, Action::GiveUp(vec!["claim-a".to_owned()]));
}

#[test]
fn the_machine_of_a_deleted_node_goes_at_once() {
    let mut seen = joined(&["a", "b"]);
    seen.pods = vec![pod("1", Some("a")), pod("2", Some("b"))];
    seen.nodes.remove(0);
    let got = run(&seen, &State::default());
    assert_eq!((got.action, got.state.backoff), (Action::GiveUp(vec!["claim-a".to_owned()]), None));
    assert!(got.reason.contains("node a was deleted"), "{}", got.reason);
    for state in [ClaimState::Coming, ClaimState::Releasing] {
        seen.claims[0].state = state;
        assert!(!matches!(run(&seen, &State::default()).action, Action::GiveUp(_)), "it has no Node yet, or is going");
    }
}

#[test]
fn one_idle_node_goes_per_hold_the_emptiest_then_the_newest() {
    let mut seen = joined(&["a", "b", "c"]);
    seen.pods.push(pod("bare", Some("a")));
    seen.nodes[2].created = NOW - 10;
    let idle = |since| State {
        node_idle_since: [("b".to_owned(), since), ("c".to_owned(), since)].into(),
        ..State::default()
    };
    assert_eq!(run(&seen, &idle(NOW - 119)).action, Action::Nothing);
    let got = run(&seen, &idle(NOW - 120));
    assert_eq!(got.action, Action::Release { claim: "claim-c".to_owned(), node: "c".to_owned() });
    assert_eq!(got.state.node_idle_since, [("b".to_owned(), NOW)].into(), "the other starts again");

    let mut incoming = seen.clone();
    incoming.pods.push(Pod { names_node: Some("c".to_owned()), ..pod("named", None) });
    incoming.workloads.clear();
    let got =
        decide(&incoming, &idle(NOW - 120), &Baseline::default(), NOW, &Options { pods_per_node: 8, ..options() });
    assert_eq!(got.action, Action::Release { claim: "claim-b".to_owned(), node: "b".to_owned() });

    let mut placing = seen.clone();
    placing.pods.push(Pod { created: Some(NOW - 1), ..pod("young", None) });
    let got = decide(&placing, &idle(NOW - 120), &Baseline::default(), NOW, &Options { pods_per_node: 8, ..options() });
    assert_eq!(got.action, Action::Nothing, "a young Pod may be about to be placed");

    seen.claims.retain(|claim| claim.node == "a");
    assert_eq!(run(&seen, &idle(NOW - 120)).action, Action::Nothing, "nodes that we do not hold stay");
}

#[test]
fn a_closed_node_is_no_room_for_what_is_not_on_it() {
    let of_web = |name: &str, node: Option<&str>, going: bool| Pod {
        workload: Some(key(WorkloadKind::Deployment, "web")),
        going,
        ..pod(name, node)
    };
    let mut seen = joined(&["a"]);
    seen.nodes[0].closed = true;
    seen.workloads = vec![workload(WorkloadKind::Deployment, "web", 2)];
    let options = Options { pods_per_node: 8, ..options() };
    let decided = |seen: &Observation| decide(seen, &State::default(), &Baseline::default(), NOW, &options).action;
    seen.pods = vec![of_web("1", Some("a"), false), of_web("2", Some("a"), false)];
    assert_eq!(decided(&seen), Action::Nothing, "what runs on a cordoned node has its place");
    seen.pods[0].going = true;
    assert_eq!(decided(&seen), Action::Provision(1), "its successor has none");
    seen.pods = vec![of_web("3", None, false), of_web("4", None, false)];
    assert_eq!(decided(&seen), Action::Provision(1), "drained");
    seen.claims.push(claim("b", ClaimState::Coming));
    assert_eq!(decided(&seen), Action::Nothing, "one is coming");
    seen.nodes[0].closed = false;
    seen.claims.pop();
    assert_eq!(decided(&seen), Action::Nothing, "open again");
    seen.pods = vec![pod("bare", Some("a"))];
    seen.workloads.clear();
    seen.nodes[0].closed = true;
    assert_eq!(decided(&seen), Action::Nothing, "a Pod that nobody replaces");
}

#[test]
fn an_empty_closed_node_goes_after_the_hold_and_gives_its_place_under_the_ceiling() {
    let options = Options { max_nodes: 1, ..options() };
    let decided = |seen: &Observation, since| {
        let state = State { node_idle_since: [("a".to_owned(), since)].into(), ..State::default() };
        decide(seen, &state, &Baseline::default(), NOW, &options)
    };
    let mut seen = joined(&["a"]);
    seen.nodes[0].closed = true;
    seen.pods = vec![Pod { created: Some(NOW - 1), ..pod("waits", None) }];
    let early = decided(&seen, NOW - 119);
    assert_eq!((early.action, early.wake_at), (Action::Nothing, Some(NOW + 1)));
    assert!(early.reason.contains("no more are allowed"), "{}", early.reason);
    let release = Action::Release { claim: "claim-a".to_owned(), node: "a".to_owned() };
    assert_eq!(decided(&seen, NOW - 120).action, release);
    seen.claims[0].state = ClaimState::Releasing;
    assert_eq!(decided(&seen, NOW).action, Action::Provision(1));
    let mut replaced = joined(&["a", "b"]);
    replaced.nodes[0].closed = true;
    replaced.pods = vec![pod("moved", Some("b"))];
    assert_eq!(decided(&replaced, NOW - 120).action, release, "though the work asks for as many as there are open");
}

#[test]
fn the_expiry_gate_refuses_what_it_cannot_compare() {
    let with = |expiries: &[Option<NodeExpiry>]| -> Vec<Claim> {
        expiries.iter().map(|expiry| Claim { expiry: *expiry, ..claim("a", ClaimState::Joined) }).collect()
    };
    use compute_api::NodeExpiry::{self, At, Unlimited};
    assert_eq!(roll_up(&with(&[])), Some(Unlimited));
    assert_eq!(roll_up(&with(&[Some(Unlimited), Some(At(7)), Some(At(5))])), Some(At(5)));
    assert_eq!(roll_up(&with(&[Some(At(7)), None])), None);
    assert_eq!(roll_up(&[claim("a", ClaimState::Coming)]), Some(Unlimited), "what has not joined has nothing to lose");
    assert!(gate(None, NOW).unwrap_err().contains("nodeExpiry is absent"));
    assert_eq!(gate(Some(Unlimited), NOW), Ok(()));
    assert_eq!(gate(Some(At(NOW)), NOW), Ok(()));
    assert!(gate(Some(At(NOW - 1)), NOW).is_err());
}
