//! Tests an account's limits on clusters, nodes and stored bytes, and the history of a cluster's node count.
//!
//! `annotate` sets a limit on the account's Workspace object. Nodes are counted by their NodeClaims, each of which
//! requests one node. Essential writes may exceed the byte limit by a *reserve*, which is 1 MiB here. Events may use
//! half of it. `owner` issues a certificate to the cluster's owner, and returns a client and the serial number.

use super::*;
use api::account::{MAX_CLUSTERS_ANNOTATION, MAX_NODES_ANNOTATION, MAX_STORED_BYTES_ANNOTATION, account_of};
use futures_util::future::join_all;
use std::time::Duration;
use test_support::WAIT_TIMEOUT;

fn claim(cluster: &str, name: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"clusterName": "ci", "logicalCluster": cluster, "nodeName": name,
        "podCidr": "10.244.0.0/24", "cpus": 1, "memoryMiB": 512}})
}

fn config_map(name: &str, bytes: usize) -> Value {
    json!({"metadata": {"name": name}, "data": {"value": "x".repeat(bytes)}})
}

/// Returns the bytes stored in all clusters of the account that owns `cluster`.
async fn stored_bytes(env: &TestServer, cluster: &str) -> u64 {
    env.server.registry().account_usage(account_of(cluster).unwrap()).await.unwrap().usage.stored_bytes
}

/// Sends 20 creates at once and returns how many succeeded. The others must fail with `message`.
async fn create_concurrently(
    client: &impl Transport,
    path: &str,
    object: impl Fn(&str) -> Value,
    message: &str,
) -> usize {
    let responses = join_all((0..20).map(|number| post(client, path, object(&format!("n{number}"))))).await;
    let (created, refused): (Vec<_>, Vec<_>) = responses.iter().partition(|response| response.status == 201);
    refused.iter().for_each(|response| response.expect_error(403, message));
    created.len()
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_and_node_limits_hold_under_concurrency_and_restarts() {
    let env = start().await;
    let cluster = create_cluster(&env, ALICE, "ci").await;
    annotate(&env, ALICE, MAX_CLUSTERS_ANNOTATION, "4").await.expect(200);
    annotate(&env, ALICE, MAX_NODES_ANNOTATION, "2").await.expect(200);
    let (clusters, claims) = (in_workspace(ALICE, "clusters"), in_workspace(ALICE, "nodeclaims"));
    let admin = env.admin("root").await;
    assert_eq!(create_concurrently(&admin, &clusters, named, "maximum of 4 cluster").await, 3);
    assert_eq!(create_concurrently(&admin, &claims, |name| claim(&cluster, name), "maximum of 2 node").await, 2);
    let replacement = |name: &str| {
        let mut claim = claim(&cluster, &format!("new-{name}"));
        claim["metadata"]["annotations"] = json!({api::market::REPLACES_ANNOTATION: "old"});
        claim
    };
    assert_eq!(create_concurrently(&admin, &claims, replacement, "maximum of 2 node").await, 2);

    let env = restart(env).await;
    let admin = env.admin("root").await;
    post(&admin, &clusters, named("more")).await.expect(403);
    post(&admin, &clusters, named("ci")).await.expect(409);
    delete(&admin, &claims).await;
    post(&admin, &claims, claim(&cluster, "more")).await.expect(201);
    create_cluster(&env, BOB, "ci").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_bytes_are_shared_by_an_accounts_clusters() {
    let env = start().await;
    let (first, second) = (create_cluster(&env, ALICE, "a").await, create_cluster(&env, ALICE, "b").await);
    annotate(&env, ALICE, MAX_STORED_BYTES_ANNOTATION, "1Mi").await.expect(200);
    let (client, _) = owner(&env, ALICE, &first).await;
    let large = |name: &str| config_map(name, 100_000);
    assert_eq!(create_concurrently(&client, CONFIG_MAPS, large, "limit of 1Mi for stored objects").await, 10);

    // Objects still count after their CRD has been force-deleted.
    post(&client, CRDS, workspace_crd()).await.expect(201);
    post(&client, WORKSPACES, config_map("orphan", 10_000)).await.expect(201);
    let crd = format!("{CRDS}/workspaces.tenancy.kcp.io");
    delete(&client, &crd).await;
    remove_finalizers(&client, &crd).await;

    let counted = stored_bytes(&env, &first).await;
    let env = restart(env).await;
    assert_eq!(stored_bytes(&env, &first).await, counted, "the recount after a restart should match");
    let path = format!("/clusters/{second}{CONFIG_MAPS}");
    post(&controller(&env), &path, large("more")).await.expect_error(403, "limit of 1Mi");
    env.server.registry().purge_logical_cluster(&first).await.unwrap();
    assert_eq!(stored_bytes(&env, &second).await, 0);
    post(&controller(&env), &path, large("more")).await.expect(201);
}

#[tokio::test]
async fn an_account_far_over_its_limit_can_delete_and_renew_leases() {
    let env = start().await;
    let cluster = create_cluster(&env, ALICE, "ci").await;
    let (client, _) = owner(&env, ALICE, &cluster).await;
    for name in ["a", "b", "c"] {
        let mut object = config_map(name, 800_000);
        object["metadata"]["finalizers"] = json!(["example.com/first", "example.com/second"]);
        post(&client, CONFIG_MAPS, object).await.expect(201);
    }
    let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
    let lease = |time| json!({"metadata": {"name": "node"}, "spec": {"renewTime": time}});
    post(&client, leases, lease("2026-01-01T00:00:00.000000Z")).await.expect(201);
    post(&client, "/api/v1/nodes", named("node")).await.expect(201);
    annotate(&env, ALICE, MAX_STORED_BYTES_ANNOTATION, "0").await.expect(200);

    // Usage now exceeds even the reserve. Only deletions, writes that add no bytes, and status updates from controllers
    // should succeed.
    post(&client, CONFIG_MAPS, named("small")).await.expect_error(403, "limit of 0");
    send(&client, "PATCH", &format!("{leases}/node"), lease("2026-01-01T00:00:10.123456Z")).await.expect(200);
    let status = json!({"status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}});
    let node = format!("/clusters/{cluster}/api/v1/nodes/node/status");
    send(&client, "PATCH", &node, status.clone()).await.expect_error(403, "limit of 0");
    send(&controller(&env), "PATCH", &node, status).await.expect(200);
    for name in ["a", "b", "c"] {
        let path = format!("{CONFIG_MAPS}/{name}");
        delete(&client, &path).await;
        let patch = json!({"metadata": {"finalizers": ["example.com/second"]}});
        send(&client, "PATCH", &format!("{path}?fieldManager=other"), patch).await.expect(200);
        remove_finalizers(&client, &path).await;
    }
    // The deletions have freed the reserve, which Nodes may use.
    post(&client, "/api/v1/nodes", named("uses-the-reserve")).await.expect(201);
}

#[tokio::test]
async fn events_count_until_they_expire() {
    let options = Options { event_lifetime: Duration::from_millis(1), ..Options::default() };
    let env = start_with(builder(Arc::new(store::Memory::default()), options).await).await;
    let cluster = create_cluster(&env, ALICE, "ci").await;
    annotate(&env, ALICE, MAX_STORED_BYTES_ANNOTATION, "0").await.expect(200);
    let event = |name: &str| {
        json!({"metadata": {"name": name}, "message": "x".repeat(100_000),
            "involvedObject": {"kind": "Pod", "name": "web", "namespace": "default"}})
    };
    let path = format!("/clusters/{cluster}/api/v1/namespaces/default/events");
    assert_eq!(
        create_concurrently(&controller(&env), &path, event, "limit of 0").await,
        5,
        "five Events should fit in half of the reserve"
    );
    let refunded = async {
        while stored_bytes(&env, &cluster).await > 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        env.shutdown.trigger();
    };
    let expiry = async { tokio::join!(refunded, env.server.expire_events(&env.shutdown)) };
    tokio::time::timeout(WAIT_TIMEOUT, expiry).await.unwrap();
}

#[tokio::test]
async fn node_history_follows_joined_claims_and_survives_a_restart() {
    let env = start().await;
    let (cluster, other) = (create_cluster(&env, ALICE, "ci").await, create_cluster(&env, BOB, "ci").await);
    let (admin, claims) = (env.admin("root").await, in_workspace(ALICE, "nodeclaims"));
    for (name, phase) in [("a", "Joined"), ("b", "Failed"), ("c", "Joined")] {
        post(&admin, &claims, claim(&cluster, name)).await.expect(201);
        send(&admin, "PATCH", &format!("{claims}/{name}/status"), json!({"status": {"phase": phase}}))
            .await
            .expect(200);
    }
    let env = restart(env).await;
    delete(&controller(&env), &claims).await;
    let history = env.server.accounts().node_history(&cluster).await.unwrap();
    // Two nodes joined and were deleted. Reading the history appends a sample for the current time.
    assert_eq!(history.samples.iter().map(|sample| sample.nodes).collect::<Vec<_>>(), [1, 2, 1, 0, 0]);
    assert_eq!(env.server.accounts().node_history(&other).await.unwrap().samples, []);
}
