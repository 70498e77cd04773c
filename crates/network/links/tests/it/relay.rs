//! The relay server: TLS, the client limit and restarts.
//!
//! A relay forwards packets between QUIC endpoints, which are "online" while connected to it. `bind` starts an endpoint
//! with an echo service, and clients dial its ticket (public key and relay URL).

use std::time::Duration;

use links::admission::{Admission, ExpectedNodes};
use links::relay::{self, Announcer, Outcome, Relay, Tls};
use links::{Endpoint, Error, Options, SecretKey};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc;

use crate::support::*;

/// Binds an endpoint and checks that it does not get connected to its relay.
async fn bind_offline(options: Options) -> Endpoint {
    let endpoint = Endpoint::bind(SecretKey::generate(), options).await.unwrap();
    assert_eq!(tokio::time::timeout(Duration::from_secs(1), endpoint.online()).await.ok(), None);
    endpoint
}

/// Runs the announcer of `endpoint`, and returns its results.
fn start_announcer(endpoint: &Endpoint, gateway_key: SecretKey, admission: &Admission) -> mpsc::Receiver<Outcome> {
    let relay = endpoint.options().relays[0].clone();
    let announcer = Announcer { endpoint: endpoint.clone(), gateway_key, admission: Some(admission.clone()), relay };
    let (sender, outcomes) = mpsc::channel(64);
    runtime::spawn(async move { announcer.run(|outcome| drop(sender.try_send(outcome))).await });
    outcomes
}

fn new_admission() -> Admission {
    Admission::new(std::num::NonZeroUsize::MIN, || Duration::ZERO)
}

#[tokio::test]
async fn https_relay_serves_endpoints_that_trust_its_certificate() {
    let directory = tempfile::tempdir().unwrap();
    let [certificate_file, key_file] = ["relay.crt", "relay.key"].map(|name| directory.path().join(name));
    let tls = Tls { certificate_file, key_file, address_discovery: Some(ANY_LOOPBACK_PORT) };
    let mut options = relay::Options::new(ANY_LOOPBACK_PORT);
    options.tls = Some(tls.clone());
    assert!(matches!(Relay::start(options.clone()).await, Err(Error::Tls(cause)) if cause.contains("relay.crt")));

    let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    std::fs::write(tls.certificate_file, identity.cert.pem()).unwrap();
    std::fs::write(tls.key_file, identity.signing_key.serialize_pem()).unwrap();
    let relay = Relay::start(options).await.unwrap();
    let trusting = Options { relay_ca_pem: Some(identity.cert.pem()), ..relay_only(relay.url()) };
    let server = bind(trusting.clone()).await;
    open_echo(&bind(trusting).await.client(server.ticket())).await.unwrap();
    bind_offline(relay_only(relay.url())).await;

    let mut outcomes = start_announcer(&server, SecretKey::generate(), &new_admission());
    assert_eq!(with_timeout(outcomes.recv()).await, Some(Outcome::UnknownGateway));
}

#[tokio::test]
async fn the_refusal_of_a_long_announcement_reaches_its_sender() {
    let relay = start_relay().await;
    let body = "a".repeat(4 << 20);
    let head = "PUT /socialweb/expected-nodes HTTP/1.1\r\nhost: a\r\nconnection: close";
    let mut stream = TcpStream::connect(relay.address()).await.unwrap();
    let request = format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    with_timeout(stream.write_all(request.as_bytes())).await.unwrap();
    let mut response = String::new();
    with_timeout(stream.read_to_string(&mut response)).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 400"), "{response}");
}

#[tokio::test]
async fn a_full_relay_admits_its_gateway_with_the_replicas_and_the_expected_nodes() {
    let [gateway_key, node_key] = [(); 2].map(|()| SecretKey::generate());
    let mut options = relay::Options::new(ANY_LOOPBACK_PORT);
    options.max_clients = 1;
    options.admitted = vec![gateway_key.public()];
    let relay = Relay::start(options.clone()).await.unwrap();
    let stranger = bind(relay_only(relay.url())).await;
    let gateway = bind_with_key(gateway_key.clone(), relay_only(relay.url())).await;

    let replica = bind_offline(relay_only(relay.url())).await;
    let admission = new_admission();
    let mut outcomes = start_announcer(&replica, gateway_key, &admission);
    assert_eq!(with_timeout(outcomes.recv()).await, Some(Outcome::Accepted));
    with_timeout(replica.online()).await;

    let mut expected = ExpectedNodes::default();
    expected.add_key(node_key.public(), "shop");
    expected.add_pass(SECRET_DIGEST, "blog");
    admission.set_expected_nodes(expected);
    let rented_node = bind_with_key(node_key, relay_only(relay.url())).await;
    open_echo(&rented_node.client(gateway.ticket())).await.unwrap();
    let cloud_node = Endpoint::bind_with_secret(SecretKey::generate(), relay_only(relay.url()), Some("secret"));
    with_timeout(cloud_node.await.unwrap().online()).await;
    bind_offline(relay_only(relay.url())).await;

    // A restarted relay has lost the announcement.
    options.listen = relay.address();
    options.max_clients = 0;
    relay.shutdown().await;
    with_timeout(rented_node.offline()).await;
    with_timeout(stranger.offline()).await;
    let _restarted = Relay::start(options).await.unwrap();
    with_timeout(rented_node.online()).await;
    assert_eq!(tokio::time::timeout(Duration::from_secs(1), stranger.online()).await.ok(), None);
}

#[tokio::test]
async fn full_relay_admits_an_endpoint_after_another_leaves() {
    let mut options = relay::Options::new(ANY_LOOPBACK_PORT);
    options.max_clients = 1;
    let relay = Relay::start(options).await.unwrap();
    let first = bind(relay_only(relay.url())).await;
    let second = bind_offline(relay_only(relay.url())).await;
    first.close().await;
    with_timeout(second.online()).await;
}

#[tokio::test]
async fn stream_survives_a_relay_restart() {
    let relay = start_relay().await;
    let server = bind(relay_only(relay.url())).await;
    let client = bind(relay_only(relay.url())).await.client(server.ticket());
    let mut stream = open_echo(&client).await.unwrap();
    let address = relay.address();
    relay.shutdown().await;
    let _restarted = Relay::start(relay::Options::new(address)).await.unwrap();
    ping(&mut stream).await.unwrap();
}

#[tokio::test]
async fn a_dropped_relay_disconnects_its_endpoints() {
    let relay = start_relay().await;
    let endpoint = bind(relay_only(relay.url())).await;
    drop(relay);
    with_timeout(endpoint.offline()).await;
}

#[tokio::test]
async fn an_address_that_is_in_use_is_named() {
    let relay = start_relay().await;
    let error = Relay::start(relay::Options::new(relay.address())).await.unwrap_err();
    assert!(matches!(&error, Error::Bind(cause) if cause.starts_with(&relay.address().to_string())), "{error}");
}

#[tokio::test]
async fn a_relay_answers_health_checks_and_probes() {
    let relay = start_relay().await;
    for (path, status, content) in [
        ("/", "200", "link relay"),
        ("/healthz", "200", r#"{"status":"ok","#),
        ("/robots.txt", "200", "Disallow: /"),
        ("/ping", "200", "access-control-allow-origin: *"),
        ("/generate_204", "204", "x-iroh-response: response ts_1"),
        ("/other", "404", ""),
    ] {
        let mut stream = TcpStream::connect(relay.address()).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nhost: a\r\nx-iroh-challenge: ts_1\r\nconnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        with_timeout(stream.read_to_string(&mut response)).await.unwrap();
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")) && response.contains(content), "{response}");
    }
}
