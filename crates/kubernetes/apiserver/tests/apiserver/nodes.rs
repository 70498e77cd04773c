//! Node join, certificate renewal and node authorization.
//!
//! A node joins a cluster by exchanging a single-use token and a CSR for a client certificate.

use crate::support::{TestResponse, TestServer, builder, builder_with, get, post, send, start, start_with};
use apiserver::streams::{StreamOptions, TunnelHub};
use apiserver::{Options, registry};
use controller_runtime::{ClientCredential, LogicalClusters as _, Transport};
use node_api::heartbeat::{REPLY_HEADER, Reply};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;
use test_support::WAIT_TIMEOUT;

/// Generates a key and a CSR, both in PEM.
pub(crate) fn generate_csr() -> (String, String) {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let csr = rcgen::CertificateParams::default().serialize_request(&key).unwrap().pem().unwrap();
    (key.serialize_pem(), csr)
}

pub(crate) async fn join(client: &impl Transport, cluster: &str, node: &str, csr: &str) -> TestResponse {
    post(client, &node_api::join_path(cluster, node), json!({"certificateRequest": csr})).await
}

async fn join_token(env: &TestServer, cluster: &str, node: &str) -> String {
    env.server.administration().issue_join_token(cluster, node, Duration::from_secs(600)).await.unwrap()
}

async fn join_node(env: &TestServer, cluster: &str, node: &str) -> impl Transport + use<> {
    let (key, csr) = generate_csr();
    let token = env.with_token(&join_token(env, cluster, node).await);
    let response = join(&token, cluster, node, &csr).await;
    assert_eq!(response.status, 201, "{}", response.text());
    let certificate = response.json()["certificate"].as_str().unwrap().to_owned();
    env.with_certificate(&ClientCredential { certificate, key })
}

#[tokio::test]
async fn join_token_is_single_use_and_bound_to_one_node() {
    let env = start().await;
    env.create_cluster("a").await;
    env.create_cluster("b").await;
    let (_, csr) = generate_csr();
    let token = env.with_token(&join_token(&env, "a", "n1").await);
    assert_eq!(join(&token, "a", "n2", &csr).await.status, 401, "the token should fail for another node");
    assert_eq!(join(&token, "b", "n1", &csr).await.status, 401, "the token should fail in another cluster");
    assert_eq!(get(&token, "/clusters/a/version").await.status, 401, "the token should work only for joining");
    assert_eq!(join(&token, "a", "n1", "invalid").await.status, 400, "an invalid CSR keeps the token valid");
    assert_eq!(join(&token, "a", "n1", &csr).await.status, 201);
    assert_eq!(join(&token, "a", "n1", &csr).await.status, 401, "used");
    assert_eq!(join(&env.anonymous(), "a", "n1", &csr).await.status, 401);
    assert_eq!(
        join(&env.admin("a").await, "a", "n1", &csr).await.status,
        401,
        "an administrator should not be able to join"
    );
}

#[tokio::test]
async fn only_the_heartbeat_of_a_node_gets_a_reply() {
    let hub = TunnelHub::new(StreamOptions::default());
    let registry = registry::Options { nodes: Some(hub), ..registry::Options::default() };
    let env = start_with(builder_with(Options::default(), registry).await).await;
    let node = join_node(&env, "root", "n1").await;
    let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
    assert_eq!(post(&node, leases, json!({"metadata": {"name": "n1"}})).await.status, 201);

    let path = format!("{leases}/n1");
    let patch = json!({"spec": {"leaseDurationSeconds": 40}});
    let response = send(&node, "PATCH", &path, patch.clone()).await;
    assert_eq!(response.status, 200, "{}", response.text());
    let reply = Reply::parse(response.headers[REPLY_HEADER].as_bytes());
    assert_eq!(reply, Some(Reply { interval_seconds: 10, has_tunnel: false, blocks_outbound: false }));

    let response = send(&env.admin("root").await, "PATCH", &path, patch).await;
    assert_eq!((response.status, response.headers.contains_key(REPLY_HEADER)), (200, false));
}

#[tokio::test]
async fn a_node_renews_its_own_certificate() {
    let env = start().await;
    env.create_cluster("a").await;
    let node = join_node(&env, "a", "n1").await;
    let (key, csr) = generate_csr();
    assert_eq!(join(&node, "a", "n2", &csr).await.status, 401);
    let renewed = join(&node, "a", "n1", &csr).await;
    assert_eq!(renewed.status, 201, "{}", renewed.text());
    let certificate = renewed.json()["certificate"].as_str().unwrap().to_owned();
    let node = env.with_certificate(&ClientCredential { certificate, key });
    let review = post(&node, "/apis/authentication.k8s.io/v1/selfsubjectreviews", json!({})).await.json();
    assert_eq!(review["status"]["userInfo"]["username"], "system:node:n1");
}

#[tokio::test]
async fn node_renews_a_certificate_that_expired_during_an_outage() {
    let lifetime = Duration::from_secs(2);
    let env = start_with(builder(Options { node_certificate_lifetime: lifetime, ..Options::default() }).await).await;
    let admin = env.admin("root").await;
    let register = async |name: &str, last_heartbeat: jiff::Timestamp| {
        assert_eq!(post(&admin, "/api/v1/nodes", json!({"metadata": {"name": name}})).await.status, 201);
        let lease = json!({"metadata": {"name": name}, "spec": {"renewTime": format!("{last_heartbeat:.6}")}});
        let leases_path = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
        assert_eq!(post(&admin, leases_path, lease).await.status, 201);
    };
    let before_expiry = jiff::Timestamp::now();
    register("disconnected", before_expiry).await;
    // A heartbeat long after the expiry means that the node has a newer certificate.
    register("already-renewed", before_expiry + Duration::from_secs(3600)).await;
    let disconnected = join_node(&env, "root", "disconnected").await;
    let mut rejected = Vec::new();
    for name in ["already-renewed", "deleted", "recreated"] {
        rejected.push((name, join_node(&env, "root", name).await));
    }
    tokio::time::sleep(lifetime + Duration::from_millis(1500)).await;
    register("recreated", before_expiry).await;

    let (_, csr) = generate_csr();
    assert_eq!(join(&disconnected, "root", "disconnected", &csr).await.status, 201);
    assert_eq!(get(&disconnected, "/api/v1/services").await.status, 401, "only renewal accepts an expired certificate");
    for (name, node) in rejected {
        assert_eq!(join(&node, "root", name, &csr).await.status, 401, "{name}");
        assert_eq!(join(&node, "root", "disconnected", &csr).await.status, 401, "{name} as another node");
    }
}

#[tokio::test]
async fn node_accesses_only_its_own_objects() {
    let env = start().await;
    let admin = env.admin("root").await;
    let node = join_node(&env, "root", "n1").await;
    let body = |name: &str| json!({"metadata": {"name": name}});
    assert_eq!(post(&node, "/api/v1/nodes", body("n2")).await.status, 403);
    let created = post(&node, "/api/v1/nodes", body("n1")).await;
    assert_eq!(created.status, 201, "{}", created.text());
    post(&admin, "/api/v1/nodes", body("n2")).await;
    let patch = json!({"status": {"addresses": [{"type": "InternalIP", "address": "10.0.2.15"}]}});
    assert_eq!(send(&node, "PATCH", "/api/v1/nodes/n1/status", patch.clone()).await.status, 200);
    assert_eq!(send(&node, "PATCH", "/api/v1/nodes/n2/status", patch).await.status, 403);
    assert_eq!(send(&node, "DELETE", "/api/v1/nodes/n2", Value::Null).await.status, 403);
    for (name, node_name) in [("mine", "n1"), ("other", "n2")] {
        let spec = json!({"nodeName": node_name, "containers": [{"name": "c", "image": "i"}]});
        let pod = json!({"metadata": {"name": name}, "spec": spec});
        let pod = post(&admin, "/api/v1/namespaces/default/pods", pod).await;
        assert_eq!(pod.status, 201, "{}", pod.text());
    }
    let status = json!({"status": {"phase": "Running"}});
    for (name, allowed) in [("mine", true), ("other", false)] {
        let path = format!("/api/v1/namespaces/default/pods/{name}");
        let expect = |response: &TestResponse| {
            assert_eq!(response.status, if allowed { 200 } else { 403 }, "{}", response.text())
        };
        expect(&get(&node, &path).await);
        expect(&send(&node, "PATCH", &format!("{path}/status"), status.clone()).await);
    }
    assert_eq!(get(&node, "/api/v1/pods").await.status, 403);
    let own_pods = get(&node, "/api/v1/pods?fieldSelector=spec.nodeName%3Dn1").await;
    assert_eq!((own_pods.status, own_pods.json()["items"].as_array().map(Vec::len)), (200, Some(1)));
    assert_eq!(get(&node, "/api/v1/services").await.status, 200);

    // A node may read only the Secrets and ConfigMaps that its Pods reference, and only by name.
    let namespace_path = "/api/v1/namespaces/default";
    for (pod, secret, node_name) in [("reader", "ours", "n1"), ("stranger", "theirs", "n2")] {
        let variable = json!({"secretRef": {"name": secret}});
        let container = json!({"name": "c", "image": "i", "envFrom": [variable]});
        let pod = json!({"metadata": {"name": pod}, "spec": {"nodeName": node_name, "containers": [container]}});
        assert_eq!(post(&admin, &format!("{namespace_path}/pods"), pod).await.status, 201);
        assert_eq!(post(&admin, &format!("{namespace_path}/secrets"), body(secret)).await.status, 201);
    }
    for (path, status) in [
        ("secrets/ours", 200),
        ("secrets/theirs", 403),
        ("secrets/none", 403),
        ("secrets", 403),
        ("secrets?fieldSelector=metadata.name%3Dours", 200),
        ("secrets?fieldSelector=metadata.name%3Dtheirs", 403),
        ("configmaps", 403),
        ("configmaps/kube-root-ca.crt", 200),
        ("serviceaccounts/default", 200),
        ("serviceaccounts", 403),
    ] {
        let response = get(&node, &format!("{namespace_path}/{path}")).await;
        assert_eq!(response.status, status, "{path}: {}", response.text());
    }
    // The access ends with the Pod, although the authorizer remembers it.
    let reader = format!("{namespace_path}/pods/reader");
    assert_eq!(send(&admin, "DELETE", &reader, json!({"gracePeriodSeconds": 0})).await.status, 200);
    assert_eq!(get(&node, &format!("{namespace_path}/secrets/ours")).await.status, 403);
    assert_eq!(get(&node, "/api/v1/namespaces/kube-system/configmaps/kube-root-ca.crt").await.status, 403);
    assert_eq!(get(&node, "/apis/apps/v1/deployments").await.status, 403);
    let unbound = json!({"spec": {}});
    let rejected = post(&node, "/api/v1/namespaces/default/serviceaccounts/default/token", unbound).await;
    assert_eq!(rejected.status, 403, "a token that is not bound to one of its Pods");
    let uid = get(&admin, "/api/v1/namespaces/default/pods/mine").await.json()["metadata"]["uid"].clone();
    let bound = json!({"spec": {"boundObjectRef": {"kind": "Pod", "apiVersion": "v1", "name": "mine", "uid": uid}}});
    let granted = post(&node, "/api/v1/namespaces/default/serviceaccounts/default/token", bound).await;
    assert_eq!(granted.status, 201, "{}", granted.text());
}

#[tokio::test]
async fn node_reads_only_the_claims_and_volumes_of_its_pods() {
    let env = start().await;
    let admin = env.admin("root").await;
    let node = join_node(&env, "root", "n1").await;
    let namespace_path = "/api/v1/namespaces/default";
    for (claim, node_name) in [("ours", "n1"), ("theirs", "n2")] {
        let volume = format!("volume-{claim}");
        let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": claim}}]);
        let claim_spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}},
            "volumeName": volume});
        let containers = json!([{"name": "c", "image": "i"}]);
        let pod = json!({"nodeName": node_name, "volumes": volumes, "containers": containers});
        let volume_spec = json!({"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/x"},
            "claimRef": {"namespace": "default", "name": claim}});
        for (path, name, spec) in [
            (format!("{namespace_path}/persistentvolumeclaims"), claim, claim_spec),
            ("/api/v1/persistentvolumes".to_owned(), volume.as_str(), volume_spec),
            (format!("{namespace_path}/pods"), claim, pod),
        ] {
            let response = post(&admin, &path, json!({"metadata": {"name": name}, "spec": spec})).await;
            assert_eq!(response.status, 201, "{path}: {}", response.text());
        }
    }
    for (path, status) in [
        ("namespaces/default/persistentvolumeclaims/ours", 200),
        ("namespaces/default/persistentvolumeclaims/theirs", 403),
        ("namespaces/default/persistentvolumeclaims", 403),
        ("persistentvolumes/volume-ours", 200),
        ("persistentvolumes/volume-theirs", 403),
        ("persistentvolumes/none", 403),
        ("persistentvolumes", 403),
    ] {
        let response = get(&node, &format!("/api/v1/{path}")).await;
        assert_eq!(response.status, status, "{path}: {}", response.text());
    }
}

#[tokio::test]
async fn node_sees_only_the_addresses_labels_and_ports_of_other_pods() {
    use http_body_util::BodyExt as _;
    let env = start().await;
    let (admin, node) = (env.admin("root").await, join_node(&env, "root", "n1").await);
    let ports = json!([{"name": "http", "containerPort": 80}, {"containerPort": 81}]);
    let container = json!({"name": "c", "image": "i", "ports": ports, "env": [{"name": "PASSWORD", "value": "x"}]});
    let pod = json!({"metadata": {"name": "web", "labels": {"app": "web"}}, "spec": {"containers": [container]}});
    let uid = post(&admin, "/api/v1/namespaces/default/pods", pod).await.json()["metadata"]["uid"].clone();
    let set_status =
        |status: Value| send(&admin, "PATCH", "/api/v1/namespaces/default/pods/web/status", json!({"status": status}));
    assert_eq!(set_status(json!({"podIP": "10.244.1.2"})).await.status, 200);

    // Nodes read this stream to enforce NetworkPolicies.
    let path = "/clusters/root/nodes/n1/pod-peers";
    assert_eq!(get(&admin, path).await.status, 401, "only the node itself may open its stream");
    let mut stream = node.send(http::Request::get(path).body(bytes::Bytes::new()).unwrap()).await.unwrap();
    let mut received = Vec::new();
    let mut next_event = async || loop {
        if let Some(end) = received.iter().position(|byte| *byte == b'\n') {
            return serde_json::from_slice::<Value>(received.drain(..=end).as_slice()).unwrap();
        }
        let frame = tokio::time::timeout(WAIT_TIMEOUT, stream.frame()).await.unwrap();
        received.extend_from_slice(&frame.unwrap().unwrap().into_data().unwrap());
    };
    let port = json!({"name": "http", "protocol": "TCP", "containerPort": 80});
    let peer = json!({"namespace": "default", "labels": {"app": "web"}, "address": "10.244.1.2", "ports": [port]});
    assert_eq!(next_event().await, json!({"set": [uid, peer]}));
    assert_eq!(next_event().await, json!("synced"));
    assert_eq!(set_status(json!({"phase": "Succeeded"})).await.status, 200);
    assert_eq!(next_event().await, json!({"removed": uid}));
}

#[tokio::test]
async fn a_node_gets_a_kept_copy_only_while_the_controller_of_its_pod_exists() {
    let env = start().await;
    let admin = env.admin("root").await;
    let node = join_node(&env, "root", "n1").await;
    let sets = "/apis/apps/v1/namespaces/default/replicasets";
    let labels = json!({"app": "web"});
    let container = json!({"name": "c", "image": "i", "envFrom": [{"secretRef": {"name": "token"}}]});
    let spec = json!({"nodeName": "n1", "containers": [container]});
    let set = json!({"metadata": {"name": "web"},
        "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": spec}}});
    let created = post(&admin, sets, set.clone()).await;
    assert_eq!(created.status, 201, "{}", created.text());
    let uid = created.json()["metadata"]["uid"].as_str().unwrap().to_owned();
    let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web", "uid": uid, "controller": true});
    let pod = json!({"metadata": {"name": "web-a", "ownerReferences": [owner]}, "spec": spec});
    assert_eq!(post(&admin, "/api/v1/namespaces/default/pods", pod).await.status, 201);
    let content = json!({"data": {"a": "b2xk"}});
    let revisions = BTreeSet::from([node_api::revision::key("ReplicaSet", &uid, "web-a", None)]);
    env.server.registry().keep_values("root", "secrets/default/token", &content, revisions).await.unwrap();

    let path = "/api/v1/namespaces/default/secrets/token?keptFor=web-a";
    assert_eq!(get(&node, path).await.json()["data"], content["data"]);
    assert_eq!(get(&admin, path).await.status, 404);
    assert_eq!(send(&admin, "DELETE", &format!("{sets}/web"), Value::Null).await.status, 200);
    assert_eq!(get(&node, path).await.status, 404, "the controller is deleted");
    assert_eq!(post(&admin, sets, set).await.status, 201);
    assert_eq!(get(&node, path).await.status, 404, "another controller has its name");
}
