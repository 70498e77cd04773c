//! Enumerates all routes and checks that each requires authorization.

use crate::support::{get, send, start};
use controller_runtime::Transport;
use serde_json::{Value, json};
use std::collections::BTreeSet;

const METHODS: [&str; 6] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE"];

/// Returns whether anonymous users may read `path`.
fn is_public(path: &str) -> bool {
    matches!(path, "/healthz" | "/livez" | "/readyz" | "/version")
}

/// Returns whether `path` is a discovery document, which any authenticated user may read.
fn is_discovery(path: &str) -> bool {
    let parts: Vec<&str> = path.split('/').skip(1).collect();
    matches!(parts[..], ["api"] | ["api", _] | ["apis"] | ["apis", _] | ["apis", _, _] | ["openapi", ..])
}

/// Returns every path in discovery and the root index: collections, objects and subresources.
async fn discover_paths(admin: &impl Transport) -> BTreeSet<String> {
    let index = get(admin, "/").await.json();
    let mut paths: BTreeSet<String> =
        index["paths"].as_array().unwrap().iter().map(|path| path.as_str().unwrap().to_owned()).collect();
    paths.extend(["/", "/metrics", "/openapi/v3/api/v1", "/logs", "/debug/pprof"].map(str::to_owned));
    let versions: Vec<String> = paths.iter().filter(|path| is_discovery(path)).cloned().collect();
    for version in versions {
        let listed = get(admin, &version).await.json();
        for resource in listed["resources"].as_array().into_iter().flatten() {
            let name = resource["name"].as_str().unwrap();
            let scope = if resource["namespaced"] == true { "/namespaces/default" } else { "" };
            match name.split_once('/') {
                Some((parent, subresource)) => drop(paths.insert(format!("{version}{scope}/{parent}/x/{subresource}"))),
                None => {
                    paths.insert(format!("{version}/{name}"));
                    paths.insert(format!("{version}{scope}/{name}"));
                    paths.insert(format!("{version}{scope}/{name}/x"));
                    paths.insert(format!("{version}/watch{scope}/{name}"));
                }
            }
        }
    }
    paths
}

/// Returns the requests for which `client` gets neither 401 nor 403.
async fn allowed_requests(client: &impl Transport, cluster: &str, paths: &BTreeSet<String>) -> Vec<String> {
    let mut allowed = Vec::new();
    for (index, path) in paths.iter().enumerate() {
        // The short run tries one method for each path, and all of them for the self-reviews.
        let sample = if path.contains("/selfsubject") { &METHODS[..] } else { &METHODS[index % METHODS.len()..][..1] };
        let methods = test_support::rounds(sample, &METHODS[..]);
        let url = format!("/clusters/{cluster}{path}");
        // Concurrent requests share the polls and the TLS records of their connection.
        let requests = methods.iter().map(|&method| {
            let body = if method == "GET" || method == "HEAD" { Value::Null } else { json!({}) };
            send(client, method, &url, body)
        });
        for (method, response) in methods.iter().zip(futures_util::future::join_all(requests).await) {
            if !matches!(response.status, 401 | 403) {
                allowed.push(format!("{method} {path}"));
            }
        }
    }
    allowed
}

#[tokio::test]
async fn only_health_and_version_are_public() {
    let env = start().await;
    env.create_cluster("a").await;
    for (cluster, other) in [("root", "a"), ("a", "root")] {
        let mut paths = discover_paths(&env.admin(cluster).await).await;
        paths.retain(|path| !is_public(path));
        assert!(paths.len() > 250, "discovery names {} paths only", paths.len());
        assert_eq!(allowed_requests(&env.anonymous(), cluster, &paths).await, [""; 0], "anonymous in {cluster}");
        let foreign_admin = env.admin(other).await;
        assert_eq!(allowed_requests(&foreign_admin, cluster, &paths).await, [""; 0], "foreign admin in {cluster}");
        // As in Kubernetes, a user without permissions may still create self-reviews.
        let mut allowed = allowed_requests(&env.user(cluster, "eve", &[]).await, cluster, &paths).await;
        assert!(allowed.iter().any(|request| request.ends_with("/selfsubjectaccessreviews")), "{allowed:?}");
        let read_path = |request: &String| {
            ["GET ", "HEAD "].iter().find_map(|method| request.strip_prefix(method).map(str::to_owned))
        };
        allowed.retain(|request| !read_path(request).is_some_and(|path| is_discovery(&path)));
        allowed.retain(|request| !(request.starts_with("POST ") && request.contains("/selfsubject")));
        assert_eq!(allowed, [""; 0], "unprivileged user in {cluster}");
    }
}

#[tokio::test]
async fn nodes_need_their_own_credentials() {
    let env = start().await;
    let admin = env.admin("root").await;
    for client in [&env.anonymous(), &admin] {
        // `join` issues a node's certificate, and `tunnel` opens the connection through which the server reaches the
        // node.
        for (method, path) in [("POST", "join"), ("GET", "tunnel"), ("POST", "tunnel")] {
            let response = send(client, method, &format!("/clusters/root/nodes/n/{path}"), json!({})).await;
            assert!(matches!(response.status, 401 | 403 | 404), "{method} {path}: {}", response.status);
        }
    }
}
