//! Tests the host names that a fork, an import or a restored cluster serves. `first` is a copy, and `second` is not.

use crate::fixture::{Proxy, backend};
use api::ingress::COPY_ANNOTATION;
use ingress::Options;
use k8s_openapi::api::networking::v1::Ingress;
use serde_json::json;

#[tokio::test]
async fn a_copy_serves_the_hosts_of_its_source_below_its_own_subdomain() {
    let proxy = Proxy::start(Options::default()).await;
    let annotations = [(COPY_ANNOTATION.to_owned(), "true".to_owned())];
    proxy.edit_cluster("first", |cluster| cluster.metadata.annotations = Some(annotations.into()));
    for cluster in ["first", "second"] {
        for (name, host) in [
            ("bare", "dev-0123abcd.test"),
            ("blog", "blog.dev-0123abcd.test"),
            ("wildcard", "*.dev-0123abcd.test"),
            ("imported", "wiki.dev-0123abcd-00000000000000a1.apps.example.net"),
            ("custom", "shop.example.com"),
            ("replaced", "mail.dev-0123abcd.test"),
            ("own", "mail.first.test"),
        ] {
            proxy.create_service(cluster, name, &[name]).await;
            let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend(name, 80)}]);
            let ingress = json!({"spec": {"rules": [{"host": host, "http": {"paths": paths}}]}});
            proxy.create::<Ingress>(cluster, name, ingress).await;
        }
    }
    for (host, expected) in [
        ("first.test", "first/bare."),
        ("blog.first.test", "first/blog."),
        ("news.first.test", "first/wildcard."),
        ("wiki.first.test", "first/imported."),
        ("shop.example.com.first.test", "first/custom."),
        ("mail.first.test", "first/own."),
        ("shop.example.com", "404 Not Found"),
        ("blog.dev-0123abcd.test", "404 Not Found"),
        ("blog.second.test", "404 Not Found"),
        ("shop.example.com.second.test", "404 Not Found"),
    ] {
        proxy.expect(host, "/", expected).await;
    }
}
