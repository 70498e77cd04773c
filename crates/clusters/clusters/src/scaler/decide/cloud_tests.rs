//! Tests of the decisions for cloud nodes, which have real types and are billed.

use super::fake_cluster::{FakeCluster, object, spec};
use super::*;
use compute_api::pricing::{Bill, Offering, Price};
use node_api::Architecture::{self, Amd64, Arm64};
use node_api::size::NodeSize;
use serde_json::{Value, json};

fn offering(name: &str, architecture: Architecture, cpus: u32, memory_gib: u32, micros_per_hour: u64) -> Offering {
    let size = NodeSize { cpus, memory_mib: memory_gib << 10, disk_mib: 40 << 10 };
    Offering::new(name, architecture, size, Price::new(micros_per_hour, "EUR", 3600, 3600))
}

/// The order of the prices differs from that of the sizes.
fn offerings() -> Vec<Offering> {
    vec![
        offering("arm", Arm64, 2, 4, 5000),
        offering("shared", Amd64, 2, 4, 6000),
        offering("large", Amd64, 4, 8, 9000),
        offering("fast", Amd64, 1, 2, 10_000),
        offering("huge", Amd64, 16, 32, 50_000),
    ]
}

fn cloud_cluster(nodes: Value) -> FakeCluster {
    let mut cluster = FakeCluster::new(nodes.clone());
    let spec = object::<api::ClusterSpec>(json!({"nodes": nodes}));
    cluster.settings.use_offerings(&offerings(), &crate::Options::default(), &spec);
    cluster
}

fn launched_names(cluster: &FakeCluster) -> Vec<String> {
    let name_of = |launched: &MachineType| {
        let is_same = |offering: &Offering| {
            offering.node_size() == launched.size && offering.architecture == launched.architecture
        };
        offerings().into_iter().find(is_same).unwrap().name
    };
    cluster.launched.iter().map(name_of).collect()
}

#[test]
fn a_pod_gets_the_cheapest_type_that_fits() {
    let on_arm = json!({"nodeSelector": {"kubernetes.io/arch": "arm64"}});
    let cases: [(Value, Value, &[&str]); 6] = [
        (json!({}), spec(100, 64, json!({})), &["shared"]),
        (json!({}), spec(100, 64, on_arm), &["arm"]),
        // The distribution needs a part of the 4 GiB.
        (json!({}), spec(100, 3800, json!({})), &["large"]),
        (json!({}), spec(8000, 64, json!({})), &[]),
        (json!({"memoryMiB": 4096}), spec(100, 64, json!({})), &["shared"]),
        (json!({"cpus": 8}), spec(8000, 64, json!({})), &["huge"]),
    ];
    for (nodes, pod, expected) in cases {
        let mut cluster = cloud_cluster(nodes);
        cluster.deploy("web", 1, &pod);
        cluster.settle();
        assert_eq!(launched_names(&cluster), expected, "{pod}");
    }
}

/// Runs a Job of `job_seconds` every `period_seconds` for a day, and returns the hours that are billed.
fn billed_hours(period_seconds: i64, job_seconds: i64) -> u64 {
    const TICK_SECONDS: usize = 10;
    let offering = &offerings()[1];
    let mut cluster = cloud_cluster(json!({}));
    let start = cluster.now;
    let mut cost_micros = 0;
    for elapsed in (0..24 * 3600).step_by(TICK_SECONDS) {
        cluster.now = start + elapsed;
        if elapsed % period_seconds == 0 {
            cluster.deploy("job", 1, &spec(100, 64, json!({})));
        } else if elapsed % period_seconds == job_seconds {
            cluster.view.pods.all_mut().clear();
        }
        cluster.join_node(0);
        for step in cluster.step().steps {
            if let Step::Release(claim) = step {
                cost_micros += cluster.view.bills.remove(&claim.node).unwrap().cost_micros(cluster.now);
            }
        }
        for machine in &cluster.view.machines {
            cluster.view.bills.entry(machine.claim.node.clone()).or_insert_with(|| Bill::new(offering, cluster.now));
        }
    }
    cost_micros += cluster.view.bills.values().map(|bill| bill.cost_micros(cluster.now)).sum::<u64>();
    cost_micros / offering.price.micros_per_hour
}

#[test]
fn an_idle_node_stays_for_the_hour_that_is_paid_and_no_longer() {
    assert_eq!(billed_hours(300, 30), 24);
    assert_eq!(billed_hours(6 * 3600, 30), 4);
}
