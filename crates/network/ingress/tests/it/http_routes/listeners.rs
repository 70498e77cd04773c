//! Tests which routes attach to a listener, which listener receives a request, and references across namespaces.

use super::{GROUP, listener, rule, start, summary};
use crate::fixture::{Proxy, backend};
use ingress::{Builder, Options};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Namespace, Secret};
use k8s_openapi::api::networking::v1::Ingress;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// Returns the certificate that the proxy presents for a host, and the response to a request.
async fn get_over_tls(proxy: &Proxy, host: &str) -> Option<(Vec<u8>, String)> {
    let mut stream =
        transport::tls::connect(transport::tls::unverified_client(), host, proxy.send("").await).await.ok()?;
    let certificate = stream.get_ref().1.peer_certificates()?.first()?.to_vec();
    stream.write_all(format!("GET / HTTP/1.0\r\nHost: {host}\r\n\r\n").as_bytes()).await.ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await.ok()?;
    Some((certificate, response))
}

/// Creates a TLS Secret, and returns its certificate.
async fn create_secret(proxy: &Proxy, name: &str) -> Vec<u8> {
    let issued = rcgen::generate_simple_self_signed([name.to_owned()]).expect("the name is valid");
    let [chain, key] = [issued.cert.pem(), issued.signing_key.serialize_pem()].map(|pem| ByteString(pem.into()));
    proxy.create::<Secret>("first", name, json!({"data": {"tls.crt": chain, "tls.key": key}})).await;
    issued.cert.der().to_vec()
}

fn https_listener(name: &str, hostname: &str, secret: &str) -> Value {
    let mut listener = listener(name, "HTTPS", 443, hostname);
    listener["tls"] = json!({"certificateRefs": [{"namespace": "", "name": secret}]});
    listener
}

fn grant(from_kind: &str, to_kind: &str, name: Option<&str>) -> Value {
    let from = json!({"group": GROUP, "kind": from_kind, "namespace": "team"});
    json!({"from": [from], "to": [{"group": "", "kind": to_kind, "name": name}]})
}

#[tokio::test]
async fn a_request_reaches_only_the_routes_of_its_best_listener() {
    let proxy = start(&["wide", "shop", "admin"]).await;
    let listeners = [
        listener("wide", "HTTP", 80, "*.first.test"),
        listener("shop", "HTTP", 80, "shop.first.test"),
        listener("admin", "HTTP", 9000, "shop.first.test"),
    ];
    proxy.gateway("sites", json!(listeners)).await;
    for (name, path) in [("wide", "/"), ("shop", "/cart"), ("admin", "/")] {
        let parents = json!([{"name": "sites", "sectionName": name}]);
        proxy.route(name, json!({"parentRefs": parents, "rules": [rule(path, name)]})).await;
    }
    for (host, path, expected) in [
        ("blog.first.test", "/cart", "first/wide."),
        ("shop.first.test", "/cart", "first/shop."),
        ("shop.first.test", "/", "no HTTPRoute or Ingress matches"),
        ("shop.first.test:9000", "/cart", "first/admin."),
        ("shop.first.test:8080", "/cart", "first/shop."),
        ("first.test", "/", "404 Not Found"),
    ] {
        proxy.expect(host, path, expected).await;
    }
    for (name, parent, host, expected) in [
        ("section", json!({"name": "sites", "sectionName": "other"}), "a.first.test", "False/NoMatchingParent"),
        ("port", json!({"name": "sites", "sectionName": "shop", "port": 81}), "a.first.test", "False/NoMatchingParent"),
        ("host", json!({"name": "sites"}), "first.test", "False/NoMatchingListenerHostname"),
        ("wildcard", json!({"name": "sites", "port": 9000}), "*.test", "True/Accepted"),
    ] {
        let conditions = proxy.route(name, json!({"parentRefs": [parent], "hostnames": [host]})).await;
        assert!(conditions.starts_with(&format!("Accepted={expected}")), "{name}: {conditions}");
    }
    let counts = |status: &Value| [0, 1, 2].map(|index| status["listeners"][index]["attachedRoutes"].clone());
    proxy.wait_for_status("Gateway", "sites", |status| counts(status) == [1, 1, 2]).await;
}

#[tokio::test]
async fn another_namespace_needs_the_consent_of_the_listener_and_of_the_service() {
    let proxy = start(&["web"]).await;
    let rules = json!([{"backendRefs": [{"namespace": "", "name": "web", "port": 80}]}]);
    let spec = json!({"parentRefs": [{"namespace": "", "name": "main"}], "rules": rules});
    let conditions = proxy.route("team/web", spec).await;
    assert_eq!(conditions, "Accepted=False/NotAllowedByListeners ResolvedRefs=False/RefNotPermitted");

    let mut selecting = listener("http", "HTTP", 80, "");
    selecting["allowedRoutes"] =
        json!({"namespaces": {"from": "Selector", "selector": {"matchLabels": {"public": "yes"}}}});
    proxy.patch_custom("Gateway", "main", json!({"spec": {"listeners": [selecting]}})).await;
    proxy.wait_for_status("Gateway", "main", |status| status["conditions"][0]["observedGeneration"] == 2).await;
    proxy.expect("first.test", "/", "404 Not Found").await;
    proxy.create_custom("ReferenceGrant", "other-name", grant("HTTPRoute", "Service", Some("db"))).await;
    proxy.create_custom("ReferenceGrant", "other-kind", grant("Gateway", "Service", None)).await;
    proxy.create_custom("ReferenceGrant", "team/own", grant("HTTPRoute", "Service", None)).await;
    proxy.create::<Namespace>("first", "team", json!({"metadata": {"labels": {"public": "yes"}}})).await;
    proxy.wait_for_route("team/web", "Accepted=True/Accepted ResolvedRefs=False").await;
    proxy.expect("first.test", "/", "needs a ReferenceGrant").await;

    proxy.create_custom("ReferenceGrant", "web", grant("HTTPRoute", "Service", Some("web"))).await;
    proxy.wait_for_route("team/web", "ResolvedRefs=True").await;
    proxy.expect("first.test", "/", "first/web.").await;
    proxy.patch_custom("ReferenceGrant", "web", json!({"spec": {"from": []}})).await;
    proxy.wait_for_route("team/web", "ResolvedRefs=False").await;
    proxy.expect("first.test", "/", "500 Internal Server Error").await;
}

#[tokio::test]
async fn https_listeners_have_their_own_certificates_and_routes() {
    let proxy = start(&["plain", "secure"]).await;
    let (wide, shop) = (create_secret(&proxy, "wide").await, create_secret(&proxy, "shop").await);
    let listeners = [https_listener("wide", "*.first.test", "wide"), https_listener("shop", "shop.first.test", "shop")];
    proxy.gateway("tls", json!(listeners)).await;
    proxy.route("plain", json!({"rules": [rule("/", "plain")]})).await;
    proxy.route("secure", json!({"parentRefs": [{"name": "tls"}], "rules": [rule("/", "secure")]})).await;
    for (host, expected) in [("blog.first.test", &wide), ("shop.first.test", &shop)] {
        let (certificate, response) = get_over_tls(&proxy, host).await.unwrap();
        assert!(certificate == *expected && response.contains("first/secure."), "{host}: {response}");
        proxy.expect(host, "/", "first/plain.").await;
    }

    // The proxy cannot verify client certificates, so it serves no request that needs one.
    let validation = json!({"default": {"validation": {"caCertificateRefs": [{"name": "ca"}]}}});
    proxy.patch_custom("Gateway", "tls", json!({"spec": {"tls": {"frontend": validation}}})).await;
    proxy.wait_for_status("Gateway", "tls", |status| summary(status).starts_with("Accepted=False")).await;
    let status = proxy.gateway("team/tls", json!([https_listener("any", "", "wide")])).await;
    assert!(summary(&status["listeners"][0]).contains("Programmed=False/Invalid ResolvedRefs=False/RefNotPermitted"));
    assert_eq!(get_over_tls(&proxy, "shop.first.test").await, None);
    proxy.create_custom("ReferenceGrant", "secrets", grant("Gateway", "Secret", None)).await;
    proxy
        .wait_for_status("Gateway", "team/tls", |status| summary(&status["listeners"][0]).contains("Programmed=True"))
        .await;
    let (certificate, response) = get_over_tls(&proxy, "shop.first.test").await.unwrap();
    assert!(certificate == wide && response.contains("404 Not Found"), "{response}");
}

#[tokio::test]
async fn the_host_name_of_a_gateway_reaches_only_its_routes_and_certificate() {
    let proxy = Proxy::start_with(Options::default(), Builder::gateway_api).await;
    proxy.install_crds().await;
    proxy.create_custom("ReferenceGrant", "secrets", grant("Gateway", "Secret", None)).await;
    proxy.create_custom("ReferenceGrant", "services", grant("HTTPRoute", "Service", None)).await;
    let addresses = |status: &Value| [0, 1].map(|index| status["addresses"][index]["value"].clone());
    let mut certificates = Vec::new();
    for (name, expected) in
        [("one", ["first.test", "one.team.gateway.first.test"]), ("two", ["two.team.gateway.first.test", "first.test"])]
    {
        certificates.push(create_secret(&proxy, name).await);
        proxy.create_service("first", name, &[name]).await;
        let listeners = json!([listener("http", "HTTP", 80, ""), https_listener("https", "", name)]);
        assert_eq!(addresses(&proxy.gateway(&format!("team/{name}"), listeners).await), expected);
        let rules = json!([{"backendRefs": [{"namespace": "", "name": name, "port": 80}]}]);
        proxy.route(&format!("team/{name}"), json!({"parentRefs": [{"name": name}], "rules": rules})).await;
        proxy.wait_for_route(&format!("team/{name}"), "ResolvedRefs=True").await;
    }
    proxy.wait_for_status("Gateway", "team/one", |status| addresses(status)[1] == "first.test").await;
    proxy.expect("first.test", "/", "first/one.").await;

    // An Ingress without a host has precedence on all other names.
    proxy.create_service("first", "web", &["ingress"]).await;
    let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend("web", 80)}]);
    proxy.create::<Ingress>("first", "web", json!({"spec": {"rules": [{"http": {"paths": paths}}]}})).await;
    proxy.expect("three.team.gateway.first.test", "/", "first/ingress.").await;
    for (name, expected) in ["one", "two"].into_iter().zip(certificates) {
        let host = format!("{name}.team.gateway.first.test");
        proxy.expect(&host, "/", &format!("first/{name}.")).await;
        let (certificate, response) = get_over_tls(&proxy, &host).await.unwrap();
        assert!(certificate == expected && response.contains(&format!("first/{name}.")), "{host}: {response}");
    }
    proxy.expect("one.team.gateway.second.test", "/", "404 Not Found").await;
}
