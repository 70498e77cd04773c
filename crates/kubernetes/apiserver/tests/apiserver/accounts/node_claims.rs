//! Tests that a node is trusted only while its NodeClaim is live, and only as the claim describes it.

mod late_commits;

use super::revocation::wait_for_end;
use super::*;
use crate::backends::fixture::{connect, upgrade_request};
use crate::nodes::{generate_csr, join};
use crate::support::{CREDENTIAL_LIFETIME, get};
use api::market::{BIDDER_LABEL, PROVIDER_LABEL};
use apimachinery::auth::GROUP_NODES;
use apiserver::routing::{Route, Router, StreamHandler};
use apiserver::streams::{StreamOptions, TunnelHub};
use controller_runtime::{Body, ClientCredential, LogicalClusters as _};
use hyper_util::rt::TokioIo;
use std::time::Duration;
use tokio::io::AsyncReadExt as _;

const NODE: &str = "rented";
const NODES: &str = "/api/v1/nodes";
const SERVICES: &str = "/api/v1/services";

/// Makes a replica serve every cluster itself.
struct LocalRouter(runtime::Shutdown);

impl Router for LocalRouter {
    fn route(&self, _cluster: &str) -> Option<Route> {
        Some(Route { id: 0, remote: None, ended: self.0.clone() })
    }

    fn secret(&self) -> &str {
        "secret"
    }

    fn stream_handler(&self, _: &str) -> Option<StreamHandler> {
        None
    }
}

async fn builder_for_nodes(store: &Arc<dyn store::Store>) -> ServerBuilder {
    let hub = TunnelHub::new(StreamOptions::default());
    builder(Arc::clone(store), Options::default()).await.require_node_claims().node_tunnel(Arc::new(hub))
}

/// Starts a server that requires claims, with a cluster that has one.
async fn start_with_claim() -> (TestServer, String) {
    let store: Arc<dyn store::Store> = Arc::new(store::Memory::default());
    let env = start_with(builder_for_nodes(&store).await).await;
    let cluster = create_cluster(&env, ALICE, "ci").await;
    create_claim(&env, &cluster).await;
    (env, cluster)
}

fn claim_url() -> String {
    in_workspace(ALICE, &format!("nodeclaims/{NODE}"))
}

async fn create_claim(env: &TestServer, cluster: &str) {
    let claim = json!({
        "metadata": {"name": NODE, "labels": {"socialweb.computer/pods-per-node": "7"}},
        "spec": {"clusterName": "ci", "logicalCluster": cluster, "nodeName": NODE, "podCidr": "10.244.3.0/24",
            "cpus": 1, "memoryMiB": 512},
    });
    post(&controller(env), &in_workspace(ALICE, "nodeclaims"), claim).await.expect(201);
}

async fn set_claim_status(env: &TestServer, status: Value) {
    send(&controller(env), "PATCH", &format!("{}/status", claim_url()), json!({"status": status})).await.expect(200);
}

fn rented_status(last_step: &str) -> Value {
    let steps = json!([{"name": last_step, "time": "2026-01-01T00:00:00.000000Z"}]);
    json!({"phase": "Provisioning", "provider": "market",
        "rental": {"node": NODE, "contract": "c", "winner": "did:plc:bidder", "steps": steps}})
}

async fn join_token(env: &TestServer, cluster: &str) -> String {
    env.server.administration().issue_join_token(cluster, NODE, CREDENTIAL_LIFETIME).await.unwrap()
}

/// Requests a certificate with a join token or with the current certificate.
async fn request_certificate(client: &impl Transport, cluster: &str) -> ClientCredential {
    let (key, csr) = generate_csr();
    let response = join(client, cluster, NODE, &csr).await.expect(201);
    ClientCredential { certificate: response["certificate"].as_str().unwrap().to_owned(), key }
}

async fn join_node(env: &TestServer, cluster: &str) -> ClientCredential {
    request_certificate(&env.with_token(&join_token(env, cluster).await), cluster).await
}

/// A certificate that names no claim, like those of earlier releases and those from a CertificateSigningRequest.
async fn unbound_certificate(env: &TestServer, cluster: &str) -> ClientCredential {
    env.credential(cluster, &format!("system:node:{NODE}"), &[GROUP_NODES]).await
}

/// Creates a Pod on the node, and returns the token that `client` gets for it.
async fn pod_token(env: &TestServer, cluster: &str, client: &impl Transport, name: &str) -> String {
    let pod =
        json!({"metadata": {"name": name}, "spec": {"nodeName": NODE, "containers": [{"name": "c", "image": "i"}]}});
    post(&env.admin(cluster).await, "/api/v1/namespaces/default/pods", pod).await.expect(201);
    let request = json!({"spec": {"boundObjectRef": {"kind": "Pod", "apiVersion": "v1", "name": name}}});
    let issued = post(client, "/api/v1/namespaces/default/serviceaccounts/default/token", request).await.expect(201);
    issued["status"]["token"].as_str().unwrap().to_owned()
}

async fn open_stream(client: &impl Transport, path: &str) -> Body {
    let response = client.send(http::Request::get(path).body(bytes::Bytes::new()).unwrap()).await.unwrap();
    assert_eq!(response.status(), 200, "{path}");
    response.into_body()
}

async fn request_tunnel(
    env: &TestServer,
    cluster: &str,
    node: &ClientCredential,
) -> http::Response<hyper::body::Incoming> {
    let request = upgrade_request(&node_api::tunnel_path(cluster, NODE), node_api::tunnel::PROTOCOL);
    connect(env, node).await.send_request(request).await.unwrap()
}

async fn open_tunnel(env: &TestServer, cluster: &str, node: &ClientCredential) -> hyper::upgrade::Upgraded {
    let response = request_tunnel(env, cluster, node).await;
    assert_eq!(response.status(), 101);
    hyper::upgrade::on(response).await.unwrap()
}

/// The timeout is shorter than the time after which the server gives up on a tunnel that does not answer its pings.
async fn wait_for_close(tunnel: hyper::upgrade::Upgraded) {
    let options = StreamOptions::default();
    let timeout = (options.keep_alive_interval + options.keep_alive_timeout) / 2;
    // A closed connection may end with an error.
    let _ =
        tokio::time::timeout(timeout, TokioIo::new(tunnel).read_to_end(&mut Vec::new())).await.expect("should close");
}

/// Asserts that the node's requests, renewal, registration, streams and tunnel get 401.
async fn assert_refused(env: &TestServer, cluster: &str, credential: &ClientCredential) {
    let node = env.with_certificate(credential);
    get(&node, SERVICES).await.expect(401);
    join(&node, cluster, NODE, &generate_csr().1).await.expect(401);
    post(&node, NODES, named(NODE)).await.expect(401);
    get(&node, &format!("/clusters/{cluster}/nodes/{NODE}/pod-peers")).await.expect(401);
    assert_eq!(request_tunnel(env, cluster, credential).await.status(), 401);
}

#[tokio::test]
async fn a_release_ends_every_credential_and_connection_of_the_node() {
    for final_phase in [Some("Releasing"), Some("Failed"), None] {
        let (env, cluster) = start_with_claim().await;
        let (credential, unused_token) = (join_node(&env, &cluster).await, join_token(&env, &cluster).await);
        let idle = env.with_certificate(&credential);
        let token = pod_token(&env, &cluster, &idle, "p").await;
        let binding = json!({"metadata": {"name": "view"},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"},
            "subjects": [{"kind": "ServiceAccount", "name": "default", "namespace": "default"}]});
        let admin = env.admin(&cluster).await;
        post(&admin, "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", binding).await.expect(201);
        let clients = [env.with_certificate(&credential), env.with_token(&token), env.with_certificate(&credential)];
        let streams = [
            open_stream(&clients[0], "/api/v1/services?watch=true").await,
            open_stream(&clients[1], "/api/v1/secrets?watch=true").await,
            open_stream(&clients[2], &format!("/clusters/{cluster}/nodes/{NODE}/pod-peers")).await,
        ];
        let tunnel = open_tunnel(&env, &cluster, &credential).await;

        match final_phase {
            Some(phase) => set_claim_status(&env, json!({"phase": phase})).await,
            None => delete(&controller(&env), &claim_url()).await,
        }
        wait_for_close(tunnel).await;
        for stream in streams {
            wait_for_end(stream).await;
        }
        get(&idle, SERVICES).await.expect(401);

        let restarted = start_with(builder_for_nodes(env.server.registry().store()).await).await;
        for env in [&env, &restarted] {
            assert_refused(env, &cluster, &credential).await;
            get(&env.with_token(&token), SERVICES).await.expect(401);
            join(&env.with_token(&unused_token), &cluster, NODE, &generate_csr().1).await.expect(401);
        }
        let review =
            post(&admin, "/apis/authentication.k8s.io/v1/tokenreviews", json!({"spec": {"token": token}})).await;
        assert_eq!(review.expect(201)["status"]["authenticated"], false);
    }
}

#[tokio::test]
async fn a_node_keeps_its_access_while_its_deleted_claim_waits_for_the_flush() {
    let (env, cluster) = start_with_claim().await;
    let credential = join_node(&env, &cluster).await;
    let finalizers = json!({"metadata": {"finalizers": [api::NODE_CLAIM_FINALIZER]}});
    send(&controller(&env), "PATCH", &claim_url(), finalizers).await.expect(200);
    delete(&controller(&env), &claim_url()).await;
    get(&env.with_certificate(&credential), SERVICES).await.expect(200);
    open_tunnel(&env, &cluster, &credential).await;
}

#[tokio::test]
async fn a_release_on_one_replica_closes_the_connections_to_another() {
    let (env, cluster) = start_with_claim().await;
    let router = Arc::new(LocalRouter(runtime::Shutdown::new()));
    let other = start_with(builder_for_nodes(env.server.registry().store()).await.router(Some(router))).await;
    let credential = join_node(&env, &cluster).await;
    let node = other.with_certificate(&credential);
    let watch = open_stream(&node, "/api/v1/services?watch=true").await;
    let tunnel = open_tunnel(&other, &cluster, &credential).await;
    delete(&controller(&env), &claim_url()).await;
    wait_for_close(tunnel).await;
    wait_for_end(watch).await;
    assert_refused(&other, &cluster, &credential).await;
}

#[tokio::test]
async fn a_later_claim_with_the_same_name_does_not_revive_credentials() {
    let (env, cluster) = start_with_claim().await;
    let (bound, join_token) = (join_node(&env, &cluster).await, join_token(&env, &cluster).await);
    let token = pod_token(&env, &cluster, &env.with_certificate(&bound), "p").await;
    delete(&controller(&env), &claim_url()).await;
    create_claim(&env, &cluster).await;
    assert_refused(&env, &cluster, &bound).await;
    get(&env.with_token(&token), "/api").await.expect(401);
    join(&env.with_token(&join_token), &cluster, NODE, &generate_csr().1).await.expect(401);
    get(&env.with_certificate(&join_node(&env, &cluster).await), SERVICES).await.expect(200);
}

#[tokio::test]
async fn credentials_that_name_no_claim_last_as_long_as_the_claim_that_preceded_them() {
    let (env, cluster) = start_with_claim().await;
    let unbound = unbound_certificate(&env, &cluster).await;
    let token = pod_token(&env, &cluster, &env.admin(&cluster).await, "p").await;
    get(&env.with_certificate(&unbound), SERVICES).await.expect(200);
    get(&env.with_token(&token), "/api").await.expect(200);
    let tunnel = open_tunnel(&env, &cluster, &unbound).await;
    let renewed = request_certificate(&env.with_certificate(&unbound), &cluster).await;
    get(&env.with_certificate(&renewed), SERVICES).await.expect(200);

    delete(&controller(&env), &claim_url()).await;
    wait_for_close(tunnel).await;
    assert_refused(&env, &cluster, &unbound).await;
    // Creation and issue times have a resolution of one second.
    tokio::time::sleep(Duration::from_millis(1100)).await;
    create_claim(&env, &cluster).await;
    assert_refused(&env, &cluster, &unbound).await;
    assert_refused(&env, &cluster, &renewed).await;
    get(&env.with_token(&token), "/api").await.expect(401);
}

#[tokio::test]
async fn a_claim_admits_its_node_only_to_its_own_cluster() {
    let (env, _) = start_with_claim().await;
    let other = create_cluster(&env, ALICE, "other").await;
    assert_refused(&env, &other, &unbound_certificate(&env, &other).await).await;
    join(&env.with_token(&join_token(&env, &other).await), &other, NODE, &generate_csr().1).await.expect(401);
}

#[tokio::test]
async fn a_server_that_requires_no_claims_admits_nodes_without_one() {
    let env = start().await;
    let cluster = create_cluster(&env, ALICE, "ci").await;
    let unclaimed = env.with_certificate(&join_node(&env, &cluster).await);
    post(&unclaimed, NODES, named(NODE)).await.expect(201);

    create_claim(&env, &cluster).await;
    let claimed = env.with_certificate(&join_node(&env, &cluster).await);
    delete(&controller(&env), &claim_url()).await;
    get(&claimed, SERVICES).await.expect(401);
    get(&unclaimed, SERVICES).await.expect(200);
}

#[tokio::test]
async fn the_server_describes_a_rented_node() {
    let (env, cluster) = start_with_claim().await;
    let (node, url) = (env.with_certificate(&join_node(&env, &cluster).await), format!("{NODES}/{NODE}"));
    let forged = json!({
        "metadata": {"name": NODE, "labels": {BIDDER_LABEL: "trusted", "tier": "secure", "kubernetes.io/hostname": "other"}},
        "spec": {"podCIDR": "10.244.0.0/24", "taints": [{"key": "pool", "effect": "NoSchedule"}]},
    });
    post(&node, NODES, forged.clone()).await.expect_error(503, "does not show its provider");
    set_claim_status(&env, rented_status("Accepted")).await;
    post(&node, NODES, forged.clone()).await.expect_error(503, "does not show its provider");
    set_claim_status(&env, rented_status("Confirmed")).await;

    let created = post(&node, NODES, forged).await.expect(201);
    let mut labels = node_api::node_labels(NODE, node_api::Architecture::Amd64);
    let claimed = [(PROVIDER_LABEL, "market"), (BIDDER_LABEL, "bidder"), ("socialweb.computer/pods-per-node", "7")];
    labels.extend(claimed.map(|(key, value)| (key.to_owned(), value.to_owned())));
    assert_eq!(created["metadata"]["labels"], json!(labels));
    let taints = json!([{"key": "node.kubernetes.io/not-ready", "effect": "NoSchedule"}]);
    assert_eq!(created["spec"], json!({"podCIDR": "10.244.3.0/24", "podCIDRs": ["10.244.3.0/24"], "taints": taints}));

    for change in [json!({PROVIDER_LABEL: null}), json!({BIDDER_LABEL: "trusted"}), json!({"tier": "secure"})] {
        let patch = json!({"metadata": {"labels": change}});
        send(&node, "PATCH", &url, patch.clone()).await.expect_error(403, "not allowed to modify the label");
        send(&node, "PATCH", &format!("{url}/status"), patch).await;
        assert_eq!(get(&node, &url).await.expect(200)["metadata"]["labels"], json!(labels));
    }
    let admin = env.admin(&cluster).await;
    let cordon = json!({"metadata": {"labels": {"tier": "batch"}}, "spec": {"unschedulable": true}});
    send(&admin, "PATCH", &url, cordon).await.expect(200);
    send(&node, "PATCH", &url, json!({"spec": {"unschedulable": null}})).await.expect_error(403, "spec.unschedulable");
    // An agent that registers again repeats its labels.
    send(&node, "PATCH", &url, json!({"metadata": {"labels": labels, "annotations": {"a": "b"}}})).await.expect(200);
}

#[tokio::test]
async fn a_local_node_cannot_pose_as_a_rented_one() {
    let (env, cluster) = start_with_claim().await;
    set_claim_status(&env, json!({"phase": "Provisioning", "provider": "local"})).await;
    let node = env.with_certificate(&join_node(&env, &cluster).await);
    let body = json!({"metadata": {"name": NODE, "labels": {BIDDER_LABEL: "trusted", "tier": "own"}}});
    let labels = &post(&node, NODES, body).await.expect(201)["metadata"]["labels"];
    assert_eq!((&labels[BIDDER_LABEL], &labels["tier"]), (&Value::Null, &json!("own")));
    let patch = json!({"metadata": {"labels": {PROVIDER_LABEL: "market"}}});
    send(&node, "PATCH", &format!("{NODES}/{NODE}"), patch).await.expect_error(403, PROVIDER_LABEL);
}
