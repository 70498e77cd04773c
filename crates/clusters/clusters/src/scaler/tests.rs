//! Tests of how the node autoscaler builds NodeClaims (requests for machines) and stores its per-cluster timers.
//!
//! A *range* is the N of a node's Pod CIDR, `10.244.N.0/24`. A cluster's *identity* is its names and UID. The last
//! argument of `build_claims` holds the labels of the nodes.

use super::{StateMap, plan};
use crate::claim_summary::{Claim, ClaimState};
use crate::machine_type::MachineType;
use crate::observe::{Machine, View};
use api::Cluster;
use controller_runtime::ObjectKey;
use std::collections::BTreeMap;

fn cluster() -> Cluster {
    let mut cluster = Cluster::default();
    cluster.metadata.name = Some("dev".to_owned());
    cluster.metadata.uid = Some("u".to_owned());
    cluster.status.logical_cluster = Some("dev-12345678".to_owned());
    cluster
}

#[test]
fn claims_get_unique_names_and_the_lowest_free_ranges() {
    let releasing = |range| Claim {
        name: format!("dev-{range}"),
        node: format!("dev-{range}"),
        pod_range: Some(range),
        state: ClaimState::Releasing,
        message: String::new(),
        expiry: None,
    };
    let machine_type = MachineType::default();
    let view = View {
        machines: [releasing(0), releasing(2)].map(|claim| Machine { claim, machine_type }).into(),
        ..View::default()
    };
    let claims = plan::build_claims(&cluster(), &view, &[machine_type; 2], &BTreeMap::new()).unwrap();
    let ranges: Vec<&str> = claims.iter().map(|claim| claim.spec.pod_cidr.as_str()).collect();
    assert_eq!(ranges, ["10.244.1.0/24", "10.244.3.0/24"], "a releasing machine keeps its range");
    assert_eq!(claims[0].metadata.labels.as_ref().unwrap()["kubernetes.io/arch"], "amd64");
    assert_ne!(claims[0].spec.node_name, claims[1].spec.node_name);
    assert!(claims.iter().all(|claim| claim.spec.node_name.len() == "dev-".len() + 5));
    assert!(claims.iter().all(|claim| claim.metadata.owner_references.as_ref().is_some_and(|o| o[0].uid == "u")));
}

#[test]
fn no_claim_without_a_free_range_or_an_identity() {
    let machine_type = MachineType::default();
    assert!(matches!(
        plan::build_claims(&cluster(), &View::default(), &[machine_type; 257], &BTreeMap::new()),
        Err(plan::Error::NoRange)
    ));
    assert_eq!(
        plan::build_claims(&cluster(), &View::default(), &[machine_type; 256], &BTreeMap::new()).unwrap().len(),
        256
    );
    assert!(matches!(
        plan::build_claims(&Cluster::default(), &View::default(), &[machine_type; 1], &BTreeMap::new()),
        Err(plan::Error::NoIdentity)
    ));
}

#[test]
fn idle_clusters_release_memory() {
    let states = StateMap::<Option<i64>>::default();
    let key = |number: u32| ObjectKey::new("root", "", format!("cluster-{number}"));
    let holding = Some(1);
    (0..5000).for_each(|number| states.set(&key(number), holding));
    assert_eq!(states.get(&key(7)), holding);
    (0..5000).for_each(|number| states.set(&key(number), None));
    let map = states.0.lock();
    assert!(map.is_empty() && map.capacity() < 100, "{}", map.capacity());
}

/// The scaler's work queue and threads are shared between the accounts that `controller_runtime` finds.
#[test]
fn the_controller_runtime_finds_the_same_accounts_as_the_api() {
    use api::account::{logical_cluster_name, nested_workspace_name, new_account_id, owning_account};
    let account = new_account_id("a");
    let nested = nested_workspace_name(&account, "b");
    let clusters =
        [None, Some(&*account), Some(&*nested)].map(|workspace| logical_cluster_name(workspace, &account, "c"));
    for name in clusters.iter().map(String::as_str).chain(["root", &account, &nested]) {
        assert_eq!(controller_runtime::owning_account(name), owning_account(name), "{name}");
    }
}

#[test]
fn only_a_large_cluster_pauses_between_decisions() {
    let pause = |pod_count, millis| super::pause_after(pod_count, std::time::Duration::from_millis(millis));
    let pauses = [pause(999, 300), pause(1000, 300), pause(1000, 60_000)];
    assert_eq!(pauses.map(|pause| pause.map(|pause| pause.as_millis())), [None, Some(1200), Some(5000)]);
}
