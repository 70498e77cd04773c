//! Helpers for the tests of user accounts.
//!
//! A user is identified by a DID (decentralized identifier), and the account is a Workspace object. The account's
//! Cluster objects are served under that workspace's URL. Each Cluster is backed by a *logical cluster*, an isolated
//! Kubernetes API with a generated name. No controllers run in these tests.

mod compiled;
mod derived;
mod limits;
mod memory;
mod node_claims;
mod operator;
mod revocation;
mod workspaces;

use crate::support::{TestResponse, TestServer, builder_on, post, send, start_with};
use api::account::{workspace_name, workspace_path};
use apimachinery::auth::GROUP_MASTERS;
use apimachinery::definition::GroupResource;
use apiserver::{GROUP_CONTROLLERS, Options, ServerBuilder, registry};
use controller_runtime::{HttpTransport, Transport};
use serde_json::{Value, json};
use std::sync::Arc;

pub(crate) const ALICE: &str = "did:web:alice.test";
const BOB: &str = "did:web:bob.test";
const WORKSPACES: &str = "/apis/tenancy.kcp.io/v1alpha1/workspaces";
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

/// Returns a builder for a server that also has the Workspace, Cluster and NodeClaim kinds.
async fn builder(store: Arc<dyn store::Store>, options: Options) -> ServerBuilder {
    let definitions = [apimachinery::builtin::definitions(), api::definitions()].concat();
    // `hosts` names the resource whose objects each get a logical cluster.
    let hosts = Some(GroupResource { group: api::GROUP.into(), resource: "clusters".into() });
    builder_on(store, definitions, options, registry::Options { hosts, ..registry::Options::default() }).await
}

pub(crate) async fn start() -> TestServer {
    start_with(builder(Arc::new(store::Memory::default()), Options::default()).await).await
}

/// Starts a new server on the same store.
async fn restart(env: TestServer) -> TestServer {
    let store = Arc::clone(env.server.registry().store());
    drop(env);
    start_with(builder(store, Options::default()).await).await
}

/// Returns an in-process client with the privileges of a controller, which can reach every cluster.
fn controller(env: &TestServer) -> impl Transport {
    env.local(&[GROUP_MASTERS, GROUP_CONTROLLERS])
}

/// The URL path of a `socialweb.computer` resource in an account's workspace.
fn in_workspace(did: &str, resource: &str) -> String {
    format!("/clusters/{}/apis/{}/{resource}", workspace_path(&workspace_name(did)), api::API_VERSION)
}

fn workspace_url(did: &str) -> String {
    format!("{WORKSPACES}/{}", workspace_name(did))
}

fn named(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

/// A CRD with the same names as the server's own Workspace kind.
fn workspace_crd() -> Value {
    json!({
        "metadata": {"name": "workspaces.tenancy.kcp.io"},
        "spec": {
            "group": "tenancy.kcp.io", "scope": "Cluster", "names": {"plural": "workspaces", "kind": "Workspace"},
            "versions": [{"name": "v1alpha1", "served": true, "storage": true,
                "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}}],
        },
    })
}

/// Creates a Cluster, and its account if necessary. Returns the logical cluster.
pub(crate) async fn create_cluster(env: &TestServer, did: &str, name: &str) -> String {
    env.server.accounts().ensure(did, None).await.unwrap();
    let cluster = post(&controller(env), &in_workspace(did, "clusters"), named(name)).await.expect(201);
    cluster["status"]["logicalCluster"].as_str().unwrap().to_owned()
}

/// Issues a certificate that makes `did` the administrator of `cluster`. Returns a client and the serial number.
async fn owner(env: &TestServer, did: &str, cluster: &str) -> (HttpTransport, String) {
    let (credential, record) = env.server.accounts().issue_certificate(cluster, did, None, "test").await.unwrap();
    (env.with_certificate(&credential), record.serial)
}

/// Sets an annotation on the account's Workspace.
async fn annotate(env: &TestServer, did: &str, key: &str, value: &str) -> TestResponse {
    send(&controller(env), "PATCH", &workspace_url(did), json!({"metadata": {"annotations": {key: value}}})).await
}

async fn delete(client: &impl Transport, path: &str) {
    let response = send(client, "DELETE", path, Value::Null).await;
    assert!(matches!(response.status, 200 | 202), "{}", response.text());
}

async fn remove_finalizers(client: &impl Transport, path: &str) {
    send(client, "PATCH", path, json!({"metadata": {"finalizers": null}})).await.expect(200);
}

impl TestResponse {
    #[track_caller]
    pub(crate) fn expect(&self, status: u16) -> Value {
        assert_eq!(self.status, status, "{}", self.text());
        self.json()
    }

    #[track_caller]
    pub(crate) fn expect_error(&self, status: u16, message: &str) {
        assert!(self.expect(status)["message"].as_str().unwrap().contains(message), "{}", self.text());
    }
}
