//! Examples of scaling decisions.

use super::world::*;
use super::*;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::{Value, json};

fn plain(cpu_milli: u32, memory_mib: u32) -> Value {
    spec(cpu_milli, memory_mib, json!({}))
}

fn settled(nodes: Value, replicas: usize, spec: &Value) -> World {
    let mut world = World::new(nodes);
    world.deploy("web", replicas, spec);
    world.settle();
    world
}

fn time(seconds: i64) -> Option<Time> {
    Some(Time(jiff::Timestamp::from_second(seconds).unwrap()))
}

#[test]
fn exactly_the_needed_nodes_start() {
    for (nodes, replicas, spec, loads) in [
        (json!({}), 3, spec(0, 0, affinity("podAntiAffinity", "web")), vec![1, 1, 1]),
        (json!({}), 3, plain(400, 0), vec![2, 1]),
        (json!({}), 9, plain(0, 0), vec![8, 1]),
        (json!({"podsPerNode": 2}), 4, plain(0, 0), vec![2, 2]),
        (json!({"podsPerNode": 2, "max": 2}), 6, plain(100, 10), vec![3, 3]),
        (json!({"podsPerNode": 1}), 3, spec(0, 0, claim("disk")), vec![3]),
    ] {
        let world = settled(nodes.clone(), replicas, &spec);
        assert_eq!((world.launched.len(), world.loads()), (loads.len(), loads), "{nodes} {spec}");
    }
}

#[test]
fn a_node_has_room_for_the_pods_that_share_a_claim_and_for_a_rolling_update() {
    for (nodes, replicas, size) in [
        (json!({}), 1, "1cpu-1024Mi-20480Mi"),
        (json!({}), 4, "2cpu-2048Mi-20480Mi"),
        (json!({"memoryMiB": 512}), 1, "1cpu-512Mi-20480Mi"),
    ] {
        let world = settled(nodes, replicas, &spec(0, 256, claim("disk")));
        assert_eq!(world.loads(), [replicas]);
        assert_eq!(world.launched, [NodeSize::from_label(size).unwrap()]);
    }
}

#[test]
fn a_node_is_sized_for_its_pod() {
    let scratch = json!({"containers": [{"resources": {"requests": {"ephemeral-storage": "30Gi"}}}]});
    for (nodes, spec, size) in [
        (json!({}), plain(1000, 421), "1cpu-512Mi-20480Mi"),
        (json!({}), plain(0, 422), "1cpu-1024Mi-20480Mi"),
        (json!({}), plain(1500, 0), "2cpu-2048Mi-20480Mi"),
        (json!({}), scratch, "1cpu-512Mi-204800Mi"),
        (json!({"cpus": 1, "diskMiB": 999_999}), plain(0, 5000), "1cpu-8192Mi-204800Mi"),
    ] {
        assert_eq!(settled(nodes, 1, &spec).launched, [NodeSize::from_label(size).unwrap()]);
    }
}

#[test]
fn daemon_sets_count_with_their_defaulted_requests() {
    let limits = json!([{"type": "Container", "defaultRequest": {"cpu": "300m"}}]);
    for (resources, nodes) in
        [(json!({"requests": {"cpu": "200m"}}), 1), (json!({"limits": {"cpu": "100m"}}), 1), (json!({}), 2)]
    {
        let mut world = World::new(json!({}));
        world.view.limit_ranges.push(object(json!({"metadata": {"namespace": "ns"}, "spec": {"limits": limits}})));
        world.add_daemon_set(&json!({"containers": [{"resources": resources}]}));
        assert!(world.step().steps.is_empty());
        world.deploy("web", 2, &plain(400, 0));
        assert_eq!(world.step().scale_out.launch.len(), nodes, "{resources}");
    }
}

#[test]
fn a_pod_that_no_node_helps_gets_an_explanation_and_no_node() {
    for (spec, cause) in [
        (plain(0, 422), "it requests memory 422Mi, but the largest node has 421Mi left"),
        (plain(4001, 0), "--max-node-cpus"),
        (spec(0, 0, json!({"nodeSelector": {"tier": "fast"}})), "new nodes do not have the label tier=fast"),
        (spec(0, 0, spread("rack", "web", 1)), "new nodes do not have the label rack"),
        (spec(0, 0, claim("local")), "PersistentVolume local is tied to particular nodes"),
        (spec(0, 0, claim("missing")), "persistentvolumeclaim \"missing\" not found"),
        (spec(0, 0, json!({"schedulerName": "mine"})), "its scheduler \"mine\""),
    ] {
        let mut world = settled(json!({"memoryMiB": 512}), 1, &spec);
        let message = world.step().status.message;
        assert!(world.launched.is_empty() && message.contains(cause), "{message}");
    }
    assert_eq!(settled(json!({"max": 1}), 2, &plain(600, 0)).step().status.reason, "MaxNodesReached");
}

#[test]
fn a_declined_size_backs_off_without_blocking_other_sizes() {
    let mut world = settled(json!({}), 1, &plain(600, 0));
    world.deploy("large", 1, &plain(4000, 0));
    for delay in [15, 30] {
        world.now += 15;
        assert_eq!(world.step().status.reason, "Provisioning");
        world.view.machines[1].claim.state = ClaimState::Declined;
        world.view.machines[1].claim.message = "out of memory".to_owned();
        assert_eq!(world.step().status.reason, "Declined");
        let waiting = world.step();
        assert_eq!((waiting.status.reason, waiting.wake_at), ("BackingOff", Some(world.now + delay)));
        assert!(waiting.status.message.ends_with("out of memory"));
    }
    world.deploy("small", 1, &plain(600, 0));
    assert_eq!(world.step().scale_out.launch, world.launched[..1]);
}

#[test]
fn a_terminating_pod_keeps_its_node_and_its_replacement_waits() {
    let mut world = settled(json!({"holdSeconds": 0, "cpus": 1}), 1, &spec(600, 0, claim("disk")));
    let deadline = world.now + 30;
    world.pod_mut("web-0").metadata.deletion_timestamp = time(deadline);
    let mut replaced = world.clone();
    replaced.deploy("next", 1, &plain(600, 0));
    assert!(replaced.step().steps.is_empty());
    world.settle();
    assert!(world.view.machines.is_empty() && world.now > deadline);
}

#[test]
fn an_empty_node_waits_for_the_hold_and_a_limited_time_for_logs() {
    for (unsaved, delay) in [("other", HOLD), ("n00", HOLD + LOG_WAIT_SECONDS)] {
        let mut world = settled(json!({}), 1, &plain(0, 0));
        let start = world.now;
        world.view.pods.clear();
        world.view.unsaved_logs.insert(unsaved.to_owned());
        world.settle();
        assert_eq!((world.view.machines.len(), world.now - start), (0, delay));
    }
}

#[test]
fn a_daemon_with_a_claim_is_stopped_before_its_node() {
    let mut world = World::new(json!({}));
    world.add_daemon_set(&spec(0, 0, claim("disk")));
    world.deploy("web", 1, &plain(0, 0));
    world.settle();
    world.view.pods.retain(|pod| is_daemon(pod));
    world.now = world.step().wake_at.unwrap();
    let steps: Vec<_> = (0..3).flat_map(|_| world.step().steps).collect();
    assert!(matches!(steps[..], [Step::Cordon(_), Step::StopDaemon(_), Step::Release(_)]), "{steps:?}");
}

/// Two nodes with two Pods each, which would fit on one node.
fn underused(spec: &Value) -> World {
    let mut world = settled(json!({"podsPerNode": 2}), 4, spec);
    world.settings.pods_per_node = 8;
    world.step();
    world
}

#[test]
fn consolidation_evicts_one_replica_at_a_time_and_resumes_after_a_restart() {
    let mut world = underused(&plain(100, 0));
    world.now = world.step().wake_at.unwrap();
    assert!(matches!(world.step().steps[..], [Step::Cordon(_)]));
    let mut uncordoned = world.clone();
    uncordoned.node_mut("n00").spec = None;
    assert!(matches!(uncordoned.step().steps[..], [Step::Uncordon(_)]) && uncordoned.step().steps.is_empty());
    let mut busy = world.clone();
    busy.deploy("more", 2, &plain(700, 0));
    assert!(matches!(busy.step().steps[..], [Step::Uncordon(_)]), "new Pods cancel the drain");
    world.state = State::default();
    assert!(matches!(world.step().steps[..], [Step::Evict(_)]));
    world.settle();
    assert_eq!((world.loads(), world.evictions, world.launched.len()), (vec![4], 2, 2));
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
    let mut worlds =
        vec![underused(&spec(0, 0, json!({"volumes": [{"name": "v", "emptyDir": {}}]}))), underused(&plain(0, 0))];
    let budget =
        json!({"metadata": {"namespace": "ns"}, "spec": {"selector": {}}, "status": {"disruptionsAllowed": 0}});
    worlds[1].view.budgets.push(object(budget));
    for change in changes {
        let mut world = underused(&plain(0, 0));
        world.view.pods.iter_mut().map(Arc::make_mut).for_each(change);
        worlds.push(world);
    }
    for (index, mut world) in worlds.into_iter().enumerate() {
        world.settle();
        assert_eq!((world.loads(), world.evictions), (vec![2, 2], 0), "case {index}");
    }
}

#[test]
fn a_node_that_stays_not_ready_is_removed() {
    let mut world = settled(json!({}), 1, &plain(0, 0));
    let start = world.now;
    let ready = &mut world.node_mut("n00").status.as_mut().unwrap().conditions.as_mut().unwrap()[0];
    (ready.status, ready.last_transition_time) = ("Unknown".to_owned(), time(start));
    world.now = world.step().wake_at.unwrap();
    assert_eq!((world.step().status.reason, world.now - start), ("MachineLost", 60));
}

#[test]
fn an_account_limits_the_number_and_size_of_nodes() {
    let mut world = World::new(json!({"cpus": 64, "memoryMiB": 1_000_000}));
    world.deploy("web", 3, &plain(3000, 0));
    for (used_elsewhere, nodes, reason) in
        [(3, 0, "AccountLimitReached"), (1, 2, "AccountLimitReached"), (0, 3, "Steady")]
    {
        let budget = crate::accounts::NodeBudget { limit: 3, used_elsewhere };
        world.settings.limit_to_account(&crate::Options::default(), budget);
        world.settle();
        assert_eq!(world.launched, vec![NodeSize::from_label("4cpu-8192Mi-20480Mi").unwrap(); nodes]);
        assert_eq!(world.step().status.reason, reason);
    }
}
