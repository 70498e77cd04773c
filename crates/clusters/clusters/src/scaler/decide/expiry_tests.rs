//! Tests the replacement of nodes whose machines expire.

use super::fake_cluster::*;
use super::*;
use crate::accounts::NodeBudget;
use compute_api::NodeExpiry;
use scheduling::pods::node_of;
use serde_json::{Value, json};

const EXPIRY: i64 = 50_000;
/// The time at which the only node of a cluster becomes due.
const DUE: i64 = EXPIRY - 4200;

/// Returns a cluster with two replicas, whose nodes all expire. It is at its own and its account's limit of nodes.
fn expiring_cluster(node_count: usize, spec: &Value) -> FakeCluster {
    let mut cluster = FakeCluster::new(json!({"max": node_count}));
    cluster.settings.account_budget =
        Some(NodeBudget { limit: node_count as u64, used_elsewhere: 0, replaced_elsewhere: 0 });
    cluster.deploy("web", 2, spec);
    cluster.settle();
    cluster.view.machines.iter_mut().for_each(|machine| machine.claim.expiry = Some(NodeExpiry::At(EXPIRY)));
    cluster
}

fn small_pod() -> Value {
    spec(0, 0, json!({}))
}

fn nodes_of_pods(cluster: &FakeCluster) -> Vec<&str> {
    cluster.view.pods.all().iter().map(|pod| node_of(pod)).collect()
}

/// Starts the new node and cordons the old one.
fn begin_drain(cluster: &mut FakeCluster) {
    cluster.now = DUE;
    cluster.step();
    cluster.join_node(0);
    assert_eq!(cluster.step().steps, [Step::Cordon("n00".into())]);
}

#[test]
fn new_nodes_start_first_and_one_replica_moves_at_a_time_even_at_the_node_limit() {
    for (node_count, spec) in [(1, small_pod()), (2, spec(0, 0, affinity("podAntiAffinity", "web")))] {
        let mut cluster = expiring_cluster(node_count, &spec);
        let decision = cluster.step();
        assert_eq!((decision.steps.len(), decision.wake_at), (0, Some(EXPIRY - 3600 - 600 * node_count as i64)));
        cluster.now = decision.wake_at.unwrap();
        assert!(matches!(&cluster.step().steps[..], [Step::Replace(nodes)] if nodes.len() == node_count));
        // A slow start causes no further step, and the empty new nodes are kept.
        cluster.now += 3 * HOLD_SECONDS;
        let waiting = cluster.step();
        assert!(waiting.steps.is_empty() && waiting.status.message.contains("waiting for node"), "{waiting:?}");
        for _ in 0..10 {
            cluster.join_node(0);
            cluster.step();
            assert!(cluster.pending_pod_count() <= 1);
        }
        assert!(cluster.view.machines.iter().all(|machine| machine.claim.expiry.is_none()));
        assert_eq!((cluster.view.machines.len(), cluster.evictions, cluster.pending_pod_count()), (node_count, 2, 0));
        assert_eq!(cluster.launched, vec![cluster.launched[0]; 2 * node_count]);
    }
}

#[test]
fn a_budget_a_job_and_a_bare_pod_hold_the_node_until_shortly_before_its_expiry() {
    let blockers: [fn(&mut FakeCluster); 3] = [
        |cluster| {
            let budget =
                json!({"metadata": {"namespace": "ns"}, "spec": {"selector": {}}, "status": {"disruptionsAllowed": 0}});
            cluster.view.budgets.push(object(budget));
        },
        |cluster| {
            for pod in ["web-0", "web-1"] {
                cluster.pod_mut(pod).spec.get_or_insert_default().restart_policy = Some("Never".into());
            }
        },
        |cluster| {
            for pod in ["web-0", "web-1"] {
                cluster.pod_mut(pod).metadata.owner_references = None;
            }
        },
    ];
    for block in blockers {
        let mut cluster = expiring_cluster(1, &small_pod());
        block(&mut cluster);
        begin_drain(&mut cluster);
        cluster.now = EXPIRY - 301;
        let decision = cluster.step();
        assert_eq!((decision.steps.len(), decision.wake_at), (0, Some(EXPIRY - 300)));
        cluster.now += 1;
        assert!(matches!(cluster.step().steps[..], [Step::DeleteFromExpiring(_), Step::DeleteFromExpiring(_)]));
        cluster.settle();
        assert_eq!((nodes_of_pods(&cluster), cluster.view.machines.len()), (vec!["n01", "n01"], 1));
    }
}

#[test]
fn an_unavailable_replica_delays_the_drain_for_half_of_the_time() {
    let mut cluster = expiring_cluster(1, &small_pod());
    begin_drain(&mut cluster);
    cluster.step();
    cluster.schedule();
    cluster.pod_mut("web-0").status = None;
    let decision = cluster.step();
    assert!(decision.steps.is_empty() && decision.status.message.contains("unavailable replica"), "{decision:?}");
    cluster.now = decision.wake_at.unwrap();
    assert!(cluster.now < EXPIRY - 1800 && matches!(cluster.step().steps[..], [Step::EvictFromExpiring(_)]));
}

#[test]
fn pods_that_share_a_disk_move_without_delay() {
    let mut cluster = expiring_cluster(1, &spec(0, 0, pvc_volume("disk")));
    begin_drain(&mut cluster);
    cluster.settle();
    assert!(nodes_of_pods(&cluster) == ["n01", "n01"] && cluster.now < DUE + 600);
}

#[test]
fn the_old_node_keeps_its_pods_while_no_new_node_starts() {
    let mut cluster = expiring_cluster(1, &small_pod());
    cluster.now = DUE;
    while cluster.now < EXPIRY - 300 {
        let decision = cluster.step();
        match cluster.view.machines.get_mut(1) {
            Some(machine) if decision.steps.is_empty() => machine.claim.state = ClaimState::Declined,
            None if decision.steps.is_empty() => cluster.now = decision.wake_at.unwrap(),
            _ => {}
        }
        assert_eq!(nodes_of_pods(&cluster), ["n00", "n00"]);
    }
    assert!((10..25).contains(&cluster.launched.len()), "{} attempts", cluster.launched.len());

    // After a long stop of the server, the machine is released at once, which flushes its volumes.
    cluster.now = EXPIRY - 75;
    assert_eq!(cluster.step().status.reason, "NodeExpired");
}

#[test]
fn an_empty_node_is_released_without_a_replacement() {
    let mut cluster = expiring_cluster(1, &small_pod());
    cluster.view.pods.all_mut().clear();
    cluster.now = DUE;
    cluster.settle();
    assert_eq!((cluster.launched.len(), cluster.view.machines.len(), cluster.now), (1, 0, DUE));
}

#[test]
fn a_new_node_that_cannot_attach_disks_does_not_replace_one_with_volumes() {
    let mut cluster = expiring_cluster(1, &spec(0, 0, pvc_volume("disk")));
    cluster.now = DUE;
    cluster.step();
    cluster.join_node(0);
    let conditions = cluster.node_mut("n01").status.get_or_insert_default().conditions.get_or_insert_default();
    conditions.push(test_support::from_value(json!({"type": node_api::kernel::LACKS_NBD, "status": "True"})).unwrap());
    assert_eq!(cluster.step().steps, []);
    cluster.settle();
    assert_eq!((nodes_of_pods(&cluster), cluster.view.machines.len()), (vec!["n02", "n02"], 1));
    assert!(cluster.now < DUE + 1200);
}

#[test]
fn replacements_never_leave_more_nodes_than_the_limits_allow() {
    // The columns are the cluster's limit, the account's nodes in other clusters, and how many of these are replaced.
    for (max_nodes, used_elsewhere, replaced_elsewhere, expected) in [(1, 0, 0, 1), (2, 2, 0, 1), (2, 2, 1, 2)] {
        let mut cluster = expiring_cluster(2, &spec(0, 0, affinity("podAntiAffinity", "web")));
        cluster.settings.max_nodes = max_nodes;
        cluster.settings.account_budget = Some(NodeBudget { limit: 3, used_elsewhere, replaced_elsewhere });
        let decision = decide(&cluster.view, &cluster.state, &cluster.settings, DUE);
        assert!(matches!(&decision.steps[..], [Step::Replace(nodes)] if nodes.len() == expected), "{decision:?}");
    }
}
