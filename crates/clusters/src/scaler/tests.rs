//! The claims that a decision becomes.

use super::notices::{Told, notices, unfit};
use super::{Remembered, plan};
use crate::options::Shape;
use crate::scale::{Baseline, Claim, ClaimState, Node, Observation, Options, Pod, Resources, State, decide};
use api::Cluster;
use controller_runtime::ObjectKey;

fn cluster() -> Cluster {
    let mut cluster = Cluster::default();
    cluster.metadata.name = Some("dev".to_owned());
    cluster.metadata.uid = Some("u".to_owned());
    cluster.status.logical_cluster = Some("dev-12345678".to_owned());
    cluster
}

#[test]
fn each_claim_has_a_name_and_the_lowest_free_range_of_its_own() {
    let held = |range| Claim {
        name: format!("dev-{range}"),
        node: format!("dev-{range}"),
        pod_range: Some(range),
        state: ClaimState::Releasing,
        message: String::new(),
        expiry: None,
    };
    let seen = Observation { claims: vec![held(0), held(2)], ..Observation::default() };
    let claims = plan::claims(&cluster(), &seen, 2, Shape { cpus: 1, memory_mib: 512, disk_mib: 1024 }).unwrap();
    let ranges: Vec<&str> = claims.iter().map(|claim| claim.spec.pod_cidr.as_str()).collect();
    assert_eq!(ranges, ["10.244.1.0/24", "10.244.3.0/24"], "a machine that goes still has its range");
    assert_ne!(claims[0].spec.node_name, claims[1].spec.node_name);
    assert!(claims.iter().all(|claim| claim.spec.node_name.len() == "dev-".len() + 5));
    assert!(claims.iter().all(|claim| claim.metadata.owner_references.as_ref().is_some_and(|o| o[0].uid == "u")));
}

#[test]
fn no_claim_without_a_free_range_or_an_identity() {
    let shape = Shape { cpus: 1, memory_mib: 512, disk_mib: 1024 };
    assert!(plan::claims(&cluster(), &Observation::default(), 257, shape).is_err());
    assert_eq!(plan::claims(&cluster(), &Observation::default(), 256, shape).unwrap().len(), 256);
    assert!(plan::claims(&Cluster::default(), &Observation::default(), 1, shape).is_err());
}

#[test]
fn nothing_is_remembered_of_clusters_that_are_idle_or_gone() {
    let states = Remembered::default();
    let key = |number: u32| ObjectKey::new("root", "", format!("cluster-{number}"));
    let holding = State { idle_since: Some(1), ..State::default() };
    (0..5000).for_each(|number| states.remember(&key(number), holding.clone()));
    assert_eq!(states.of(&key(7)), holding);
    (0..5000).for_each(|number| states.remember(&key(number), State::default()));
    let map = states.0.lock().unwrap();
    assert!(map.is_empty() && map.capacity() < 100, "{}", map.capacity());
}

fn claim(name: &str, state: ClaimState) -> Claim {
    let (name, node) = (name.to_owned(), name.to_owned());
    Claim { name, node, pod_range: None, state, message: String::new(), expiry: None }
}

#[test]
fn a_waiting_pod_is_told_once_that_a_machine_comes_or_that_none_can_hold_it() {
    let options = Options::default();
    let pod = |name: &str, cpu_milli, refused| Pod {
        name: name.to_owned(),
        namespace: "default".to_owned(),
        uid: name.to_owned(),
        refused,
        requests: Resources { cpu_milli, memory: 64 << 20 },
        ..Pod::default()
    };
    let mut seen = Observation { pods: vec![pod("new", 100, false)], ..Observation::default() };
    let mut told = Told::default();
    let mut tell = |seen: &Observation| -> Vec<(String, String)> {
        let decision = decide(seen, &State::default(), &Baseline::default(), 1000, &options);
        let notices = notices("dev", seen, &decision, &options, &mut told);
        notices
            .into_iter()
            .map(|notice| (notice.pod.name.clone(), format!("{}: {}", notice.reason, notice.message)))
            .collect()
    };
    assert_eq!(tell(&seen), [], "the scheduler has not looked at it yet");
    seen.pods = vec![pod("small", 100, true), pod("big", 4000, true)];
    let first = tell(&seen);
    let small = "TriggeredScaleUp: pod triggered scale-up: [{dev 0->1 (max: 10)}]";
    assert_eq!(first[0], ("small".to_owned(), small.to_owned()));
    assert!(first[1].1.starts_with("NotTriggerScaleUp: pod didn't trigger scale-up: it requests cpu 4, memory 64Mi"));
    seen.claims = vec![claim("a", ClaimState::Coming)];
    assert_eq!(tell(&seen), []);
    seen.pods.push(pod("late", 100, true));
    assert_eq!(tell(&seen).len(), 1);
    seen.pods = vec![Pod { only_on: Some(Vec::new()), ..pod("elsewhere", 100, true) }];
    let unselected =
        "NotTriggerScaleUp: pod didn't trigger scale-up: 1 node(s) didn't match Pod's node affinity/selector";
    assert_eq!(tell(&seen), [("elsewhere".to_owned(), unselected.to_owned())]);
    seen.pods.clear();
    assert_eq!(tell(&seen), []);
    assert_eq!(told, Told::default());
}

#[test]
fn what_a_node_offers_is_certain_once_there_is_one() {
    let options = Options::default();
    let requests = Resources { cpu_milli: 100, memory: 500 << 20 };
    let pod = Pod { namespace: "a".to_owned(), name: "p".to_owned(), refused: true, requests, ..Pod::default() };
    let mut seen = Observation { pods: vec![pod], ..Observation::default() };
    assert_eq!(unfit(&seen, &options), None);
    let offers = Resources { cpu_milli: 1000, memory: 460 << 20 };
    seen.nodes = vec![Node { offers, ..Node::default() }];
    let why = unfit(&seen, &options).unwrap();
    assert!(
        why.starts_with(
            "Pod a/p waits for ever: it requests cpu 100m, memory 500Mi, but a node has cpu 1, memory 460Mi"
        )
    );
    seen.pods[0].requests.memory = 455 << 20;
    assert_eq!(unfit(&seen, &options), None);
}
