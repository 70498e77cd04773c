//! Tests that revoking a certificate, suspending (denying) an account or stopping a cluster rejects new requests and
//! ends open watches.
//!
//! The user who owns a cluster gets *owner certificates*, which the server records by serial number. The helper `owner`
//! issues one, and returns a client and the serial number. `owner_transport` is an in-process client for the same user.

use super::*;
use crate::support::{CREDENTIAL_LIFETIME, get};
use api::account::{Denial, OWNERS_GROUP};
use controller_runtime::Body;
use http_body_util::BodyExt as _;
use test_support::WAIT_TIMEOUT;

pub(super) async fn watch(client: &impl Transport) -> Body {
    let request = http::Request::get("/api/v1/secrets?watch=true").body(bytes::Bytes::new()).unwrap();
    let response = client.send(request).await.unwrap();
    assert_eq!(response.status(), 200);
    response.into_body()
}

pub(super) async fn wait_for_end(watch: Body) {
    // A closed connection ends the body with an error.
    let _ = tokio::time::timeout(WAIT_TIMEOUT, watch.collect()).await.expect("the watch should end");
}

/// Asserts that a watch on Secrets still delivers events, by creating a Secret.
async fn assert_open(client: &impl Transport, mut watch: Body) {
    post(client, "/api/v1/namespaces/default/secrets", named("new")).await.expect(201);
    let frame = tokio::time::timeout(WAIT_TIMEOUT, watch.frame()).await.unwrap().unwrap().unwrap();
    assert!(String::from_utf8_lossy(frame.data_ref().unwrap()).contains("ADDED"));
}

/// Makes the default ServiceAccount a cluster administrator, and returns a token for it.
pub(super) async fn service_account_token(client: &impl Transport) -> String {
    let binding = json!({"metadata": {"name": "default-admin"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "ServiceAccount", "name": "default", "namespace": "default"}]});
    post(client, "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", binding).await.expect(201);
    let issued = post(client, "/api/v1/namespaces/default/serviceaccounts/default/token", json!({"spec": {}})).await;
    issued.expect(201)["status"]["token"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn revoking_a_certificate_affects_only_its_connections_and_is_durable() {
    let env = start().await;
    let (accounts, cluster) = (env.server.accounts(), create_cluster(&env, ALICE, "ci").await);
    let (credential, record) =
        accounts.issue_certificate(&cluster, ALICE, Some(CREDENTIAL_LIFETIME), "a").await.unwrap();
    let (idle, watching) = (env.with_certificate(&credential), env.with_certificate(&credential));
    let (other, _) = owner(&env, ALICE, &cluster).await;
    get(&idle, CONFIG_MAPS).await.expect(200);
    let (revoked_watch, other_watch) = (watch(&watching).await, watch(&other).await);

    // Revoking returns false in another cluster. In the right one, it is idempotent and ignores the serial's case.
    assert!(!accounts.revoke_certificate(&create_cluster(&env, BOB, "ci").await, &record.serial).await.unwrap());
    for _ in 0..2 {
        assert!(accounts.revoke_certificate(&cluster, &record.serial.to_uppercase()).await.unwrap());
    }
    get(&idle, CONFIG_MAPS).await.expect(401);
    wait_for_end(revoked_watch).await;
    assert_open(&other, other_watch).await;

    let env = restart(env).await;
    get(&env.with_certificate(&credential), CONFIG_MAPS).await.expect(401);
    let records = env.server.accounts().certificates(&cluster).await.unwrap();
    let summary: Vec<_> = records.iter().map(|record| (record.revoked_at.is_some(), record.no_expiry)).collect();
    assert_eq!(summary, [(true, false), (false, true)]);
}

#[tokio::test]
async fn an_owner_certificate_without_a_record_is_refused() {
    let env = start().await;
    let cluster = create_cluster(&env, ALICE, "ci").await;
    // These certificates name the owners group, but the server has not recorded them. In `root`, which no account owns,
    // the group has no meaning, so the user is authenticated but has no permissions.
    get(&env.user(&cluster, ALICE, &[OWNERS_GROUP]).await, CONFIG_MAPS).await.expect(401);
    get(&env.user("root", ALICE, &[OWNERS_GROUP]).await, CONFIG_MAPS).await.expect(403);
}

#[tokio::test]
async fn a_denial_blocks_every_credential_of_the_account() {
    let env = start().await;
    let (accounts, cluster) = (env.server.accounts(), create_cluster(&env, ALICE, "ci").await);
    let (bob, _) = owner(&env, BOB, &create_cluster(&env, BOB, "ci").await).await;
    let (certificate, _) = accounts.issue_certificate(&cluster, ALICE, None, "").await.unwrap();
    let transport = accounts.owner_transport(&cluster, ALICE);
    let token = service_account_token(&transport).await;
    let clients = [env.with_certificate(&certificate), env.with_token(&token), env.admin(&cluster).await];
    let (mut watches, bobs_watch) = (vec![watch(&transport).await], watch(&bob).await);
    for client in &clients {
        watches.push(watch(client).await);
    }
    accounts.deny(ALICE, Denial::User).await.unwrap();
    for body in watches {
        wait_for_end(body).await;
    }
    assert_open(&bob, bobs_watch).await;

    let env = restart(env).await;
    let accounts = env.server.accounts();
    for client in [env.with_token(&token), env.user(&cluster, "system:node:a", &["system:nodes"]).await] {
        get(&client, "/api").await.expect_error(403, "access is revoked");
    }
    get(&accounts.owner_transport(&cluster, ALICE), CONFIG_MAPS).await.expect_error(403, "access is revoked");
    assert_eq!(accounts.issue_certificate(&cluster, ALICE, None, "").await.unwrap_err().code, 403);

    // After the suspension is lifted, tokens and new certificates work, but old certificates stay revoked.
    accounts.lift_denial(ALICE, Denial::User).await.unwrap();
    get(&env.with_certificate(&certificate), CONFIG_MAPS).await.expect(401);
    get(&env.with_token(&token), CONFIG_MAPS).await.expect(200);
    get(&owner(&env, ALICE, &cluster).await.0, CONFIG_MAPS).await.expect(200);
}

#[tokio::test]
async fn a_stopped_cluster_refuses_clients_and_keeps_its_objects() {
    let env = start().await;
    env.server.accounts().ensure(ALICE, None).await.unwrap();
    let operator = env.admin("root").await;
    for clusters in [in_workspace(ALICE, "clusters"), format!("/apis/{}/clusters", api::API_VERSION)] {
        let created = post(&operator, &clusters, named("ci")).await.expect(201);
        let (cluster, url) = (created["status"]["logicalCluster"].as_str().unwrap(), format!("{clusters}/ci"));
        let (client, watching) = (env.admin(cluster).await, env.admin(cluster).await);
        post(&client, CONFIG_MAPS, named("kept")).await.expect(201);
        let body = watch(&watching).await;
        send(&operator, "PATCH", &url, json!({"spec": {"running": false}})).await.expect(200);
        wait_for_end(body).await;
        get(&client, CONFIG_MAPS).await.expect_error(503, "the cluster is stopped");
        get(&env.server.accounts().owner_transport(cluster, ALICE), CONFIG_MAPS).await.expect(503);
        send(&operator, "PATCH", &url, json!({"spec": {"running": true}})).await.expect(200);
        get(&client, &format!("{CONFIG_MAPS}/kept")).await.expect(200);
    }
}

#[tokio::test]
async fn deleting_a_cluster_revokes_its_certificates_immediately() {
    let env = start().await;
    let (client, _) = owner(&env, ALICE, &create_cluster(&env, ALICE, "ci").await).await;
    get(&client, CONFIG_MAPS).await.expect(200);
    delete(&controller(&env), &in_workspace(ALICE, "clusters/ci")).await;
    get(&client, CONFIG_MAPS).await.expect(401);
}
