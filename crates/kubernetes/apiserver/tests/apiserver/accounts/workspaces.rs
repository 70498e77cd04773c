//! Tests the isolation, validation and deletion of Workspaces.
//!
//! A Workspace object represents the account of one user, who is identified by a DID (decentralized identifier). URLs
//! can address a cluster by a path made of its workspace and its name. A *denial* is a suspension of the account. The
//! helper `owner` issues a certificate to a cluster's owner, and returns a client and the serial number.

use super::*;
use crate::support::get;
use api::account::{DENIED_ANNOTATION, DID_ANNOTATION, Denial, MAX_NODES_ANNOTATION, account_of, cluster_path};
use store::{KeyRange, RangeOptions};

fn cluster_url(did: &str, name: &str, path: &str) -> String {
    format!("/clusters/{}{path}", cluster_path(&workspace_name(did), name))
}

#[tokio::test]
async fn two_accounts_can_use_the_same_cluster_name() {
    let env = start().await;
    for name in ["ci", &"x".repeat(63)] {
        for did in [ALICE, BOB] {
            let (client, _) = owner(&env, did, &create_cluster(&env, did, name).await).await;
            post(&client, &cluster_url(did, name, CONFIG_MAPS), named("settings")).await.expect(201);
        }
    }
    let listed = get(&env.admin("root").await, &in_workspace(ALICE, "clusters")).await.expect(200);
    assert_eq!(listed["items"].as_array().unwrap().len(), 2);
}

#[tokio::test]
async fn a_path_does_not_reveal_another_accounts_clusters() {
    /// Asserts that `client` gets the same responses for Bob's cluster as for missing ones, and cannot list Clusters.
    async fn check(client: &impl Transport) {
        for path in ["/version", "/readyz", "/apis", "/openid/v1/jwks", "/nodes/a/tunnel", CONFIG_MAPS] {
            let existing = get(client, &cluster_url(BOB, "ci", path)).await;
            for (did, name) in [(BOB, "missing"), ("did:web:missing.test", "ci")] {
                let missing = get(client, &cluster_url(did, name, path)).await;
                assert_eq!((existing.status, existing.text()), (missing.status, missing.text()), "{path}");
            }
        }
        for did in [ALICE, BOB] {
            assert!(matches!(get(client, &in_workspace(did, "clusters")).await.status, 401 | 403));
        }
    }
    let env = start().await;
    let cluster = create_cluster(&env, ALICE, "ci").await;
    create_cluster(&env, BOB, "ci").await;
    check(&env.anonymous()).await;
    check(&env.user("root", "viewer", &[]).await).await;
    check(&owner(&env, ALICE, &cluster).await.0).await;
    let transport = env.server.accounts().owner_transport(&cluster, ALICE);
    check(&transport).await;
    get(&transport, "/clusters/*/api/v1/secrets").await.expect(403);
    get(&transport, "/clusters/root/api/v1/secrets").await.expect(401);
}

#[tokio::test]
async fn invalid_workspaces_are_rejected() {
    let env = start().await;
    let account = env.server.accounts().ensure(ALICE, None).await.unwrap().spec.cluster.unwrap();
    for (key, value, message) in [
        (MAX_NODES_ANNOTATION, "many", "non-negative quantity"),
        (MAX_NODES_ANNOTATION, "-1", "non-negative quantity"),
        (DENIED_ANNOTATION, "true", "must be Operator"),
        (DID_ANNOTATION, BOB, "must be named"),
    ] {
        annotate(&env, ALICE, key, value).await.expect_error(422, message);
    }
    let client = controller(&env);
    post(&client, &format!("/clusters/{account}{WORKSPACES}"), named("clusters")).await.expect_error(403, "reserved");
    let patched = send(&client, "PATCH", &workspace_url(ALICE), json!({"spec": {"cluster": "root"}})).await;
    assert_eq!(patched.expect(200)["spec"]["cluster"], account);
}

#[tokio::test]
async fn deleting_a_workspace_removes_its_records_but_keeps_its_suspension() {
    let env = start().await;
    let (accounts, registry, client) = (env.server.accounts(), env.server.registry(), controller(&env));
    let cluster = create_cluster(&env, ALICE, "ci").await;
    // Issue a certificate, so that there is a certificate record to clean up.
    owner(&env, ALICE, &cluster).await;
    delete(&client, &workspace_url(ALICE)).await;
    post(&client, &in_workspace(ALICE, "clusters"), named("late")).await.expect_error(403, "being deleted");
    accounts.deny(ALICE, Denial::Operator).await.unwrap();
    // No controllers run here, so do their work: delete the data and finalizers of the Cluster, then of the Workspace.
    for (logical, url) in
        [(&*cluster, in_workspace(ALICE, "clusters/ci")), (account_of(&cluster).unwrap(), workspace_url(ALICE))]
    {
        delete(&client, &url).await;
        registry.purge_logical_cluster(logical).await.unwrap();
        remove_finalizers(&client, &url).await;
    }
    let remaining = registry.store().range(&KeyRange::prefix("tenancy/"), RangeOptions::default()).await.unwrap();
    assert_eq!(remaining.entries.len(), 1, "only the suspension should remain: {remaining:?}");

    let markers = registry.store().range(&KeyRange::prefix("deny/"), RangeOptions::default()).await.unwrap();
    assert!(markers.entries.is_empty(), "creating and deleting clusters must not grow the store: {markers:?}");

    // The recreated account is still suspended by the operator. The user can neither replace nor lift that suspension.
    accounts.deny(ALICE, Denial::User).await.unwrap();
    accounts.lift_denial(ALICE, Denial::User).await.unwrap();
    assert_eq!(accounts.ensure(ALICE, None).await.unwrap().denial(), Some(Denial::Operator));
}

#[tokio::test]
async fn a_tenants_workspace_crd_keeps_working_after_an_upgrade() {
    // Start without the built-in Workspace kind, like an earlier release. A tenant installs a CRD with the same name.
    let env = crate::support::start().await;
    env.create_cluster("old").await;
    let admin = env.admin("old").await;
    post(&admin, CRDS, workspace_crd()).await.expect(201);
    let stored = post(&admin, WORKSPACES, json!({"metadata": {"name": "a"}, "spec": {"size": 3}})).await.expect(201);

    // Simulate an upgrade: the restarted server has the built-in Workspace kind.
    let env = restart(env).await;
    assert_eq!(get(&env.admin("old").await, &format!("{WORKSPACES}/a")).await.expect(200), stored);
    env.create_cluster("new").await;
    let admin = env.admin("new").await;
    get(&admin, WORKSPACES).await.expect(404);
    post(&admin, CRDS, workspace_crd()).await.expect(201);
    assert_eq!(post(&admin, WORKSPACES, named("b")).await.expect(201)["spec"], Value::Null);

    // Controllers see these objects as custom resources, and never as accounts.
    for (path, count) in [(WORKSPACES, 0), ("/apis/socialweb.computer/v1alpha1/customobjects", 2)] {
        let listed = get(&controller(&env), &format!("/clusters/*{path}")).await.expect(200);
        assert_eq!(listed["items"].as_array().unwrap().len(), count, "{path}");
    }
}
