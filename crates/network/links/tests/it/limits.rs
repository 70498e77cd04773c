//! The limits on incoming connections and streams.
//!
//! Each server is a QUIC endpoint with an echo service, which clients dial by its ticket (public key and address).
//! `plain_iroh_endpoint` uses the underlying QUIC library directly, so its connections are not pooled.

use std::io::ErrorKind;

use links::{Endpoint, Error, Limits, Options, testing};

use crate::support::*;

async fn bind_limited(limits: Limits) -> Endpoint {
    bind(Options { limits, ..testing::options() }).await
}

#[tokio::test]
async fn excess_connection_is_refused_until_another_closes() {
    let server = bind_limited(Limits { connections: 1, ..Limits::default() }).await;
    let (first, second) = (testing::endpoint().await, testing::endpoint().await.client(server.ticket()));
    open_echo(&first.client(server.ticket())).await.unwrap();
    assert!(matches!(second.open(ECHO).await, Err(Error::Connect(cause)) if cause.contains("refused")));
    first.close().await;
    wait_for_echo(&second).await;
}

#[tokio::test]
async fn peer_at_its_connection_limit_does_not_affect_others() {
    let server = bind_limited(Limits { connections_per_peer: 1, ..Limits::default() }).await;
    let peer = plain_iroh_endpoint().await;
    let _first = peer.connect(address_of(&server), ECHO).await.unwrap();
    let second = peer.connect(address_of(&server), ECHO).await.unwrap();
    assert!(with_timeout(second.closed()).await.to_string().contains("too many connections"));
    open_echo(&testing::endpoint().await.client(server.ticket())).await.unwrap();
}

#[tokio::test]
async fn excess_stream_is_reset_until_another_ends() {
    let server = bind_limited(Limits { streams: 1, ..Limits::default() }).await;
    let client = testing::endpoint().await.client(server.ticket());
    let first = open_echo(&client).await.unwrap();
    assert_eq!(open_echo(&client).await.unwrap_err().kind(), ErrorKind::ConnectionReset);
    drop(first);
    wait_for_echo(&client).await;
}

#[tokio::test]
async fn one_peer_cannot_take_all_streams() {
    let server = bind_limited(Limits { streams: 80, ..Limits::default() }).await;
    let client = testing::endpoint().await.client(server.ticket());
    let mut streams = Vec::new();
    for _ in 0..40 {
        streams.push(open_echo(&client).await.unwrap());
    }
    assert_eq!(open_echo(&client).await.unwrap_err().kind(), ErrorKind::ConnectionReset);
    open_echo(&testing::endpoint().await.client(server.ticket())).await.unwrap();
}

#[tokio::test]
async fn a_client_slows_down_while_its_dials_fail() {
    let server = bind(links::testing::options()).await;
    let client = links::testing::endpoint().await.client(server.ticket());
    let started_at = std::time::Instant::now();
    for _ in 0..6 {
        client.open(b"test/unserved").await.unwrap_err();
    }
    assert!(started_at.elapsed().as_millis() >= 1500);
    open_echo(&client).await.unwrap();
}
