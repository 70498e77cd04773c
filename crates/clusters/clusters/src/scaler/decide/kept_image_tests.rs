//! Tests the replacement of nodes that cannot mount the images which the host has kept for a wake.

use super::fake_cluster::*;
use super::*;
use crate::scaler::kept_images;
use async_trait::async_trait;
use compute_api::image_keeper::{ImageKeeper, KeepError, RunningImage};
use node_api::kernel::{LACKS_EROFS, LACKS_NBD};
use scheduling::pods::node_of;
use serde_json::json;
use std::collections::BTreeSet;

/// Has the images of the ReplicaSet `web`.
struct Keeper;

#[async_trait]
impl ImageKeeper for Keeper {
    async fn keep(&self, _: &str, _: Vec<RunningImage>) -> Result<(), KeepError> {
        Ok(())
    }

    async fn release(&self, _: &str, _: BTreeSet<String>) -> std::io::Result<bool> {
        Ok(false)
    }

    async fn find_on_host(&self, _: &str, revisions: BTreeSet<String>) -> std::io::Result<BTreeSet<String>> {
        Ok(revisions.into_iter().filter(|revision| revision == "web//").collect())
    }
}

fn set_condition(cluster: &mut FakeCluster, node: &str, condition: &str) {
    let conditions = cluster.node_mut(node).status.get_or_insert_default().conditions.get_or_insert_default();
    conditions.push(test_support::from_value(json!({"type": condition, "status": "True"})).unwrap());
}

/// Returns a cluster at its limit of one node. That node lacks EROFS, and has failed to pull the image of `app`.
fn cluster_with_failed_pull(app: &str) -> FakeCluster {
    let mut cluster = FakeCluster::new(json!({"max": 1}));
    cluster.deploy(app, 1, &spec(0, 0, json!({})));
    cluster.deploy("other", 1, &spec(0, 0, json!({})));
    cluster.settle();
    set_condition(&mut cluster, "n00", LACKS_EROFS);
    let container = json!({"name": "main", "state": {"waiting": {"reason": "RegistryUnavailable"}}});
    let status = json!({"phase": "Pending", "containerStatuses": [container]});
    cluster.pod_mut(&format!("{app}-0")).status = Some(test_support::from_value(status).unwrap());
    cluster
}

/// Runs 20 decisions, and returns the last status. The first `unsuitable_count` new nodes lack NBD.
async fn run(cluster: &mut FakeCluster, unsuitable_count: usize) -> Status {
    let mut status = Status::default();
    for _ in 0..20 {
        cluster.view.pods_needing_kept_images = kept_images::find_pods(&Keeper, "shop", &cluster.view).await;
        status = cluster.step().status;
        let index = cluster.launched.len() - 1;
        if cluster.join_node(0) && index <= unsuitable_count {
            set_condition(cluster, &format!("n{index:02}"), LACKS_NBD);
        }
    }
    status
}

fn nodes_of_pods(cluster: &FakeCluster) -> Vec<&str> {
    cluster.view.pods.all().iter().map(|pod| node_of(pod)).collect()
}

#[tokio::test]
async fn pods_move_to_the_first_node_that_can_mount_images_even_at_the_node_limit() {
    let mut cluster = cluster_with_failed_pull("web");
    assert_eq!(run(&mut cluster, 1).await.reason, "Steady");
    assert_eq!(nodes_of_pods(&cluster), ["n02", "n02"]);
    assert_eq!((cluster.view.machines.len(), cluster.evictions), (1, 2));
    assert_eq!(cluster.state, State::default());
}

#[tokio::test]
async fn unsuitable_nodes_delay_the_next_one_but_never_end_the_search() {
    let mut cluster = cluster_with_failed_pull("web");
    assert_eq!(run(&mut cluster, usize::MAX).await.reason, "UnsuitableKernel");
    assert_eq!(nodes_of_pods(&cluster), ["n00", "n00"]);
    assert_eq!((cluster.launched.len(), cluster.view.machines.len(), cluster.evictions), (4, 1, 0));

    for (attempt, delay) in [30, 60, 120, 240, 480, 960, 1800, 1800].into_iter().enumerate() {
        assert_eq!(cluster.step().wake_at, Some(cluster.now + delay));
        cluster.now += delay - 1;
        run(&mut cluster, usize::MAX).await;
        assert_eq!(cluster.launched.len(), 4 + attempt);
        cluster.now += 1;
        assert_eq!(run(&mut cluster, usize::MAX).await.reason, "UnsuitableKernel");
        assert_eq!((cluster.launched.len(), cluster.view.machines.len()), (5 + attempt, 1));
    }
    cluster.now += 1800;
    assert_eq!(run(&mut cluster, 0).await.reason, "Steady");
    assert_eq!(nodes_of_pods(&cluster), ["n12", "n12"]);
    assert_eq!(cluster.state, State::default());
}

#[tokio::test]
async fn only_a_failed_pull_of_a_kept_image_replaces_a_node() {
    let never_slept = cluster_with_failed_pull("new");
    let mut still_pulling = cluster_with_failed_pull("web");
    still_pulling.pod_mut("web-0").status.get_or_insert_default().container_statuses = None;
    for mut cluster in [never_slept, still_pulling] {
        assert_eq!(run(&mut cluster, 0).await.reason, "Steady");
        assert_eq!(cluster.launched.len(), 1);
    }
}
