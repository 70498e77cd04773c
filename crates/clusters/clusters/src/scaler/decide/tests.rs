//! Tests of the node autoscaler's decisions, on an in-memory `FakeCluster`.
//!
//! `step` runs the scheduler and one decision. `settle` repeats that, joining nodes and advancing the clock, until
//! nothing changes. `spec` builds a Pod spec from millicores, MiB and extra fields. Nodes are named `n00`, `n01` and so
//! on, and their size labels list CPUs, memory and disk. A 512 MiB node has 421 MiB allocatable. The *hold* is how long
//! an empty node is kept, and a *declined* machine is one that could not be started.

use super::fake_cluster::*;
use super::*;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use node_api::Architecture;
use node_api::size::NodeSize;
use serde_json::{Value, json};

fn spec_requesting(cpu_milli: u32, memory_mib: u32) -> Value {
    spec(cpu_milli, memory_mib, json!({}))
}

/// Creates a cluster with the settings `nodes`, deploys the workload `web`, and scales until nothing changes.
fn settled_cluster(nodes: Value, replicas: usize, spec: &Value) -> FakeCluster {
    let mut cluster = FakeCluster::new(nodes);
    cluster.deploy("web", replicas, spec);
    cluster.settle();
    cluster
}

fn amd64(size: &str) -> MachineType {
    MachineType { size: NodeSize::from_label(size).unwrap(), architecture: Architecture::Amd64 }
}

fn time(seconds: i64) -> Option<Time> {
    Some(Time(jiff::Timestamp::from_second(seconds).unwrap()))
}

#[test]
fn exactly_the_needed_nodes_start() {
    for (nodes, replicas, spec, expected_pods) in [
        (json!({}), 3, spec(0, 0, affinity("podAntiAffinity", "web")), vec![1, 1, 1]),
        (json!({}), 3, spec_requesting(400, 0), vec![2, 1]),
        (json!({}), 9, spec_requesting(0, 0), vec![8, 1]),
        (json!({"podsPerNode": 2}), 4, spec_requesting(0, 0), vec![2, 2]),
        (json!({"podsPerNode": 2, "max": 2}), 6, spec_requesting(100, 10), vec![3, 3]),
        (json!({"podsPerNode": 1}), 3, spec(0, 0, pvc_volume("disk")), vec![3]),
    ] {
        let cluster = settled_cluster(nodes.clone(), replicas, &spec);
        assert_eq!(
            (cluster.launched.len(), cluster.pods_per_node()),
            (expected_pods.len(), expected_pods),
            "{nodes} {spec}"
        );
    }
}

#[test]
fn a_node_has_room_for_the_pods_that_share_a_pvc_and_for_a_rolling_update() {
    for (nodes, replicas, size) in [
        (json!({}), 1, "1cpu-1024Mi-20480Mi"),
        (json!({}), 4, "2cpu-2048Mi-20480Mi"),
        (json!({"memoryMiB": 512}), 1, "1cpu-512Mi-20480Mi"),
    ] {
        let cluster = settled_cluster(nodes, replicas, &spec(0, 256, pvc_volume("disk")));
        assert_eq!(cluster.pods_per_node(), [replicas]);
        assert_eq!(cluster.launched, [amd64(size)]);
    }
}

#[test]
fn a_node_is_sized_for_its_pod() {
    let scratch = json!({"containers": [{"resources": {"requests": {"ephemeral-storage": "30Gi"}}}]});
    for (nodes, spec, size) in [
        (json!({}), spec_requesting(1000, 421), "1cpu-512Mi-20480Mi"),
        (json!({}), spec_requesting(0, 422), "1cpu-1024Mi-20480Mi"),
        (json!({}), spec_requesting(1500, 0), "2cpu-2048Mi-20480Mi"),
        (json!({}), scratch, "1cpu-512Mi-204800Mi"),
        (json!({"cpus": 1, "diskMiB": 999_999}), spec_requesting(0, 5000), "1cpu-8192Mi-204800Mi"),
    ] {
        assert_eq!(settled_cluster(nodes, 1, &spec).launched, [amd64(size)]);
    }
}

#[test]
fn daemon_sets_count_with_their_defaulted_requests() {
    let limits = json!([{"type": "Container", "defaultRequest": {"cpu": "300m"}}]);
    for (resources, nodes) in
        [(json!({"requests": {"cpu": "200m"}}), 1), (json!({"limits": {"cpu": "100m"}}), 1), (json!({}), 2)]
    {
        let mut cluster = FakeCluster::new(json!({}));
        cluster.view.limit_ranges.push(object(json!({"metadata": {"namespace": "ns"}, "spec": {"limits": limits}})));
        cluster.add_daemon_set(&json!({"containers": [{"resources": resources}]}));
        assert!(cluster.step().steps.is_empty());
        cluster.deploy("web", 2, &spec_requesting(400, 0));
        assert_eq!(cluster.step().scale_out.types_to_launch.len(), nodes, "{resources}");
    }
}

#[test]
fn a_pod_that_no_node_helps_gets_an_explanation_and_no_node() {
    for (spec, cause) in [
        (spec_requesting(0, 422), "it requests memory 422Mi, but the largest node has 421Mi left"),
        (spec_requesting(4001, 0), "--max-node-cpus"),
        (spec(0, 0, json!({"nodeSelector": {"tier": "fast"}})), "new nodes do not have the label tier=fast"),
        (on_architecture("arm64"), "nodes of another architecture must be rented"),
        (spec(0, 0, spread("rack", "web", 1)), "new nodes do not have the label rack"),
        (spec(0, 0, pvc_volume("local")), "PersistentVolume local is tied to particular nodes"),
        (spec(0, 0, pvc_volume("missing")), "persistentvolumeclaim \"missing\" not found"),
        (spec(0, 0, json!({"schedulerName": "mine"})), "its scheduler \"mine\""),
    ] {
        let mut cluster = settled_cluster(json!({"memoryMiB": 512}), 1, &spec);
        let message = cluster.step().status.message;
        assert!(cluster.launched.is_empty() && message.contains(cause), "{message}");
    }
    assert_eq!(settled_cluster(json!({"max": 1}), 2, &spec_requesting(600, 0)).step().status.reason, "MaxNodesReached");
}

#[test]
fn a_declined_size_backs_off_without_blocking_other_sizes() {
    let mut cluster = settled_cluster(json!({}), 1, &spec_requesting(600, 0));
    cluster.deploy("large", 1, &spec_requesting(4000, 0));
    for delay in [15, 30] {
        cluster.now += 15;
        assert_eq!(cluster.step().status.reason, "Provisioning");
        cluster.view.machines[1].claim.state = ClaimState::Declined;
        cluster.view.machines[1].claim.message = "out of memory".to_owned();
        assert_eq!(cluster.step().status.reason, "Declined");
        let waiting = cluster.step();
        assert_eq!((waiting.status.reason, waiting.wake_at), ("BackingOff", Some(cluster.now + delay)));
        assert!(waiting.status.message.ends_with("out of memory"));
    }
    cluster.deploy("small", 1, &spec_requesting(600, 0));
    assert_eq!(cluster.step().scale_out.types_to_launch, cluster.launched[..1]);
}

#[test]
fn a_backoff_outlasts_the_declined_machine_that_fills_the_accounts_limit() {
    let mut cluster = FakeCluster::new(json!({}));
    let budget = crate::accounts::NodeBudget { limit: 1, used_elsewhere: 0, replaced_elsewhere: 0 };
    cluster.settings.limit_to_account(&crate::Options::default(), budget);
    cluster.deploy("web", 1, &spec_requesting(600, 0));
    cluster.step();
    let mut leaving = cluster.view.machines[0].clone();
    leaving.claim.state = ClaimState::Releasing;
    cluster.view.machines[0].claim.state = ClaimState::Declined;
    assert_eq!(cluster.step().status.reason, "Declined");
    for machines in [vec![leaving], Vec::new()] {
        cluster.view.machines = machines;
        assert_eq!(cluster.step().status.reason, "BackingOff");
    }
}

#[test]
fn a_terminating_pod_keeps_its_node_and_its_replacement_waits() {
    let mut cluster = settled_cluster(json!({"holdSeconds": 0, "cpus": 1}), 1, &spec(600, 0, pvc_volume("disk")));
    let deadline = cluster.now + 30;
    cluster.pod_mut("web-0").metadata.deletion_timestamp = time(deadline);
    let mut replaced = cluster.clone();
    replaced.deploy("next", 1, &spec_requesting(600, 0));
    assert!(replaced.step().steps.is_empty());
    cluster.settle();
    assert!(cluster.view.machines.is_empty() && cluster.now > deadline);
}

#[test]
fn an_empty_node_waits_for_the_hold_and_a_limited_time_for_logs() {
    for (node_with_logs, delay) in [("other", HOLD_SECONDS), ("n00", HOLD_SECONDS + LOG_WAIT_SECONDS)] {
        let mut cluster = settled_cluster(json!({}), 1, &spec_requesting(0, 0));
        let start = cluster.now;
        cluster.view.pods.all_mut().clear();
        cluster.view.nodes_with_unarchived_logs.insert(node_with_logs.to_owned());
        cluster.settle();
        assert_eq!((cluster.view.machines.len(), cluster.now - start), (0, delay));
    }
}

#[test]
fn an_empty_node_waits_a_limited_time_for_its_readers() {
    for (node_with_reader, delay) in [("other", HOLD_SECONDS), ("n00", HOLD_SECONDS + READER_WAIT_SECONDS)] {
        let mut cluster = settled_cluster(json!({}), 1, &spec_requesting(0, 0));
        let start = cluster.now;
        cluster.view.pods.all_mut().clear();
        cluster.view.nodes_with_readers.insert(node_with_reader.to_owned());
        cluster.settle();
        assert_eq!((cluster.view.machines.len(), cluster.now - start), (0, delay));
    }
}

#[test]
fn a_daemon_pod_with_a_pvc_is_stopped_before_its_node() {
    let mut cluster = FakeCluster::new(json!({}));
    cluster.add_daemon_set(&spec(0, 0, pvc_volume("disk")));
    cluster.deploy("web", 1, &spec_requesting(0, 0));
    cluster.settle();
    cluster.view.pods.all_mut().retain(|pod| is_daemon(pod));
    cluster.now = cluster.step().wake_at.unwrap();
    let steps: Vec<_> = (0..3).flat_map(|_| cluster.step().steps).collect();
    assert!(matches!(steps[..], [Step::Cordon(_), Step::StopDaemon(_), Step::Release(_)]), "{steps:?}");
}

/// Two nodes with two Pods each, which would fit on one node.
fn underused_cluster(spec: &Value) -> FakeCluster {
    let mut cluster = settled_cluster(json!({"podsPerNode": 2}), 4, spec);
    cluster.settings.pods_per_node = 8;
    cluster.step();
    cluster
}

#[test]
fn consolidation_evicts_one_replica_at_a_time_and_resumes_after_a_restart() {
    let mut cluster = underused_cluster(&spec_requesting(100, 0));
    cluster.now = cluster.step().wake_at.unwrap();
    assert!(matches!(cluster.step().steps[..], [Step::Cordon(_)]));
    let mut uncordoned = cluster.clone();
    uncordoned.node_mut("n00").spec = None;
    assert!(matches!(uncordoned.step().steps[..], [Step::Uncordon(_)]) && uncordoned.step().steps.is_empty());
    let mut busy = cluster.clone();
    busy.deploy("more", 2, &spec_requesting(700, 0));
    assert!(matches!(busy.step().steps[..], [Step::Uncordon(_)]), "new Pods cancel the drain");
    cluster.state = State::default();
    assert!(matches!(cluster.step().steps[..], [Step::Evict(_)]));
    cluster.settle();
    assert_eq!((cluster.pods_per_node(), cluster.evictions, cluster.launched.len()), (vec![4], 2, 2));
}

#[test]
fn consolidation_leaves_protected_pods_alone() {
    let changes: [fn(&mut Pod); 4] = [
        |pod| pod.metadata.owner_references = None,
        |pod| pod.metadata.owner_references.as_mut().unwrap()[0].kind = "Job".to_owned(),
        |pod| {
            pod.metadata.annotations =
                Some([("cluster-autoscaler.kubernetes.io/safe-to-evict".into(), "false".into())].into())
        },
        |pod| pod.status = None,
    ];
    let mut clusters = vec![
        underused_cluster(&spec(0, 0, json!({"volumes": [{"name": "v", "emptyDir": {}}]}))),
        underused_cluster(&spec_requesting(0, 0)),
    ];
    let budget =
        json!({"metadata": {"namespace": "ns"}, "spec": {"selector": {}}, "status": {"disruptionsAllowed": 0}});
    clusters[1].view.budgets.push(object(budget));
    for change in changes {
        let mut cluster = underused_cluster(&spec_requesting(0, 0));
        cluster.view.pods.all_mut().iter_mut().map(Arc::make_mut).for_each(change);
        clusters.push(cluster);
    }
    for (index, mut cluster) in clusters.into_iter().enumerate() {
        cluster.settle();
        assert_eq!((cluster.pods_per_node(), cluster.evictions), (vec![2, 2], 0), "case {index}");
    }
}

#[test]
fn a_node_that_stays_not_ready_is_removed() {
    let mut cluster = settled_cluster(json!({}), 1, &spec_requesting(0, 0));
    let start = cluster.now;
    let ready = &mut cluster.node_mut("n00").status.as_mut().unwrap().conditions.as_mut().unwrap()[0];
    (ready.status, ready.last_transition_time) = ("Unknown".to_owned(), time(start));
    cluster.now = cluster.step().wake_at.unwrap();
    assert_eq!((cluster.step().status.reason, cluster.now - start), ("MachineLost", 60));
}

#[test]
fn a_node_that_is_not_ready_is_kept_while_the_server_recovers() {
    for is_server_recovering in [true, false] {
        let mut cluster = settled_cluster(json!({}), 1, &spec_requesting(0, 0));
        cluster.settings.is_server_recovering = is_server_recovering;
        let since = time(cluster.now - 600);
        let ready = &mut cluster.node_mut("n00").status.as_mut().unwrap().conditions.as_mut().unwrap()[0];
        ready.status = "Unknown".to_owned();
        ready.last_transition_time = since;
        assert_eq!(cluster.step().status.reason != "MachineLost", is_server_recovering);
    }
}

#[test]
fn a_rented_node_is_removed_if_it_is_unhealthy_but_not_if_it_is_unreachable() {
    for (status, is_removed) in [("False", true), ("Unknown", false)] {
        let mut cluster = settled_cluster(json!({}), 1, &spec_requesting(0, 0));
        cluster.view.rented_nodes.insert("n00".to_owned());
        let since = time(cluster.now - 600);
        let ready = &mut cluster.node_mut("n00").status.as_mut().unwrap().conditions.as_mut().unwrap()[0];
        (ready.status, ready.last_transition_time) = (status.to_owned(), since);
        assert_eq!(cluster.step().status.reason == "MachineLost", is_removed, "Ready={status}");
    }
}

#[test]
fn an_account_limits_the_number_and_size_of_nodes() {
    let mut cluster = FakeCluster::new(json!({"cpus": 64, "memoryMiB": 1_000_000}));
    cluster.deploy("web", 3, &spec_requesting(3000, 0));
    for (used_elsewhere, nodes, reason) in
        [(3, 0, "AccountLimitReached"), (1, 2, "AccountLimitReached"), (0, 3, "Steady")]
    {
        let budget = crate::accounts::NodeBudget { limit: 3, used_elsewhere, replaced_elsewhere: 0 };
        cluster.settings.limit_to_account(&crate::Options::default(), budget);
        cluster.settle();
        assert_eq!(cluster.launched, vec![amd64("4cpu-8192Mi-20480Mi"); nodes]);
        assert_eq!(cluster.step().status.reason, reason);
    }
}

fn on_architecture(name: &str) -> Value {
    spec(600, 0, json!({"nodeSelector": {"kubernetes.io/arch": name}}))
}

#[test]
fn a_pod_gets_the_default_architecture_unless_it_selects_another() {
    use Architecture::{Amd64, Arm64};
    for (offered, specs, expected) in [
        ([Amd64, Arm64], vec![spec_requesting(600, 0)], vec![Amd64]),
        ([Arm64, Amd64], vec![spec_requesting(600, 0)], vec![Arm64]),
        ([Amd64, Arm64], vec![on_architecture("arm64")], vec![Arm64]),
        ([Amd64, Arm64], vec![on_architecture("arm64"), on_architecture("amd64")], vec![Amd64, Arm64]),
        ([Amd64, Arm64], vec![spec_requesting(600, 0), on_architecture("arm64")], vec![Amd64, Arm64]),
    ] {
        let mut cluster = FakeCluster::new(json!({}));
        cluster.settings.architectures = offered.into();
        for (index, spec) in specs.iter().enumerate() {
            cluster.deploy(&format!("app{index}"), 1, spec);
        }
        cluster.settle();
        let mut launched: Vec<_> = cluster.launched.iter().map(|launched| launched.architecture).collect();
        launched.sort();
        assert_eq!((launched, cluster.pending_pod_count()), (expected, 0), "{offered:?} {specs:?}");
    }
}

#[test]
fn a_declined_architecture_neither_delays_nor_is_replaced_by_the_other() {
    let mut cluster = FakeCluster::new(json!({}));
    cluster.settings.architectures = vec![Architecture::Arm64, Architecture::Amd64];
    cluster.deploy("any", 1, &spec_requesting(100, 0));
    cluster.step();
    cluster.view.machines[0].claim.state = ClaimState::Declined;
    cluster.step();
    assert!(cluster.step().scale_out.types_to_launch.is_empty(), "the Pod's image may exist only for the default");
    cluster.deploy("pinned", 1, &on_architecture("amd64"));
    assert_eq!(cluster.step().scale_out.types_to_launch, [amd64("1cpu-512Mi-20480Mi")]);
}

#[test]
fn a_daemon_set_of_the_default_architecture_does_not_move_a_pod_to_the_other() {
    let mut cluster = FakeCluster::new(json!({"cpus": 1}));
    cluster.settings.architectures = vec![Architecture::Amd64, Architecture::Arm64];
    cluster.add_daemon_set(&on_architecture("amd64"));
    cluster.deploy("any", 1, &spec_requesting(600, 0));
    cluster.settle();
    assert!(cluster.launched.iter().all(|launched| launched.architecture == Architecture::Amd64));
}
