//! Tests the component against Pebble and BIND.

use crate::{Cause, Certificates, DnsProvider, Options};
use futures_util::FutureExt;
use futures_util::future::join_all;
use rustls::sign::CertifiedKey;
use std::sync::Arc;
use std::time::Duration;
use test_support::{Named, Pebble, PebbleOptions, eventually};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use transport::certificates::{CertificateSource, Holder};
use vault::testing::TestVault;

/// A CA, a DNS zone in which `a.test` and the names below it point at this test, and a vault.
struct Fixture {
    named: Named,
    pebble: Pebble,
    listener: std::net::TcpListener,
    vault: Arc<TestVault>,
    /// The tasks of the latest source.
    tasks: JoinSet<()>,
}

impl Fixture {
    fn new() -> Self {
        Self::with_validity(PebbleOptions::default().validity)
    }

    fn with_validity(validity: Duration) -> Self {
        let named = Named::start(&["test"]).unwrap();
        for name in ["a.test", "*.a.test"] {
            named.set(name, "A", &["127.0.0.1"]).unwrap();
        }
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let http_port = listener.local_addr().unwrap().port();
        let pebble = Pebble::start(&named, &PebbleOptions { http_port, validity, ..Default::default() }).unwrap();
        let inner = vault::Embedded::new(Arc::new(store::Memory::default()));
        let vault = Arc::new(TestVault::new(inner));
        Self { named, pebble, listener, vault, tasks: JoinSet::new() }
    }

    /// Replaces the running source, as a restart or a failover does.
    async fn start(&mut self, configure: impl FnOnce(&mut Options)) -> Arc<Certificates> {
        self.tasks.shutdown().await;
        let mut options = Options::new(self.pebble.directory_url());
        options.roots = Some(std::fs::read(self.pebble.ca_file()).unwrap());
        configure(&mut options);
        let metrics = metrics::Metrics::default().certificates;
        let source = Arc::new(Certificates::new(options, self.vault.clone(), metrics));
        let (for_orders, for_challenges) = (source.clone(), source.clone());
        self.tasks.spawn(async move { for_orders.run().await.unwrap() });
        let listener = TcpListener::from_std(self.listener.try_clone().unwrap()).unwrap();
        self.tasks.spawn(async move {
            loop {
                let (stream, _) = transport::tcp::Acceptor::new(&listener, "challenges").accept().await;
                runtime::spawn(answer_challenge(stream, for_challenges.clone()));
            }
        });
        source
    }

    fn rfc2136(&self, secret: &str) -> DnsProvider {
        let (name, algorithm) = (Named::KEY_NAME, Named::KEY_ALGORITHM);
        let key = format!("key \"{name}\" {{\n\talgorithm {algorithm};\n\tsecret \"{secret}\";\n}};\n");
        DnsProvider::rfc2136(&self.named.address().to_string(), &key).unwrap()
    }

    fn orders(&self) -> usize {
        self.pebble.order_count().unwrap()
    }
}

async fn answer_challenge(mut stream: TcpStream, source: Arc<Certificates>) {
    let (mut token, mut host) = (String::new(), String::new());
    let mut lines = BufReader::new(&mut stream).lines();
    while let Some(line) = lines.next_line().await.unwrap().filter(|line| !line.is_empty()) {
        match line.split([' ', ':']).collect::<Vec<_>>()[..] {
            ["GET", path, ..] => token = path.replace(acme::CHALLENGE_PATH, ""),
            ["Host", "", name, ..] => host = name.to_owned(),
            _ => {}
        }
    }
    let body = source.challenge_response(&host, &token).unwrap_or_default();
    let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}", body.len());
    stream.write_all(response.as_bytes()).await.unwrap();
}

async fn get(source: &Certificates, name: &str, tenant: &str) -> Result<Arc<CertifiedKey>, String> {
    source.certificate(name, Holder::Tenant(tenant)).await.map_err(|unavailable| unavailable.0)
}

fn with_wildcard(provider: DnsProvider) -> impl FnOnce(&mut Options) {
    |options| {
        options.dns = Some(provider);
        options.wildcard_domains = vec!["a.test".into()];
        options.limits.per_tenant = 1;
    }
}

#[tokio::test]
async fn a_replica_obtains_certificates_and_failures_through_the_one_that_orders() {
    let mut fixture = Fixture::new();
    let leader = fixture.start(|options| options.limits.per_tenant = 1).await;
    let (options, metrics) = (Options::new(fixture.pebble.directory_url()), metrics::Metrics::default().certificates);
    let follower = Certificates::new(options, fixture.vault.clone(), metrics);
    let order = |subject: String, tenant: Option<String>| {
        let leader = leader.clone();
        async move { Ok(leader.order_for_replica(&subject, tenant.as_deref()).await) }
    };
    let requests = async { (get(&follower, "dev.a.test", "alice").await, get(&follower, "b.a.test", "alice").await) };
    let (key, refusal) = tokio::select! {
        never = follower.delegate(order) => match never {},
        results = requests => results,
    };
    assert_eq!(key.unwrap().cert, get(&leader, "dev.a.test", "alice").await.unwrap().cert);
    assert!(refusal.unwrap_err().contains("The next order is possible at"));
    let deferred = leader.status().await.unwrap().tenants.remove(0);
    assert_eq!((deferred.subject.as_str(), deferred.is_valid), ("b.a.test", false));
    assert_eq!(deferred.failure.unwrap().cause, Cause::Allowance);
    assert_eq!(fixture.orders(), 1);
}

#[tokio::test]
async fn orders_once_for_all_callers_and_all_replicas() {
    let mut fixture = Fixture::new();
    let configure = |options: &mut Options| {
        options.operator_names = vec!["a.test".into()];
        options.email = Some("admin@example.com".into());
    };
    let source = fixture.start(configure).await;
    let keys = join_all((0..20).map(|_| get(&source, "dev.a.test", "alice"))).await;
    let key = keys[0].clone().unwrap();
    assert!(keys.into_iter().all(|other| other.unwrap().cert == key.cert));
    eventually("the operator's certificate, without a request", || async {
        let status = source.status().await.unwrap();
        if status.operator[0].is_valid { Ok(()) } else { Err(status) }
    })
    .await;
    assert_eq!(fixture.orders(), 2);

    let source = fixture.start(configure).await;
    assert_eq!(get(&source, "dev.a.test", "alice").await.unwrap().cert, key.cert);
    source.certificate("a.test", Holder::Operator).await.unwrap();
    assert_eq!(fixture.orders(), 2);

    // Another directory has its own certificates.
    let source = fixture.start(|options| options.directory.push_str("?production")).await;
    assert_ne!(get(&source, "dev.a.test", "alice").await.unwrap().cert, key.cert);
    assert_eq!(fixture.orders(), 3);
}

#[tokio::test]
async fn the_share_and_the_back_off_survive_a_restart() {
    let mut fixture = Fixture::new();
    // Without an address record, the validation fails.
    fixture.named.set("broken.a.test", "TXT", &["\"none\""]).unwrap();
    for _ in 0..2 {
        let source = fixture.start(|options| options.limits.per_tenant = 2).await;
        let error = get(&source, "broken.a.test", "alice").await.unwrap_err();
        assert!(error.contains("could not validate the name") && error.contains("next order"), "{error}");
        get(&source, "one.dev.a.test", "alice").await.unwrap();
        get(&source, "two.dev.a.test", "alice").await.unwrap();
        let error = get(&source, "three.dev.a.test", "alice").await.unwrap_err();
        assert!(error.contains("share of 2 new certificates"), "{error}");
        get(&source, "other.a.test", "bob").await.unwrap();
        assert_eq!(fixture.orders(), 4);
    }
}

#[tokio::test]
async fn a_cached_certificate_serves_at_once_and_is_removed_after_its_expiry() {
    let mut fixture = Fixture::with_validity(Duration::from_secs(9));
    let source = fixture.start(|_| {}).await;
    let key = get(&source, "dev.a.test", "alice").await.unwrap();
    fixture.vault.set_stalled(true);
    // This includes the last third of the lifetime, in which the renewal hangs.
    while let Some(result) = get(&source, "dev.a.test", "alice").now_or_never() {
        assert_eq!(result.unwrap().cert, key.cert);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    fixture.vault.set_stalled(false);
    source.sweep(crate::now()).await.unwrap();
    assert!(!source.status().await.unwrap().tenants[0].is_valid);
    source.sweep(crate::now() + crate::MINUTE).await.unwrap();
    assert!(source.status().await.unwrap().tenants.is_empty());
    assert_eq!(fixture.orders(), 1);
}

#[tokio::test]
async fn the_old_certificate_serves_while_its_renewal_fails() {
    let mut fixture = Fixture::with_validity(Duration::from_secs(12));
    let source = fixture.start(|options| options.operator_names = vec!["a.test".into()]).await;
    let key = source.certificate("a.test", Holder::Operator).await.unwrap();
    fixture.pebble.stop();
    let status = eventually("the renewal to fail", || async {
        Some(source.status().await.unwrap().operator.remove(0)).filter(|status| status.failure.is_some()).ok_or(())
    })
    .await;
    assert_eq!(status.failure.unwrap().cause, Cause::Authority);
    let source = fixture.start(|options| options.operator_names = vec!["a.test".into()]).await;
    assert_eq!(source.certificate("a.test", Holder::Operator).await.unwrap().cert, key.cert);
}

/// Checks that one order covers all subdomains, and that a deeper name gets its own certificate through HTTP-01.
async fn check_wildcard(mut fixture: Fixture, provider: DnsProvider) {
    let source = fixture.start(with_wildcard(provider)).await;
    let key = get(&source, "one.a.test", "alice").await.unwrap();
    assert!(key.cert[0].windows(8).any(|bytes| bytes == b"*.a.test"));
    assert_eq!(get(&source, "two.a.test", "alice").await.unwrap().cert, key.cert);
    assert_eq!(fixture.orders(), 1);
    assert_eq!(fixture.named.lookup("_acme-challenge.a.test", "TXT").unwrap(), [""; 0]);

    assert_ne!(get(&source, "app.one.a.test", "alice").await.unwrap().cert, key.cert);
    assert!(!fixture.named.log().unwrap().contains("_acme-challenge.app"));
}

#[tokio::test]
async fn obtains_a_wildcard_through_dynamic_updates() {
    let fixture = Fixture::new();
    let provider = fixture.rfc2136(Named::KEY_SECRET);
    check_wildcard(fixture, provider).await;
}

#[tokio::test]
async fn obtains_a_wildcard_through_a_hook() {
    const SCRIPT: &str = r#"case $3 in present) action=add ;; cleanup) action=delete ;; esac
        printf 'server %s\nupdate %s %s 1 TXT "%s"\nsend\n' "$1" $action "$4" "$5" | nsupdate -v -y "$2""#;
    let fixture = Fixture::new();
    let server = fixture.named.address().to_string().replace(':', " ");
    let key = [Named::KEY_ALGORITHM, Named::KEY_NAME, Named::KEY_SECRET].join(":");
    let arguments = ["-c", SCRIPT, "hook", server.as_str(), key.as_str()].map(String::from).into();
    check_wildcard(fixture, DnsProvider::hook("sh".into(), arguments)).await;
}

#[tokio::test]
async fn follows_an_alias_of_the_challenge_record() {
    let mut fixture = Fixture::new();
    fixture.named.set("_acme-challenge.a.test", "CNAME", &["challenges.test."]).unwrap();
    let provider = fixture.rfc2136(Named::KEY_SECRET);
    get(&*fixture.start(with_wildcard(provider)).await, "dev.a.test", "alice").await.unwrap();
}

#[tokio::test]
async fn a_wildcard_alias_is_not_taken_for_a_delegation() {
    let mut fixture = Fixture::new();
    fixture.named.set("*.a.test", "A", &[]).unwrap();
    fixture.named.set("*.a.test", "CNAME", &["a.test."]).unwrap();
    let provider = fixture.rfc2136(Named::KEY_SECRET);
    get(&*fixture.start(with_wildcard(provider)).await, "dev.a.test", "alice").await.unwrap();
    assert!(fixture.named.log().unwrap().contains("adding an RR at '_acme-challenge.a.test' TXT"));
}

#[tokio::test]
async fn only_the_operator_sees_why_a_wildcard_fails() {
    for uses_hook in [false, true] {
        let mut fixture = Fixture::new();
        let own_key = get(&*fixture.start(|_| {}).await, "old.a.test", "alice").await.unwrap();
        let (provider, reason) = if uses_hook {
            let arguments = ["-c", "echo bad token >&2; exit 3"].map(String::from).into();
            (DnsProvider::hook("sh".into(), arguments), "bad token")
        } else {
            (fixture.rfc2136("d3Jvbmc="), "does not accept the key")
        };
        let source = fixture.start(with_wildcard(provider)).await;
        let error = get(&source, "new.a.test", "alice").await.unwrap_err();
        assert_eq!(error, "the server has no certificate for *.a.test; contact its operator");
        let failure = source.status().await.unwrap().operator.remove(0).failure.unwrap();
        assert!(failure.cause == Cause::DnsProvider && failure.message.contains(reason), "{failure:?}");
        assert_eq!(get(&source, "old.a.test", "alice").await.unwrap().cert, own_key.cert);
    }
}

#[test]
fn the_queue_bounds_the_orders_of_tenants_only() {
    let options = Options { max_pending_orders: 3, max_pending_orders_per_tenant: 2, ..Options::new("") };
    let queue = crate::orders::Queue::new(&options);
    let requests = [("1", "a"), ("2", "a"), ("3", "a"), ("1", "a"), ("4", "b"), ("5", "b")];
    let accepted = requests.map(|(subject, tenant)| queue.request(subject, Some(tenant)).is_ok());
    assert_eq!(accepted, [true, true, false, true, true, false]);
    assert!(queue.request("6", None).is_ok());
}
