//! Clusters whose webhooks never respond do not delay other clusters.

use crate::support::{TestServer, builder, post, start_with};
use apiserver::Options;
use controller_runtime::HttpTransport;
use serde_json::json;
use std::net::Ipv4Addr;
use test_support::WAIT_TIMEOUT;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";

/// Creates a cluster and an administrator outside `system:masters`, to whom the escalation check applies.
async fn create_tenant(env: &TestServer, cluster: &str) -> HttpTransport {
    env.create_cluster(cluster).await;
    let binding = json!({
        "metadata": {"name": "owner"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "User", "name": "owner"}],
    });
    let created = post(&env.admin(cluster).await, &format!("{RBAC}/clusterrolebindings"), binding).await;
    assert_eq!(created.status, 201, "{}", created.text());
    env.user(cluster, "owner", &[]).await
}

/// Makes a create hang on a webhook in four clusters, although the server runs only two requests at a time. Then checks
/// that the same create succeeds in a fifth cluster. `prefix` is the API path of `resource`.
async fn create_while_others_are_blocked(prefix: &str, resource: &str) {
    let env = start_with(builder(Options { max_requests_in_flight: 2, ..Options::default() }).await).await;
    let webhook = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let configuration = json!({"metadata": {"name": "silent"}, "webhooks": [{
        "name": "silent.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"], "timeoutSeconds": 30,
        "clientConfig": {"url": format!("https://{}/", webhook.local_addr().unwrap())},
        "rules": [{"operations": ["CREATE"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": [resource]}],
    }]});
    let create = |client: HttpTransport| {
        let path = format!("{prefix}/namespaces/default/{resource}");
        async move { post(&client, &path, json!({"metadata": {"name": "x"}})).await.status }
    };
    let (mut blocked, mut connections) = (JoinSet::new(), Vec::new());
    for number in 0..4 {
        let client = create_tenant(&env, &format!("blocked-{number}")).await;
        let path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
        assert_eq!(post(&client, path, configuration.clone()).await.status, 201);
        blocked.spawn(create(client));
        #[expect(clippy::disallowed_methods, reason = "the test accepts one connection at a time")]
        connections.push(tokio::time::timeout(WAIT_TIMEOUT, webhook.accept()).await.unwrap().unwrap());
    }
    assert_eq!(create(create_tenant(&env, "healthy").await).await, 201);
    assert!(blocked.try_join_next().is_none(), "the other clusters' requests should still be blocked");
    drop(connections);
    assert_eq!(blocked.join_all().await, [500; 4]);
}

#[tokio::test]
async fn roles_are_created_while_other_clusters_are_blocked() {
    create_while_others_are_blocked(RBAC, "roles").await;
}

#[tokio::test]
async fn quotas_are_created_while_other_clusters_are_blocked() {
    create_while_others_are_blocked("/api/v1", "resourcequotas").await;
}
