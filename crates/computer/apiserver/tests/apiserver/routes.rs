//! Every route that the server has, and who may use it.

use crate::support::{get, send, start};
use controller_runtime::Transport;
use serde_json::{Value, json};
use std::collections::BTreeSet;

const METHODS: [&str; 6] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE"];

/// What anybody may read.
fn is_public(path: &str) -> bool {
    matches!(path, "/healthz" | "/livez" | "/readyz" | "/version")
}

/// What every user of a cluster may read: which kinds there are.
fn is_discovery(path: &str) -> bool {
    let parts: Vec<&str> = path.split('/').skip(1).collect();
    matches!(parts[..], ["api"] | ["api", _] | ["apis"] | ["apis", _] | ["apis", _, _] | ["openapi", ..])
}

/// Every path that discovery and the index name: collections, objects, and what is below them.
async fn paths(admin: &impl Transport) -> BTreeSet<String> {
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
                Some((parent, below)) => drop(paths.insert(format!("{version}{scope}/{parent}/x/{below}"))),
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

/// The requests that a client is neither refused nor unknown for.
async fn open_to(client: &impl Transport, cluster: &str, paths: &BTreeSet<String>) -> Vec<String> {
    let mut open = Vec::new();
    for path in paths {
        for method in METHODS {
            let body = if method == "GET" || method == "HEAD" { Value::Null } else { json!({}) };
            let status = send(client, method, &format!("/clusters/{cluster}{path}"), body).await.status;
            if !matches!(status, 401 | 403) {
                open.push(format!("{method} {path}"));
            }
        }
    }
    open
}

#[tokio::test]
async fn nothing_but_health_answers_without_permission() {
    let running = start().await;
    running.create_cluster("a").await;
    for (cluster, other) in [("root", "a"), ("a", "root")] {
        let mut paths = paths(&running.admin(cluster).await).await;
        paths.retain(|path| !is_public(path));
        assert!(paths.len() > 250, "discovery names {} paths only", paths.len());
        assert_eq!(open_to(&running.anonymous(), cluster, &paths).await, [""; 0], "to everybody in {cluster}");
        let stranger = running.admin(other).await;
        assert_eq!(open_to(&stranger, cluster, &paths).await, [""; 0], "to administrators of another than {cluster}");
        // Who has a credential and no rights may ask about itself, as in every cluster.
        let mut open = open_to(&running.user(cluster, "eve", &[]).await, cluster, &paths).await;
        assert!(open.iter().any(|request| request.ends_with("/selfsubjectaccessreviews")), "{open:?}");
        let reads = |request: &String| {
            ["GET ", "HEAD "].iter().find_map(|method| request.strip_prefix(method).map(str::to_owned))
        };
        open.retain(|request| !reads(request).is_some_and(|path| is_discovery(&path)));
        open.retain(|request| !(request.starts_with("POST ") && request.contains("/selfsubject")));
        assert_eq!(open, [""; 0], "to every user of {cluster}");
    }
}

#[tokio::test]
async fn nodes_need_their_own_credentials() {
    let running = start().await;
    let admin = running.admin("root").await;
    for client in [&running.anonymous(), &admin] {
        for (method, path) in [("POST", "join"), ("GET", "tunnel"), ("POST", "tunnel")] {
            let answer = send(client, method, &format!("/clusters/root/nodes/n/{path}"), json!({})).await;
            assert!(matches!(answer.status, 401 | 403 | 404), "{method} {path}: {}", answer.status);
        }
    }
}
