//! A relay inside another server: its limits, and that server's own endpoint.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use links::admission::{Admission, ExpectedNodes};
use links::relay::{Announcer, HostedOptions, HostedRelay, OwnEndpoints};
use links::{Endpoint, Options, SecretKey};
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::CertifiedKey;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use transport::certificates::{CertificateSource, Holder, PendingCertificate};
use transport::tls;

use crate::support::*;

/// A name without DNS records.
const HOST: &str = "relay.invalid";

#[derive(Debug)]
struct OneCertificate(Arc<CertifiedKey>);

impl CertificateSource for OneCertificate {
    fn certificate<'a>(&'a self, name: &'a str, holder: Holder<'a>) -> PendingCertificate<'a> {
        assert_eq!((name, holder), (HOST, Holder::Operator));
        Box::pin(async { Ok(Arc::clone(&self.0)) })
    }

    fn challenge_response(&self, _: &str, _: &str) -> Option<String> {
        None
    }
}

/// Starts a relay. Returns its address and the options of its endpoints.
async fn start(configure: impl FnOnce(&mut HostedOptions)) -> (SocketAddr, Options) {
    let (address, options, _) = start_task(configure).await;
    (address, options)
}

/// Like [`start`], and also returns the task that serves the relay.
async fn start_task(configure: impl FnOnce(&mut HostedOptions)) -> (SocketAddr, Options, JoinHandle<()>) {
    let issued = rcgen::generate_simple_self_signed([HOST.to_owned(), Ipv4Addr::LOCALHOST.to_string()]).unwrap();
    let key = PrivateKeyDer::Pkcs8(issued.signing_key.serialize_der().into());
    let certificate = CertifiedKey::from_der(vec![issued.cert.der().clone()], key, &tls::provider()).unwrap();
    let mut options = HostedOptions::new(HOST.to_owned(), Arc::new(OneCertificate(Arc::new(certificate))));
    configure(&mut options);
    let listener = TcpListener::bind(ANY_LOOPBACK_PORT).await.unwrap();
    let address = listener.local_addr().unwrap();
    let task =
        tokio::spawn(async { HostedRelay::new(options).serve(&listener.into(), &runtime::Shutdown::new()).await });
    let url = format!("https://{HOST}:{}", address.port()).parse().unwrap();
    (address, Options { relay_ca_pem: Some(issued.cert.pem()), guard: Some(Vec::new()), ..relay_only(url) }, task)
}

async fn bind_locally(key: SecretKey, options: &Options) -> Endpoint {
    Endpoint::bind_server(key, options.clone(), Some((HOST, Ipv4Addr::LOCALHOST.into()))).await.unwrap()
}

#[tokio::test]
async fn the_limit_of_an_address_does_not_apply_to_the_own_endpoint() {
    let own_key = SecretKey::generate();
    let (_, options) = start(|options| {
        let own_id = own_key.public();
        options.own_endpoints = Some(OwnEndpoints::new(move |id| id == own_id));
        options.max_clients_per_address = 1;
    })
    .await;
    let first = bind_locally(SecretKey::generate(), &options).await;
    with_timeout(first.online()).await;
    let second = bind_locally(SecretKey::generate(), &options).await;
    let own = bind_locally(own_key, &options).await;
    own.serve(ECHO, echo);
    with_timeout(own.online()).await;
    open_echo(&first.client(own.ticket())).await.unwrap();
    assert_eq!(tokio::time::timeout(Duration::from_secs(1), second.online()).await.ok(), None);
    first.close().await;
    with_timeout(second.online()).await;
}

#[tokio::test]
async fn a_full_relay_admits_expected_nodes() {
    let node_key = SecretKey::generate();
    let mut expected = ExpectedNodes::default();
    expected.add_key(node_key.public(), "shop");
    expected.add_pass(SECRET_DIGEST, "blog");
    let admission = Admission::new(std::num::NonZeroUsize::MIN, || Duration::ZERO);
    admission.set_expected_nodes(expected);
    let (address, options) = start(|options| {
        options.admission = Some(admission);
        options.max_clients = 1;
    })
    .await;
    let first = bind_locally(SecretKey::generate(), &options).await;
    with_timeout(first.online()).await;
    let second = bind_locally(SecretKey::generate(), &options).await;
    let node = bind_locally(node_key, &options).await;
    with_timeout(node.online()).await;
    let options = Options { guard: None, relays: vec![format!("https://{address}").parse().unwrap()], ..options };
    let cloud_node = Endpoint::bind_with_secret(SecretKey::generate(), options, Some("secret")).await.unwrap();
    with_timeout(cloud_node.online()).await;
    assert_eq!(tokio::time::timeout(Duration::from_secs(1), second.online()).await.ok(), None);
}

#[tokio::test]
async fn a_full_relay_admits_an_endpoint_that_its_gateway_announces() {
    let gateway_key = SecretKey::generate();
    let (_, options) = start(|options| {
        options.gateway = Some(gateway_key.public());
        options.max_clients = 0;
    })
    .await;
    let endpoint = bind_locally(SecretKey::generate(), &options).await;
    assert_eq!(tokio::time::timeout(Duration::from_secs(1), endpoint.online()).await.ok(), None);
    let announcer =
        Announcer { endpoint: endpoint.clone(), gateway_key, admission: None, relay: options.relays[0].clone() };
    runtime::spawn(async move { announcer.run(drop).await });
    with_timeout(endpoint.online()).await;
}

#[tokio::test]
async fn a_websocket_whose_endpoint_does_not_authenticate_is_closed() {
    let (address, _) = start(|options| options.handshake_timeout = Duration::from_secs(2)).await;
    let mut stream = request_upgrade(address).await;
    let mut response = Vec::new();
    // The relay closes the socket without a TLS alert, which is an error for the reader.
    let _ = with_timeout(stream.read_to_end(&mut response)).await;
    assert!(response.starts_with(b"HTTP/1.1 101"), "{}", String::from_utf8_lossy(&response));
}

#[tokio::test]
async fn a_websocket_whose_handshake_fails_is_closed_before_the_timeout() {
    let (address, _) = start(|options| options.handshake_timeout = Duration::from_secs(3600)).await;
    let mut stream = request_upgrade(address).await;
    assert_eq!(with_timeout(stream.read_u8()).await.unwrap(), b'H');
    stream.write_all(&[0xff; 16]).await.unwrap();
    let _ = with_timeout(stream.read_to_end(&mut Vec::new())).await;
}

async fn request_upgrade(address: SocketAddr) -> impl AsyncRead + AsyncWrite + Unpin {
    let stream = TcpStream::connect(address).await.unwrap();
    let mut stream = tls::connect(tls::unverified_client(), HOST, stream).await.unwrap();
    let upgrade = "GET /relay HTTP/1.1\r\nhost: a\r\nconnection: upgrade\r\nupgrade: websocket\r\n\
                   sec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\r\nsec-websocket-version: 13\r\n\
                   sec-websocket-protocol: iroh-relay-v1\r\n\r\n";
    stream.write_all(upgrade.as_bytes()).await.unwrap();
    stream
}

#[tokio::test]
async fn silent_connections_make_room_for_an_endpoint() {
    for limits in [(2, 64), (64, 2)] {
        let (address, options) = start(|options| {
            (options.max_handshakes, options.max_handshakes_per_address) = limits;
            options.handshake_timeout = Duration::from_secs(3600);
        })
        .await;
        let mut oldest = TcpStream::connect(address).await.unwrap();
        let _newer = TcpStream::connect(address).await.unwrap();
        let endpoint = bind_locally(SecretKey::generate(), &options).await;
        with_timeout(endpoint.online()).await;
        assert_eq!(with_timeout(oldest.read(&mut [0])).await.unwrap(), 0);
    }
}

#[tokio::test]
async fn a_relay_whose_task_is_aborted_disconnects_its_endpoints() {
    let (_, options, task) = start_task(|_| ()).await;
    let endpoint = bind_locally(SecretKey::generate(), &options).await;
    with_timeout(endpoint.online()).await;
    task.abort();
    with_timeout(endpoint.offline()).await;
}
