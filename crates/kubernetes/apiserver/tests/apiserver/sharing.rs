//! Helpers for the tests of APIExports and APIBindings. No controllers run in these tests.
//!
//! The cluster `provider` exports Shirts, and the clusters `a` and `b` may bind them.

mod bindings;
mod virtual_workspace;

use crate::support::{TestResponse, TestServer, builder_on, get, send, start_with};
use apimachinery::auth::{GROUP_MASTERS, UserInfo};
use apimachinery::definition::GroupResource;
use apiserver::{Options, registry};
use controller_runtime::{Body, Transport};
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use std::sync::Arc;
use test_support::{WAIT_TIMEOUT, eventually};

const SCHEMAS: &str = "/apis/apis.kcp.io/v1alpha1/apiresourceschemas";
const EXPORTS: &str = "/apis/apis.kcp.io/v1alpha2/apiexports";
const BINDINGS: &str = "/apis/apis.kcp.io/v1alpha2/apibindings";
const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const SHIRTS: &str = "/apis/shop.example/v1/namespaces/default/shirts";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";

struct Fixture {
    env: TestServer,
}

impl Fixture {
    /// Starts a server whose export makes these claims.
    async fn start(claims: Value) -> Self {
        let definitions = [apimachinery::builtin::definitions(), api::definitions(), api::kcp::apis::definitions()];
        let hosts = Some(GroupResource { group: api::GROUP.into(), resource: "clusters".into() });
        let registry = registry::Options { hosts, ..registry::Options::default() };
        let builder =
            builder_on(Arc::new(store::Memory::default()), definitions.concat(), Options::default(), registry);
        let fixture = Self { env: start_with(builder.await).await };
        for cluster in ["provider", "a", "b"] {
            fixture.env.create_cluster(cluster).await;
        }
        fixture.export("provider", claims, "system:clusters").await;
        fixture
    }

    /// Sends a request as an administrator of a cluster.
    async fn send(&self, method: &str, cluster: &str, path: &str, body: Value) -> TestResponse {
        let admin = UserInfo { name: "admin".into(), groups: vec![GROUP_MASTERS.into()], ..UserInfo::default() };
        send(&self.env.server.local(admin), method, &format!("/clusters/{cluster}{path}"), body).await
    }

    async fn get(&self, cluster: &str, path: &str) -> TestResponse {
        self.send("GET", cluster, path, Value::Null).await
    }

    async fn create(&self, cluster: &str, path: &str, body: Value) -> Value {
        self.send("POST", cluster, path, body).await.expect(201)
    }

    async fn patch(&self, cluster: &str, path: &str, name: &str, patch: Value) -> TestResponse {
        self.send("PATCH", cluster, &format!("{path}/{name}"), patch).await
    }

    async fn delete(&self, cluster: &str, path: &str, name: &str) -> TestResponse {
        self.send("DELETE", cluster, &format!("{path}/{name}"), Value::Null).await
    }

    /// Creates the export `shirts`, which the clusters in `group` may bind.
    async fn export(&self, cluster: &str, claims: Value, group: &str) {
        self.create(cluster, SCHEMAS, schema("r1", "shirts", "Shirt")).await;
        let spec = json!({"resources": [resource("r1", "shirts")], "permissionClaims": claims});
        self.create(cluster, EXPORTS, json!({"metadata": {"name": "shirts"}, "spec": spec})).await;
        let subject = json!({"kind": "Group", "name": group});
        self.allow(
            cluster,
            "bind",
            subject,
            json!({"apiGroups": ["apis.kcp.io"], "resources": ["apiexports"], "verbs": ["bind"]}),
        )
        .await;
    }

    /// Creates a ClusterRole and its binding, both named `name`.
    async fn allow(&self, cluster: &str, name: &str, subject: Value, rule: Value) {
        self.create(cluster, &format!("{RBAC}/clusterroles"), json!({"metadata": {"name": name}, "rules": [rule]}))
            .await;
        let role = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": name});
        let binding = json!({"metadata": {"name": name}, "roleRef": role, "subjects": [subject]});
        self.create(cluster, &format!("{RBAC}/clusterrolebindings"), binding).await;
    }

    /// Returns a client with the token of a ServiceAccount that may use the virtual workspaces of a cluster.
    async fn controller(&self, cluster: &str) -> impl Transport + use<> {
        let accounts = "/api/v1/namespaces/default/serviceaccounts";
        self.create(cluster, accounts, named("controller")).await;
        let subject = json!({"kind": "ServiceAccount", "namespace": "default", "name": "controller"});
        let rule = json!({"apiGroups": ["apis.kcp.io"], "resources": ["apiexports/content"], "verbs": ["*"]});
        self.allow(cluster, "content", subject, rule).await;
        let issued = self.create(cluster, &format!("{accounts}/controller/token"), json!({"spec": {}})).await;
        self.env.with_token(issued["status"]["token"].as_str().unwrap())
    }

    /// Waits until the cluster's binding `shirts` satisfies `predicate`.
    async fn until_binding(&self, cluster: &str, predicate: impl Fn(&Value) -> bool) {
        eventually("the binding", || async {
            let binding = self.get(cluster, &format!("{BINDINGS}/shirts")).await.expect(200);
            if predicate(&binding) { Ok(()) } else { Err(binding) }
        })
        .await;
    }
}

fn named(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

fn schema(revision: &str, plural: &str, kind: &str) -> Value {
    let spec = json!({
        "type": "object", "properties": {"size": {"type": "integer"}},
        "x-kubernetes-validations": [{"rule": "!has(self.size) || self.size < 10", "message": "too large"}],
    });
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"type": "object", "properties": {"spec": spec}}});
    json!({
        "metadata": {"name": format!("{revision}.{plural}.shop.example")},
        "spec": {"group": "shop.example", "scope": "Namespaced", "names": {"plural": plural, "kind": kind}, "versions": [version]},
    })
}

fn crd(plural: &str, kind: &str) -> Value {
    api::kcp::apis::to_crd(&schema("r1", plural, kind))
}

fn resource(revision: &str, plural: &str) -> Value {
    json!({"group": "shop.example", "name": plural, "schema": format!("{revision}.{plural}.shop.example")})
}

fn binding(provider: &str, claims: Value) -> Value {
    let reference = json!({"export": {"path": provider, "name": "shirts"}});
    json!({"metadata": {"name": "shirts"}, "spec": {"reference": reference, "permissionClaims": claims}})
}

/// Accepts a claim for the objects with the label `shared=yes`.
fn accepted(resource: &str, verbs: &[&str]) -> Value {
    json!({"resource": resource, "verbs": verbs, "selector": {"matchLabels": {"shared": "yes"}}, "state": "Accepted"})
}

fn reason<'a>(object: &'a Value, type_: &str) -> &'a Value {
    let mut conditions = object["status"]["conditions"].as_array().unwrap().iter();
    &conditions.find(|condition| condition["type"] == type_).unwrap()["reason"]
}

/// A path in the virtual workspace of the export `shirts`.
fn virtual_path(provider: &str, consumer: &str, path: &str) -> String {
    format!("/services/apiexport/{provider}/shirts/clusters/{consumer}{path}")
}

/// Formats an object as `<cluster>/<name>`. The cluster is empty unless the object was read across clusters.
fn id(object: &Value) -> String {
    let metadata = &object["metadata"];
    format!(
        "{}/{}",
        metadata["annotations"]["kcp.io/cluster"].as_str().unwrap_or_default(),
        metadata["name"].as_str().unwrap_or_default()
    )
}

async fn list(client: &impl Transport, path: &str) -> Vec<String> {
    get(client, path).await.expect(200)["items"].as_array().unwrap().iter().map(id).collect()
}

struct Watch {
    body: Body,
    buffer: Vec<u8>,
}

impl Watch {
    async fn open(client: &impl Transport, path: &str) -> Self {
        let response = client.send(http::Request::get(path).body(bytes::Bytes::new()).unwrap()).await.unwrap();
        assert_eq!(response.status(), 200);
        Self { body: response.into_body(), buffer: Vec::new() }
    }

    /// Returns `None` when the watch has ended.
    async fn next(&mut self) -> Option<Value> {
        loop {
            if let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                return Some(serde_json::from_slice(self.buffer.drain(..=end).as_slice()).unwrap());
            }
            let frame = tokio::time::timeout(WAIT_TIMEOUT, self.body.frame()).await.unwrap()?.ok()?;
            self.buffer.extend(frame.into_data().unwrap_or_default());
        }
    }

    /// Checks the next events, each given as `<type> <cluster>/<name>`. Returns the last object.
    async fn expect(&mut self, expected: &[&str]) -> Value {
        let mut object = Value::Null;
        for expected in expected {
            let mut event = self.next().await.unwrap();
            object = event["object"].take();
            assert_eq!(format!("{} {}", event["type"].as_str().unwrap(), id(&object)), *expected, "{object}");
        }
        object
    }
}
