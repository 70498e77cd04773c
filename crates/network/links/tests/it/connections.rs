//! Connection reuse, reconnection, and HTTP over streams.
//!
//! Peers connect over QUIC, directly or through a relay server. A ticket holds a peer's public key and addresses.
//! `bind` starts an endpoint with an echo service, and `ping` and `open_echo` check that a byte comes back.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use axum::routing::post;
use axum::{Extension, Router};
use futures_util::future::try_join_all;
use links::http::Peer;
use links::{Error, Limits, Options, SecretKey, Stream, dumbpipe, testing};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::support::*;

#[tokio::test]
async fn concurrent_streams_share_one_connection() {
    let server = bind(Options { limits: Limits { connections: 1, ..Limits::default() }, ..testing::options() }).await;
    server.serve(dumbpipe::ALPN, echo);
    let client = testing::endpoint().await.client(server.ticket());
    for mut stream in try_join_all((0..20).map(|_| client.open(dumbpipe::ALPN))).await.unwrap() {
        ping(&mut stream).await.unwrap();
    }
}

#[tokio::test]
async fn an_idle_connection_without_udp_rarely_wakes_its_thread() {
    let relay = start_relay().await;
    let server = bind(relay_only(relay.url())).await;
    let client = bind(relay_only(relay.url())).await.client(server.ticket());
    let mut stream = open_echo(&client).await.unwrap();
    let metrics = tokio::runtime::Handle::current().metrics();
    // The retries of a NAT traversal would wake it at least ten times in every second.
    with_timeout(async {
        loop {
            let parks_before = metrics.worker_park_count(0);
            tokio::time::sleep(Duration::from_secs(1)).await;
            if metrics.worker_park_count(0) - parks_before < 10 {
                return;
            }
        }
    })
    .await;
    ping(&mut stream).await.unwrap();
}

#[tokio::test]
async fn server_can_speak_first_and_drop_the_stream() {
    const LENGTH: usize = 3 << 20;
    let relay = start_relay().await;
    let server = bind(relay_only(relay.url())).await;
    server.serve(b"download", |mut stream: Stream| async move { stream.write_all(&vec![1; LENGTH]).await.unwrap() });
    let client = bind(relay_only(relay.url())).await.client(server.ticket());
    let mut stream = client.open(b"download").await.unwrap();
    assert_eq!(with_timeout(stream.read_to_end(&mut Vec::new())).await.unwrap(), LENGTH);
    assert!(matches!(client.open(b"unknown").await, Err(Error::Connect(_))));
}

#[tokio::test]
async fn a_replaced_peer_is_noticed_while_it_still_sends() {
    const TICKS: &[u8] = b"test/ticks";
    let (relay, key) = (start_relay().await, SecretKey::generate());
    let original = bind_with_key(key.clone(), relay_only(relay.url())).await;
    let has_timed_out = Arc::new(AtomicBool::new(false));
    original.serve(TICKS, {
        let has_timed_out = Arc::clone(&has_timed_out);
        move |mut stream: Stream| {
            let has_timed_out = Arc::clone(&has_timed_out);
            async move {
                while stream.write_u8(1).await.is_ok() {
                    tokio::time::sleep(Duration::from_millis(200)).await;
                }
                has_timed_out.store(true, Ordering::Relaxed);
            }
        }
    });
    let client = bind(relay_only(relay.url())).await.client(original.ticket());
    let mut stream = client.open(TICKS).await.unwrap();
    with_timeout(stream.read_u8()).await.unwrap();

    // The relay still forwards the packets of the original, which receives none and so cannot learn of a close.
    let replacement = bind_with_key(key, relay_only(relay.url())).await;
    replacement.serve(TICKS, echo);
    stream.write_u8(1).await.unwrap();
    let error = with_timeout(stream.read_to_end(&mut Vec::new())).await.unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::NotConnected);
    assert!(!has_timed_out.load(Ordering::Relaxed), "the client has waited for the original's idle timeout");
    ping(&mut client.open(TICKS).await.unwrap()).await.unwrap();
}

#[tokio::test]
async fn a_silent_connection_is_kept_without_restart_detection() {
    let (relay, key) = (start_relay().await, SecretKey::generate());
    let original = bind_with_key(key.clone(), relay_only(relay.url())).await;
    let client = bind(relay_only(relay.url())).await.client(original.ticket()).without_restart_detection();
    let mut stream = open_echo(&client).await.unwrap();

    // The old connection is now silent, and a new one would succeed. Detection would close it within 6 s.
    let _restarted = bind_with_key(key, relay_only(relay.url())).await;
    let read = tokio::time::timeout(Duration::from_secs(8), stream.read_u8()).await;
    assert!(read.is_err(), "the stream has ended: {read:?}");
}

#[tokio::test]
async fn http_identifies_the_caller_and_limits_the_response() {
    let (server, caller) = (testing::endpoint().await, testing::endpoint().await);
    let greet = |Extension(Peer(peer)), body: String| async move { format!("{body} {peer}") };
    server.serve(links::http::ALPN, links::http::server(Router::new().route("/greet", post(greet))));
    let client = caller.client(server.ticket());
    let send = |uri, max_bytes| {
        links::http::send(&client, links::http::ALPN, http::Request::post(uri).body("hi".into()).unwrap(), max_bytes)
    };
    for uri in ["/greet", "https://peer.test/greet?query"] {
        assert_eq!(send(uri, 100).await.unwrap().into_body(), format!("hi {}", caller.id()));
    }
    assert_eq!(send("/missing", 100).await.unwrap().status(), 404);
    assert_eq!(send("/greet", 10).await.unwrap_err(), Error::ResponseTooLarge(10));
}

mod long {
    use super::*;

    #[tokio::test]
    async fn restarted_peer_is_noticed_before_the_quic_idle_timeout() {
        let (relay, key) = (start_relay().await, SecretKey::generate());
        let original = bind_with_key(key.clone(), relay_only(relay.url())).await;
        let client = bind(relay_only(relay.url())).await.client(original.ticket());
        let mut old_stream = open_echo(&client).await.unwrap();

        // The relay delivers to the newest endpoint with a key, which knows nothing of the old connection.
        let restarted = bind_with_key(key, relay_only(relay.url())).await;
        assert_eq!(restarted.ticket(), original.ticket());
        let started = Instant::now();
        assert_eq!(ping(&mut old_stream).await.unwrap_err().kind(), std::io::ErrorKind::NotConnected);
        open_echo(&client).await.unwrap();
        assert!(started.elapsed() < Duration::from_secs(20), "took {:?}", started.elapsed());
    }
}

#[tokio::test]
async fn a_stream_on_the_connection_of_the_pipes_reaches_the_protocol_that_it_names() {
    let server = bind(links::testing::options()).await;
    server.serve(links::dumbpipe::ALPN, |_: links::Stream| std::future::ready(()));
    let client = links::testing::endpoint().await.client(server.ticket());
    let _pipe = client.open(links::dumbpipe::ALPN).await.unwrap();

    let (mut unknown, _) = client.open_on_pipe(b"test/unknown").await.unwrap().unwrap();
    ping(&mut unknown).await.unwrap_err();
    let (mut stream, _) = client.open_on_pipe(ECHO).await.unwrap().unwrap();
    ping(&mut stream).await.unwrap();
    assert_eq!(server.usage().connections, 1);
}

#[tokio::test]
async fn an_adopted_agent_of_release_0_1_4_keeps_its_pipes_on_one_connection() {
    let server = bind(links::testing::options()).await;
    server.serve(links::dumbpipe::ALPN, echo);
    let client = links::testing::endpoint().await.client(server.ticket());
    let mut first = client.open(b"socialweb/pipe/1").await.unwrap();
    let mut second = client.open(b"socialweb/pipe/1").await.unwrap();
    ping(&mut first).await.unwrap();
    ping(&mut second).await.unwrap();
    assert_eq!(server.usage().connections, 1);
}
