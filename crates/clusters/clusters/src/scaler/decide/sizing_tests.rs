//! Tests of how limits, missing requests and exhausted nodes affect the node autoscaler's choice of nodes.
//!
//! `FakeCluster::settle` runs the scheduler and the autoscaler until nothing changes. A node with 512, 1024, 2048 or
//! 4096 MiB has 421, 925, 1933 or 3869 MiB allocatable.

use super::fake_cluster::*;
use super::*;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use node_api::exhaustion::{CONDITION_TYPE, Exhaustion, Resource};
use node_api::size::NodeSize;
use scheduling::pods::node_of;
use serde_json::{Value, json};

fn unsized_spec() -> Value {
    json!({"containers": [{"name": "main"}]})
}

fn limited_spec(limit: &str) -> Value {
    json!({"containers": [{"name": "main", "resources": {"requests": {"memory": "128Mi"}, "limits": {"memory": limit}}}]})
}

fn settled_cluster(nodes: Value, replicas: usize, spec: &Value) -> FakeCluster {
    let mut cluster = FakeCluster::new(nodes);
    cluster.deploy("web", replicas, spec);
    cluster.settle();
    cluster
}

fn time(cluster: &FakeCluster) -> Time {
    Time(jiff::Timestamp::from_second(cluster.now).unwrap())
}

/// Adds the agent's condition to a Pod.
fn exhaust(cluster: &mut FakeCluster, pod: &str, resource: Resource, used_mib: u64) {
    let message = Exhaustion::new(resource, used_mib << 20).message();
    let condition = json!({
        "type": CONDITION_TYPE, "status": "True", "reason": resource.reason(), "message": message,
        "lastProbeTime": time(cluster),
    });
    cluster.pod_mut(pod).status = test_support::from_value(json!({"conditions": [condition]})).ok();
}

fn launched_memory(cluster: &FakeCluster) -> Vec<u32> {
    cluster.launched.iter().map(|launched| launched.size.memory_mib).collect()
}

fn size_of_node(cluster: &mut FakeCluster, pod: &str) -> NodeSize {
    let node = node_of(cluster.pod_mut(pod)).to_owned();
    cluster.view.machines.iter().find(|machine| machine.claim.node == node).unwrap().machine_type.size
}

/// Runs a few decisions, in which every machine with more than 512 MiB is declined.
fn run_on_a_small_host(cluster: &mut FakeCluster) -> Decision {
    for _ in 0..20 {
        cluster.step();
        let large = cluster.view.machines.iter_mut().filter(|machine| machine.machine_type.size.memory_mib > 512);
        large.for_each(|machine| machine.claim.state = ClaimState::Declined);
        cluster.join_node(0);
    }
    cluster.step()
}

#[test]
fn limits_choose_the_size_within_the_bounds_and_are_overcommitted() {
    for (nodes, limit, expected) in [
        (json!({}), "421Mi", 512),
        (json!({}), "2Gi", 4096),
        (json!({}), "64Gi", 8192),
        (json!({"memoryMiB": 512}), "2Gi", 512),
    ] {
        let cluster = settled_cluster(nodes, 3, &limited_spec(limit));
        assert_eq!((launched_memory(&cluster), cluster.pods_per_node()), (vec![expected], vec![3]), "{limit}");
    }
}

#[test]
fn a_limit_avoids_a_small_node_unless_no_other_can_start() {
    for (max_nodes, expected) in [(10, 4096), (1, 512)] {
        let mut cluster = settled_cluster(json!({"max": max_nodes}), 1, &unsized_spec());
        cluster.deploy("limited", 1, &limited_spec("2Gi"));
        cluster.settle();
        assert_eq!(size_of_node(&mut cluster, "limited-0").memory_mib, expected);
    }
    let mut cluster = FakeCluster::new(json!({}));
    cluster.deploy("web", 1, &limited_spec("2Gi"));
    run_on_a_small_host(&mut cluster);
    assert_eq!((launched_memory(&cluster), cluster.pods_per_node()), (vec![4096, 2048, 1024, 512], vec![1]));
}

#[test]
fn pods_without_requests_do_not_pile_up() {
    for (nodes, replicas, expected) in [
        (json!({}), 8, vec![8]),
        (json!({"podsPerNode": 110}), 15, vec![10, 5]),
        (json!({"podsPerNode": 110, "max": 1}), 15, vec![15]),
    ] {
        assert_eq!(settled_cluster(nodes, replicas, &unsized_spec()).pods_per_node(), expected);
    }
}

#[test]
fn an_exhausting_pod_moves_up_one_size_at_a_time_until_the_largest() {
    let mut cluster = settled_cluster(json!({}), 1, &unsized_spec());
    for expected in [1024, 2048, 4096, 8192] {
        // The reported usage is absurd, and the server restarts each time.
        exhaust(&mut cluster, "web-0", Resource::Memory, 1 << 30);
        cluster.state = State::default();
        cluster.settle();
        assert_eq!((size_of_node(&mut cluster, "web-0").memory_mib, cluster.view.machines.len()), (expected, 1));
    }
    exhaust(&mut cluster, "web-0", Resource::Memory, 1 << 30);
    cluster.step();
    let status = cluster.step().status;
    assert!(status.reason == "NodeTooSmall" && status.message.contains("cluster update --memory"), "{status:?}");
    assert_eq!(cluster.settle().status.reason, "Steady", "the report expires");
    assert_eq!((cluster.evictions, cluster.launched.len()), (4, 5));
}

#[test]
fn a_record_outlives_the_nodes_and_is_not_undone_by_consolidation() {
    let mut cluster = settled_cluster(json!({}), 1, &unsized_spec());
    cluster.deploy("other", 2, &spec(0, 10, json!({"volumes": [{"name": "v", "emptyDir": {}}]})));
    cluster.settle();
    exhaust(&mut cluster, "web-0", Resource::Memory, 50);
    cluster.settle();
    assert_eq!((cluster.pods_per_node(), cluster.evictions), (vec![2, 1], 1));
    cluster.view.pods.all_mut().clear();
    cluster.settle();
    assert_eq!(cluster.state, State::default());
    cluster.deploy("web", 1, &unsized_spec());
    cluster.settle();
    assert_eq!(launched_memory(&cluster), [512, 1024, 1024]);
}

#[test]
fn a_full_disk_gets_a_larger_disk_and_a_crowded_node_loses_a_pod() {
    let mut cluster = settled_cluster(json!({}), 1, &unsized_spec());
    exhaust(&mut cluster, "web-0", Resource::EphemeralStorage, 18_000);
    cluster.settle();
    assert_eq!(size_of_node(&mut cluster, "web-0").to_label(), "1cpu-512Mi-204800Mi");

    let mut cluster = settled_cluster(json!({"memoryMiB": 512}), 2, &unsized_spec());
    exhaust(&mut cluster, "web-0", Resource::Memory, 300);
    cluster.settle();
    assert_eq!((cluster.pods_per_node(), cluster.evictions), (vec![1, 1], 1));
}

#[test]
fn a_pod_is_not_evicted_before_a_larger_node_is_ready() {
    let mut cluster = settled_cluster(json!({}), 1, &unsized_spec());
    exhaust(&mut cluster, "web-0", Resource::Memory, 400);
    let decision = run_on_a_small_host(&mut cluster);
    assert_eq!((decision.status.reason, decision.wake_at), ("NodeTooSmall", Some(cluster.now + 15)));
    assert_eq!((launched_memory(&cluster), cluster.evictions), (vec![512, 1024], 0));
}

#[test]
fn at_the_node_limit_the_node_is_replaced_once() {
    let mut cluster = settled_cluster(json!({"max": 1}), 1, &unsized_spec());
    cluster.deploy("other", 1, &unsized_spec());
    cluster.settle();
    exhaust(&mut cluster, "web-0", Resource::Memory, 400);
    let (mut small_host, mut bare_neighbour) = (cluster.clone(), cluster.clone());
    cluster.settle();
    assert_eq!((launched_memory(&cluster), cluster.pods_per_node()), (vec![512, 1024], vec![2]));

    bare_neighbour.pod_mut("other-0").metadata.owner_references = None;
    let status = run_on_a_small_host(&mut bare_neighbour).status;
    assert!(status.message.contains("--max-nodes") && bare_neighbour.evictions == 0, "{status:?}");

    run_on_a_small_host(&mut small_host);
    small_host.now += 1;
    let (node, created) = (small_host.view.machines[0].claim.node.clone(), time(&small_host));
    small_host.node_mut(&node).metadata.creation_timestamp = Some(created);
    exhaust(&mut small_host, "web-0", Resource::Memory, 400);
    assert_eq!(run_on_a_small_host(&mut small_host).status.reason, "NodeTooSmall");
    assert_eq!((small_host.pods_per_node(), small_host.evictions), (vec![2], 2));
}

#[test]
fn a_bare_pod_stays_and_the_next_pod_of_a_job_gets_a_larger_node() {
    let mut cluster = settled_cluster(json!({}), 1, &unsized_spec());
    exhaust(&mut cluster, "web-0", Resource::Memory, 400);
    let mut bare = cluster.clone();
    bare.pod_mut("web-0").metadata.owner_references = None;
    bare.step();
    assert!(bare.step().exhaustion.notices[0].message.contains("create it again"));
    assert_eq!((bare.launched.len(), bare.evictions), (1, 0));

    cluster.pod_mut("web-0").status.get_or_insert_default().phase = Some("Failed".to_owned());
    cluster.view.finished_exhausted_pods = std::mem::take(cluster.view.pods.all_mut());
    cluster.step();
    cluster.deploy("web", 1, &unsized_spec());
    cluster.settle();
    assert_eq!((size_of_node(&mut cluster, "web-0").memory_mib, cluster.evictions), (1024, 0));
}

#[test]
fn brief_memory_pressure_starts_no_node() {
    let mut cluster = settled_cluster(json!({}), 1, &unsized_spec());
    let pressure = json!({"type": "MemoryPressure", "status": "True", "lastTransitionTime": time(&cluster)});
    let conditions = cluster.node_mut("n00").status.as_mut().unwrap().conditions.as_mut().unwrap();
    conditions.push(test_support::from_value(pressure).unwrap());
    cluster.deploy("next", 1, &unsized_spec());
    let decision = cluster.step();
    assert!(decision.steps.is_empty() && cluster.pending_pod_count() == 1);
    cluster.now = decision.wake_at.unwrap();
    assert!(matches!(cluster.step().steps[..], [Step::Launch(_)]));
}
