//! Tests Ingresses with another controller's annotations that restrict access.

use crate::fixture::{Proxy, backend};
use ingress::Options;
use k8s_openapi::api::networking::v1::Ingress;
use serde_json::json;

#[tokio::test]
async fn the_paths_of_a_restricted_ingress_are_refused_and_reach_no_broader_rule() {
    let proxy = Proxy::start(Options::default()).await;
    proxy.expose("first", &["node"]).await;
    let restricted = json!({"nginx.ingress.kubernetes.io/auth-url": "https://sso.example"});
    for (name, annotations, path_type, path) in [
        ("root", json!({}), "Prefix", "/"),
        ("older", json!({}), "Prefix", "/admin"),
        ("public", json!({"nginx.ingress.kubernetes.io/proxy-body-size": "8m"}), "Prefix", "/admin/login"),
        ("prefix", restricted.clone(), "Prefix", "/admin"),
        ("plain", restricted.clone(), "ImplementationSpecific", "/staff"),
        ("regex", restricted.clone(), "ImplementationSpecific", "/api/v[0-9]+/(.*)"),
        ("glob", restricted.clone(), "Prefix", "/files/*"),
    ] {
        let paths = json!([{"path": path, "pathType": path_type, "backend": backend("web", 80)}]);
        let ingress =
            json!({"metadata": {"annotations": annotations}, "spec": {"rules": [{"http": {"paths": paths}}]}});
        proxy.create::<Ingress>("first", name, ingress).await;
    }
    for path in ["/admin", "//%61dmin/users", "/staff.html", "/STAFF", "/api/v2/keys", "/files/a"] {
        proxy.expect("first.test", path, "403 Forbidden").await;
    }
    for path in ["/", "/admin/login", "/administration", "/api/docs"] {
        proxy.expect("first.test", path, "200 OK").await;
    }
}
