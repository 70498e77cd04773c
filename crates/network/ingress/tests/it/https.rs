//! Tests which names may order a certificate, ACME challenges, and redirects to HTTPS.

use crate::fixture::{Proxy, backend, read_until};
use api::ingress::{HOSTS_ANNOTATION, VERIFIED_HOSTS_ANNOTATION};
use ingress::{DefaultCertificate, Options, TenantDomains};
use k8s_openapi::api::networking::v1::Ingress;
use parking_lot::Mutex;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::CertifiedKey;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;
use test_support::eventually;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::watch;
use transport::certificates::{CertificateSource, Holder, PendingCertificate};

const REDIRECT: &str = "nginx.ingress.kubernetes.io/ssl-redirect";
const FORCE_REDIRECT: &str = "nginx.ingress.kubernetes.io/force-ssl-redirect";

/// Records the requested names, and returns one certificate for all of them unless it is paused.
#[derive(Debug)]
struct RecordingSource {
    certificate: Arc<CertifiedKey>,
    requests: Mutex<BTreeSet<String>>,
    is_paused: watch::Sender<bool>,
}

impl RecordingSource {
    fn new() -> Arc<Self> {
        let issued = rcgen::generate_simple_self_signed(["any.test".into()]).expect("the name is valid");
        let key = PrivateKeyDer::Pkcs8(issued.signing_key.serialize_der().into());
        let certificate = CertifiedKey::from_der(vec![issued.cert.der().clone()], key, &transport::tls::provider());
        let certificate = Arc::new(certificate.expect("the key matches"));
        Arc::new(Self { certificate, requests: Mutex::default(), is_paused: watch::Sender::new(false) })
    }

    fn requests(&self) -> Vec<String> {
        self.requests.lock().iter().cloned().collect()
    }
}

impl CertificateSource for RecordingSource {
    fn certificate<'a>(&'a self, name: &'a str, holder: Holder<'a>) -> PendingCertificate<'a> {
        self.requests.lock().insert(format!("{name} for {holder:?}"));
        Box::pin(async {
            self.is_paused.subscribe().wait_for(|is_paused| !is_paused).await.expect("the sender exists");
            Ok(self.certificate.clone())
        })
    }

    fn challenge_response(&self, name: &str, token: &str) -> Option<String> {
        (token == "known").then(|| format!("proof of {name}"))
    }
}

async fn start_with_source(options: Options, source: &Arc<RecordingSource>) -> Proxy {
    Proxy::start_with(options, |builder| {
        builder.certificates(Some(source.clone())).server_host("console.test", 443).server_host("*.vms.test", 8443)
    })
    .await
}

async fn create_ingress(proxy: &Proxy, name: &str, host: &str, annotations: Value) {
    let path = json!({"path": "/", "pathType": "Prefix", "backend": backend("web", 80)});
    let spec = json!({"rules": [{"host": host, "http": {"paths": [path]}}]});
    proxy.create::<Ingress>("first", name, json!({"metadata": {"annotations": annotations}, "spec": spec})).await;
}

async fn handshake(proxy: &Proxy, name: &str) -> bool {
    transport::tls::connect(transport::tls::unverified_client(), name, proxy.send("").await).await.is_ok()
}

#[tokio::test]
async fn only_subdomains_and_exact_hosts_of_their_owner_cause_orders() {
    let (directory, issued) =
        (test_support::tempdir(), rcgen::generate_simple_self_signed(["covered.first.test".into()]).unwrap());
    let [certificate, key] = ["tls.crt", "tls.key"].map(|name| directory.path().join(name));
    std::fs::write(&certificate, issued.cert.pem()).unwrap();
    std::fs::write(&key, issued.signing_key.serialize_pem()).unwrap();
    let options = Options {
        default_certificate: DefaultCertificate::load(certificate, key).ok().map(Into::into),
        ..Options::default()
    };
    let source = RecordingSource::new();
    let proxy = start_with_source(options, &source).await;
    let annotations = [(HOSTS_ANNOTATION.to_owned(), "*.example".to_owned())];
    proxy.edit_cluster("first", |cluster| cluster.metadata.annotations = Some(annotations.into()));
    let hosts = ["*.first.test", "*.example", "covered.first.test", "a.second.test", "other.org", "shop.example"];
    for (index, host) in hosts.into_iter().enumerate() {
        create_ingress(&proxy, &format!("ingress-{index}"), host, json!({})).await;
    }
    let in_advance = r#"shop.example for Tenant("first")"#;
    eventually("the order", || async {
        if source.requests() == [in_advance] { Ok(()) } else { Err(source.requests()) }
    })
    .await;

    for name in ["made-up.first.test", "made-up.example", "covered.first.test", "a.second.test", "second.test"] {
        assert!(handshake(&proxy, name).await, "{name}");
    }
    for name in ["other.org", "third.test", "console.test"] {
        assert!(!handshake(&proxy, name).await, "{name}");
    }
    assert_eq!(source.requests(), [r#"second.test for Tenant("second")"#, in_advance]);
}

#[tokio::test]
async fn a_handshake_waits_for_its_order_within_the_tenants_limit() {
    let first_request_timeout = Duration::from_secs(1);
    let options = Options { max_connections_per_tenant: 2, first_request_timeout, ..Options::default() };
    let source = RecordingSource::new();
    source.is_paused.send_replace(true);
    let proxy = start_with_source(options, &source).await;
    let others = async {
        eventually("the order", || async { source.requests().pop().ok_or(()) }).await;
        assert!(!handshake(&proxy, "first.test").await, "one address may use half of the tenant's connections");
        tokio::time::sleep(first_request_timeout).await;
        source.is_paused.send_replace(false);
    };
    assert!(tokio::join!(handshake(&proxy, "first.test"), others).0);
}

#[tokio::test]
async fn plain_http_serves_challenges_and_redirects_the_servers_names() {
    let proxy = start_with_source(Options::default(), &RecordingSource::new()).await;
    proxy.expose("first", &["node"]).await;
    for (host, path, expected) in [
        ("first.test", "/.well-known/acme-challenge/known", "proof of first.test"),
        ("console.test", "/.well-known/acme-challenge/known", "proof of console.test"),
        ("first.test", "/.well-known/acme-challenge/other", "first/node."),
        ("console.test:80", "/a?b=c", "location: https://console.test/a?b=c\r\n"),
        ("a.key.vms.test", "/", "location: https://a.key.vms.test:8443/\r\n"),
        ("notvms.test", "/", "404 Not Found"),
    ] {
        proxy.expect(host, path, expected).await;
    }
}

#[tokio::test]
async fn an_ingress_redirects_if_an_annotation_or_its_tls_entries_say_so() {
    let proxy = start_with_source(Options::default(), &RecordingSource::new()).await;
    proxy.create_service("first", "web", &["node"]).await;
    create_ingress(&proxy, "default", "default.first.test", json!({})).await;
    create_ingress(&proxy, "off", "off.first.test", json!({REDIRECT: "false"})).await;
    create_ingress(&proxy, "on", "on.first.test", json!({REDIRECT: "true"})).await;
    create_ingress(&proxy, "no-tls", "*.no-tls.first.test", json!({REDIRECT: "true"})).await;
    create_ingress(&proxy, "forced", "*.forced.first.test", json!({FORCE_REDIRECT: "true"})).await;
    for (name, tls_host, annotations) in [
        ("tls", "tls.first.test", json!({})),
        ("tls-wildcard", "*.first.test", json!({})),
        ("tls-other", "other.first.test", json!({})),
        ("tls-off", "tls-off.first.test", json!({REDIRECT: "false"})),
    ] {
        let path = json!({"path": "/", "pathType": "Prefix", "backend": backend("web", 80)});
        let rule = json!({"host": format!("{name}.first.test"), "http": {"paths": [path]}});
        let spec = json!({"rules": [rule], "tls": [{"hosts": [tls_host]}]});
        proxy.create::<Ingress>("first", name, json!({"metadata": {"annotations": annotations}, "spec": spec})).await;
    }
    for (host, path, expected) in [
        ("tls.first.test", "/", "location: https://tls.first.test/\r\n"),
        ("tls-wildcard.first.test", "/", "308 Permanent Redirect"),
        ("tls-other.first.test", "/", "first/node."),
        ("tls-off.first.test", "/", "first/node."),
        ("default.first.test", "/", "first/node."),
        ("off.first.test", "/", "first/node."),
        ("on.first.test", "/", "308 Permanent Redirect"),
        ("on.first.test:8080", "/a%20b?c", "location: https://on.first.test:8080/a%20b?c\r\n"),
        ("on.first.test", "/.well-known/acme-challenge/other", "first/node."),
        ("a.no-tls.first.test", "/", "first/node."),
        ("a.forced.first.test", "/", "location: https://a.forced.first.test/\r\n"),
    ] {
        proxy.expect(host, path, expected).await;
    }
}

#[tokio::test]
async fn a_trusted_proxy_gets_no_redirect_loop_and_can_check_hosts() {
    const CHECK: &str = "/.well-known/socialweb-computer/host?domain=";
    let options = Options { trusted_proxies: vec![Ipv4Addr::LOCALHOST.into()], ..Options::default() };
    let proxy = Proxy::start_with(options, |builder| builder.public_port(Some(8443))).await;
    proxy.create_service("first", "web", &["node"]).await;
    create_ingress(&proxy, "forced", "www.first.test", json!({FORCE_REDIRECT: "true"})).await;
    for (path, header, expected) in [
        ("/", "X-Forwarded-Proto: http", "location: https://www.first.test:8443/\r\n"),
        ("/", "X-Forwarded-Proto: https", "first/node."),
        ("/", "Accept: */*", "first/node."),
        (&format!("{CHECK}second.test"), "Accept: */*", "\r\n\r\nsecond.test\n"),
        (&format!("{CHECK}www.first.test"), "Accept: */*", "\r\n\r\nwww.first.test\n"),
        (&format!("{CHECK}made-up.first.test"), "Accept: */*", "404 Not Found"),
        (&format!("{CHECK}second.test"), "X-Forwarded-For: 192.0.2.1", "first/node."),
    ] {
        let request = format!("GET {path} HTTP/1.1\r\nHost: www.first.test\r\n{header}\r\n\r\n");
        read_until(&mut proxy.send(&request).await, expected).await;
    }
}

#[tokio::test]
async fn verified_hosts_yield_to_the_operator_and_need_the_option() {
    for (tenant_domains, on_own_domain) in [(Some(TenantDomains::default()), "first/node."), (None, "404 Not Found")] {
        // The cluster has no UID, so the domain controller leaves it alone.
        let configure = |builder: ingress::Builder| builder.tenant_domains(tenant_domains).server_domain("own.org");
        let proxy = Proxy::start_with(Options::default(), configure).await;
        for (name, annotation, hosts) in [
            ("first", VERIFIED_HOSTS_ANNOTATION, "*.org,a.own.org,shop.example,second.test,a.test"),
            ("second", HOSTS_ANNOTATION, "*.example"),
        ] {
            proxy.expose(name, &["node"]).await;
            proxy.edit_cluster(name, |cluster| {
                cluster.metadata.uid = None;
                cluster.metadata.annotations = Some([(annotation.to_owned(), hosts.to_owned())].into());
            });
        }
        for (host, expected) in [
            ("shop.org", on_own_domain),
            ("shop.example", "second/node."),
            ("second.test", "second/node."),
            ("own.org", "404 Not Found"),
            ("a.own.org", "404 Not Found"),
            ("a.test", "404 Not Found"),
        ] {
            proxy.expect(host, "/", expected).await;
        }
    }
}

#[tokio::test]
async fn a_host_becomes_pending_if_the_cluster_arrives_after_its_ingress() {
    let silent_dns = tokio::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let tenant_domains =
        TenantDomains { dns_server: Some(silent_dns.local_addr().unwrap()), ..TenantDomains::default() };
    let proxy = Proxy::start_with(Options::default(), |builder| builder.tenant_domains(Some(tenant_domains))).await;
    proxy.create::<Ingress>("fork", "web", json!({"spec": {"rules": [{"host": "shop.example"}]}})).await;
    proxy.create_cluster("fork").await;
    eventually("the pending host", || async {
        let pending: Vec<String> = proxy.cluster("fork").pending_hosts().map(str::to_owned).collect();
        if pending == ["shop.example"] { Ok(()) } else { Err(pending) }
    })
    .await;
}

#[tokio::test]
async fn the_hosts_of_gateways_and_routes_get_certificates_and_claim_domains() {
    let silent_dns = tokio::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let (source, mut tenant_domains) = (RecordingSource::new(), TenantDomains::default());
    tenant_domains.dns_server = Some(silent_dns.local_addr().unwrap());
    let configure = |builder: ingress::Builder| builder.gateway_api().certificates(Some(source.clone()));
    let proxy =
        Proxy::start_with(Options::default(), |builder| configure(builder).tenant_domains(Some(tenant_domains))).await;
    proxy.install_crds().await;
    proxy.create_service("first", "web", &["node"]).await;
    proxy.gateway("main", json!([{"name": "http", "protocol": "HTTP", "port": 80}])).await;
    let hostnames = ["www.first.test", "*.first.test", "a.second.test", "shop.example"];
    proxy
        .route("web", json!({"hostnames": hostnames, "rules": [{"backendRefs": [{"name": "web", "port": 80}]}]}))
        .await;
    let unattached = json!([{"name": "main", "sectionName": "other"}]);
    proxy
        .route("unattached", json!({"parentRefs": unattached, "hostnames": ["idle.first.test", "idle.example"]}))
        .await;
    let in_advance = r#"www.first.test for Tenant("first")"#;
    eventually("the order and the claim", || async {
        let pending: Vec<String> = proxy.cluster("first").pending_hosts().map(str::to_owned).collect();
        let requests = source.requests();
        if requests == [in_advance] && pending == ["shop.example"] { Ok(()) } else { Err((requests, pending)) }
    })
    .await;
    for name in ["made-up.first.test", "idle.first.test", "a.second.test", "shop.example"] {
        assert!(!handshake(&proxy, name).await, "{name}");
    }

    // Without an HTTPS listener, the HTTP listener also receives the requests over TLS.
    let socket = proxy.send("").await;
    let mut stream =
        transport::tls::connect(transport::tls::unverified_client(), "www.first.test", socket).await.unwrap();
    stream.write_all(b"GET / HTTP/1.0\r\nHost: www.first.test\r\n\r\n").await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    assert!(response.contains("first/node."), "{response}");
    assert_eq!(source.requests(), [in_advance]);

    // The host name of a Gateway gets its certificate at the first handshake.
    proxy.gateway("team/own", json!([{"name": "http", "protocol": "HTTP", "port": 80}])).await;
    assert!(handshake(&proxy, "own.team.gateway.first.test").await);
    assert!(!handshake(&proxy, "made-up.team.gateway.first.test").await);
}
