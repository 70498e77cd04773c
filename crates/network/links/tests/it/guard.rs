//! The address guard, which keeps an untrusted ticket (a peer's key and addresses) from reaching private addresses.
//!
//! All forbidden addresses in these tests are loopback ports that the tests bind themselves.
//!
//! A relay is a server that forwards packets between peers, and a discovery (pkarr) server maps a peer's key to its
//! addresses. `bind` starts an endpoint with an echo service, and `open_echo` checks that a client can reach it.

use address_guard::Network;
use axum::Router;
use iroh::endpoint_info::EndpointInfo;
use links::relay::Relay;
use links::{Endpoint, Error, Options, RelayUrl, SecretKey, Ticket, testing};
use tokio::net::TcpListener;

use crate::support::*;

async fn bind_guarded(allowed: &[Network], options: Options) -> Endpoint {
    bind(Options { guard: Some(allowed.to_vec()), ..options }).await
}

async fn assert_forbidden(endpoint: &Endpoint, ticket: Ticket) {
    let result = endpoint.client(ticket).open(ECHO).await;
    assert!(matches!(result, Err(Error::Forbidden(_))), "{result:?}");
}

fn url_with_host(relay: &Relay, host: &str) -> RelayUrl {
    format!("http://{host}:{}", relay.address().port()).parse().unwrap()
}

#[tokio::test]
async fn private_udp_address_needs_an_allowed_network() {
    let server = bind(testing::options()).await;
    assert_forbidden(&bind_guarded(&[], testing::options()).await, server.ticket()).await;
    open_echo(&bind_guarded(&Network::LOOPBACK, testing::options()).await.client(server.ticket())).await.unwrap();
}

#[tokio::test]
async fn private_relay_needs_an_allowed_network() {
    let relay = start_relay().await;
    let server = bind(relay_only(relay.url())).await;
    let strict = bind_guarded(&[], Options::default()).await;
    for host in ["127.0.0.1", "localhost", "[::ffff:127.0.0.1]", "2130706433"] {
        assert_forbidden(&strict, Ticket::new(server.id(), [url_with_host(&relay, host)])).await;
    }
    open_echo(&bind_guarded(&Network::LOOPBACK, Options::default()).await.client(server.ticket())).await.unwrap();
}

#[tokio::test]
async fn own_relay_is_allowed_but_other_ports_of_its_host_are_not() {
    let relay = start_relay().await;
    let (own_url, server) = (url_with_host(&relay, "localhost"), bind(relay_only(relay.url())).await);
    let other_service = std::net::TcpListener::bind(ANY_LOOPBACK_PORT).unwrap();
    let other_url = format!("http://localhost:{}", other_service.local_addr().unwrap().port()).parse().unwrap();

    let endpoint = bind_guarded(&[], relay_only(own_url.clone())).await;
    open_echo(&endpoint.client(Ticket::new(server.id(), [own_url, other_url]))).await.unwrap();
    other_service.set_nonblocking(true).unwrap();
    assert_eq!(other_service.accept().unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "a peer of the code under test")]
async fn discovered_addresses_are_guarded() {
    let (relay, key) = (start_relay().await, SecretKey::generate());
    let server = bind_with_key(key.clone(), relay_only(relay.url())).await;
    let id_only = Ticket::new(server.id(), []);
    assert_eq!(testing::endpoint().await.client(id_only.clone()).open(ECHO).await.unwrap_err(), Error::NoAddress);

    // This discovery server answers every request with the server's signed address record.
    let record = EndpointInfo::from(address_of(&server)).to_pkarr_signed_packet(&key, 30).unwrap().to_relay_payload();
    let listener = TcpListener::bind(ANY_LOOPBACK_PORT).await.unwrap();
    let discovery = format!("http://{}/pkarr", listener.local_addr().unwrap()).parse().ok();
    tokio::spawn(axum::serve(listener, Router::new().fallback(|| async { record })).into_future());

    let options = Options { discovery, ..Options::default() };
    assert_forbidden(&bind_guarded(&[], options.clone()).await, id_only.clone()).await;
    open_echo(&bind_guarded(&Network::LOOPBACK, options).await.client(id_only)).await.unwrap();
}
