//! Tests the ways into the private cluster `first`. The cluster `second` belongs to another tenant.

mod authors;
mod other_hosts;
mod routes;
mod sign_in;

use crate::fixture::{Proxy, read_until, wait_for_close};
use api::Cluster;
use api::access::tickets::{Audience, Key, Subject, Visitor};
use api::access::{AccessMode, Credential, CredentialKind, LINK_PATH, RULES_ANNOTATION, Rules};
use api::sleep::SleepStatus;
use async_trait::async_trait;
use ingress::{Options, PrivateSites, Visitors};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use runtime::BoxError;
use serde_json::json;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use test_support::{WAIT_TIMEOUT, eventually};
use tokio::io::AsyncReadExt as _;

const SESSION: &str = "gateway/sessions/a/b";
const MEMBER_DID: &str = "did:web:member.test";
const SERVED: &str = "served by first/node";
const UNAUTHORIZED: &str = "401 Unauthorized";
const FORBIDDEN: &str = "403 Forbidden";
const PAGE_LOAD: &str = "Sec-Fetch-Mode: navigate\r\nSec-Fetch-Dest: document\r\n";
const WEBSOCKET: &str = "Connection: upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                         Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n";
const SHORT_INTERVAL: Duration = Duration::from_millis(50);
const LONG_INTERVAL: Duration = Duration::from_secs(3600);

fn key() -> Key {
    Key::new(b"the server's secret")
}

fn in_an_hour() -> Timestamp {
    Timestamp::now() + SignedDuration::from_hours(1)
}

/// A gateway whose only member has the session [`SESSION`].
#[derive(Debug, Default)]
struct FakeGateway {
    is_removed: AtomicBool,
    is_failing: AtomicBool,
    check_count: AtomicUsize,
}

#[async_trait]
impl Visitors for FakeGateway {
    async fn key(&self) -> Result<Key, BoxError> {
        Ok(key())
    }

    fn sign_in_url(&self) -> Option<String> {
        Some("https://gateway.example/authorize".to_owned())
    }

    async fn check_session(&self, _cluster: &Cluster, session: &str) -> Result<Option<Visitor>, BoxError> {
        self.check_count.fetch_add(1, Ordering::Relaxed);
        if self.is_failing.load(Ordering::Relaxed) {
            return Err("the vault is sealed".into());
        }
        let is_member = session == SESSION && !self.is_removed.load(Ordering::Relaxed);
        Ok(is_member.then(|| Visitor { user: Some(MEMBER_DID.to_owned()) }))
    }

    async fn check_author(&self, cluster: &Cluster, author: &str) -> Result<bool, BoxError> {
        Ok(self.check_session(cluster, SESSION).await?.is_some() && author == MEMBER_DID)
    }
}

/// A proxy behind a reverse proxy on loopback, so that a request counts as plain HTTP only if it says so.
struct Scene {
    proxy: Proxy,
    gateway: Arc<FakeGateway>,
}

impl Scene {
    async fn start(url_pattern: &str, recheck_interval: Duration) -> Self {
        let gateway = Arc::new(FakeGateway::default());
        let mut sites = PrivateSites::new(gateway.clone(), url_pattern);
        sites.recheck_interval = recheck_interval;
        let options = Options { trusted_proxies: vec![Ipv4Addr::LOCALHOST.into()], ..Options::default() };
        let proxy = Proxy::start_with(options, |builder| builder.private_sites(sites).gateway_api()).await;
        for cluster in ["first", "second"] {
            proxy.expose(cluster, &["node"]).await;
            proxy.edit_cluster(cluster, |object| object.metadata.uid = Some(format!("uid-of-{cluster}")));
        }
        let scene = Self { proxy, gateway };
        scene.set_mode(AccessMode::Private);
        scene
    }

    fn set_mode(&self, mode: AccessMode) {
        self.proxy.edit_cluster("first", |cluster| cluster.set_access_mode(mode));
    }

    fn set_annotation(&self, cluster: &str, rules: String) {
        self.proxy.edit_cluster(cluster, |cluster| {
            cluster.metadata.annotations.get_or_insert_default().insert(RULES_ANNOTATION.to_owned(), rules);
        });
    }

    fn edit_rules(&self, edit: impl FnOnce(&mut Rules)) {
        let mut rules = self.proxy.cluster("first").access_rules().expect("the rules are valid");
        edit(&mut rules);
        self.set_annotation("first", json!(rules).to_string());
    }

    /// Returns the token of a new credential. A link has no host name, like those of release 0.1.5.
    fn add_credential(&self, kind: CredentialKind, expires_at: Timestamp) -> String {
        let (mut credential, token) = Credential::generate(&self.proxy.cluster("first"), kind, "a", Timestamp::now());
        credential.expires_at = Some(expires_at);
        self.edit_rules(|rules| rules.credentials.push(credential));
        token
    }

    fn secret_header(&self, expires_at: Timestamp) -> String {
        format!("Socialweb-Access: {}\r\n", self.add_credential(CredentialKind::Secret, expires_at))
    }

    fn ticket(&self, cluster: &str, audience: Audience<'_>, session: &str) -> String {
        let claim = Subject::Session(session.to_owned()).to_string();
        key().sign(&self.proxy.cluster(cluster), audience, &claim, in_an_hour())
    }

    fn member_cookie(&self, host: &str, session: &str) -> String {
        format!("Cookie: __Host-socialweb-access={}\r\n", self.ticket("first", Audience::Cookie(host), session))
    }

    /// Returns the request line of a new share link that is made for `host`.
    fn link_for(&self, host: Option<&str>) -> String {
        let token = self.add_credential(CredentialKind::Link, in_an_hour());
        self.edit_rules(|rules| {
            rules.credentials.last_mut().expect("the link was added").host = host.map(str::to_owned);
        });
        format!("GET {LINK_PATH}?token={token}")
    }

    /// Opens a new share link for `first.test`, and returns the header with its cookie.
    async fn link_cookie(&self) -> String {
        cookie_header(&self.request(&self.link_for(Some("first.test")), "").await)
    }

    /// Sends a request line and headers to `first.test`, and returns the whole response.
    async fn request(&self, line: &str, headers: &str) -> String {
        self.request_to("first.test", line, headers).await
    }

    async fn request_to(&self, host: &str, line: &str, headers: &str) -> String {
        let request = format!("{line} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n{headers}\r\n");
        let mut socket = self.proxy.send(&request).await;
        let mut response = String::new();
        let read = tokio::time::timeout(WAIT_TIMEOUT, socket.read_to_string(&mut response)).await;
        read.expect("the proxy closes the connection").expect("the response is text");
        response
    }

    async fn expect(&self, line: &str, headers: &str, expected: &str) -> String {
        let response = self.request(line, headers).await;
        assert!(response.contains(expected), "expected {expected:?} for {line} with {headers:?}, but got {response}");
        response
    }
}

fn header<'a>(response: &'a str, name: &str) -> &'a str {
    let found = response.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
    found.unwrap_or_else(|| panic!("{response} has no header {name}"))
}

/// Returns the request header with the first cookie that a response sets.
fn cookie_header(response: &str) -> String {
    format!("Cookie: {}\r\n", header(response, "set-cookie").split(';').next().unwrap_or_default())
}

#[tokio::test]
async fn only_a_valid_credential_reaches_an_ingress_or_an_http_route() {
    let scene = Scene::start("https://*.test", LONG_INTERVAL).await;
    scene.proxy.install_crds().await;
    scene.proxy.gateway("main", json!([{"name": "http", "protocol": "HTTP", "port": 80}])).await;
    let rule = json!({"matches": [{"path": {"value": "/route"}}], "backendRefs": [{"name": "web", "port": 80}]});
    scene.proxy.route("web", json!({"rules": [rule]})).await;
    let member = scene.member_cookie("first.test", SESSION);
    let link_token = scene.add_credential(CredentialKind::Link, in_an_hour());
    let sibling = "Sec-Fetch-Site: same-site\r\n";
    let cases = [
        (String::new(), UNAUTHORIZED),
        (format!("Socialweb-User: {MEMBER_DID}\r\n"), UNAUTHORIZED),
        (member.clone(), SERVED),
        (member.replace("__Host-", ""), UNAUTHORIZED),
        (scene.member_cookie("first.test", "gateway/sessions/a/stranger"), UNAUTHORIZED),
        (scene.member_cookie("api.first.test", SESSION), UNAUTHORIZED),
        (scene.link_cookie().await, SERVED),
        (scene.secret_header(in_an_hour()), SERVED),
        (scene.secret_header(Timestamp::UNIX_EPOCH), UNAUTHORIZED),
        (format!("Socialweb-Access: {link_token}\r\n"), UNAUTHORIZED),
        (format!("Socialweb-Access: {}\r\n", scene.ticket("first", Audience::Header, SESSION)), SERVED),
        (format!("Socialweb-Access: {}\r\n", scene.ticket("second", Audience::Header, SESSION)), UNAUTHORIZED),
        (format!("{member}{sibling}Origin: https://api.first.test\r\n"), SERVED),
        (format!("{member}{sibling}Origin: https://second.test\r\n"), FORBIDDEN),
        (format!("{member}{sibling}Origin: https://first.test:30001\r\n"), FORBIDDEN),
        (format!("{member}{sibling}Origin: http://first.test\r\n"), FORBIDDEN),
        (format!("{member}{sibling}Sec-Fetch-Dest: script\r\n"), FORBIDDEN),
    ];
    for line in ["GET /", "POST /", "GET /route"] {
        for (headers, expected) in &cases {
            let response = scene.expect(line, headers, expected).await;
            assert_eq!(header(&response, "x-robots-tag"), "noindex, nofollow");
            assert_eq!(header(&response, "cache-control"), if *expected == SERVED { "private" } else { "no-store" });
            assert_eq!(response.contains("proxy-status"), *expected != SERVED, "{response}");
        }
    }
    scene.expect("GET /", &format!("{member}{sibling}{PAGE_LOAD}"), SERVED).await;
    scene.expect("GET /websocket", WEBSOCKET, UNAUTHORIZED).await;
    scene.expect("GET /websocket", &format!("{WEBSOCKET}{member}Origin: https://second.test\r\n"), FORBIDDEN).await;
    assert_eq!(scene.gateway.check_count.load(Ordering::Relaxed), 2, "each session is checked once");
}

#[tokio::test]
async fn the_pod_gets_the_members_did_and_no_credential() {
    let scene = Scene::start("https://*.test", LONG_INTERVAL).await;
    let member = scene.member_cookie("first.test", SESSION);
    let secret = scene.secret_header(in_an_hour());
    let forged = format!(
        "Socialweb-User: did:web:forged\r\nSocialweb_User: did:web:forged\r\nConnection: socialweb-user\r\n\
         Cookie: theme=dark\r\nReferer: https://first.test{LINK_PATH}?token=forged\r\n"
    );
    for (mode, credential, has_user) in [
        (AccessMode::Private, &member, true),
        (AccessMode::Private, &secret, false),
        (AccessMode::Public, &member, false),
        (AccessMode::Public, &secret, false),
    ] {
        scene.set_mode(mode);
        let request = format!("GET / HTTP/1.1\r\nHost: first.test\r\n{credential}{forged}\r\n");
        let response = read_until(&mut scene.proxy.send(&request).await, SERVED).await;
        assert_eq!(response.contains(&format!(r#""socialweb-user": "{MEMBER_DID}""#)), has_user, "{response}");
        assert!(response.contains(r#""cookie": "theme=dark""#), "{response}");
        assert!(!response.contains("forged") && !response.contains("socialweb-access"), "{response}");
    }
}

#[tokio::test]
async fn strangers_wake_nothing() {
    let scene = Scene::start("https://*.test", LONG_INTERVAL).await;
    scene.proxy.edit_cluster("first", |cluster| cluster.status.sleep = Some(SleepStatus::default()));
    let preflight = |origin: &str| format!("Origin: {origin}\r\nAccess-Control-Request-Method: PUT\r\n");
    let own_preflight = preflight("https://api.first.test");
    let foreign_preflight = preflight("https://second.test");
    let guessed_link = format!("GET {LINK_PATH}?token=swl_0");
    for _ in 0..200 {
        scene.expect("GET /", "", UNAUTHORIZED).await;
        scene.expect("GET /", PAGE_LOAD, "location: https://gateway.example/authorize?").await;
        scene.expect(&guessed_link, PAGE_LOAD, FORBIDDEN).await;
        scene.expect("OPTIONS /", &own_preflight, "access-control-allow-origin: https://api.first.test").await;
        scene.expect("OPTIONS /", &foreign_preflight, UNAUTHORIZED).await;
    }
    assert_eq!((scene.proxy.wake_count(), scene.proxy.backend_connection_count()), (0, 0));
    assert_eq!(scene.gateway.check_count.load(Ordering::Relaxed), 0);
}

#[tokio::test]
async fn an_exempt_path_opens_no_other_path() {
    let scene = Scene::start("https://*.test", LONG_INTERVAL).await;
    scene.edit_rules(|rules| rules.exempt_paths = vec!["/hooks".to_owned()]);
    let response = scene.expect("POST /hooks/stripe?a=%2f", "X-Original-Url: /admin\r\n", SERVED).await;
    assert!(!response.contains("/admin"), "{response}");
    for (path, expected) in [
        ("/hooksx", UNAUTHORIZED),
        ("/?/hooks", UNAUTHORIZED),
        ("/hooks%2fa", UNAUTHORIZED),
        ("/hooks/%252e%252e/admin", UNAUTHORIZED),
        ("/hooks/../admin", "400 Bad Request"),
        ("/hooks/..%2fadmin", "400 Bad Request"),
    ] {
        scene.expect(&format!("POST {path}"), "", expected).await;
    }
}

#[tokio::test]
async fn a_copy_of_the_rules_accepts_no_credential_of_its_source() {
    let scene = Scene::start("https://*.test", LONG_INTERVAL).await;
    let secret = scene.secret_header(in_an_hour());
    let link = format!("GET {LINK_PATH}?token={}", scene.add_credential(CredentialKind::Link, in_an_hour()));
    let annotations = scene.proxy.cluster("first").metadata.annotations.clone();
    scene.proxy.edit_cluster("second", |cluster| cluster.metadata.annotations = annotations);
    assert!(scene.request_to("second.test", "GET /", &secret).await.contains(UNAUTHORIZED));
    assert!(scene.request_to("second.test", &link, "").await.contains(FORBIDDEN));
}

#[tokio::test]
async fn nothing_is_served_while_the_rules_or_a_membership_cannot_be_read() {
    let scene = Scene::start("https://*.test", LONG_INTERVAL).await;
    let member = scene.member_cookie("first.test", SESSION);
    scene.gateway.is_failing.store(true, Ordering::Relaxed);
    scene.expect("GET /", &member, "503 Service Unavailable").await;
    scene.gateway.is_failing.store(false, Ordering::Relaxed);
    scene.expect("GET /", &member, SERVED).await;
    scene.set_annotation("first", r#"{"laterField": true}"#.to_owned());
    scene.expect("GET /", &member, "written by a newer release").await;
}

#[tokio::test]
async fn a_revocation_ends_cookies_websockets_and_streams() {
    let scene = Scene::start("https://*.test", SHORT_INTERVAL).await;
    let open_streams = async |headers: &str| {
        let start = |line: &str| format!("{line} HTTP/1.1\r\nHost: first.test\r\n{headers}");
        let mut websocket = scene.proxy.send(&format!("{}{WEBSOCKET}\r\n", start("GET /websocket"))).await;
        read_until(&mut websocket, "101 Switching").await;
        let chunked = format!("{}Transfer-Encoding: chunked\r\n\r\n4\r\nping\r\n", start("POST /echo"));
        let mut stream = scene.proxy.send(&chunked).await;
        read_until(&mut stream, "ping").await;
        [websocket, stream]
    };
    for revoked in ["member", "link", "secret", "public"] {
        let headers = match revoked {
            "member" => scene.member_cookie("first.test", SESSION),
            "link" => scene.link_cookie().await,
            "secret" => scene.secret_header(in_an_hour()),
            _ => {
                scene.set_mode(AccessMode::Public);
                String::new()
            }
        };
        let sockets = open_streams(&headers).await;
        match revoked {
            "member" => {
                let checks = || scene.gateway.check_count.load(Ordering::Relaxed);
                eventually("several checks", || async { if checks() > 3 { Ok(()) } else { Err(checks()) } }).await;
                scene.proxy.wait_for_open_requests(2).await;
                scene.gateway.is_removed.store(true, Ordering::Relaxed);
            }
            "public" => scene.set_mode(AccessMode::Private),
            _ => scene.edit_rules(|rules| rules.credentials.clear()),
        }
        for socket in sockets {
            wait_for_close(socket).await;
        }
        scene.expect("GET /", &headers, UNAUTHORIZED).await;
    }
}
